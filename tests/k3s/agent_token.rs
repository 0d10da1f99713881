//! A separate agent token. K3s writes it into a file that it compares with the datastore at its
//! next start.

use crate::k3s::adopt::{NodeInstallation, ThirdPartyCluster};
use crate::support::k3s::{self, cluster, state};
use crate::support::{Lab, unchanged_hosts, wait_for};

const PASSWD: &str = "var/lib/rancher/k3s/server/cred/passwd";

fn read(lab: &Lab, host: &str, path: &str) -> String {
    std::fs::read_to_string(lab.host_dir(host).join(path)).unwrap()
}

/// Reboots server1 as a power cut would, and waits until K3s runs again.
#[track_caller]
fn assert_survives_a_reboot(lab: &Lab) {
    let before = state(lab)["alive"]["server1"].clone();
    lab.lab("kill", "server1");
    lab.lab("start", "server1");
    wait_for("K3s to start", || (state(lab)["alive"]["server1"] != before).then_some(()));
    k3s::wait_for_kubelets(lab);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn an_agent_token_is_added_changed_and_removed() {
    let lab = k3s::lab(3, 1, "");
    k3s::provide_ca(&lab);
    lab.up(&[]);
    let server_token = cluster(&lab)["password"].as_str().unwrap().to_owned();
    let derived = read(&lab, "server1", "etc/rancher/k3s/agent-token").trim().to_owned();
    for (arguments, password) in [
        (&["-e", "agent_token=first-secret"][..], "first-secret"),
        (&[], "first-secret"),
        (&["-e", "{k3s_env: {K3S_AGENT_TOKEN: second-secret}}"], "second-secret"),
        (&[], &derived),
    ] {
        let printed = lab.up(&[arguments, &["-vv"]].concat());
        assert!(!printed.contains(password) && !printed.contains(&server_token), "{printed}");
        let passwords = read(&lab, "server3", PASSWD);
        assert!(passwords.contains(&format!("{password},node,")), "{passwords}");
        assert_eq!(cluster(&lab)["passwd"], passwords, "the datastore's copy");
        assert!(read(&lab, "agent1", "etc/rancher/k3s/token").trim().ends_with(password));
    }
    assert_eq!(cluster(&lab)["password"], server_token);
    assert_survives_a_reboot(&lab);
    let again = lab.up(&[]);
    assert_eq!(unchanged_hosts(&again), 4, "{again}");
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_server_whose_passwords_differ_from_the_datastore_is_repaired() {
    // This release has no way to store the file.
    let lab = k3s::lab_of_version("v1.24.17+k3s1", 1, 0, "    agent_token: removed-later\n");
    lab.up(&[]);
    lab.replace_in_inventory("removed-later", "changed-later");
    lab.up(&[]);
    assert_survives_a_reboot(&lab);
    let drop_ins = lab.host_dir("server1").join("etc/systemd/system/k3s.service.d");
    for (command, is_down) in [("up", false), ("restart", false), ("up", true)] {
        std::fs::remove_dir_all(&drop_ins).unwrap();
        if is_down {
            lab.lab("kill", "server1");
            lab.lab("start", "server1");
        }
        lab.operate_ok(&[command]);
        assert_survives_a_reboot(&lab);
    }
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_snapshot_with_another_agent_token_is_restored() {
    let lab = k3s::lab(1, 0, "    agent_token: of-the-snapshot\n");
    lab.up(&[]);
    lab.ok(["snapshot", "save", "-i", lab.inventory_path()]);
    lab.ok([
        "snapshot",
        "fetch",
        "latest",
        "--plain",
        "--file",
        "saved",
        "-i",
        lab.inventory_path(),
    ]);
    lab.lab("kill", "server1");
    std::fs::remove_dir_all(lab.host_dir("server1")).unwrap();
    lab.replace_in_inventory("    agent_token: of-the-snapshot\n", "");
    lab.operate_ok(&["restore", "--snapshot", "saved"]);
    assert_survives_a_reboot(&lab);
    assert!(!read(&lab, "server1", PASSWD).contains("of-the-snapshot"));
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn adopted_nodes_follow_the_agent_token() {
    let others = ThirdPartyCluster::new(1, 1);
    let joins = format!("server: https://{}:6443\ntoken: s3cret\n", others.lab.server_address(1));
    for (host, service, command, config) in [
        ("server1", "k3s", "server", "cluster-init: true\ntoken: s3cret\n"),
        ("agent1", "k3s-agent", "agent", &joins),
    ] {
        let node = NodeInstallation { service, command, config, ..NodeInstallation::default() };
        others.install(host, &node);
    }
    others.adopt_with_fake();
    for (arguments, end) in
        [(&["-e", "agent_token=of-agents"][..], ":of-agents\n"), (&[], ":s3cret\n")]
    {
        others.up(arguments);
        assert!(read(&others.lab, "agent1", "etc/rancher/k3s/token").ends_with(end));
        assert_survives_a_reboot(&others.lab);
    }
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn doctor_names_a_wrong_token_on_an_agent_that_has_joined() {
    let lab = k3s::lab(1, 1, "");
    lab.up(&[]);
    let is_named = || {
        let text = crate::support::shown(&lab.run(["doctor", "-i", lab.inventory_path()]));
        text.contains("the token on agent1 is not the cluster's")
    };
    std::fs::write(lab.host_dir("agent1").join("etc/rancher/k3s/token"), "wrong\n").unwrap();
    assert!(is_named());
    lab.up(&[]);
    assert!(!is_named());
    // The servers' configuration shows that the agents have a token of their own.
    lab.up(&["-e", "agent_token=separate-secret"]);
    assert!(!is_named());
}
