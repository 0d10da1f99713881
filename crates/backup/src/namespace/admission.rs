//! Recognises pods that a policy of their own namespace would reject.
//!
//! Kubernetes checks a pod only when it is created, so one that is older than a `LimitRange`, a
//! `ResourceQuota` or a Pod Security level keeps running. These checks decide only the order of a
//! restore; the API server enforces the policies.

use k3sup_rs_kube::quantity;
use serde_json::Value as Json;

use crate::json;

/// The label of a Namespace that names its Pod Security level.
pub(super) const ENFORCE: &str = "pod-security.kubernetes.io/enforce";

const BASELINE_CAPABILITIES: [&str; 13] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

const RESTRICTED_VOLUMES: [&str; 8] = [
    "configMap",
    "csi",
    "downwardAPI",
    "emptyDir",
    "ephemeral",
    "persistentVolumeClaim",
    "projected",
    "secret",
];

pub(super) fn security_level(namespace: &Json) -> Option<&str> {
    json::entry(namespace, "/metadata/labels", ENFORCE)
}

/// Returns whether `policy` may reject `pod`. A setting that is allowed only with certain values,
/// such as a sysctl, counts as rejected.
pub(super) fn may_reject(policy: &Json, pod: &Json) -> bool {
    match (json::text(policy, "/kind"), security_level(policy)) {
        ("Namespace", Some("baseline")) => !is_baseline(pod),
        ("Namespace", Some("restricted")) => !(is_baseline(pod) && is_restricted(pod)),
        ("LimitRange", _) => {
            json::items(policy, "/spec/limits").iter().any(|limit| violates_limit(pod, limit))
        }
        ("ResourceQuota", _) => violates_quota(pod, policy),
        _ => false,
    }
}

/// Removes the limits on claims from a `LimitRange`. If it had any, returns all its limits.
pub(super) fn remove_claim_limits(range: &mut Json) -> Option<Vec<Json>> {
    let limits = range.pointer_mut("/spec/limits")?.as_array_mut()?;
    let all = limits.clone();
    limits.retain(|limit| json::text(limit, "/type") != "PersistentVolumeClaim");
    (limits.len() < all.len()).then_some(all)
}

fn containers(pod: &Json) -> impl Iterator<Item = &Json> {
    json::items(pod, "/spec/containers").iter().chain(json::items(pod, "/spec/initContainers"))
}

fn is_baseline(pod: &Json) -> bool {
    let is_confined = |context: &Json| {
        let mut added = json::items(context, "/capabilities/add").iter().filter_map(Json::as_str);
        !json::is_true(context, "/privileged")
            && added.all(|name| BASELINE_CAPABILITIES.contains(&name))
            && json::text(context, "/procMount") != "Unmasked"
            && json::text(context, "/seccompProfile/type") != "Unconfined"
            && json::text(context, "/appArmorProfile/type") != "Unconfined"
            && ["/sysctls", "/seLinuxOptions/type", "/seLinuxOptions/user", "/seLinuxOptions/role"]
                .iter()
                .all(|pointer| context.pointer(pointer).is_none())
    };
    let mut contexts =
        containers(pod).chain(pod.get("spec")).filter_map(|it| it.get("securityContext"));
    let mut ports = containers(pod).flat_map(|it| json::items(it, "/ports"));
    !["/spec/hostNetwork", "/spec/hostPID", "/spec/hostIPC"].iter().any(|it| json::is_true(pod, it))
        && json::items(pod, "/spec/volumes").iter().all(|it| it.get("hostPath").is_none())
        && ports.all(|port| port.get("hostPort").is_none())
        && contexts.all(is_confined)
}

fn is_restricted(pod: &Json) -> bool {
    let is_confined = |container: &Json| {
        let context = container.get("securityContext").unwrap_or(&Json::Null);
        let setting =
            |key: &str| context.get(key).or_else(|| pod.pointer("/spec/securityContext")?.get(key));
        setting("allowPrivilegeEscalation").is_some_and(|it| it == false)
            && setting("runAsNonRoot").is_some_and(|it| it == true)
            && setting("runAsUser").is_none_or(|it| it != 0)
            && setting("seccompProfile").is_some()
            && json::items(context, "/capabilities/drop").iter().any(|it| it == "ALL")
            && json::items(context, "/capabilities/add").iter().all(|it| it == "NET_BIND_SERVICE")
    };
    let is_allowed = |volume: &Json| RESTRICTED_VOLUMES.iter().any(|it| volume.get(it).is_some());
    containers(pod).all(is_confined) && json::items(pod, "/spec/volumes").iter().all(is_allowed)
}

fn amount(object: &Json, pointer: &str, resource: &str) -> Option<f64> {
    quantity::parse(object.pointer(pointer)?.get(resource)?)
}

fn violates_limit(pod: &Json, limit: &Json) -> bool {
    let is_violated = |group: &[Json], resource: &str| {
        let bound = |pointer: &str| amount(limit, pointer, resource);
        let total = |pointer: &str| {
            group.iter().filter_map(|it| amount(it, pointer, resource)).reduce(|sum, it| sum + it)
        };
        let least = total("/resources/requests").or(bound("/defaultRequest")).unwrap_or(0.0);
        let most = total("/resources/limits").or(bound("/default")).unwrap_or(f64::INFINITY);
        least > most
            || bound("/min").is_some_and(|min| least < min)
            || bound("/max").is_some_and(|max| most > max)
            || bound("/maxLimitRequestRatio").is_some_and(|ratio| most * 1000.0 > least * ratio)
    };
    ["cpu", "memory", "ephemeral-storage"].iter().any(|resource| match json::text(limit, "/type") {
        "Container" => containers(pod).any(|it| is_violated(std::slice::from_ref(it), resource)),
        "Pod" => is_violated(json::items(pod, "/spec/containers"), resource),
        _ => false,
    })
}

fn violates_quota(pod: &Json, quota: &Json) -> bool {
    json::entries(quota, "/spec/hard").any(|(name, hard)| {
        let is_exceeded = amount(quota, "/status/used", name) > quantity::parse(hard);
        match name.split_once('.').unwrap_or(("requests", name)) {
            // A quota on these requires every container to declare them.
            (section, resource @ ("cpu" | "memory")) => {
                let pointer = format!("/resources/{section}");
                is_exceeded || containers(pod).any(|it| amount(it, &pointer, resource).is_none())
            }
            (_, "pods" | "count/pods" | "ephemeral-storage") => is_exceeded,
            _ => false,
        }
    })
}
