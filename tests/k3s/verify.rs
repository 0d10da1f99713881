//! The failure drill with `distribution: k3s` on lab hosts. The fake K3s includes an API server
//! that stores created objects, drops some responses and, on request, loses objects.

use std::process::Stdio;

use rustix::process::{Pid, Signal};
use serde_json::Value as Json;

use crate::support::drill::{verdict, whole};
use crate::support::k3s::{self, beside};
use crate::support::{Lab, shown, unchanged_hosts, wait_for};

/// Returns the number of drill objects, or `None` if their namespace is deleted or terminating.
fn objects(lab: &Lab) -> Option<usize> {
    let space = beside(lab, "fake-k3s-objects/k3sup-verify");
    let going = beside(lab, "fake-k3s-objects/k3sup-verify.going").exists();
    std::fs::read_dir(space).ok().filter(|_| !going).map(Iterator::count)
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn the_drill_writes_as_users_do_and_sees_a_lost_object() {
    let lab = k3s::lab(3, 0, "");
    lab.up(&[]);
    // Long enough for a few hundred objects, even on a slow machine.
    let args = ["verify", "-i", lab.inventory_path(), "--seconds", "3"];
    let check = lab.run([&args[..], &["--check"]].concat());
    assert_eq!(check.status.code(), Some(7), "{}", shown(&check));
    let report = verdict(&lab.ok([&args[..], &["--output", "json"]].concat()));
    let rows = report["failures"].as_array().unwrap();
    let kinds: Vec<&str> = rows.iter().map(|row| row["failure"].as_str().unwrap()).collect();
    assert_eq!(
        kinds,
        ["stopped", "stopped", "stopped", "killed", "killed", "killed"],
        "{report:#}"
    );
    let measured = |row: &Json| row["outage_ms"].is_u64() && row["back_ms"].is_u64();
    assert!(rows.iter().all(measured), "{report:#}");
    assert!(rows.iter().all(|row| row["writes"].as_u64() > Some(0)), "{report:#}");
    // More than one page of objects. Every twentieth counts only because its retry found that it
    // already existed.
    assert!(report["acknowledged"].as_u64() > Some(100), "{report:#}");
    assert_eq!(report["lost"], Json::Array(Vec::new()));
    // The fake has no etcd to query.
    assert!(report["uncompared"].as_str().unwrap().starts_with("server1: "), "{report:#}");
    assert_eq!(objects(&lab), None, "the drill's objects are left");
    whole(&lab);

    // Run again immediately, while the previous namespace is still terminating.
    let quorum = [&args[..], &["--quorum-loss"]].concat();
    let report = verdict(&lab.ok([&quorum[..], &["--output", "json"]].concat()));
    let row = &report["failures"][0];
    assert_eq!((&row["failure"], &row["during"]), (&"quorum-lost".into(), &0.into()), "{report:#}");
    assert!(row["retried"].as_u64() > Some(0), "{report:#}");
    assert_eq!(report["lost"], Json::Array(Vec::new()));
    whole(&lab);

    // One object in ten is acknowledged but not stored.
    let forgets = beside(&lab, "fake-k3s-forgets");
    std::fs::write(&forgets, "").unwrap();
    let lost = lab.run(&quorum);
    assert_eq!(lost.status.code(), Some(1), "{}", shown(&lost));
    assert!(shown(&lost).contains("acknowledged writes are LOST"), "{}", shown(&lost));
    assert!(objects(&lab) > Some(0), "the objects are kept for inspection");
    std::fs::remove_file(&forgets).unwrap();

    // An interrupted drill restarts the services itself, and removes the previous drill's objects.
    let args = ["verify", "-i", lab.inventory_path(), "--seconds", "60"];
    let child = lab.command(args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    wait_for("a server to be stopped", || {
        let status = lab.status()?;
        let members = status["members"].as_array()?;
        members.iter().any(|member| member["healthy"] == false).then_some(())
    });
    let pid = Pid::from_raw(i32::try_from(child.id()).unwrap()).unwrap();
    rustix::process::kill_process(pid, Signal::INT).unwrap();
    let ended = child.wait_with_output().unwrap();
    assert_eq!(ended.status.code(), Some(130), "{}", shown(&ended));
    assert!(shown(&ended).contains(" acknowledged, 0 lost"), "{}", shown(&ended));
    assert_eq!(objects(&lab), None);
    whole(&lab);
    let again = lab.up(&[]);
    assert_eq!(unchanged_hosts(&again), 3, "{again}");
    let kept = lab.bundle().join("kubeconfig").display().to_string();
    let ready = lab.ok(["ready", "--kubeconfig", &kept, "--context", &lab.name, "--quiet"]);
    assert_eq!(ready, "");
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn the_drill_refuses_an_external_datastore() {
    let lab = k3s::lab(1, 0, "");
    lab.add_vars("    datastore_endpoint: postgres://k3s@db.example.com:5432/k3s\n");
    lab.up(&[]);
    let refused = lab.run(["verify", "-i", lab.inventory_path()]);
    assert_eq!(refused.status.code(), Some(6), "{}", shown(&refused));
    assert!(
        shown(&refused).contains("the servers have no embedded etcd members"),
        "{}",
        shown(&refused)
    );
}
