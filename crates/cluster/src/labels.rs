//! The labels that Kubernetes reserves.

/// The domains that Kubernetes reserves, including their subdomains.
const RESERVED_DOMAINS: [&str; 2] = ["kubernetes.io", "k8s.io"];

/// The reserved domains in which a kubelet may set any label (`k8s.io/kubelet/pkg/apis`).
const KUBELET_DOMAINS: [&str; 2] = ["kubelet.kubernetes.io", "node.kubernetes.io"];

/// The other reserved labels that a kubelet may set.
const KUBELET_LABELS: [&str; 10] = [
    "beta.kubernetes.io/arch",
    "beta.kubernetes.io/instance-type",
    "beta.kubernetes.io/os",
    "failure-domain.beta.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
    "kubernetes.io/arch",
    "kubernetes.io/hostname",
    "kubernetes.io/os",
    "topology.kubernetes.io/region",
    "topology.kubernetes.io/zone",
];

/// Returns whether a kubelet may not give its own node the `key=value` label.
pub fn is_reserved_label(label: &str) -> bool {
    let key = label.split_once('=').map_or(label, |(key, _)| key).trim();
    let domain = key.split_once('/').map_or("", |(domain, _)| domain);
    let is_in = |parent: &&str| {
        domain.strip_suffix(parent).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    };
    RESERVED_DOMAINS.iter().any(is_in)
        && !KUBELET_DOMAINS.iter().any(is_in)
        && !KUBELET_LABELS.contains(&key)
}
