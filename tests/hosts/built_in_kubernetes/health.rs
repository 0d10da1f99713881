//! Faults that leave every node and pod Ready, on a cluster with one server.

use serde_json::{Value as Json, json};

use super::cluster::Cluster;
use crate::support::wait_for;

/// The faults are independent, so one run of `doctor` must name them all.
pub fn doctor_finds_stale_dns_and_dead_extensions(cluster: &Cluster) {
    cluster.kubectl("rollout status deployment/coredns -n kube-system --timeout=300s");
    let dns = "get pods -n kube-system -l k8s-app=kube-dns -o jsonpath={..podIP}";
    let addresses = cluster.kubectl(dns).replace(' ', ",");
    let rule = format!("OUTPUT -d {addresses} -p tcp --sport 6444 -j DROP");
    cluster.fleet.on("server1", &format!("iptables -w -I {rule}"));
    std::fs::write(cluster.file("faults.json"), faulty_objects().to_string()).unwrap();
    cluster.kubectl("create -f faults.json");

    let findings = wait_for("doctor to find stale DNS", || {
        let inventory = cluster.fleet.inventory();
        let arguments = ["doctor", "-i", &inventory, "-o", "json"];
        let report: Json = serde_json::from_slice(&cluster.fleet.run(&arguments).stdout).unwrap();
        report.to_string().contains("stale DNS").then(|| report["findings"].clone())
    });
    let advice = |severity: &str, subject: &str| {
        let is_match = |it: &&Json| it["message"].as_str().unwrap().contains(subject);
        let finding = findings.as_array().unwrap().iter().find(is_match);
        let finding = finding.unwrap_or_else(|| panic!("no {subject} in {findings:#}"));
        assert_eq!(finding["severity"], severity, "{finding:#}");
        finding["action"].as_str().unwrap().to_owned()
    };
    assert!(advice("warning", "default/data").contains("provisioner"));
    assert!(advice("warning", "default/public").contains("MetalLB"));
    for subject in ["dead.k3sup.test", "v1.k3sup.test", "stale DNS"] {
        let advice = advice("bad", subject);
        cluster.kubectl(advice.split('`').find_map(|it| it.strip_prefix("kubectl ")).unwrap());
    }
    cluster.fleet.on("server1", &format!("iptables -w -D {rule}"));
    cluster.kubectl("create secret generic admitted --dry-run=server");
    cluster.kubectl("delete service/public pvc/data");
    cluster.kubectl("rollout status deployment/coredns -n kube-system --timeout=300s");
}

fn faulty_objects() -> Json {
    let webhook = json!({
        "name": "dead.k3sup.test", "admissionReviewVersions": ["v1"], "sideEffects": "None",
        "clientConfig": { "url": "https://127.0.0.1:9" },
        "rules": [{ "apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["secrets"] }],
    });
    json!({ "apiVersion": "v1", "kind": "List", "items": [
        {
            "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
            "metadata": { "name": "dead" }, "webhooks": [webhook],
        },
        {
            "apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService", "metadata": { "name": "v1.k3sup.test" },
            "spec": {
                "group": "k3sup.test", "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1,
                "service": { "namespace": "default", "name": "missing" },
            },
        },
        {
            "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": { "name": "data" },
            "spec": { "storageClassName": "missing", "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Mi" } } },
        },
        {
            "apiVersion": "v1", "kind": "Service", "metadata": { "name": "public" },
            "spec": { "type": "LoadBalancer", "loadBalancerClass": "k3sup.test/missing", "ports": [{ "port": 80 }] },
        },
    ] })
}
