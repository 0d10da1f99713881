//! Provides the `StorageClass` `local-path`, whose volumes are directories on the nodes.
//!
//! The leader orders a directory from the node that the scheduler has selected, and creates the volume once the node has
//! reported it. No directory is created for a volume that exists, so an application never starts on an empty one in place
//! of its lost files.

mod directories;
mod objects;
mod plan;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use k3sup_rs_kube::Client;
use k3sup_rs_kube::mirror::Mirror;
use k3sup_rs_protocol::{ApiError, ApiVerb};
use serde::{Deserialize, Serialize};

pub use self::directories::serve;
use self::objects::{CLASS, DEFAULT_CLASS, SELECTED_NODE};
use self::plan::{Action, Cluster, plan};
use crate::events::Warnings;
use crate::nodes::{Message, NODES, annotate};
use crate::{DEPLOYMENTS, Failures, managed};

const CLASSES: &str = "/apis/storage.k8s.io/v1/storageclasses";

const VOLUMES: &str = "/api/v1/persistentvolumes";

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Orders {
    /// The names of new directories.
    create: BTreeSet<String>,
    /// The names of released volumes.
    delete: BTreeSet<String>,
}

impl Message for Orders {
    const ANNOTATION: &str = "k3sup-rs/volume-orders";
}

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Report {
    /// The path of each new directory.
    created: BTreeMap<String, Result<String, String>>,
    deleted: BTreeMap<String, Result<(), String>>,
}

impl Message for Report {
    const ANNOTATION: &str = "k3sup-rs/volume-report";
}

/// Does the leader's part. Unless the add-on `is_enabled`, that only removes its class.
pub async fn lead(client: &Client, is_enabled: bool) {
    let mut classes = Mirror::new(client, CLASSES);
    let mut claims = Mirror::new(client, "/api/v1/persistentvolumeclaims");
    let mut volumes = Mirror::new(client, VOLUMES);
    let mut nodes = Mirror::new(client, NODES);
    let mut deployments = Mirror::new(client, DEPLOYMENTS);
    let (mut failures, mut warnings) = (Failures::default(), Warnings::default());
    loop {
        tokio::select! {
            () = classes.changed() => {}
            () = claims.changed() => {}
            () = volumes.changed() => {}
            () = nodes.changed() => {}
            () = deployments.changed() => {}
            () = failures.retry() => {}
        }
        let (Some(classes), Some(claims), Some(volumes), Some(nodes), Some(deployments)) = (
            classes.current(),
            claims.current(),
            volumes.current(),
            nodes.current(),
            deployments.current(),
        ) else {
            continue;
        };
        let mut plan = plan(&Cluster { classes, claims, volumes, nodes, deployments }, is_enabled);
        for action in plan.actions {
            failures.note("provide local volumes", perform(client, action).await);
        }
        for (key, node) in nodes {
            let orders = plan.orders.remove(&key.name).unwrap_or_default();
            failures.note("order volumes", node.post(client, &key.name, &orders).await);
        }
        warnings.publish(client, plan.warnings, &mut failures).await;
    }
}

async fn perform(client: &Client, action: Action) -> Result<(), ApiError> {
    let class = format!("{CLASSES}/{CLASS}");
    let create =
        async |path, object| match client.write(ApiVerb::Create, &managed(path), &object).await {
            Err(error) if !error.is("AlreadyExists") => Err(error),
            _ => Ok(()),
        };
    match action {
        Action::CreateClass(class) => create(CLASSES, class).await,
        Action::MakeDefault(is_default) => {
            let value = is_default.then_some("true");
            client.update(&managed(&class), |class| annotate(class, DEFAULT_CLASS, value)).await
        }
        Action::DeleteClass => client.delete(&class).await,
        Action::CreateVolume(volume) => create(VOLUMES, volume).await,
        Action::DeleteVolume(name) => client.delete(&format!("{VOLUMES}/{name}")).await,
        Action::Reschedule(claim) => {
            let path = format!(
                "/api/v1/namespaces/{}/persistentvolumeclaims/{}",
                claim.namespace, claim.name
            );
            client.update(&managed(&path), |claim| annotate(claim, SELECTED_NODE, None)).await
        }
    }
}
