//! Predicts which running pods a restarted kubelet would end.
//!
//! A kubelet admits all its pods again when it starts, and fails those that its settings or its Node's
//! labels no longer allow (Kubernetes `pkg/kubelet/kubelet.go`, `HandlePodAdditions`). Each estimate here
//! is a lower bound, so what it names is certain.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use k3sup_rs_core::observed::Observed;
use k3sup_rs_protocol::{ApiError, KubeletRestart, PodRejection};
use serde::Deserialize;
use serde_json::Value as Json;

use super::name_of;
use super::placement::selects;
use crate::cluster_objects::PODS;
use crate::objects::{Node, Object, Pod, Unread};
use crate::{Client, ClusterObjects, escape, quantity};

/// The sysctls that some release allows without a setting (`pkg/kubelet/sysctl/safe_sysctls.go`).
const SAFE_SYSCTLS: [&str; 14] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ping_group_range",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_notsent_lowat",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_slow_start_after_idle",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.tcp_wmem",
];

const MEBIBYTE: f64 = 1024.0 * 1024.0;

/// The parts of a pod's `spec` that only this module reads.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Demands {
    security_context: SecurityContext,
    containers: Vec<ContainerDemands>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct SecurityContext {
    sysctls: Vec<Sysctl>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Sysctl {
    name: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ContainerDemands {
    resources: Resources,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Resources {
    requests: BTreeMap<String, Json>,
}

/// A kubelet's response to `/stats/summary`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Summary {
    node: Usage,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Usage {
    memory: Space,
    fs: Space,
    runtime: RuntimeUsage,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct RuntimeUsage {
    image_fs: Space,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Space {
    available_bytes: Option<f64>,
    capacity_bytes: Option<f64>,
}

/// The objects from which the predictions follow.
#[derive(Default)]
struct Cluster {
    nodes: Vec<Node>,
    /// The pods that are meant to keep running.
    pods: Vec<Pod>,
    /// Their demands, by their UIDs.
    demands: BTreeMap<String, Demands>,
}

/// Returns the reasons for which the `restarts` would end running pods.
pub(crate) async fn rejections(
    objects: &ClusterObjects<'_>,
    restarts: &[KubeletRestart],
) -> Result<Vec<PodRejection>, ApiError> {
    let (client, (nodes, pods)) =
        (objects.client, futures::try_join!(objects.nodes(), objects.pods())?);
    let pods = pods.iter().filter(|pod| pod.is_live()).cloned().collect();
    let mut cluster = Cluster { nodes: nodes.to_vec(), pods, ..Cluster::default() };
    if restarts.iter().any(|it| !it.reserved.is_empty() || !it.former_sysctls.is_empty()) {
        let pods = client.list::<Object<Demands, Unread>>(PODS).await?;
        cluster.demands.extend(pods.into_iter().map(|pod| (pod.metadata.uid, pod.spec)));
    }
    let usages = join_all(restarts.iter().map(|restart| usage(client, restart))).await;
    let all = restarts.iter().zip(&usages);
    Ok(all.flat_map(|(restart, usage)| cluster.rejections(restart, usage)).collect())
}

/// Returns the usage of a node that gets new thresholds.
async fn usage(client: &Client, restart: &KubeletRestart) -> Observed<Usage> {
    if restart.thresholds.is_empty() {
        return Observed::Known(Usage::default());
    }
    let path = format!("/api/v1/nodes/{}/proxy/stats/summary", escape(&restart.node));
    Observed::read("its free memory and disk space", client.get(&path).await)
        .map(|summary: Summary| summary.node)
}

impl Cluster {
    fn rejections(
        &self,
        restart: &KubeletRestart,
        usage: &Observed<Usage>,
    ) -> BTreeSet<PodRejection> {
        let Some(node) = self.nodes.iter().find(|it| it.metadata.name == restart.node) else {
            return BTreeSet::new();
        };
        let pods: Vec<&Pod> =
            self.pods.iter().filter(|it| it.spec.node_name == restart.node).collect();
        let mut all: BTreeSet<_> = pods.iter().filter_map(|pod| self.unselected(pod)).collect();
        all.extend(pods.iter().filter_map(|pod| self.forbidden_sysctl(restart, pod)));
        all.extend(surplus_pods(restart, node, pods.len()));
        all.extend(
            restart.reserved.keys().filter_map(|it| self.shortage(restart, node, &pods, it)),
        );
        match usage {
            Observed::Known(usage) => all.extend(
                restart
                    .thresholds
                    .iter()
                    .filter_map(|(signal, threshold)| pressure(node, usage, signal, threshold)),
            ),
            // The restart may be the repair of that kubelet, so this is only a warning.
            Observed::Unknown(error) => {
                let problem = format!("its new thresholds may evict pods, and {error}");
                let step = "compare them with what the host has free".to_owned();
                all.insert(PodRejection {
                    is_survivable: true,
                    ..outage(&restart.node, problem, step)
                });
            }
        }
        all
    }

    /// Returns whether the labels of the node of `pod` still match its selector and its affinity.
    fn is_selected(&self, pod: &Pod) -> bool {
        let node = self.nodes.iter().find(|it| it.metadata.name == pod.spec.node_name);
        pod.belongs_to_node() || node.is_none_or(|node| selects(pod, node))
    }

    fn unselected(&self, pod: &Pod) -> Option<PodRejection> {
        if !pod.is_ready() || self.is_selected(pod) {
            return None;
        }
        let (node, name, workload) = (&pod.spec.node_name, describe(pod), name_of(pod));
        let stays = |it: &Pod| it.is_ready() && name_of(it) == workload && self.is_selected(it);
        // A Job's controller runs its pod again.
        let is_covered = pod.metadata.controller().is_some()
            && (workload.is_none() || self.pods.iter().any(stays));
        let has_place = self.nodes.iter().any(|it| selects(pod, it));
        let problem = format!("it would end {name}, whose selector no longer matches its labels");
        let mut step = format!("give {node} the labels that {name} selects, with `kubectl label`");
        if has_place && workload.is_some() {
            step.push_str(", or move the pods with `kubectl rollout restart`");
        }
        let is_survivable = is_covered && has_place;
        Some(PodRejection { is_survivable, ..outage(node, problem, step) })
    }

    fn forbidden_sysctl(&self, restart: &KubeletRestart, pod: &Pod) -> Option<PodRejection> {
        let sysctls = &self.demands.get(&pod.metadata.uid)?.security_context.sysctls;
        let sysctl = sysctls.iter().map(|it| it.name.replace('/', ".")).find(|name| {
            is_listed(name, &restart.former_sysctls)
                && !is_listed(name, &restart.sysctls)
                && !SAFE_SYSCTLS.contains(&name.as_str())
        })?;
        Some(outage(
            &restart.node,
            format!("it would end {}, which needs the sysctl {sysctl}", describe(pod)),
            format!("list {sysctl} in the kubelet's `allowed-unsafe-sysctls` until no pod sets it"),
        ))
    }

    /// Describes a `resource` of which the `pods` request more than would be left.
    fn shortage(
        &self,
        restart: &KubeletRestart,
        node: &Node,
        pods: &[&Pod],
        resource: &str,
    ) -> Option<PodRejection> {
        let capacity = node.capacity(resource)?;
        let reserved = restart.reserved.get(resource)?.iter();
        let reserved: f64 = reserved.filter_map(|it| part_of(it, capacity)).sum();
        let demands = pods.iter().filter_map(|pod| self.demands.get(&pod.metadata.uid));
        let requests = demands.flat_map(|it| &it.containers).map(|it| &it.resources.requests);
        let thousandths: f64 = requests.filter_map(|it| quantity::parse(it.get(resource)?)).sum();
        let (requested, left) = (thousandths / 1000.0, (capacity - reserved).max(0.0));
        let show = |amount: f64| match resource {
            "cpu" => format!("{:.0}m", amount * 1000.0),
            _ => format!("{:.0}Mi", amount / MEBIBYTE),
        };
        // A kubelet counts in thousandths, so less than one of them is a rounding error.
        (requested - left > 0.0005).then(|| {
            let (requested, left) = (show(requested), show(left));
            outage(
                &restart.node,
                format!("it would end pods, because they request {requested} of {resource} and {left} would be left"),
                format!("reserve less {resource}, or first move pods off {}", restart.node),
            )
        })
    }
}

fn surplus_pods(restart: &KubeletRestart, node: &Node, count: usize) -> Option<PodRejection> {
    let per_core = restart.pods_per_core.filter(|it| *it > 0).zip(node.capacity("cpu"));
    let per_core = per_core.map(|(pods, cores)| f64::from(pods) * cores);
    // In the kubelet's file, 0 stands for the default.
    let max_pods = restart.max_pods.filter(|it| *it > 0).map(f64::from);
    let limit = max_pods.into_iter().chain(per_core).reduce(f64::min)?;
    (f64::from(u32::try_from(count).ok()?) > limit).then(|| {
        outage(
            &restart.node,
            format!("it would end pods, because it has {count} and would allow {limit}"),
            format!("raise `max-pods` or `pods-per-core`, or first move pods off {}", restart.node),
        )
    })
}

/// Describes a `threshold` that the node has crossed already.
fn pressure(node: &Node, usage: &Usage, signal: &str, threshold: &str) -> Option<PodRejection> {
    let (space, total) = match signal {
        "memory.available" => (&usage.memory, node.capacity("memory")),
        "nodefs.available" => (&usage.fs, usage.fs.capacity_bytes),
        "imagefs.available" => (&usage.runtime.image_fs, usage.runtime.image_fs.capacity_bytes),
        _ => return None,
    };
    let (available, total) = space.available_bytes.zip(total)?;
    (part_of(threshold, total)? > available).then(|| {
        let (available, total) = (available / MEBIBYTE, total / MEBIBYTE);
        outage(
            &node.metadata.name,
            format!("it would evict pods, because its threshold for `{signal}` is {threshold} and only {available:.0} of {total:.0} MiB are available"),
            format!("lower the threshold for `{signal}`, which is the amount that must stay free"),
        )
    })
}

/// Returns the amount that a quantity, or a percentage of `total`, stands for in a kubelet's settings.
pub fn part_of(amount: &str, total: f64) -> Option<f64> {
    match amount.strip_suffix('%') {
        // The kubelet reads 100% as a disabled threshold.
        Some("100") => None,
        Some(percent) => percent.parse().ok().map(|percent: f64| percent / 100.0 * total),
        None => quantity::parse(&amount.into()).map(|thousandths| thousandths / 1000.0),
    }
}

fn outage(node: &str, problem: String, step: String) -> PodRejection {
    PodRejection { node: node.to_owned(), problem, step, is_survivable: false }
}

fn describe(pod: &Pod) -> String {
    let own = || format!("the pod {}", pod.metadata.qualified_name());
    name_of(pod).map_or_else(own, |workload| format!("a pod of {workload}"))
}

/// Returns whether `sysctl` matches one of `patterns`, which may end in `*`.
fn is_listed(sysctl: &str, patterns: &[String]) -> bool {
    patterns.iter().map(|it| it.replace('/', ".")).any(|pattern| {
        pattern.strip_suffix('*').map_or(pattern == sysctl, |prefix| sysctl.starts_with(prefix))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::samples::{node, parse, pod};

    /// Returns the nodes `a` and `b` with two CPUs and 1 GiB, and two pods on `a`.
    fn cluster() -> Cluster {
        let mut nodes = vec![node("a"), node("b")];
        for node in &mut nodes {
            node.status = parse(json!({ "capacity": { "cpu": "2", "memory": "1Gi" } }));
        }
        let sysctls =
            json!([{ "name": "net.ipv4.tcp_syncookies" }, { "name": "net/core/somaxconn" }]);
        let demands: Demands = parse(json!({
            "securityContext": { "sysctls": sysctls },
            "containers": [{ "resources": { "requests": { "cpu": "700m", "memory": "512Mi" } } }],
        }));
        Cluster {
            nodes,
            pods: ["web-1", "db-1"].map(|name| pod(name, "a", Some("Set"))).into(),
            demands: [("web-1".to_owned(), demands)].into(),
        }
    }

    fn restart(fields: &Json) -> KubeletRestart {
        let mut all = json!(KubeletRestart { node: "a".to_owned(), ..KubeletRestart::default() });
        all.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        parse(all)
    }

    #[test]
    fn only_a_limit_that_the_running_pods_exceed_ends_them() {
        let disk = json!({ "availableBytes": 300, "capacityBytes": 1000 });
        let usage =
            Observed::Known(parse(json!({ "memory": { "availableBytes": 1 << 28 }, "fs": disk })));
        for (fields, expected) in [
            (json!({}), ""),
            (
                json!({ "former_sysctls": ["net.*"] }),
                "Set shop/web, which needs the sysctl net.core.somaxconn",
            ),
            (json!({ "former_sysctls": ["net.*"], "sysctls": ["net.core.*"] }), ""),
            (json!({ "former_sysctls": ["kernel.sem"] }), ""),
            (json!({ "max_pods": 1 }), "it has 2 and would allow 1"),
            (json!({ "max_pods": 2, "pods_per_core": 1 }), ""),
            (json!({ "reserved": { "cpu": ["1", "400m"] } }), "700m of cpu and 600m would be left"),
            (json!({ "reserved": { "cpu": ["1300m"], "memory": ["50%"] } }), ""),
            (json!({ "reserved": { "memory": ["50%", "1Mi"] } }), "512Mi of memory and 511Mi"),
            (json!({ "thresholds": [["nodefs.available", "40%"]] }), "`nodefs.available` is 40%"),
            (json!({ "thresholds": [["memory.available", "300Mi"]] }), "only 256 of 1024 MiB"),
            (
                json!({ "thresholds": [["nodefs.available", "100%"], ["imagefs.available", "99%"]] }),
                "",
            ),
        ] {
            let found = cluster().rejections(&restart(&fields), &usage);
            assert_eq!(found.len(), usize::from(!expected.is_empty()), "{fields}: {found:?}");
            let is_expected =
                |it: &PodRejection| it.problem.contains(expected) && !it.is_survivable;
            assert!(found.iter().all(is_expected), "{fields}: {found:?}");
        }
    }

    #[test]
    fn a_pod_whose_node_has_lost_its_label_needs_a_replica_and_another_node() {
        for (wanted, has_replica, expected) in [
            ("a", false, None),
            ("b", true, Some(true)),
            ("b", false, Some(false)),
            ("c", true, Some(false)),
        ] {
            let mut cluster = cluster();
            cluster.pods[0].spec.node_selector = parse(json!({ "kubernetes.io/hostname": wanted }));
            cluster.pods.extend(has_replica.then(|| pod("web-2", "b", Some("Set"))));
            let found =
                cluster.rejections(&restart(&json!({})), &Observed::Known(Usage::default()));
            assert_eq!(
                found.first().map(|it| it.is_survivable),
                expected,
                "{wanted} {has_replica}"
            );
        }
    }
}
