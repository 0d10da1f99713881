//! A recovery without the lost servers ends with applications that serve.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use super::cluster::{Cluster, HOSTS, WEB};
use crate::support::kubernetes::VERSION;
use crate::support::wait_for;

#[test]
#[ignore = "needs Kubernetes and root: run `cargo xtask test`"]
fn dns_serves_after_a_recovery_without_its_servers() {
    let mut cluster = Cluster::boot(VERSION, &HOSTS[..3]);
    cluster.ok("up", &[]);
    cluster.kubectl("cordon server1");
    cluster.kubectl("-n kube-system delete pods -l k8s-app=kube-dns");
    cluster.kubectl("-n kube-system rollout status deployment/coredns");
    cluster.kubectl("uncordon server1");
    for server in ["server2", "server3"] {
        cluster.fleet.network.cable(cluster.fleet.machine(server), false);
    }
    let recover = ["--leave-out", "server2,server3", "--check"];
    wait_for("the loss of the quorum", || {
        (cluster.run("recover", &recover).0 == Some(7)).then_some(())
    });

    kill_before_the_pods_are_moved(&cluster);
    let output = cluster.ok("recover", &["--yes"]);
    assert!(output.contains("2 of 2 applications serve"), "{output}");
    let endpoints = "-n kube-system get endpointslices -l k8s-app=kube-dns \
                     -o 'jsonpath={..endpoints[?(@.conditions.ready==true)].nodeName}'";
    let nodes = cluster.kubectl(endpoints);
    assert!(nodes.split(' ').all(|node| node == "server1"), "{nodes}");
    assert!((0..10).all(|_| cluster.is_serving("server1", WEB)));
}

fn kill_before_the_pods_are_moved(cluster: &Cluster) {
    let inventory = cluster.fleet.inventory();
    let recover = ["recover", "--leave-out", "server2,server3", "--yes", "-i", &inventory];
    let mut child = cluster.fleet.command(&recover).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("members hold the same data")));
    child.kill().unwrap();
    child.wait().unwrap();
}
