//! Follows the hints with which `up` offers to apply a setting that it has refused.

use super::cluster::{Cluster, HOSTS, WEB, application};
use super::harm::edited;
use super::volumes::{advised, expect, in_pod};
use crate::support::kubernetes::VERSION;
use crate::support::wait_for;

#[test]
#[ignore = "needs Kubernetes and root: run `cargo xtask test --soak`"]
fn soak_a_refused_domain_applies_as_its_hint_says() {
    let cluster = &mut Cluster::boot(VERSION, &HOSTS[..1]);
    std::fs::write(cluster.file("web.yaml"), application("web", WEB, 1).to_string()).unwrap();
    cluster.ok("up", &[]);
    the_domain_changes(cluster);
}

/// Adds `edit` to the inventory, and requires that `up` refuses it until it gets the option of its hint.
fn refuse_and_keep(cluster: &mut Cluster, edit: &str, reason: &str) -> String {
    cluster.fleet.common = edited(&cluster.fleet.common, edit);
    let (code, output) = cluster.run("up", &[]);
    assert!(code == Some(6) && output.contains(reason), "{output}");
    assert!(output.contains("add --keep-changes"), "{output}");
    expect(cluster, "up --keep-changes", 0, "");
    output
}

/// Runs on a cluster with the Deployment `web`.
pub fn the_kubelet_gets_another_directory(cluster: &mut Cluster) {
    let edit = r#"{"kubelet-arg": ["root-dir=/srv/kubelet"]}"#;
    let output = refuse_and_keep(cluster, edit, "would keep their volumes in /var/lib/kubelet");
    expect(cluster, &format!("{} --yes", advised(&output, "to change the directory")), 0, "");
    let node = cluster.kubectl("get pods -l app=web -o jsonpath={.items[0].spec.nodeName}");
    cluster.fleet.on(&node, "grep ' /srv/kubelet/pods/.*kube-api-access' /proc/mounts");
    wait_for("the Service", || cluster.is_serving("server1", WEB).then_some(()));
}

fn the_domain_changes(cluster: &mut Cluster) {
    refuse_and_keep(
        cluster,
        r#"{"cluster-domain": "prod.local"}"#,
        "they have the domain cluster.local",
    );
    cluster.kubectl("delete pods --all --all-namespaces");
    assert!(in_pod(cluster, "web", "wget -qO- http://web/").contains("served"));
}
