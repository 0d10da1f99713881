//! An upgrade of a real K3s to the next minor version, and its rollback.

use crate::built_in_kubernetes::cluster::{Cluster, HOSTS, WEB, application};
use crate::built_in_kubernetes::goals;
use crate::k3s::{self, binary, older_binary};
use crate::machines::NET;
use crate::support::wait_for;

/// Waits until every node reports the version of `binary`.
#[track_caller]
pub fn assert_nodes_run(cluster: &Cluster, binary: &str) {
    let versions = vec![k3s::version_of(binary); cluster.nodes().count()];
    cluster.wait_for_output("get nodes -o jsonpath={..kubeletVersion}", &versions.join(" "));
}

#[test]
#[ignore = "needs a real K3s: run `cargo xtask k3s`"]
fn manual_real_k3s_is_upgraded_under_requests_and_rolled_back() {
    let cluster = &mut Cluster { fleet: k3s::older_fleet(&HOSTS) };
    std::fs::write(cluster.file("web.yaml"), application("web", WEB, 3).to_string()).unwrap();
    let common = &mut cluster.fleet.common;
    *common = format!("{common}    manifests: [web.yaml]\n    api_vip: {NET}.10\n");
    cluster.ok("up", &["--yes"]);
    cluster.wait_for_replicas("web", "3");
    cluster.start_clients();

    cluster.ok("upgrade", &["--to", &binary(), "--yes"]);
    cluster.assert_no_call_failed("upgrade");
    assert_nodes_run(cluster, &binary());
    cluster.kubectl("create configmap late");

    // The inventory still has the older release.
    cluster.ok("restore", &["--snapshot", "latest", "--yes"]);
    assert_nodes_run(cluster, &older_binary());
    cluster.wait_for_output("get configmaps -o name", "configmap/kube-root-ca.crt\n");
    for (host, ..) in HOSTS {
        wait_for("the Service", || cluster.is_serving(host, WEB).then_some(()));
    }
    assert!(cluster.ok("up", &["--yes"]).contains("nothing to change"));
}

#[test]
#[ignore = "needs a real K3s: run `cargo xtask k3s`"]
fn manual_real_k3s_commands_reach_their_goal_or_fail() {
    let cluster = &mut Cluster { fleet: k3s::older_fleet(&HOSTS[..1]) };
    cluster.fleet.common += "    manifests: [web.yaml]\n";
    let [old, new] = [older_binary(), binary()].map(|it| k3s::version_of(&it));
    goals::run_deployment_scenarios(cluster);
    goals::run_data_scenarios(cluster, &binary(), [&old, &new]);
}
