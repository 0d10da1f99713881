//! The clients of the failure drill, which use a cluster as its users do.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_inventory::Inventory;
use k3sup_rs_protocol::ApiError;
use k3sup_rs_protocol::view::ClusterView;
use k3sup_rs_runner::reach::InventoryConnector;

use crate::verify::{DrillState, Endpoints, MemberHashes};

/// Provides the workload of a drill.
#[async_trait(?Send)]
pub(crate) trait Verify {
    /// Obtains credentials and prepares the cluster for the drill's writes.
    async fn open_workload(
        &self,
        inventory: &Inventory,
        view: &ClusterView,
        connector: &InventoryConnector,
    ) -> Result<Box<dyn Workload>, Failure>;
}

/// Access to a cluster for the duration of a drill.
#[async_trait(?Send)]
pub(crate) trait Workload {
    /// Returns the endpoints that the writers use.
    fn endpoints(&self) -> &Endpoints;

    /// Returns a client of the endpoint at `urls`.
    fn connect(&self, urls: &[String]) -> Result<Box<dyn StoreClient>, Failure>;

    /// Returns the name and URLs of each endpoint that must have every acknowledged write.
    fn replicas(&self, view: &ClusterView) -> Vec<(String, Vec<String>)>;

    /// Describes what remains in the cluster if the drill cannot clean up.
    fn leftovers(&self) -> String;

    /// Returns a task that records each change of the leader in `state` until the drill is over.
    async fn watch_leader(
        &self,
        inventory: &Inventory,
        connector: &InventoryConnector,
        state: DrillState,
    ) -> Result<BoxFuture<'static, ()>, Failure>;

    /// Hashes the data of all members at one revision.
    async fn compare_members(
        &self,
        inventory: &Inventory,
        connector: &InventoryConnector,
        view: &ClusterView,
    ) -> Result<Comparison, Failure>;
}

/// The result of comparing the members' data.
pub(crate) enum Comparison {
    /// All members responded.
    Done(MemberHashes),
    /// The members could not be compared, which does not invalidate the drill.
    Skipped(String),
}

/// A client of one endpoint.
#[async_trait]
pub(crate) trait StoreClient: Send + Sync {
    /// Tries once to write `key` with itself as the value. Returns whether it was acknowledged.
    async fn put(&self, key: &str) -> bool;

    /// Returns the pause between two writes.
    fn write_interval(&self) -> Duration;

    /// Returns all keys that drills wrote and their values, using linearizable reads.
    async fn all(&self) -> Result<BTreeMap<String, String>, StoreError>;

    /// Deletes everything that drills wrote, including drills that were killed.
    async fn clear(&self) -> Result<(), StoreError>;
}

/// A failed request of a [`StoreClient`].
#[derive(Debug, thiserror::Error)]
pub(crate) enum StoreError {
    #[error(transparent)]
    Kubernetes(#[from] ApiError),
    #[error("{}", .0.message())]
    Etcd(tonic::Status),
    #[error("no answer from etcd within the timeout")]
    Timeout,
}

impl StoreError {
    /// Returns this error as a failure of the endpoint `name`.
    pub(crate) fn on(&self, name: &str) -> Failure {
        Failure::new(ExitCode::Error, format!("{name}: {self}"))
    }
}
