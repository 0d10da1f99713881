//! What a real K3s does with the defaults of a new cluster.

use serde_json::Value as Json;

use crate::built_in_kubernetes::cluster::{Cluster, WEB, application};
use crate::built_in_kubernetes::volumes::TWO_HOSTS;
use crate::k3s::fleet;
use crate::k3s_workloads::write_manifest;
use crate::support::wait_for;

const TOKEN: &str = "/etc/rancher/k3s/token";

#[test]
#[ignore = "needs a real K3s: run `cargo xtask k3s`"]
fn manual_real_k3s_is_safe_with_its_defaults() {
    let cluster = &mut Cluster { fleet: fleet(&TWO_HOSTS) };
    replicas_spread_at_the_first_run(cluster);
    secrets_are_encrypted(cluster);
    let agent = password(cluster, "agent1");
    assert_eq!(status(cluster, &format!("node:{agent}"), "config"), "200");
    assert_ne!(status(cluster, &format!("server:{agent}"), "server-bootstrap"), "200");
    a_restore_keeps_the_token_revoked(cluster);
    the_only_server_does_not_start_empty(cluster);
}

fn password(cluster: &Cluster, host: &str) -> String {
    cluster.fleet.on(host, &format!("sed 's/.*://' {TOKEN}"))
}

/// Returns the status with which the server answers a request of `login` for `path`.
fn status(cluster: &Cluster, login: &str, path: &str) -> String {
    let url = format!("https://127.0.0.1:6443/v1-k3s/{path}");
    let request = format!("curl -sk -o /dev/null -w '%{{http_code}}' -u {login} {url}");
    cluster.fleet.on("server1", &request)
}

fn replicas_spread_at_the_first_run(cluster: &mut Cluster) {
    let mut web = application("web", WEB, 2);
    web["items"][0]["spec"]["template"]["spec"]["affinity"] = Json::Null;
    write_manifest(cluster, "web.json", &web);
    cluster.fleet.common += "    manifests: [manifests]\n";
    cluster.ok("up", &["--yes"]);
    let nodes = cluster.kubectl("get pods -o jsonpath={.items[*].spec.nodeName}");
    assert!(nodes.contains("server1") && nodes.contains("agent1"), "{nodes}");
    assert!(cluster.ok("up", &["--yes"]).contains("nothing to change"));
}

fn secrets_are_encrypted(cluster: &mut Cluster) {
    cluster.kubectl("create secret generic db --from-literal=password=canary-4711");
    cluster.ok("snapshot", &["save"]);
    let search = "grep -rlF canary-4711 /var/lib/rancher/k3s/server/db || true";
    assert_eq!(cluster.fleet.on("server1", search), "");
}

fn a_restore_keeps_the_token_revoked(cluster: &mut Cluster) {
    let revoked = ["server1", "agent1"].map(|host| password(cluster, host));
    cluster.ok("token", &["rotate", "--yes"]);
    let current = ["server1", "agent1"].map(|host| password(cluster, host));
    cluster.ok("restore", &["latest", "--yes"]);
    for ([server, agent], expected) in [(revoked, "401"), (current, "200")] {
        assert_eq!(status(cluster, &format!("server:{server}"), "server-bootstrap"), expected);
        assert_eq!(status(cluster, &format!("node:{agent}"), "config"), expected);
    }
    assert!(cluster.ok("up", &["--yes"]).contains("nothing to change"));
}

fn the_only_server_does_not_start_empty(cluster: &mut Cluster) {
    let data = "/var/lib/rancher/k3s/server";
    cluster.fleet.on("server1", "systemctl restart k3s");
    cluster.fleet.wait_ready(2);
    let lose = format!(
        "systemctl stop k3s; mv {data} /srv/kept; journalctl --rotate --vacuum-time=1ms -q
         systemctl start --no-block k3s"
    );
    cluster.fleet.on("server1", &lose);
    wait_for("K3s to fail at joining itself", || {
        let log = cluster.fleet.on("server1", "journalctl -q -u k3s");
        log.contains("failed to get CA certs").then_some(())
    });
    assert_eq!(cluster.fleet.on("server1", &format!("ls {data}/db/etcd/member 2>&-; true")), "");
    cluster.fleet.on("server1", &format!("systemctl stop k3s; rm -rf {data}; mv /srv/kept {data}"));
    cluster.ok("up", &["--yes"]);
    assert_eq!(cluster.kubectl("get secret db -o jsonpath={.data.password}"), "Y2FuYXJ5LTQ3MTE=");
}
