//! `distribution: k3s` on lab hosts: the real engine over real SSH, with the fake K3s, or with a
//! real K3s if one is available.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use serde_json::Value;

use crate::cluster::outages::lose_service;
use crate::support::k3s::{beside, cluster, lab, lab_for_refusals, state, write_image_archive};
use crate::support::{Lab, prerequisites, shown, unchanged_hosts, wait_for};

/// Adds the servers with these numbers to the inventory, before the existing ones.
fn add_servers(lab: &Lab, numbers: &[usize]) {
    let text = std::fs::read_to_string(&lab.inventory).unwrap();
    let host =
        |n: &usize| format!("        server{n}: {{ansible_host: {}}}\n", lab.server_address(*n));
    let hosts: String = numbers.iter().map(host).collect();
    let head = "    servers:\n      hosts:\n";
    std::fs::write(&lab.inventory, text.replace(head, &format!("{head}{hosts}"))).unwrap();
}

fn members(lab: &Lab) -> Vec<String> {
    let status = lab.status().expect("a server responds");
    let members = status["members"].as_array().unwrap().iter();
    members.map(|member| member["name"].as_str().unwrap().to_owned()).collect()
}

fn config(lab: &Lab, host: &str, file: &str) -> String {
    let path = lab.host_dir(host).join("etc/rancher/k3s").join(file);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn kill_and_wipe(lab: &Lab, host: &str, directories: &[&str]) {
    lab.lab("stop", host);
    for directory in directories {
        std::fs::remove_dir_all(lab.host_dir(host).join(directory)).unwrap();
    }
    lab.lab("start", host);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn doctor_reads_the_log_of_a_server_that_is_down() {
    let lab = lab(1, 0, "");
    lab.up(&[]);
    lose_service(&lab, "server1");
    let doctor = || shown(&lab.run(["doctor", "-i", lab.inventory_path()]));
    assert!(!doctor().contains("its store is damaged"));
    let log = lab.host_dir("server1").join("var/lib/rancher/k3s/server/db/etcd/member/wal");
    std::fs::write(log.join("0000000000000000-0000000000000000.wal"), "").unwrap();
    let output = doctor();
    assert!(output.contains("its store is damaged"), "{output}");
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn three_servers_and_an_agent_come_up_and_a_second_run_changes_nothing() {
    let vars = "    tls_san: [api.example.com]\n    config: {flannel-backend: none, node-label: [zone=a]}\n    \
                dedicated_control_plane: true\n    k3s_registries: {mirrors: {docker.io: {endpoint: [https://r]}}}\n";
    let lab = lab(3, 1, vars);
    lab.refused("up", &["--check", "--diff"], 7);
    lab.up(&[]);
    let nodes = lab.ok(["nodes", "-i", lab.inventory_path()]);
    assert_eq!(nodes.matches(" Ready ").count(), 4, "{nodes}");
    assert_eq!(nodes.matches("control-plane,etcd").count(), 3, "{nodes}");
    assert_eq!(members(&lab).len(), 3);
    assert_eq!(state(&lab)["founded"], 1);

    // After the first `up`, any server can be reinstalled without creating a second cluster.
    for host in ["server1", "server2", "server3"] {
        let bootstrap = config(&lab, host, "config.yaml.d/bootstrap.yaml");
        assert!(!bootstrap.contains("cluster-init"), "{host}: {bootstrap}");
        let own = lab.server_address(host.trim_start_matches("server").parse().unwrap());
        assert!(bootstrap.contains("server: https://") && !bootstrap.contains(&own), "{bootstrap}");
        let text = config(&lab, host, "config.yaml");
        assert!(
            text.contains("api.example.com") && text.contains("flannel-backend: none"),
            "{text}"
        );
        assert!(text.contains("CriticalAddonsOnly=true:NoExecute"), "{text}");
    }
    let agent = config(&lab, "agent1", "config.yaml");
    assert!(
        agent.contains("zone=a") && !agent.contains("flannel"),
        "an agent exits on a server setting: {agent}"
    );
    assert_installed_files(&lab);

    let second = lab.up(&["-v"]);
    assert_eq!(unchanged_hosts(&second), 4, "{second}");
    let check = lab.run(["up", "-i", lab.inventory_path(), "--check"]);
    assert_eq!(check.status.code(), Some(0), "{}", shown(&check));
}

/// Asserts that the files of the K3s installer exist, and that secret files are private.
fn assert_installed_files(lab: &Lab) {
    for (host, service) in [("server2", "k3s"), ("agent1", "k3s-agent")] {
        let dir = lab.host_dir(host);
        let mode = |path: &str| {
            let metadata = std::fs::metadata(dir.join(path));
            metadata.unwrap_or_else(|error| panic!("{path}: {error}")).permissions().mode() & 0o777
        };
        for link in ["kubectl", "crictl", "ctr"] {
            let target = std::fs::read_link(dir.join("usr/local/bin").join(link)).unwrap();
            assert_eq!(target, Path::new("k3s"));
        }
        assert_eq!(mode("usr/local/bin/k3s"), 0o755);
        assert_eq!(mode("usr/local/bin/k3s-killall.sh"), 0o755);
        assert_eq!(mode(&format!("usr/local/bin/{service}-uninstall.sh")), 0o755);
        assert_eq!(mode(&format!("etc/systemd/system/{service}.service.env")), 0o600);
        for file in ["config.yaml", "token", "config.yaml.d/bootstrap.yaml", "registries.yaml"] {
            assert_eq!(mode(&format!("etc/rancher/k3s/{file}")), 0o600, "{file}");
        }
        let unit = dir.join(format!("etc/systemd/system/{service}.service"));
        let unit = std::fs::read_to_string(unit).unwrap();
        assert!(unit.contains("Type=notify") && unit.contains("KillMode=process"), "{unit}");
    }
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_reinstalled_server_and_agent_rejoin_under_their_names() {
    let lab = lab(3, 1, "");
    lab.up(&[]);
    let before = members(&lab);
    kill_and_wipe(&lab, "server1", &["var/lib/rancher", "etc", "usr"]);
    kill_and_wipe(&lab, "agent1", &["var/lib/rancher", "etc", "usr"]);
    lab.up(&[]);
    assert_eq!(state(&lab)["founded"], 1, "no second cluster");
    let after = members(&lab);
    assert_eq!(after.len(), 3, "{after:?}");
    assert_eq!(
        after.iter().filter(|name| before.contains(name)).count(),
        2,
        "{before:?} {after:?}"
    );
    let nodes = lab.ok(["nodes", "-i", lab.inventory_path()]);
    assert_eq!(nodes.matches(" Ready ").count(), 4, "{nodes}");
    let second = lab.up(&[]);
    assert_eq!(unchanged_hosts(&second), 4, "{second}");
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn stopped_servers_with_data_start_in_parallel() {
    let lab = lab(3, 0, "");
    lab.up(&[]);
    for host in ["server1", "server2", "server3"] {
        lab.lab("kill", host);
    }
    lab.up(&[]);
    assert_eq!(members(&lab).len(), 3);
    assert_eq!(state(&lab)["founded"], 1);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_failed_join_is_diagnosed_from_the_log() {
    let lab = lab(1, 0, "");
    lab.up(&[]);
    // Add a second server with the wrong token.
    add_servers(&lab, &[2]);
    let wrong = lab.dir.path().join("templates/k3s");
    std::fs::create_dir_all(&wrong).unwrap();
    std::fs::write(wrong.join("token"), "mistaken\n").unwrap();
    let (address, dir) = (lab.server_address(1), wrong.display());
    let join = format!("server: https://{address}:6443\ntoken-file: {dir}/token\n");
    std::fs::write(wrong.join("bootstrap.yaml.j2"), join).unwrap();
    let output = lab.operate(&["up", "--limit", "server2"]);
    assert_eq!(output.status.code(), Some(2), "{}", shown(&output));
    let all = shown(&output);
    assert!(all.contains("the token is not the cluster's"), "{all}");
    assert!(all.contains("encrypted with different token"), "the log line is missing: {all}");
    // With the right token, the server joins.
    std::fs::remove_dir_all(wrong).unwrap();
    lab.up(&[]);
    assert_eq!(members(&lab).len(), 2);
}

#[test]
fn invalid_setups_are_refused_before_any_host_is_changed() {
    let lab = lab_for_refusals(1);
    for (line, code, expected) in [
        ("    config: {cluster-init: true}\n", 5, "no second cluster"),
        ("    datastore_endpoint: etcd\n", 5, "must be like postgres://"),
        ("    k3s_version: v1.36.3+k3s1\n", 5, "set only one of `k3s_binary`"),
    ] {
        lab.add_vars(line);
        let output = lab.run(["up", "-i", lab.inventory_path(), "--yes"]);
        assert_eq!(output.status.code(), Some(code), "{line}{}", shown(&output));
        assert!(shown(&output).contains(expected), "{line}{}", shown(&output));
        lab.replace_in_inventory(line, "");
    }
    assert!(!lab.host_dir("server1").join("usr/local/bin/k3s").exists());
    // Dqlite data cannot be migrated to etcd.
    let dqlite = lab.host_dir("server1").join("var/lib/rancher/k3s/server/db/state.dqlite");
    std::fs::create_dir_all(&dqlite).unwrap();
    let output = lab.run(["up", "-i", lab.inventory_path(), "--yes"]);
    assert_eq!(output.status.code(), Some(6), "{}", shown(&output));
    assert!(
        shown(&output).contains("Dqlite, which cannot be migrated to etcd"),
        "{}",
        shown(&output)
    );
    assert!(!shown(&output).contains("nothing to change"), "{}", shown(&output));
}

#[test]
fn different_settings_are_a_row_of_the_table_and_stop_a_run() {
    let lab = lab_for_refusals(2);
    let text = std::fs::read_to_string(&lab.inventory).unwrap();
    let other = "server1: {config: {cluster-cidr: 10.50.0.0/16}, ";
    std::fs::write(&lab.inventory, text.replacen("server1: {", other, 1)).unwrap();
    let output = lab.run(["preflight", "-i", lab.inventory_path(), "--output", "json"]);
    assert_eq!(output.status.code(), Some(5), "{}", shown(&output));
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let findings = report["findings"].as_array().unwrap();
    let row = |check: &str| findings.iter().find(|found| found["check"] == check).unwrap();
    assert_eq!(row("settings")["value"], "different");
    let message = row("settings")["message"].as_str().unwrap();
    assert!(message.contains("`cluster-cidr` must be equal"), "{message}");
    assert_eq!(row("reach")["value"], "yes", "the other checks still run");
    assert_eq!(row("servers")["value"], "even-servers");
    let up = lab.run(["up", "-i", lab.inventory_path(), "--yes"]);
    assert_eq!(up.status.code(), Some(5), "{}", shown(&up));
    assert!(!lab.host_dir("server1").join("usr/local/bin/k3s").exists());

    // With an external datastore, two servers are as good as three, even before they are running.
    lab.add_vars("    datastore_endpoint: postgres://k3s@db.example.com:5432/k3s\n");
    let output = lab.run(["preflight", "-i", lab.inventory_path(), "--output", "json"]);
    assert!(!shown(&output).contains("even-servers"), "{}", shown(&output));
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_single_server_on_sqlite_becomes_three_with_etcd() {
    let lab = lab(1, 0, "");
    lab.up(&[]);
    // Make the server look as if it had been started standalone.
    lab.lab("stop", "server1");
    let db = lab.host_dir("server1").join("var/lib/rancher/k3s/server/db");
    std::fs::remove_dir_all(db.join("etcd")).unwrap();
    std::fs::write(db.join("state.db"), "sqlite").unwrap();
    let settings = lab.host_dir("server1").join("etc/rancher/k3s/config.yaml.d/bootstrap.yaml");
    std::fs::write(settings, "# nothing\n").unwrap();
    let mut clusters = state(&lab);
    for cluster in clusters["clusters"].as_object_mut().unwrap().values_mut() {
        cluster["members"] = serde_json::json!([]);
    }
    std::fs::write(beside(&lab, "fake-k3s.json"), clusters.to_string()).unwrap();
    lab.lab("start", "server1");
    wait_for("K3s runs on SQLite", || lab.status().filter(|status| status["ready"] == true));
    assert_eq!(members(&lab).len(), 0);

    add_servers(&lab, &[0, 2]);
    // K3s before 1.22 cannot migrate, and would create an empty cluster.
    let age = lab.host_dir("server1").join("fake-k3s-version");
    std::fs::write(&age, "v1.21.14+k3s1").unwrap();
    let output = lab.run(["up", "-i", lab.inventory_path(), "--yes"]);
    assert_eq!(output.status.code(), Some(2), "{}", shown(&output));
    assert!(shown(&output).contains("cannot copy SQLite to etcd"), "{}", shown(&output));
    assert!(
        db.join("state.db").exists() && !db.join("etcd").exists(),
        "the data must be unchanged"
    );
    std::fs::remove_file(&age).unwrap();

    // A step that fails while the only server is stopped must not leave it stopped.
    let broken = lab.dir.path().join("broken/templates/k3s");
    std::fs::create_dir_all(&broken).unwrap();
    std::fs::write(broken.join("bootstrap.yaml.j2"), "{{ no_such_variable }}").unwrap();
    let printed = lab.refused("up", &["--playbook-dir", "broken"], 2);
    assert!(
        printed.contains("the step \"Write the cluster-init configuration\" failed on server1"),
        "{printed}"
    );
    assert!(lab.status().is_some() && !db.join("etcd").exists(), "{printed}");

    lab.up(&[]);
    assert_eq!(members(&lab).len(), 3);
    assert_eq!(state(&lab)["founded"], 1, "no second cluster was created");
    assert!(db.join("state.db.migrated").exists());
    let saved = std::fs::read_dir(db.parent().unwrap()).unwrap().flatten();
    let saved = saved.map(|entry| entry.path()).filter(|path| path.join("state.db").exists());
    assert_eq!(saved.filter(|path| path.to_string_lossy().contains("db-sqlite-")).count(), 1);
    let second = lab.up(&[]);
    assert_eq!(unchanged_hosts(&second), 3, "{second}");
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn an_external_datastore_has_no_founder_and_no_members() {
    let vars = "    datastore_endpoint: postgres://k3s@db.example.com:5432/k3s\n";
    let lab = lab(2, 1, vars);
    lab.up(&[]);
    assert_eq!(state(&lab)["founded"], 1);
    assert_eq!(members(&lab).len(), 0);
    let nodes = lab.ok(["nodes", "-i", lab.inventory_path()]);
    assert_eq!(nodes.matches(" Ready ").count(), 3, "{nodes}");
    let datastore = config(&lab, "server1", "config.yaml.d/datastore.yaml");
    assert!(datastore.contains("postgres://k3s@db.example.com"), "{datastore}");
    assert!(!lab.host_dir("server1").join("etc/rancher/k3s/config.yaml.d/bootstrap.yaml").exists());
    let second = lab.up(&["--diff"]);
    assert_eq!(unchanged_hosts(&second), 3, "{second}");
}

/// Configures an air-gap image archive that is larger than any message to a host, and returns its
/// content.
fn images(lab: &Lab) -> Vec<u8> {
    let bytes: Vec<u8> = (0..20_000_003_u32).map(|n| (n / 251).to_le_bytes()[0]).collect();
    let path = lab.dir.path().join("images.tar");
    let bytes = write_image_archive(&path, &bytes);
    lab.add_vars(&format!("    k3s_airgap_images: {}\n", path.display()));
    bytes
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn the_kubeconfig_is_fetched_and_merged() {
    let lab = lab(1, 0, "    api_endpoint: api.example.com\n");
    let images = images(&lab);
    lab.up(&[]);
    let pushed = lab.host_dir("server1").join("var/lib/rancher/k3s/agent/images/images.tar");
    assert!(std::fs::read(&pushed).unwrap() == images, "a large file arrives intact");
    assert!(!pushed.with_file_name("images.tar.k3sup-part").exists());
    let record = lab.host_dir("server1").join("var/lib/rancher/k3s/agent/k3sup-images");
    assert_eq!(std::fs::read_to_string(record).unwrap(), include_str!("../fixtures/k3sup-images"));
    let foreign = pushed.with_file_name("foreign.tar");
    std::fs::write(&foreign, "").unwrap();
    let inventory = std::fs::read_to_string(lab.inventory_path()).unwrap();
    std::fs::write(lab.inventory_path(), inventory.replace("k3s_airgap_images", "# ")).unwrap();
    lab.up(&[]);
    assert!(pushed.exists(), "a missing variable removes nothing");
    lab.up(&["-e", r#"{"k3s_airgap_images": []}"#]);
    assert!(foreign.exists() && !pushed.exists(), "only the archive that `up` copied is removed");
    let kept = lab.bundle().join("kubeconfig");
    let mode = std::fs::metadata(&kept).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode, 0o600);
    let own = lab.dir.path().join("kube/config");
    std::fs::create_dir(own.parent().unwrap()).unwrap();
    std::fs::write(&own, "kind: Config\ncurrent-context: mine\nclusters: []\n").unwrap();
    let file = own.to_str().unwrap();
    lab.ok(["kubeconfig", "-i", lab.inventory_path(), "--file", file, "--context", "prod"]);
    let text = std::fs::read_to_string(&own).unwrap();
    assert!(text.contains("server: https://api.example.com:6443"), "{text}");
    assert!(text.contains("current-context: mine") && text.contains("name: prod"), "{text}");
    assert_eq!(std::fs::read_dir(own.parent().unwrap()).unwrap().count(), 2, "the old one is kept");
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_node_leaves_its_cluster_before_it_is_removed_and_reset_leaves_nothing() {
    let lab = lab(3, 1, "");
    lab.up(&[]);
    let moved = lab.refused("up", &["-e", r#"{"config": {"cluster-cidr": "10.99.0.0/16"}}"#], 5);
    assert!(moved.contains("`cluster-cidr` cannot change to 10.99.0.0/16"), "{moved}");
    lab.ok(["reset", "-i", lab.inventory_path(), "--yes", "--limit", "agent1,server3"]);
    assert_eq!(cluster(&lab)["drained"].as_array().map(Vec::len), Some(2));
    for host in ["server1", "server2", "server3"] {
        assert!(!lab.host_dir(host).join("root/.kube").exists(), "kubectl left its cache");
    }
    assert_eq!(members(&lab).len(), 2);
    let nodes = lab.ok(["nodes", "-i", lab.inventory_path()]);
    assert!(!nodes.contains("server3") && !nodes.contains("agent1"), "{nodes}");
    let printed = lab.refused("reset", &["--limit", "servers"], 2);
    assert!(printed.contains("no server would be left"), "{printed}");
    lab.ok(["reset", "-i", lab.inventory_path(), "--yes", "--limit", "servers:agents"]);
    for host in ["server1", "server2", "server3", "agent1"] {
        let dir = lab.host_dir(host);
        for path in ["etc/rancher", "var/lib/rancher", "usr/local/bin/k3s"] {
            assert!(!dir.join(path).exists(), "{host} {path}");
        }
        let left = std::fs::read_dir(dir.join("usr/local/bin")).unwrap().flatten();
        let left: Vec<_> = left.map(|entry| entry.file_name()).collect();
        assert!(left.is_empty(), "{host}: {left:?}");
    }
}

/// Runs one server, with its API and its store, on a real K3s that can run without containers.
#[test]
#[ignore = "needs a real K3s: set K3SUP_TEST_K3S"]
fn manual_a_real_k3s_comes_up() {
    let binary = prerequisites::variable("K3SUP_TEST_K3S", "a K3s binary");
    let lab = Lab::new(1, 0);
    lab.add_vars(&format!(
        "    distribution: k3s\n    k3s_binary: {binary}\n    config: {{disable-agent: true}}\n"
    ));
    lab.up(&[]);
    wait_for("the member votes", || {
        let status = lab.status()?;
        let members = status["members"].as_array()?;
        (members.len() == 1 && members[0]["healthy"] == true).then_some(())
    });
    let second = lab.up(&[]);
    assert!(unchanged_hosts(&second) > 0, "{second}");
}
