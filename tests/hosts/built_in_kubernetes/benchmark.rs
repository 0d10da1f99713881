//! The time from empty hosts to Ready nodes, beside K3s. docs/benchmarks.md has the results.

use std::time::Instant;

use super::cluster::{Cluster, HOSTS};
use crate::fleet::Fleet;
use crate::k3s;
use crate::support::kubernetes::VERSION;

/// Returns the seconds that `up` takes. It ends when all nodes are Ready and have started a pod.
fn time_up(fleet: &Fleet) -> f64 {
    let started_at = Instant::now();
    fleet.ok("up", &["--yes", "--skip-preflight"]);
    started_at.elapsed().as_secs_f64()
}

#[test]
#[ignore = "a benchmark; needs a real K3s: set K3SUP_TEST_K3S"]
fn manual_time_to_ready_nodes() {
    let built_in = {
        // K3s runs without its add-ons here, and so does the built-in node.
        let mut cluster = Cluster::boot(VERSION, &HOSTS);
        cluster.fleet.common =
            cluster.fleet.common.replace("manifests: [web.yaml]", "kubernetes_dns: false");
        let seconds = time_up(&cluster.fleet);
        assert_eq!(
            cluster.kubectl("get nodes --no-headers").matches(" Ready ").count(),
            HOSTS.len()
        );
        seconds
    };
    let fleet = k3s::fleet(&HOSTS);
    let k3s = time_up(&fleet);
    fleet.wait_ready(HOSTS.len());
    eprintln!("built-in node {built_in:.1} s, K3s {k3s:.1} s: {:.2} times as fast", k3s / built_in);
}
