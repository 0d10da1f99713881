//! What Kubernetes accepts and leaves to add-ons: network policies, local volumes and addresses for Services.
//!
//! This crate is internal to k3sup-rs. Programs use `k3sup_rs::ops` and `k3sup_rs::types`.
//!
//! Each add-on mirrors the objects that it needs, derives a plan from them in a pure function, and carries that out.
//! Every node enforces [`policy`] by itself. For [`storage`] and [`balancer`], the server that leads the store decides, and
//! exchanges orders and reports with the nodes through [`nodes`]. A node can therefore write nothing but its own Node.
//!
//! The functions `lead`, `serve` and `run` never end.

#![expect(clippy::zero_sized_map_values, reason = "a mirror of Deployments has only their keys")]

pub mod balancer;
mod events;
pub mod nodes;
pub mod permissions;
pub mod policy;
mod program;
mod settings;
pub mod storage;
#[cfg(test)]
mod testing;

use std::time::Duration;

use k3sup_rs_kube::Client;
use k3sup_rs_kube::mirror::Objects;
use k3sup_rs_protocol::ApiError;
use serde::Deserialize;
use serde_json::Value as Json;

pub use self::settings::Settings;

/// The name under which the add-ons own objects and fields.
const MANAGER: &str = "k3sup-rs-node";

/// The delay before a failed change is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(2);

const DEPLOYMENTS: &str = "/apis/apps/v1/deployments";

/// Only its name matters.
#[derive(Debug, PartialEq, Eq, Deserialize)]
struct Deployment {}

/// Returns whether one of the `deployments` is, by its name or its namespace, one of these `products`.
fn is_installed(deployments: &Objects<Deployment>, products: &[&str]) -> bool {
    let mut names = deployments.keys().flat_map(|key| [&key.namespace, &key.name]);
    names.any(|name| products.iter().any(|product| name.contains(product)))
}

/// Creates or corrects `object` in the collection at `path`.
async fn apply(client: &Client, path: &str, object: &Json) -> Result<(), ApiError> {
    let name = k3sup_rs_kube::json::text(object, "/metadata/name");
    client.apply(&(managed(&format!("{path}/{name}")) + "&force=true"), object).await.map(drop)
}

/// Returns the path for a write. By default, its fields would belong to `up`, which removes those that no manifest has.
fn managed(path: &str) -> String {
    format!("{path}?fieldManager={MANAGER}")
}

/// The failures of one round of changes. None of them holds up the other changes.
#[derive(Default)]
struct Failures {
    current: Vec<String>,
    logged: Vec<String>,
}

impl Failures {
    fn note(&mut self, action: &str, result: Result<(), impl std::fmt::Display>) {
        self.current.extend(result.err().map(|error| format!("cannot {action}: {error}")));
    }

    /// Logs the new failures, and returns a future that ends when the round is due again, if ever.
    fn retry(&mut self) -> impl Future<Output = ()> + use<> {
        for failure in self.current.iter().filter(|failure| !self.logged.contains(failure)) {
            tracing::warn!("addons: {failure}");
        }
        self.logged = std::mem::take(&mut self.current);
        tokio::time::sleep(if self.logged.is_empty() { Duration::MAX } else { RETRY_DELAY })
    }
}
