//! Decides what the leader does about the class, the claims and the volumes.

use std::collections::{BTreeMap, BTreeSet};

use k3sup_rs_kube::mirror::{Key, Objects};
use serde_json::{Value as Json, json};

use super::objects::{
    CLASS, CREATOR, Claim, Class, DEFAULT_CLASS, HOSTNAME, MANAGED_BY, PROVISIONED_BY, PROVISIONER,
    SELECTED_NODE, Volume,
};
use super::{Orders, Report};
use crate::events::Warning;
use crate::nodes::Node;
use crate::{Deployment, MANAGER, is_installed};

pub(super) struct Cluster<'a> {
    pub(super) classes: &'a Objects<Class>,
    pub(super) claims: &'a Objects<Claim>,
    pub(super) volumes: &'a Objects<Volume>,
    pub(super) nodes: &'a Objects<Node>,
    pub(super) deployments: &'a Objects<Deployment>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    CreateClass(Json),
    MakeDefault(bool),
    DeleteClass,
    CreateVolume(Json),
    DeleteVolume(String),
    /// Lets the scheduler select another node for the claim.
    Reschedule(Key),
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) actions: Vec<Action>,
    /// The orders by node.
    pub(super) orders: BTreeMap<String, Orders>,
    pub(super) warnings: BTreeSet<Warning>,
}

pub(super) fn plan(cluster: &Cluster<'_>, is_enabled: bool) -> Plan {
    let is_replaced = is_installed(cluster.deployments, &["local-path"]);
    let mut plan = Plan::default();
    plan.actions.extend(class_action(cluster, is_enabled, is_replaced));
    if !is_enabled {
        return plan;
    }
    let reports = cluster.nodes.iter().map(|(key, node)| (&*key.name, (node, node.message())));
    let reports: Reports<'_> = reports.collect();
    for (key, claim) in cluster.claims.iter().filter(|(_, it)| it.awaits_volume() && !is_replaced) {
        if let Err(message) = plan.provide(cluster, &reports, key, claim) {
            let (object, uid) = (key.clone(), claim.metadata.uid.clone());
            let (kind, reason) = ("PersistentVolumeClaim", "ProvisioningFailed");
            plan.warnings.insert(Warning { kind, object, uid, reason, message });
        }
    }
    for (key, volume) in cluster.volumes {
        if let Err(message) = plan.reclaim(&reports, &key.name, volume) {
            let (object, uid) = (key.clone(), volume.metadata.uid.clone());
            let (kind, reason) = ("PersistentVolume", "VolumeFailedDelete");
            plan.warnings.insert(Warning { kind, object, uid, reason, message });
        }
    }
    plan
}

/// Each Node with its report, by its name.
type Reports<'a> = BTreeMap<&'a str, (&'a Node, Report)>;

/// A free volume without a class is a choice too: a default class would take its claim away from it.
fn class_action(cluster: &Cluster<'_>, is_enabled: bool, is_replaced: bool) -> Option<Action> {
    let has_other_default =
        cluster.classes.iter().any(|(key, class)| key.name != CLASS && class.is_default());
    let is_default =
        !has_other_default && !cluster.volumes.values().any(Volume::awaits_classless_claim);
    let Some(class) = cluster.classes.get(&Key::global(CLASS)) else {
        let is_wanted = is_enabled && !is_replaced && !has_other_default;
        return is_wanted.then(|| Action::CreateClass(new_class(is_default)));
    };
    class.metadata.labels.get(MANAGED_BY).filter(|manager| *manager == MANAGER)?;
    // `false` is the user's value, and stays.
    match class.metadata.annotation(DEFAULT_CLASS) {
        _ if !is_enabled && !is_replaced => Some(Action::DeleteClass),
        Some("true") if !is_default => Some(Action::MakeDefault(false)),
        None if is_default && !is_replaced => Some(Action::MakeDefault(true)),
        _ => None,
    }
}

fn new_class(is_default: bool) -> Json {
    let annotations = BTreeMap::from_iter(is_default.then_some((DEFAULT_CLASS, "true")));
    json!({
        "metadata": { "name": CLASS, "labels": { MANAGED_BY: MANAGER }, "annotations": annotations },
        "provisioner": PROVISIONER,
        "reclaimPolicy": "Delete",
        "volumeBindingMode": "WaitForFirstConsumer",
    })
}

impl Plan {
    fn provide(
        &mut self,
        cluster: &Cluster<'_>,
        reports: &Reports<'_>,
        key: &Key,
        claim: &Claim,
    ) -> Result<(), String> {
        let name = format!("pvc-{}", claim.metadata.uid);
        let class = cluster.classes.get(&Key::global(&claim.spec.storage_class_name));
        let Some(class) = class.filter(|_| !cluster.volumes.contains_key(&Key::global(&name)))
        else {
            return Ok(());
        };
        check_support(claim, class)?;
        let Some(selected) = claim.metadata.annotation(SELECTED_NODE) else { return Ok(()) };
        let Some((node, report)) = reports.get(selected) else {
            self.actions.push(Action::Reschedule(key.clone()));
            return Ok(());
        };
        let directory = directory_name(&name, key);
        let result = report.created.get(&directory);
        self.orders.entry(selected.to_owned()).or_default().create.insert(directory);
        let Some(result) = result else { return Ok(()) };
        let path = result.as_ref().map_err(|reason| format!("{selected}: {reason}"))?;
        let hostname = node.label(HOSTNAME).unwrap_or(selected);
        let on_node = json!({ "key": HOSTNAME, "operator": "In", "values": [hostname] });
        self.actions.push(Action::CreateVolume(json!({
            "metadata": { "name": name, "annotations": { PROVISIONED_BY: CREATOR } },
            "spec": {
                "accessModes": claim.spec.access_modes,
                "capacity": claim.spec.resources.get("requests"),
                "claimRef": {
                    "apiVersion": "v1",
                    "kind": "PersistentVolumeClaim",
                    "namespace": key.namespace,
                    "name": key.name,
                    "uid": claim.metadata.uid,
                },
                "local": { "path": path },
                "mountOptions": class.mount_options,
                "nodeAffinity": { "required": { "nodeSelectorTerms": [{ "matchExpressions": [on_node] }] } },
                "persistentVolumeReclaimPolicy": class.reclaim_policy,
                "storageClassName": claim.spec.storage_class_name,
            },
        })));
        Ok(())
    }

    /// A volume whose node is gone stays, because its files may return with that node.
    fn reclaim(
        &mut self,
        reports: &Reports<'_>,
        name: &str,
        volume: &Volume,
    ) -> Result<(), String> {
        let Some((hostname, _)) = volume.garbage(name) else { return Ok(()) };
        let owner = reports.iter().find(|(_, (node, _))| node.label(HOSTNAME) == Some(hostname));
        let Some((node, (_, report))) = owner else { return Ok(()) };
        self.orders.entry((*node).to_owned()).or_default().delete.insert(name.to_owned());
        if let Some(result) = report.deleted.get(name) {
            result.as_ref().map_err(|reason| format!("{node}: {reason}"))?;
            self.actions.push(Action::DeleteVolume(name.to_owned()));
        }
        Ok(())
    }
}

/// Returns the name that K3s would choose, within the length that file systems allow.
fn directory_name(volume: &str, claim: &Key) -> String {
    format!("{volume}_{}_{}", claim.namespace, claim.name).chars().take(200).collect()
}

fn check_support(claim: &Claim, class: &Class) -> Result<(), String> {
    let spec = &claim.spec;
    let is_shared = spec.access_modes.iter().any(|mode| mode.ends_with("Many"));
    let obstacles = [
        (is_shared, "is on one node: set `accessModes: [ReadWriteOnce]`"),
        (spec.volume_mode == "Block", "is a directory: remove `volumeMode: Block`"),
        (spec.selector.is_some(), "has no labels: remove `selector`"),
        (spec.data_source_ref.is_some(), "starts empty: remove `dataSource`"),
        (!class.parameters.is_empty(), "has no options: remove the class's `parameters`"),
        (
            class.volume_binding_mode == "Immediate",
            "follows its first pod: give the class `volumeBindingMode: WaitForFirstConsumer`",
        ),
    ];
    let obstacle = obstacles.into_iter().find(|(applies, _)| *applies);
    obstacle.map_or(Ok(()), |(_, reason)| Err(format!("a local volume {reason}")))
}
