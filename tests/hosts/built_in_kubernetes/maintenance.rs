//! An upgrade across two minor versions, in two maintenance windows.

use super::cluster::{Cluster, HOSTS};
use super::{KUBELET_VERSIONS, comes_up};
use crate::support::kubernetes::{self, OLDER_VERSION, OLDEST_VERSION, VERSION};

#[test]
#[ignore = "needs Kubernetes and root: run `cargo xtask test`"]
fn an_upgrade_stops_at_its_deadline_and_the_next_run_finishes_it() {
    let cluster = &mut Cluster::boot(OLDEST_VERSION, &HOSTS);
    comes_up(cluster);
    cluster.start_clients();
    let [via, to] = [OLDER_VERSION, VERSION].map(kubernetes::programs);
    let upgrade = ["--via", via.to_str().unwrap(), "--to", to.to_str().unwrap(), "--yes"];

    // All eight turns take several minutes. On a busy machine, copying the release may use up a window.
    let window = ["--deadline", "90s", "-e", "maintenance_node_time=15"];
    let has_started = (0..3).any(|_| {
        let (code, output) = cluster.run("upgrade", &[&upgrade[..], &window].concat());
        assert!(code == Some(10) && output.contains("stopped before"), "{output}");
        cluster.kubectl(KUBELET_VERSIONS).contains(OLDER_VERSION)
    });
    let nodes = cluster.kubectl("get nodes");
    assert!(has_started, "{nodes}");
    assert!(!nodes.contains("SchedulingDisabled") && !nodes.contains("NotReady"), "{nodes}");

    cluster.ok("upgrade", &upgrade);
    assert_eq!(cluster.kubectl(KUBELET_VERSIONS), [VERSION; 4].join(" "));
    cluster.assert_no_call_failed("upgrade");
}
