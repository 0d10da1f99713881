//! Keeps a copy in another namespace from acting on its original.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k3sup_rs_kube::discovery::ObjectName;
use serde_json::Value as Json;

use super::selection::Candidate;
use super::{Scope, helm};
use crate::{StoredObject, json};

/// The groups and kinds that install objects in any namespace, and may delete them again.
const INSTALLERS: [(&str, &str); 11] = [
    ("argoproj.io", "Application"),
    ("argoproj.io", "ApplicationSet"),
    ("fleet.cattle.io", "Bundle"),
    ("fleet.cattle.io", "GitRepo"),
    ("helm.cattle.io", "HelmChart"),
    ("helm.toolkit.fluxcd.io", "HelmRelease"),
    ("k3s.cattle.io", "Addon"),
    ("kappctrl.k14s.io", "App"),
    ("kpt.dev", "ResourceGroup"),
    ("kustomize.toolkit.fluxcd.io", "Kustomization"),
    ("packaging.carvel.dev", "PackageInstall"),
];

/// The labels of the objects in which kubectl, kpt and kapp record what they have installed.
const RECORD_LABELS: [&str; 3] =
    ["applyset.kubernetes.io/id", "cli-utils.sigs.k8s.io/inventory-id", "kapp.k14s.io/is-app"];

/// The prefixes of the labels and annotations by which the original's installer finds its objects.
const TRACKING_PREFIXES: [&str; 7] = [
    "applyset.kubernetes.io/part-of",
    "argocd.argoproj.io/instance",
    "argocd.argoproj.io/tracking-id",
    "helm.toolkit.fluxcd.io/name",
    "kapp.k14s.io/app",
    "kustomize.toolkit.fluxcd.io/name",
    "objectset.rio.cattle.io/",
];

/// The annotations with which a Service asks for a certain address or DNS name.
pub(super) const ADDRESS_ANNOTATIONS: [&str; 5] = [
    "external-dns.alpha.kubernetes.io/hostname",
    "kube-vip.io/loadbalancerIPs",
    "lbipam.cilium.io/ips",
    "metallb.io/loadBalancerIPs",
    "metallb.universe.tf/loadBalancerIPs",
];

/// The kinds that send traffic for a host name to a Service.
const ROUTE_KINDS: [&str; 13] = [
    "GRPCRoute",
    "HTTPProxy",
    "HTTPRoute",
    "Ingress",
    "IngressRoute",
    "IngressRouteTCP",
    "IngressRouteUDP",
    "Route",
    "TCPRoute",
    "TLSRoute",
    "UDPRoute",
    "VirtualServer",
    "VirtualService",
];

/// The kinds that start pods, and have no field that keeps them from it.
const STARTING_KINDS: [&str; 4] = ["DaemonSet", "Pod", "ScaledJob", "ScaledObject"];

/// Returns why an object must not be copied. `object` is null if it cannot be decoded.
pub(super) fn reason_to_leave_out(
    source: &StoredObject,
    object: &Json,
    scope: &Scope,
) -> Option<&'static str> {
    let kind = source.kind.name.as_str();
    if !scope.live && ROUTE_KINDS.contains(&kind) {
        return Some("a copy would take the original's requests");
    }
    if !scope.live && STARTING_KINDS.contains(&kind) {
        return Some("a copy would run with the original's configuration");
    }
    if helm::release_of(source).is_some() {
        return Some("Helm's release record, with which Helm would change the original");
    }
    let is_installer = |it: &Json| {
        let name = ObjectName::of(it);
        INSTALLERS.contains(&(name.group(), name.kind.as_str()))
    };
    let manages_original = is_installer(object)
        || json::items(object, "/metadata/ownerReferences").iter().any(is_installer)
        || RECORD_LABELS.iter().any(|it| json::entry(object, "/metadata/labels", it).is_some())
        || json::entry(object, "/metadata/annotations", "crossplane.io/external-name").is_some();
    if manages_original {
        return Some("a copy would manage the same resources as the original");
    }
    let group = ObjectName::of(object).group().to_owned();
    let is_custom = group.contains('.') && !group.ends_with(".k8s.io") && kind != "Rollout";
    (!scope.live && is_custom)
        .then_some("an operator could start it with the original's configuration")
}

/// Detaches a copy from the original's installer, and notes what it still shares with the original.
pub(super) fn detach(candidate: &mut Candidate, scope: &Scope) {
    let Candidate { source, object, notes, dependent } = candidate;
    if !scope.live {
        notes.extend(pause(&source.kind.name, object).map(str::to_owned));
    }
    // A dependent needs its labels to be adopted, and has the same settings as its workload.
    if dependent.is_some() {
        return;
    }
    for pointer in ["/metadata/labels", "/metadata/annotations"] {
        if let Some(map) = object.pointer_mut(pointer).and_then(Json::as_object_mut) {
            map.retain(|key, _| !TRACKING_PREFIXES.iter().any(|prefix| key.starts_with(prefix)));
        }
        json::remove(object, pointer, &[]);
    }
    // `helm install` in the copy then adopts the object.
    let release_namespace = "meta.helm.sh/release-namespace";
    if json::entry(object, "/metadata/annotations", release_namespace) == Some(&scope.namespace) {
        json::set(object, "/metadata/annotations", release_namespace, scope.target());
    }
    if ROUTE_KINDS.contains(&source.kind.name.as_str()) {
        notes.push("has the same host names as the original, and may get its requests".to_owned());
    }
    for (key, value) in json::entries(object, "") {
        if !matches!(key.as_str(), "apiVersion" | "metadata" | "status") {
            note_shared(value, key, source.kind.is("Secret"), &scope.namespace, notes);
        }
    }
}

/// Keeps a workload from starting pods, and says how.
fn pause(kind: &str, object: &mut Json) -> Option<&'static str> {
    match kind {
        "CronJob" | "Job" => {
            json::set(object, "/spec", "suspend", true);
            Some("is suspended")
        }
        "Deployment" | "ReplicaSet" | "ReplicationController" | "Rollout" | "StatefulSet" => {
            json::set(object, "/spec", "replicas", 0);
            Some("has no replicas")
        }
        _ => None,
    }
}

/// Notes the fields below `path` that lead to the original's namespace or storage, without values.
fn note_shared(value: &Json, path: &str, is_base64: bool, original: &str, notes: &mut Vec<String>) {
    match value {
        Json::Object(map) => {
            for (key, value) in map {
                let path = format!("{path}.{key}");
                if matches!(key.as_str(), "hostPath" | "iscsi" | "nfs") && value.is_object() {
                    notes.push(format!("shares the original's storage in {path}"));
                }
                note_shared(value, &path, is_base64, original, notes);
            }
        }
        Json::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                let name =
                    json::entry(item, "", "name").map_or_else(|| index.to_string(), str::to_owned);
                note_shared(item, &format!("{path}[{name}]"), is_base64, original, notes);
            }
        }
        Json::String(text) => {
            let decoded =
                is_base64.then(|| String::from_utf8(STANDARD.decode(text).ok()?).ok()).flatten();
            let text = decoded.as_ref().unwrap_or(text);
            let ends_host_name = |rest: &str| {
                rest.starts_with(".svc")
                    || !rest.starts_with(|it: char| it.is_alphanumeric() || "-._".contains(it))
            };
            if (text == original && path.to_lowercase().contains("namespace"))
                || text.split(&format!(".{original}")).skip(1).any(ends_host_name)
            {
                notes.push(format!("still names the original namespace in {path}"));
            }
        }
        _ => {}
    }
}
