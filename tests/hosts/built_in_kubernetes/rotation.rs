//! Pods and DNS across a rotation of the CAs and the service account key.

use super::cluster::{Cluster, WEB};
use crate::support::wait_for;

/// `CoreDNS` reads the CA once, and needs a valid token to learn of a new Service.
pub fn pods_and_dns_outlive_a_ca_rotation(cluster: &mut Cluster) {
    cluster.kubectl("rollout status deployment/coredns -n kube-system --timeout=300s");
    let containers = "get pods -A -l 'k8s-app=kube-dns' -o jsonpath={..containerID}";
    let before = cluster.kubectl(containers);
    cluster.ok("snapshot", &["save"]);
    let output = cluster.ok("certificate", &["rotate-ca", "--service-account-key", "--yes"]);
    assert!(output.contains("DNS resolves a new Service"), "{output}");
    assert!(!cluster.kubectl("get services -n kube-system").contains("dns-test"));

    a_pod_resolves_a_new_service(cluster);
    the_published_ca_verifies_the_kubelet(cluster);
    assert_eq!(cluster.kubectl(containers), before, "DNS was not restarted");
    assert!(cluster.is_serving("server1", WEB));

    // The snapshot has the old CA for pods, and the server keeps the new one.
    let output = cluster.ok("restore", &["--snapshot", "latest", "--yes"]);
    assert!(output.contains("new CAs since the snapshot"), "{output}");
    cluster.kubectl("rollout status deployment/coredns -n kube-system --timeout=300s");
    a_pod_resolves_a_new_service(cluster);
    the_published_ca_verifies_the_kubelet(cluster);
}

fn a_pod_resolves_a_new_service(cluster: &Cluster) {
    // `exec` also needs the new kubelet CA.
    let address =
        cluster.kubectl("create service clusterip rotated --tcp=80 -o jsonpath={.spec.clusterIP}");
    let lookup =
        "exec deployment/web -- /busybox nslookup -type=a rotated.default.svc.cluster.local";
    wait_for("a pod to resolve the new Service", || {
        String::from_utf8_lossy(&cluster.try_kubectl(lookup).stdout)
            .contains(&address)
            .then_some(())
    });
    cluster.kubectl("delete service rotated");
}

fn the_published_ca_verifies_the_kubelet(cluster: &Cluster) {
    let call = r"kubectl get -n kube-system cm kubelet-ca -o 'jsonpath={.data.ca\.crt}' >/tmp/ca &&
        curl --cacert /tmp/ca https://10.77.0.11:10250/metrics/resource";
    wait_for("the kubelet's certificate to be accepted", || {
        let output = cluster.fleet.network.on(cluster.fleet.machine("server1"), call);
        output.stdout.starts_with(b"Unauthorized").then_some(())
    });
}
