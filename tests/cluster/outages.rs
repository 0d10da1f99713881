//! Commands on a cluster with a server that is down.

use rustix::process::{Pid, Signal, kill_process};

use crate::support::store::{Store, retry_transient};
use crate::support::{Lab, shown, wait_for};

/// Boots `host` without its service.
pub(crate) fn lose_service(lab: &Lab, host: &str) {
    lab.lab("kill", host);
    std::fs::remove_dir_all(lab.host_dir(host).join("etc/systemd/system")).unwrap();
    lab.lab("start", host);
}

/// Interrupts a wait for the server, which would otherwise outlast the test.
fn interrupt_a_wait(lab: &Lab) {
    let (play, log) = (lab.dir.path().join("wait.yml"), lab.dir.path().join("wait.log"));
    std::fs::write(&play, "- hosts: servers\n  tasks: [{ready: {timeout: 3600}}]\n").unwrap();
    let file = std::fs::File::create(&log).unwrap();
    let mut command = lab.command(lab.args("play", &["wait.yml"]));
    let mut child = command.stdout(file.try_clone().unwrap()).stderr(file).spawn().unwrap();
    wait_for("the wait", || std::fs::read_to_string(&log).unwrap().find("still waiting"));
    kill_process(Pid::from_child(&child), Signal::INT).unwrap();
    assert_eq!(wait_for("the end of the run", || child.try_wait().unwrap()).code(), Some(130));
}

fn a_frozen_server_is_not_waited_for(lab: &Lab) {
    let text = std::fs::read_to_string(lab.host_dir("server1").join("run/k3sup.pid")).unwrap();
    let pid = Pid::from_raw(text.split_whitespace().next().unwrap().parse().unwrap()).unwrap();
    kill_process(pid, Signal::STOP).unwrap();
    let text = shown(&lab.operate(&["restart", "--limit", "agent1"]));
    kill_process(pid, Signal::CONT).unwrap();
    assert!(text.contains("server1: its process is frozen"), "{text}");
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn commands_name_the_server_that_is_down_and_its_data_outlives_its_identity() {
    let lab = Lab::new(1, 1);
    lab.up(&[]);
    retry_transient("a write", || Store::of(&lab, &[1]).put("key", "value"));
    lab.ok(["snapshot", "save", "-i", lab.inventory_path()]);
    a_frozen_server_is_not_waited_for(&lab);
    std::fs::remove_file(lab.host_dir("agent1").join("etc/k3sup/token")).unwrap();
    for (command, more) in [("restart", &[][..]), ("reboot", &["--all"])] {
        let text = lab.refused(command, more, 6);
        assert!(text.contains("agent1/etc/k3sup/token is missing"), "{text}");
    }
    lose_service(&lab, "server1");
    lab.lab("kill", "agent1");
    for command in ["up --limit agent1", "restart --limit agent1", "certificate rotate-ca"] {
        let output = lab.operate(&command.split(' ').collect::<Vec<_>>());
        let text = shown(&output);
        assert_eq!(output.status.code(), Some(6), "{text}");
        assert!(text.contains("server1: its service is not running"), "{text}");
    }
    let text = shown(&lab.operate(&["token", "rotate"]));
    assert!(text.contains(&lab.server_address(1)) && !text.contains("no_log"), "{text}");
    interrupt_a_wait(&lab);
    lab.up(&[]);

    let identity = lab.host_dir("server1").join("var/lib/k3sup/server/db/etcd/identity.json");
    for command in [&["recover"][..], &["restore", "--snapshot", "latest"]] {
        lab.lab("kill", "server1");
        std::fs::write(&identity, r#"{"format": 2}"#).unwrap();
        assert!(shown(&lab.operate(command)).contains("has format 2"));
        std::fs::write(&identity, "{").unwrap();
        lab.operate_ok(command);
        let value = retry_transient("a read", || Store::of(&lab, &[1]).get("key", false));
        assert_eq!(value.as_deref(), Some("value"));
    }
}

/// Signals the processes of a lab host. While they are stopped, connections are accepted and never answered.
fn signal_host(lab: &Lab, host: &str, signal: Signal) {
    let directory = lab.host_dir(host);
    for process in std::fs::read_dir("/proc").unwrap().flatten() {
        let line = std::fs::read_to_string(process.path().join("cmdline")).unwrap_or_default();
        if line.contains(directory.to_str().unwrap())
            && let Ok(pid) = process.file_name().to_str().unwrap().parse()
        {
            // It may have ended meanwhile.
            let _ = kill_process(Pid::from_raw(pid).unwrap(), signal);
        }
    }
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn commands_that_two_servers_can_answer_do_not_wait_out_a_silent_third() {
    let lab = Lab::new(3, 0);
    lab.up(&[]);
    signal_host(&lab, "server1", Signal::STOP);
    retry_transient("a write", || Store::of(&lab, &[2, 3]).put("key", "value"));
    let [status, token, save] =
        [&["status"][..], &["token", "show"], &["snapshot", "save"]].map(|it| lab.run(it));
    signal_host(&lab, "server1", Signal::CONT);
    assert!(token.status.success() && save.status.success(), "{}{}", shown(&token), shown(&save));
    let text = shown(&status) + &shown(&save);
    assert!(text.contains("server1 does not answer, although the other servers do"), "{text}");
    assert!(!text.contains("timed out"), "{text}");
}
