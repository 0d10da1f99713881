//! Every command of the program runs in its envelope. The runner's tests cover each verdict and slip.

use k3sup_rs_safeguards::envelope::OperationSpec;
use serde_json::Value as Json;

use crate::support::store::Store;
use crate::support::{Lab, shown, wait_for};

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

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn up_creates_no_empty_cluster_by_itself() {
    boot_without_data(&["server1", "server2", "server3"]);
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn an_only_server_creates_no_empty_cluster_by_itself() {
    boot_without_data(&["server1"]);
}

fn boot_without_data(servers: &[&'static str]) {
    let lab = Lab::new(servers.len(), 0);
    let data = |host| lab.host_dir(host).join("var/lib/k3sup");
    let disk = |host| lab.dir.path().join(host);
    let boot_without_disks = || {
        lab.ok(["lab", "stop"].into_iter().chain(servers.iter().copied()));
        for &host in servers {
            std::fs::rename(data(host), disk(host)).unwrap();
        }
        lab.ok(["lab", "start"].into_iter().chain(servers.iter().copied()));
    };
    let orders = || wait_for("a read", || Store::of(&lab, &[1]).get("orders", false).ok());
    lab.up(&[]);
    wait_for("a write", || Store::of(&lab, &[1]).put("orders", "42").ok());

    boot_without_disks();
    assert_eq!(lab.run(["up", "-i", lab.inventory_path()]).status.code(), Some(6));
    let saving = shown(&lab.run(["snapshot", "save", "-i", lab.inventory_path()]));
    assert!(saving.contains("mount its disk") && !saving.contains("ever started"), "{saving}");
    let refusal = lab.refused("up", &[], 6);
    assert!(refusal.contains("run `k3sup-rs stop") && refusal.contains("`k3sup-rs start"));
    lab.operate_ok(&["stop"]);
    for &host in servers {
        std::fs::remove_dir_all(data(host)).ok();
        std::fs::rename(disk(host), data(host)).unwrap();
    }
    lab.operate_ok(&["start"]);
    assert_eq!(orders().as_deref(), Some("42"));

    boot_without_disks();
    assert!(lab.refused("up", &["--check"], 6).contains("add --allow-empty-cluster"));
    lab.up(&["--allow-empty-cluster"]);
    assert_eq!(orders(), None);
}

#[test]
#[ignore = "needs Git: run `cargo xtask test`"]
fn up_reverts_no_commit_by_itself() {
    let lab = Lab::new(1, 0);
    let git = |line: &str| {
        let mut git = std::process::Command::new("git");
        git.current_dir(&lab.dir).args([
            "-c",
            "user.name=test",
            "-c",
            "user.email=test@example.test",
        ]);
        assert!(git.args(line.split(' ')).status().unwrap().success(), "{line}");
    };
    let access = || std::fs::read_to_string(lab.host_dir("server1").join("etc/access")).unwrap();
    lab.add_vars("    files: [{dest: /etc/access, content: everyone}]\n");
    ["init -q", "add inventory.yaml", "commit -qm grant"].into_iter().for_each(git);
    lab.replace_in_inventory("everyone", "staff");
    git("commit -qam revoke");
    lab.up(&[]);

    git("checkout -q HEAD~");
    assert!(lab.refused("up", &[], 6).contains("add --allow-older-checkout"));
    // This is what `git archive` gives a CI job.
    let (repository, aside) = (lab.dir.path().join(".git"), lab.dir.path().join("aside"));
    std::fs::rename(&repository, &aside).unwrap();
    assert!(lab.refused("up", &[], 6).contains("has no Git commit"));
    std::fs::rename(aside, repository).unwrap();
    assert_eq!(access(), "staff");
    lab.up(&["--allow-older-checkout"]);
    assert_eq!(access(), "everyone");
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn the_exit_code_is_the_result() {
    let lab = Lab::new(1, 0);
    // This starts the host.
    lab.ok(["exec", "-i", lab.inventory_path(), "--", "true"]);
    assert!(lab.refused("stop", &[], 5).contains("no cluster to stop"));
    let unread = |args: &[&str]| {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let mut command = lab.command([args, &["-i", lab.inventory_path()]].concat());
        command.stdout(writer).status().unwrap().code()
    };
    assert_eq!(unread(&["up"]), Some(0));
    wait_for("a write", || Store::of(&lab, &[1]).put("orders", "saved").ok());
    assert_eq!(unread(&["snapshot", "save"]), Some(0));
    wait_for("a write", || Store::of(&lab, &[1]).put("orders", "later").ok());
    assert_eq!(unread(&["restore", "latest", "--yes"]), Some(0));
    let orders = wait_for("a read", || Store::of(&lab, &[1]).get("orders", false).ok());
    assert_eq!(orders.as_deref(), Some("saved"));
    assert_eq!(unread(&["exec", "-m", "fail"]), Some(2));
    assert_eq!(unread(&["status", "--watch"]), Some(0));

    let output = lab.run(["exec", "-i", lab.inventory_path(), "--", "seq 100000; exit 3"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8(output.stdout).unwrap().contains("99999\n"));
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn a_running_cluster_refuses_a_new_misspelt_setting() {
    let lab = Lab::new(1, 0);
    lab.up(&[]);
    lab.add_vars("    snapshots: {retention: 30}\n");
    assert!(lab.refused("up", &[], 6).contains("may be meant as `snapshot`"));
    lab.up(&["--accept-inventory"]);
    lab.up(&[]);
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn a_replaced_first_server_is_finished_and_keeps_its_snapshots() {
    let lab = Lab::new(3, 0);
    lab.up(&[]);
    lab.ok(["snapshot", "save", "-i", lab.inventory_path()]);
    lab.operate_ok(&["replace", "server1"]);
    let status = shown(&lab.run(["status", "-i", lab.inventory_path()]));
    assert!(!status.contains("unfinished"), "{status}");

    let listed = lab.ok(["snapshot", "ls", "-i", lab.inventory_path()]);
    assert!(listed.contains("on-demand-server1-"), "{listed}");
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn a_drop_in_cannot_override_the_plan() {
    let lab = Lab::new(1, 0);
    lab.up(&[]);
    let drop_in = lab.host_dir("server1").join("etc/k3sup/config.yaml.d/mine.yaml");
    std::fs::write(&drop_in, "etcd-snapshot-retention: 1\n").unwrap();
    lab.up(&[]);
    lab.add_vars("    snapshot: {retention: 60}\n");
    let refusal = lab.refused("up", &[], 6);
    let message = "mine.yaml overrides `etcd-snapshot-retention`";
    assert!(refusal.contains(message), "{refusal}");
    std::fs::remove_file(&drop_in).unwrap();
    lab.up(&[]);
    std::fs::write(&drop_in, "etcd-snapshot-retention: 1\n").unwrap();
    let report = shown(&lab.run(["doctor", "-i", lab.inventory_path()]));
    assert!(report.contains(message), "{report}");
}

#[test]
fn a_diff_hides_credentials_from_the_environment_and_from_files() {
    let lab = Lab::new(1, 0);
    for (name, text) in [("api.token", "hunter1\n"), ("web.token", "hunter3\n")] {
        k3sup_rs_core::pki::files::write_private(&lab.dir.path().join(name), text.as_bytes())
            .unwrap();
    }
    let entries = [
        "dest: /etc/api, src: api.token",
        "dest: /etc/app.conf, content: \"login {{ lookup('env', 'DB_PASSWORD') }} now\"",
        "dest: /etc/web, content: \"{{ lookup('file', 'web.token') }}\"",
    ];
    lab.add_vars(&format!("    files: [{{{}}}]\n", entries.join("}, {")));
    let check = || {
        let mut check = lab.command(lab.args("up", &["--check", "--diff"]));
        shown(&check.env("DB_PASSWORD", "hunter2").output().unwrap())
    };
    let printed = check();
    assert!(printed.contains("+login ******** now") && !printed.contains("hunter"), "{printed}");
    for entry in entries {
        let public = format!("{entry}, mode: '0644'");
        lab.replace_in_inventory(entry, &public);
        assert!(check().contains("accessible to all users"), "{entry}: {}", check());
        lab.replace_in_inventory(&public, entry);
    }
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn doctor_predicts_what_up_refuses() {
    let lab = Lab::new(1, 0);
    lab.up(&[]);
    let slip = r#"{"config": {"etcd-snapshot-dir": "snapshots"}}"#;
    let run = |command: &str| shown(&lab.run([command, "-i", lab.inventory_path(), "-e", slip]));
    for command in ["doctor", "preflight", "up"] {
        let output = run(command);
        assert!(output.contains("is the relative path snapshots"), "{command}: {output}");
    }
    let doctor = || shown(&lab.run(["doctor", "-i", lab.inventory_path()]));
    assert!(!doctor().contains("refuse"));

    let history = lab.host_dir("server1").join("etc/k3sup/k3sup-history.json");
    std::fs::remove_file(&history).unwrap();
    std::fs::create_dir(&history).unwrap();
    for output in [doctor(), shown(&lab.run(["up", "-i", lab.inventory_path()]))] {
        assert!(output.contains("cannot check the state of the nodes"), "{output}");
    }
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn a_node_that_could_not_read_one_of_its_files_is_not_restarted() {
    let lab = Lab::new(1, 1);
    lab.up(&[]);
    let (root, password) = (lab.host_dir("agent1"), "var/lib/k3sup/node-password");
    std::fs::create_dir_all(root.join("etc/k3sup/config.yaml.d")).unwrap();
    std::fs::remove_file(root.join(password)).unwrap();
    let refusal = lab.refused("restart", &["--limit", "agent1"], 6);
    assert!(refusal.contains("k3sup-rs replace agent1"), "{refusal}");
    lab.operate_ok(&["replace", "agent1"]);

    for file in [
        "etc/k3sup/config.yaml.d/loop.yaml",
        "etc/systemd/system/k3sup-agent.service.env",
        password,
    ] {
        let path = root.join(file);
        k3sup_rs_core::fs::remove_file(&path).unwrap();
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::os::unix::fs::symlink(path.file_name().unwrap(), &path).unwrap();
        let refusal = lab.refused("restart", &["--limit", "agent1"], 6);
        assert!(refusal.contains(file), "{refusal}");
        std::fs::remove_file(path).unwrap();
    }
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn up_does_not_write_into_a_directory_in_the_place_of_a_file() {
    let lab = Lab::new(1, 0);
    lab.up(&[]);
    let config = lab.host_dir("server1").join("etc/k3sup/config.yaml");
    std::fs::remove_file(&config).unwrap();
    std::fs::create_dir(&config).unwrap();
    let output = lab.run(lab.args("up", &["--keep-changes"]));
    assert!(shown(&output).contains("config.yaml must be a file"), "{}", shown(&output));
    assert_eq!(std::fs::read_dir(&config).unwrap().count(), 0);
    lab.ok(["status", "-i", lab.inventory_path()]);
}
