//! Every command of the program runs in its envelope. The runner's tests cover each verdict and slip.

use k3sup_rs_runner::envelope::OperationSpec;
use serde_json::Value as Json;

use crate::support::{Lab, shown};

/// Returns the arguments that `command` needs.
fn arguments(command: &str) -> &'static str {
    match command {
        "remove" | "replace" => "agent1",
        "restore" => "--snapshot latest",
        "secrets-encrypt enable" | "secrets-encrypt rotate-keys" => "-e kubernetes_version=v1.34.3",
        "volume restore" => "shop/data",
        "reboot" => "--all",
        "snapshot push" => "copy --as copy-server1-1700000000",
        "snapshot prune" => "--name manual --keep 1",
        _ => "",
    }
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn every_command_refuses_the_hosts_of_another_cluster() {
    let lab = Lab::new(1, 1);
    lab.up(&[]);
    for _ in 0..2 {
        lab.ok(["snapshot", "save", "--name", "manual", "-i", lab.inventory_path()]);
    }
    let snapshots = lab.host_dir("server1").join("var/lib/k3sup/server/db/snapshots");
    let snapshot = std::fs::read_dir(snapshots).unwrap().next().unwrap().unwrap();
    std::fs::copy(snapshot.path(), lab.dir.path().join("copy")).unwrap();
    for host in ["server1", "agent1"] {
        let path = lab.host_dir(host).join("etc/k3sup/k3sup-identity.json");
        let record = std::fs::read_to_string(&path).unwrap();
        std::fs::write(path, record.replace(&lab.name, "prod")).unwrap();
    }

    let mut unguarded = Vec::new();
    // `join` has no name for the cluster, and this cluster has no namespace to restore.
    let exempt = ["join", "restore --namespace"];
    for spec in OperationSpec::ALL.iter().filter(|spec| !exempt.contains(&spec.command)) {
        let name = snapshot.file_name().into_string().unwrap();
        let more = if spec.command == "snapshot rm" { &name } else { arguments(spec.command) };
        let line = spec.command.split(' ').chain(more.split_whitespace());
        let output = lab.run(line.chain(["-i", lab.inventory_path()]));
        let code = if spec.command == "preflight --fix" { 2 } else { 6 };
        if output.status.code() != Some(code) || !shown(&output).contains("are cluster prod") {
            unguarded.push(format!("{}: {}", spec.command, shown(&output)));
        }
    }
    assert!(unguarded.is_empty(), "{}", unguarded.join("\n"));
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn another_operator_sees_the_changes() {
    let lab = Lab::new(1, 0);
    lab.up(&[]);
    lab.up(&["-e", "{snapshot: {retention: 60}}"]);
    std::fs::remove_dir_all(lab.dir.path().join("state")).unwrap();
    let runs = lab.ok(["runs", "ls", "-i", lab.inventory_path(), "--output", "json"]);
    let runs: Vec<Json> = serde_json::from_str(&runs).unwrap();
    assert_eq!(runs.len(), 2, "{runs:#?}");
    let run = lab.ok(["runs", "show", runs[0]["id"].as_str().unwrap(), "-i", lab.inventory_path()]);
    assert!(run.contains("snapshot.retention: 5 (default) → 60"), "{run}");
}
