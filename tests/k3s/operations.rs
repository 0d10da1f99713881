//! Operations on a K3s cluster of lab hosts, with the fake K3s: restart, upgrade, replace and
//! remove.

use std::path::{Path, PathBuf};

use serde_json::Value as Json;

use crate::support::k3s::{Release, fake, kubectl, kubectl_command, lab, lab_for_refusals, state};
use crate::support::{Lab, shown, unchanged_hosts, wait_for};

/// Writes a fake K3s of this version and returns its path.
fn release(lab: &Lab, version: &str) -> PathBuf {
    Release::of(version).write(&lab.dir.path().join(format!("k3s-{version}"))).into()
}

/// Returns the fake's state of the cluster, and asserts that only one cluster was ever created.
fn cluster(lab: &Lab) -> Json {
    let state = state(lab);
    assert_eq!(state["founded"], 1, "{state:#}");
    state["clusters"].as_object().unwrap().values().next().unwrap().clone()
}

/// Waits for `servers` members and `nodes` ready nodes, and returns the nodes' versions.
#[track_caller]
fn versions(lab: &Lab, servers: usize, nodes: usize) -> Vec<String> {
    wait_for("members and ready nodes", || {
        let status = lab.status()?;
        let seen = status["nodes"].as_array()?;
        let right = status["members"].as_array()?.len() == servers
            && seen.len() == nodes
            && seen.iter().all(|node| node["ready"] == true);
        let version = |node: &Json| node["version"].as_str().unwrap_or_default().to_owned();
        right.then(|| seen.iter().map(version).collect())
    })
}

#[track_caller]
fn assert_up_changes_nothing(lab: &Lab, hosts: usize) {
    let again = lab.up(&[]);
    assert_eq!(unchanged_hosts(&again), hosts, "{again}");
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn snapshot_monitor_jobs_follow_the_setting() {
    let setting = "    snapshot: {monitor: {image: registry.example.com/busybox}}\n";
    let lab = lab(2, 0, setting);
    let manifest = |server: &str| {
        let name = "var/lib/rancher/k3s/server/manifests/k3sup-snapshot-monitor.yaml";
        lab.host_dir(server).join(name)
    };
    lab.up(&[]);
    let text = std::fs::read_to_string(manifest("server1")).unwrap();
    assert_eq!(text.matches("kind: CronJob").count(), 2, "{text}");
    assert!(text.contains("registry.example.com/busybox"), "{text}");
    // K3s applies the same manifest whichever server is the leader.
    assert_eq!(text, std::fs::read_to_string(manifest("server2")).unwrap());
    let printed = lab.ok(["render", "snapshot-monitor", "-i", lab.inventory_path()]);
    assert_eq!(printed.matches("kind: CronJob").count(), 2, "{printed}");
    assert_up_changes_nothing(&lab, 2);
    assert!(cluster(&lab)["deleted"].is_null());

    lab.replace_in_inventory(setting, "    snapshot: {}\n");
    lab.up(&[]);
    assert!(!manifest("server1").exists() && !manifest("server2").exists());
    let deleted = cluster(&lab)["deleted"].to_string();
    assert!(deleted.contains("app.kubernetes.io/name=snapshot-monitor"), "{deleted}");
    assert!(deleted.contains("/addons/k3sup-snapshot-monitor"), "{deleted}");
    assert_up_changes_nothing(&lab, 2);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn status_names_an_agent_without_a_node() {
    let lab = lab(1, 1, "");
    let status = || lab.ok(["status", "-i", lab.inventory_path()]);
    lab.up(&["--limit", "server1"]);
    let printed = status();
    assert!(printed.contains("needs attention"), "{printed}");
    assert!(
        printed.contains("agent1: the cluster has no such node; run `k3sup-rs up"),
        "{printed}"
    );
    lab.up(&[]);
    let printed = status();
    assert!(printed.contains("is healthy"), "{printed}");
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_known_mistake_stops_a_command_before_its_node_is_touched() {
    let lab = lab(1, 1, "");
    lab.up(&[]);
    let before = cluster(&lab)["nodes"]["agent1"].clone();
    assert!(before.is_object());
    let missing = r#"{"config": {"resolv-conf": "/etc/missing-resolv.conf"}}"#;
    let output = lab.refused("replace", &["agent1", "-e", missing], 2);
    assert!(output.contains("no node has left"), "{output}");
    assert!(output.contains("missing-resolv.conf"), "{output}");
    let output = lab.refused("upgrade", &["--to", lab.dir.path().to_str().unwrap()], 5);
    assert!(output.contains("is a directory, but K3s is a single program"), "{output}");
    assert!(output.contains("pass the file `k3s` of a release, or its version"), "{output}");
    let flag = lab.dir.path().join("flag");
    for place in ["node", "control"] {
        let before = format!("touch {}", flag.display());
        let hooks = serde_json::json!({ "hooks": { "before": before, "after": "echo 'done", "run_on": place } });
        let output = lab.refused("restart", &["agent1", "-e", &hooks.to_string()], 2);
        assert!(output.contains("syntax of the after hook") && !flag.exists(), "{output}");
    }
    assert_eq!(cluster(&lab)["nodes"]["agent1"], before);

    let output = lab.up(&["--limit", "agent1", "-e", r#"{"manifests": []}"#]);
    assert!(output.contains("the manifests and charts were not applied"), "{output}");
    removal_forgets_an_abandoned_replacement(&lab);
}

fn removal_forgets_an_abandoned_replacement(lab: &Lab) {
    let (name, path) = ("k3sup-rs-replaced-nodes", lab.dir.path().join("record.json"));
    let data = serde_json::json!({ "agent1": r#"{"successor": ["agent2"]}"# });
    std::fs::write(
        &path,
        serde_json::json!({ "metadata": { "name": name }, "data": data }).to_string(),
    )
    .unwrap();
    let create = ["create", "--raw", "/api/v1/namespaces/kube-system/configmaps", "--filename=-"];
    let mut command = kubectl_command(lab, "server1", &create);
    assert!(command.stdin(std::fs::File::open(path).unwrap()).output().unwrap().status.success());
    assert!(cluster(lab)[name].is_object());
    lab.operate_ok(&["remove", "agent1"]);
    assert!(cluster(lab)[name].is_null());
}

#[test]
fn invalid_snapshot_settings_are_refused() {
    let lab = lab_for_refusals(1);
    lab.add_vars("    snapshot: {}\n");
    for (wrong, why) in [
        ("{monitor: {imag: x}}", "unknown field `imag`"),
        ("{monitor: true, disabled: true}", "there are no snapshots to watch"),
        ("{monitor: {schedule: hourly}}", "cron has five fields"),
        (
            "{monitor: {schedule: 'TZ=UTC 0 3 * * *'}}",
            "a CronJob schedule cannot have a time zone; write `0 3 * * *`",
        ),
        ("{schedule: '0 3 * * 7'}", "Sunday must be 0, not 7; write `0 3 * * 0`"),
    ] {
        let wrong = format!("    snapshot: {wrong}\n");
        lab.replace_in_inventory("    snapshot: {}\n", &wrong);
        let output = lab.operate(&["up"]);
        assert_eq!(output.status.code(), Some(5), "{wrong}: {}", shown(&output));
        assert!(shown(&output).contains(why), "{wrong}: {}", shown(&output));
        lab.replace_in_inventory(&wrong, "    snapshot: {}\n");
    }
}

/// Checks that certificate rotation stops and restarts each node, and leaves a K3s without that
/// command unchanged.
fn check_certificate_rotation(lab: &Lab) {
    let started = |lab: &Lab| state(lab)["alive"].clone();
    let before = started(lab);
    let version = lab.host_dir("server3").join("fake-k3s-version");
    std::fs::write(&version, "v1.21.2+k3s1").unwrap();
    let refused = lab.operate(&["certificate", "rotate"]);
    assert_eq!(refused.status.code(), Some(2), "{}", shown(&refused));
    assert!(shown(&refused).contains("Nothing was changed. Upgrade first"), "{}", shown(&refused));
    assert_eq!(started(lab), before, "no node may be restarted");
    std::fs::remove_file(version).unwrap();

    let broken = lab.host_dir("server1").join("fake-k3s-keeps-certificates");
    std::fs::write(&broken, "").unwrap();
    let failed = lab.operate(&["certificate", "rotate"]);
    assert_eq!(failed.status.code(), Some(2), "{}", shown(&failed));
    versions(lab, 3, 4);
    std::fs::remove_file(broken).unwrap();

    lab.operate_ok(&["certificate", "rotate"]);
    versions(lab, 3, 4);
    let rotated = state(lab)["rotated"].to_string();
    for host in ["server1", "server2", "server3", "agent1"] {
        assert!(rotated.contains(host), "{rotated}");
    }
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_cluster_is_restarted_upgraded_and_changes_its_members() {
    let lab = lab(3, 1, "");
    // K3s used to name members after their hosts, and such members keep their names.
    let hostname = lab.host_dir("server2").join("fake-k3s-hostname");
    std::fs::create_dir_all(lab.host_dir("server2")).unwrap();
    std::fs::write(hostname, "ip-10-0-0-2").unwrap();
    lab.up(&[]);
    versions(&lab, 3, 4);
    lab.operate_ok(&["restart"]);
    versions(&lab, 3, 4);
    assert_up_changes_nothing(&lab, 4);
    check_certificate_rotation(&lab);

    let next = release(&lab, "v1.37.0+k3s1");
    let to = next.to_str().unwrap();
    let far = release(&lab, "v1.38.0+k3s1");
    let refused = lab.operate(&["upgrade", "--to", far.to_str().unwrap(), "--limit", "server1"]);
    assert_eq!(refused.status.code(), Some(6), "{}", shown(&refused));
    let unknown = lab.operate(&["upgrade", "--to", "newest"]);
    assert_eq!(unknown.status.code(), Some(5), "{}", shown(&unknown));
    let output_text = lab.operate_ok(&["upgrade", "--to", to]);
    assert!(output_text.contains("Update the inventory too"), "{output_text}");
    assert_eq!(versions(&lab, 3, 4), vec!["v1.37.0+k3s1"; 4]);
    let state = cluster(&lab);
    let mut drained: Vec<String> = serde_json::from_value(state["drained"].clone()).unwrap();
    drained.sort();
    assert_eq!(drained, ["agent1", "server1", "server2", "server3"]);
    assert_eq!(state["nodes"]["agent1"]["spec"]["unschedulable"], false);
    let bin = |file: &str| lab.host_dir("server1").join("usr/local/bin").join(file);
    let same = |file: &str, other: &Path| {
        assert_eq!(std::fs::read(bin(file)).unwrap(), std::fs::read(other).unwrap(), "{file}");
    };
    same("k3s", &next);
    same("k3s.previous", Path::new(fake()));
    assert!(!bin("k3s.upgrading").exists());
    lab.replace_in_inventory(fake(), to);
    assert_up_changes_nothing(&lab, 4);

    lab.operate_ok(&["replace", "server2"]);
    versions(&lab, 3, 4);
    kubectl(&lab, "server1", &["annotate", "node", "agent1", "owner=shop"]).unwrap();
    lab.operate_ok(&["replace", "agent1"]);
    versions(&lab, 3, 4);
    assert_eq!(cluster(&lab)["nodes"]["agent1"]["metadata"]["annotations"]["owner"], "shop");
    assert_up_changes_nothing(&lab, 4);
    lab.operate_ok(&["remove", "agent1"]);
    versions(&lab, 3, 3);
    let drained = cluster(&lab)["drained"].as_array().unwrap().split_at(4).1.to_vec();
    assert_eq!(drained, ["server2", "agent1", "agent1"], "a node is drained before it leaves");
    for left in
        ["usr/local/bin/k3s", "usr/local/bin/k3s.previous", "etc/rancher", "var/lib/rancher"]
    {
        assert!(!lab.host_dir("agent1").join(left).exists(), "{left}");
    }
    // Update the inventory as instructed, or the next command would add the agent back.
    let agents =
        format!("    agents:\n      hosts:\n        agent1: {{ansible_host: {}.21}}\n", lab.net);
    lab.replace_in_inventory(&agents, "");
    lab.lab("kill", "server3");
    let output_text = lab.operate_ok(&["remove", "server3"]);
    assert!(output_text.contains("server3: {ansible_host"), "{output_text}");
    versions(&lab, 2, 2);
    let state = cluster(&lab);
    assert!(state["nodes"]["server3"].is_null() && state["passwords"]["server3"].is_null());
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn replace_waits_for_a_server_that_is_restarting() {
    let lab = lab(3, 0, "");
    lab.up(&[]);
    // The second server is dead and the first is down for a moment: the third has no quorum.
    lab.lab("kill", "server2");
    lab.lab("kill", "server1");
    let address = format!("{}.33", lab.net);
    let mut command = lab.command(lab.args("replace", &["server2", "--with", &address]));
    let log = lab.dir.path().join("replace.out");
    let file = std::fs::File::create(&log).unwrap();
    let mut replace = command.stdout(file.try_clone().unwrap()).stderr(file).spawn().unwrap();
    let output_text = || std::fs::read_to_string(&log).unwrap();
    wait_for("replace to wait or to end", || {
        (output_text().contains("may be restarting") || replace.try_wait().unwrap().is_some())
            .then_some(())
    });
    lab.lab("start", "server1");
    assert!(replace.wait().unwrap().success(), "{}", output_text());
    assert!(!output_text().contains("recover"), "{}", output_text());
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_running_server_is_removed_only_if_it_can_be_stopped() {
    let lab = lab(2, 0, "");
    lab.up(&[]);
    let inventory = std::fs::read_to_string(lab.inventory_path()).unwrap();
    let line = inventory.lines().find(|line| line.contains("server2:")).unwrap();
    lab.replace_in_inventory(line, "");
    let output_text = lab.refused("remove", &["server2"], 6);
    assert!(output_text.contains("not in the inventory, so it would rejoin"), "{output_text}");
    assert!(!output_text.contains("shut it down"), "that would cost the quorum: {output_text}");
    assert_eq!(cluster(&lab)["members"].as_array().unwrap().len(), 2);

    std::fs::write(lab.inventory_path(), &inventory).unwrap();
    lab.operate_ok(&["remove", "server2"]);
    let state = cluster(&lab);
    assert_eq!(state["members"].as_array().unwrap().len(), 1);
    assert!(state["nodes"]["server2"].is_null());
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_server_without_data_rejoins_servers_that_were_stopped() {
    let lab = lab(3, 0, "");
    lab.up(&[]);
    let members = || cluster(&lab)["members"].as_array().unwrap().clone();
    let before = members();
    let playbook = lab.dir.path().join("disable.yml");
    std::fs::write(&playbook, "- {hosts: servers, tasks: [service: {name: k3s, enabled: false}]}")
        .unwrap();
    lab.ok(["play", playbook.to_str().unwrap(), "-i", lab.inventory_path()]);
    for server in ["server1", "server2", "server3"] {
        lab.lab("kill", server);
    }
    std::fs::remove_dir_all(lab.host_dir("server1").join("var/lib/rancher")).unwrap();
    let output_text = lab.up(&[]);
    assert!(output_text.contains("Remove this server's stale member"), "{output_text}");
    let after = members();
    let is_old = |member: &&Json| before.iter().any(|old| old["name"] == member["name"]);
    assert_eq!((after.len(), after.iter().filter(is_old).count()), (3, 2));
}

#[test]
#[ignore = "needs Python: run `cargo xtask test`"]
fn a_stopped_cluster_of_k3s_starts_again() {
    let lab = crate::support::k3s::lab(1, 1, "");
    lab.up(&["--force"]);
    lab.operate_ok(&["stop"]);
    let output = lab.operate_ok(&["start"]);
    assert!(output.contains("Started the cluster; 2 of 2 nodes"), "{output}");
}
