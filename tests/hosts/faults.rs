//! Failures on real hosts: each is reported with its cause, leaves no partial state, and is
//! repaired by the next run.

use std::process::Output;

use crate::fleet::{Fleet, MachineSpec};
use crate::machines::Login;
use crate::support::{shown, unchanged_hosts, wait_for};

const HOSTS: [MachineSpec; 2] = [("server1", 11, Login::Root), ("agent1", 21, Login::Password)];

/// The directory for files uploaded to `agent1`.
const CACHE: &str = "home/ops/.cache/k3sup-rs";

fn up(fleet: &Fleet, more: &[&str]) -> Output {
    fleet.run(&[&["up", "-i", &fleet.inventory(), "--yes"], more].concat())
}

/// Asserts that `up` exited with `code` and printed all of `words`.
#[track_caller]
fn refused(output: &Output, code: i32, words: &[&str]) {
    assert_eq!(output.status.code(), Some(code), "{}", shown(output));
    let text = shown(output);
    for word in words {
        assert!(text.contains(word), "no {word:?} in {text}");
    }
}

#[test]
#[ignore = "needs root and systemd-nspawn: run `cargo xtask test`"]
fn failures_are_reported_and_the_next_run_recovers() {
    let mut fleet = Fleet::boot(&HOSTS);
    fleet.groups.insert("servers", vec!["server1".to_owned()]);
    fleet.groups.insert("agents", vec!["agent1".to_owned()]);
    // A static program runs with any C library.
    let tested = fleet.binary().to_owned();
    fleet.use_build(crate::support::DYNAMIC_BINARY.as_ref());
    wrong_machines(&fleet);
    fleet.use_build(&tested);
    wrong_password(&mut fleet);
    full_disks(&fleet);
    taken_port(&fleet);
    pulled_cable(&fleet);
    changed_key(&fleet);
    let last = fleet.ok("up", &["--yes"]);
    assert_eq!(unchanged_hosts(&last), 2, "{last}");
}

/// Checks that nothing is uploaded to a host with another architecture or an old C library.
fn wrong_machines(fleet: &Fleet) {
    let pretend = |program: &str, says: &str| {
        let path = format!("/usr/local/bin/{program}");
        fleet.on(
            "agent1",
            &format!("printf '#!/bin/sh\\necho {says}\\n' > {path}; chmod 755 {path}"),
        );
        let output = up(fleet, &["--limit", "agent1"]);
        let exec = fleet.run(&["exec", "agent1", "-i", &fleet.inventory(), "--", "true"]);
        refused(&exec, 4, &["nothing was pushed", "hint: "]);
        fleet.on("agent1", &format!("rm {path}"));
        output
    };
    refused(&pretend("uname", "riscv64"), 4, &["agent1 is riscv64", "cargo xtask dist riscv64"]);
    refused(&pretend("getconf", "glibc 2.5"), 4, &["agent1 is", "with glibc 2.5", "needs glibc"]);
    assert!(!fleet.machine("agent1").root.join(CACHE).exists(), "something was pushed");
}

/// Checks that a wrong sudo password is tried only once, and that nothing changes.
fn wrong_password(fleet: &mut Fleet) {
    let right = std::mem::replace(&mut fleet.network.password, "not this one".to_owned());
    let output = up(fleet, &["--limit", "agent1"]);
    fleet.network.password = right;
    refused(&output, 2, &["sudo does not accept the password"]);
    let count = "journalctl --sync && journalctl -q -o cat | grep -c 'authentication failure'";
    let asked = fleet.on("agent1", count);
    assert_eq!(asked, "1");
    assert!(!fleet.machine("agent1").root.join("etc/k3sup").exists());
}

/// Checks a full disk, first for the executor and then for the node's binary.
fn full_disks(fleet: &Fleet) {
    let cache = format!("/{CACHE}");
    fleet.on(
        "agent1",
        &format!("rm -rf {cache} && mkdir {cache} && mount -t tmpfs -o size=1m,mode=700,uid=$(id -u ops) tmpfs {cache}"),
    );
    let output = up(fleet, &["--limit", "agent1"]);
    fleet.on("agent1", &format!("umount {cache}"));
    refused(&output, 4, &["No space left on device", "free up space"]);
    fleet.on("server1", "mount -t tmpfs -o size=1m tmpfs /usr/local/bin");
    let output = up(fleet, &["--limit", "server1"]);
    assert_eq!(fleet.on("server1", "ls -A /usr/local/bin"), "", "a partial file remains");
    fleet.on("server1", "umount /usr/local/bin");
    refused(&output, 2, &["server1", "/usr/local/bin/k3sup-rs", "of space"]);
}

/// Checks a port that another process uses.
fn taken_port(fleet: &Fleet) {
    fleet.on("server1", "systemd-run -q --unit=thief systemd-socket-activate --accept -l 2379 cat");
    let output = up(fleet, &[]);
    fleet.on("server1", "systemctl stop thief");
    refused(&output, 2, &["server1: port 2379 is taken by"]);
    // Minimal systems lack the binary's directory.
    fleet.on("agent1", "rm -r /usr/local/bin");
    fleet.ok("up", &["--yes"]);
    fleet.wait_ready(2);
}

/// Checks that a disconnected host is unreachable, and that the other host is still processed.
fn pulled_cable(fleet: &Fleet) {
    let agent = fleet.machine("agent1");
    fleet.network.cable(agent, false);
    let output = up(fleet, &[]);
    fleet.network.cable(agent, true);
    refused(&output, 4, &["agent1", "server1 : "]);
    wait_for("agent1 to be reached again", || {
        fleet.network.on(agent, "true").status.success().then_some(())
    });
    fleet.wait_ready(2);
}

/// Checks that a changed host key is refused, and that the other host is still processed.
fn changed_key(fleet: &Fleet) {
    fleet.on(
        "agent1",
        "cd /etc/ssh && mkdir was && mv ssh_host_* was/ && ssh-keygen -q -t ed25519 -N '' -f ssh_host_ed25519_key && systemctl restart ssh",
    );
    let output = up(fleet, &[]);
    fleet.on(
        "agent1",
        "cd /etc/ssh && rm ssh_host_* && mv was/* . && rmdir was && systemctl restart ssh",
    );
    refused(&output, 4, &["agent1", "key", "SHA256:", "server1 : "]);
}
