//! `logs` on a running cluster, and the causes that `status` gives for a silent member.

use std::fs::{self, File};
use std::io::Write as _;
use std::process::Child;

use serde_json::Value as Json;

use crate::support::{Lab, shown, wait_for};

/// Appends a line of the kubelet to a server's log, `second` seconds into the year 2100.
fn append(lab: &Lab, host: &str, second: u8, text: &str) {
    let mut log =
        File::options().append(true).open(lab.host_dir(host).join("var/log/k3sup.log")).unwrap();
    log.write_all(format!("2100-01-01T00:00:0{second}Z  INFO kubelet: {text}\n").as_bytes())
        .unwrap();
}

fn logs(lab: &Lab, arguments: &[&str], code: i32) -> String {
    let output = lab.run([&["logs", "-i", lab.inventory_path()], arguments].concat());
    assert_eq!(output.status.code(), Some(code), "{}", shown(&output));
    shown(&output)
}

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[test]
fn a_selection_that_matches_nothing_is_refused() {
    let lab = Lab::new(1, 0);
    assert!(logs(&lab, &["--component", "kublet"], 5).contains("kubelet"));
    assert!(logs(&lab, &["sever1"], 5).contains("did you mean `server1`"));
    assert!(logs(&lab, &["all:!servers"], 5).contains("selects no node"));
    assert!(logs(&lab, &["--since", "soon"], 5).contains("expected a duration"));
}

#[test]
fn logs_are_merged_masked_and_followed_across_a_reboot() {
    let lab = Lab::new(3, 0);
    lab.up(&[]);
    let token = fs::read_to_string(lab.host_dir("server1").join("etc/k3sup/token")).unwrap();
    let password = token.trim().rsplit(':').next().unwrap();
    fs::remove_dir_all(lab.bundle()).unwrap();
    append(&lab, "server2", 1, &format!("one {password}"));
    append(&lab, "server1", 2, "two \u{1b}[31m");
    append(&lab, "server2", 3, "three");
    let expected = "2100-01-01T00:00:01.000Z server2 kubelet: one ********\n\
                    2100-01-01T00:00:02.000Z server1 kubelet: two \\u001b[31m\n\
                    2100-01-01T00:00:03.000Z server2 kubelet: three\n";
    assert_eq!(lab.ok(["logs", "-i", lab.inventory_path(), "-c", "kubelet"]), expected);
    let cut = logs(&lab, &["-c", "kubelet", "-n", "2"], 0);
    assert!(cut.contains("only the last 2 lines") && !cut.contains(": one"), "{cut}");

    let path = lab.dir.path().join("followed");
    let mut command = lab.command(["logs", "-i", lab.inventory_path(), "-fc", "kubelet", "-ojson"]);
    command.stdout(File::create(&path).unwrap()).stderr(std::process::Stdio::null());
    let _follower = KillOnDrop(command.spawn().unwrap());
    let followed = |last: &str| {
        wait_for(last, || {
            let text = fs::read_to_string(&path).unwrap();
            let lines = text.lines().filter_map(|line| serde_json::from_str::<Json>(line).ok());
            let messages: Vec<Json> = lines.map(|line| line["message"].clone()).collect();
            (messages.last()? == last).then_some(messages.len())
        })
    };
    assert_eq!(followed("three"), 3);
    lab.lab("kill", "server2");
    append(&lab, "server1", 4, "four");
    assert_eq!(followed("four"), 4);
    let partial = logs(&lab, &[], 4);
    assert!(partial.contains("kubelet: four") && partial.contains("server2 is down"), "{partial}");
    wait_for("the cause of the silent member", || {
        lab.status()?["problems"][0].as_str()?.contains("server2 is down").then_some(())
    });
    append(&lab, "server2", 5, "five");
    lab.lab("start", "server2");
    assert_eq!(followed("five"), 5);
}
