//! The store's members, each accessed through the executor on its host.

use futures::future::join_all;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_inventory::{Host, Inventory};
use k3sup_rs_protocol::view::Datastore;
use k3sup_rs_protocol::{Change, StoreEndpoint, StoreMaintenance, StoreStatus};
use k3sup_rs_runner::reach::InventoryConnector;
use serde::Serialize;

use crate::client::ClientResult;
use crate::server::{ServerSession, refuse_outage};
use crate::step_journal::StepJournal;
use crate::{Context, distribution, failures};

/// A voting member that has responded.
pub(super) struct Member {
    pub(super) server: ServerSession,
    /// Its state after the last step.
    pub(super) status: StoreStatus,
    /// The size of its database before the first step.
    pub(super) initial_bytes: u64,
    endpoint: StoreEndpoint,
}

/// The state of a member before and after defragmenting.
#[derive(Clone, Debug, Serialize)]
pub struct MemberReport {
    /// The server's name.
    pub server: String,
    /// Whether it is the leader.
    pub leader: bool,
    /// The initial size of its database.
    pub bytes_before: u64,
    /// The current size of its database.
    pub bytes: u64,
    /// The part of the database that holds live data.
    pub in_use_bytes: u64,
    /// Its quota, if known.
    pub quota_bytes: Option<u64>,
}

/// Returns the voting members that respond, and the reason for each server that does not.
/// `retry_ms` is the time to keep retrying an unavailable member; the first status query passes 0
/// to try only once.
pub(super) async fn find(
    context: &Context,
    inventory: &Inventory,
    connector: &InventoryConnector,
    retry_ms: u64,
) -> Result<(Vec<Member>, Vec<String>), Failure> {
    let (mut servers, mut problems) = (Vec::new(), Vec::new());
    for opened in join_all(inventory.servers().map(|host| open(inventory, connector, host))).await {
        match opened {
            Ok(server) => servers.extend(server),
            Err(problem) => problems.push(problem),
        }
    }
    let distribution = distribution::select(inventory.distribution);
    let read_status = async |server: &mut ServerSession, retry_ms| {
        let endpoint = distribution.store_endpoint(server, retry_ms);
        server.client.store_status(endpoint).await
    };
    let mut results = join_all(servers.iter_mut().map(|server| read_status(server, 0))).await;
    // Waiting is worthwhile only if the store may be full, since K3s then crashes again and again.
    let may_be_full = results.iter().flatten().all(|status| status.is_full);
    if may_be_full && results.iter().any(Result::is_err) {
        if results.iter().all(Result::is_err) {
            refuse_outage(inventory, connector).await?;
        }
        context.warning(&format!("waiting up to {} s for etcd to come up", retry_ms / 1000));
        results = join_all(servers.iter_mut().map(|server| read_status(server, retry_ms))).await;
    }
    let mut members = Vec::new();
    for (server, result) in servers.into_iter().zip(results) {
        match result {
            Ok(status) if status.is_learner => {
                let message = format!("{}: skipped, because it is a learner", server.name);
                problems.push(Failure::new(ExitCode::HostFailed, message));
            }
            Ok(status) => {
                let endpoint = distribution.store_endpoint(&server, retry_ms);
                members.push(Member { initial_bytes: status.size_bytes, server, status, endpoint });
            }
            Err(error) => problems.push(error.into()),
        }
    }
    match (members.is_empty(), problems.is_empty()) {
        (false, _) => Ok((members, failures::messages(&problems))),
        (true, true) => Err(Failure::new(ExitCode::Error, "no server has an etcd member")
            .hint("if the cluster is not installed yet, run `k3sup-rs up`")
            .hint("if it is, check that the disks with its data are mounted")
            .hint("SQLite and external datastores are maintained with their own tools")),
        (true, false) => {
            let summary = "no member of the etcd cluster answers";
            Err(failures::combined(ExitCode::Unreachable, summary, &problems).hint(
                "etcd answers only while a majority of the servers runs; see `k3sup-rs doctor`",
            ))
        }
    }
}

/// Connects to a server whose service runs; `None` if it has no etcd member.
async fn open(
    inventory: &Inventory,
    connector: &InventoryConnector,
    host: &Host,
) -> Result<Option<ServerSession>, Failure> {
    let mut server = ServerSession::open(inventory, connector, host).await?;
    let disk = server.client.disk(&server.location).await?;
    if disk.is_none_or(|disk| disk.datastore != Datastore::Etcd) {
        return Ok(None);
    }
    if !server.is_running().await? {
        let message = format!("{}: its service is not running", server.name);
        return Err(Failure::new(ExitCode::HostFailed, message));
    }
    Ok(Some(server))
}

impl Member {
    /// Carries out one step, records it in the journal under the given name, and reads the new
    /// state.
    pub(super) async fn apply(
        &mut self,
        journal: &mut StepJournal,
        step_name: &str,
        step: StoreMaintenance,
    ) -> ClientResult<()> {
        let change = Change::MaintainStore { endpoint: self.endpoint.clone(), step };
        if let Err(error) = self.server.client.apply(vec![change]).await {
            journal.record_failure(&self.server.name, step_name, error.to_string());
            return Err(error);
        }
        journal.record_step(&self.server.name, step_name, Ok(None));
        self.refresh().await
    }

    pub(super) async fn refresh(&mut self) -> ClientResult<()> {
        let new = self.server.client.store_status(self.endpoint.clone()).await?;
        // K3s may have crashed between the status and the metrics, which have the quota.
        let quota_bytes = new.quota_bytes.or(self.status.quota_bytes);
        self.status = StoreStatus { quota_bytes, ..new };
        Ok(())
    }

    /// Returns the free space of the file system that holds the database.
    pub(super) async fn free_bytes(&mut self, database_dir: &str) -> ClientResult<u64> {
        let path = format!("{}/{database_dir}", self.endpoint.data_dir);
        Ok(self.server.client.space(path).await?.free_bytes)
    }

    pub(super) fn report(&self) -> MemberReport {
        MemberReport {
            server: self.server.name.clone(),
            leader: self.status.is_leader,
            bytes_before: self.initial_bytes,
            bytes: self.status.size_bytes,
            in_use_bytes: self.status.in_use_bytes,
            quota_bytes: self.status.quota_bytes,
        }
    }
}
