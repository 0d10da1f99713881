//! Mistakes in an inventory that would take something from a running cluster.

use super::cluster::Cluster;
use crate::support::shown;

const VARIABLES: &str = "group_vars/all.yaml";
const SECRET: &str = "apiVersion: v1\nkind: Secret\nmetadata: {name: db}\n\
    stringData: {password: \"{{ lookup('env', 'DB_PASSWORD') }}\"}\n";

#[track_caller]
fn assert_refused(cluster: &mut Cluster, expected: &str) {
    let (code, output) = cluster.run("up", &["--yes"]);
    assert!(code == Some(6) && output.contains(expected), "{output}");
}

/// Gives the cluster the settings that the slips would lose.
pub fn configure(cluster: &mut Cluster) {
    std::fs::create_dir(cluster.file("group_vars")).unwrap();
    std::fs::write(cluster.file(VARIABLES), "api_vip: 10.77.0.10\nsnapshot:\n  retention: 60\n")
        .unwrap();
    std::fs::write(cluster.file("db.yaml.j2"), SECRET).unwrap();
    cluster.fleet.common = cluster.fleet.common.replace("[web.yaml", "[db.yaml.j2, web.yaml");
    cluster.fleet.environment.push("DB_PASSWORD=secret");
}

pub fn are_refused(cluster: &mut Cluster) {
    let extra = "{apiVersion: v1, kind: ConfigMap, metadata: {name: extra}}";
    std::fs::write(cluster.file("extra.yaml"), extra).unwrap();
    let (code, output) = cluster.run("up", &["-e", "{manifests: [extra.yaml]}"]);
    assert!(code == Some(6) && output.contains("replaces the whole value"), "{output}");

    let environment = std::mem::take(&mut cluster.fleet.environment);
    assert_refused(cluster, "DB_PASSWORD");
    cluster.fleet.environment = environment;
    assert_eq!(cluster.kubectl("get secret db -o jsonpath={.data.password}"), "c2VjcmV0");

    let variables = std::fs::read_to_string(cluster.file(VARIABLES)).unwrap();
    std::fs::remove_file(cluster.file(VARIABLES)).unwrap();
    assert_refused(cluster, "group_vars/all.yaml is missing");
    std::fs::write(cluster.file(VARIABLES), variables.replace("  retention", "retention")).unwrap();
    assert_refused(cluster, "all.yaml:3:1: `retention` is new");
    std::fs::write(cluster.file(VARIABLES), variables).unwrap();
    assert!(cluster.fleet.on("server1", "ip addr").contains("10.77.0.10"));
}

/// The copy keeps the address of `server3` alone.
pub fn a_copied_inventory_changes_nothing(cluster: &Cluster) {
    let inventory = std::fs::read_to_string(cluster.fleet.inventory()).unwrap();
    let is_kept = |line: &&str| !line.contains("ansible_host") || line.contains("server3");
    let copy = inventory.lines().filter(is_kept).collect::<Vec<_>>().join("\n");
    let path = cluster.file("staging.yaml");
    std::fs::write(&path, copy.replace("cluster_name: hosts", "cluster_name: staging")).unwrap();
    for command in ["up", "reset"] {
        let output = cluster.fleet.run(&[command, "--yes", "-i", path.to_str().unwrap()]);
        let is_named = shown(&output).contains("it is server3 of cluster hosts");
        assert!(output.status.code() == Some(6) && is_named, "{}", shown(&output));
    }
    cluster.fleet.on("server3", "systemctl is-active k3sup");
}
