//! The store's members, each reached through the executor on its own host.

use futures::future::join_all;
use serde::Serialize;

use crate::cli::output;
use crate::cluster::view::Datastore;
use crate::error::{ExitCode, Failure};
use crate::inventory::{Host, Inventory};
use crate::ops::operation::ActiveOperation as Work;
use crate::ops::server::ServerSession;
use crate::protocol::{
    Change, Measure, Measured, Observed, Read, StoreEndpoint, StoreMaintenance, StoreStatus,
};
use crate::run::reach::Reach;

/// A voting member that has answered.
pub(super) struct Member {
    pub(super) server: ServerSession,
    /// Its state after the last step.
    pub(super) status: StoreStatus,
    /// The size of its database before the first step.
    pub(super) initial_bytes: u64,
    endpoint: StoreEndpoint,
}

/// A member in the JSON output.
#[derive(Serialize)]
pub(super) struct MemberReport<'a> {
    server: &'a str,
    leader: bool,
    bytes_before: u64,
    bytes: u64,
    in_use_bytes: u64,
    quota_bytes: Option<u64>,
}

/// Returns the voting members that answer, and the reason for each server that does not.
pub(super) async fn find(
    inventory: &Inventory,
    reach: &Reach,
    retry_ms: u64,
) -> Result<(Vec<Member>, Vec<String>), Failure> {
    let (mut servers, mut problems) = (Vec::new(), Vec::new());
    for opened in join_all(inventory.servers().map(|host| open(inventory, reach, host))).await {
        match opened {
            Ok(server) => servers.extend(server),
            Err(problem) => problems.push(problem),
        }
    }
    let mut answers = join_all(servers.iter_mut().map(|server| status(server, 0))).await;
    // Waiting is worthwhile only if the store may be full, since K3s then crashes again and again.
    let may_be_full = answers.iter().flatten().all(|status| status.is_full);
    if may_be_full && answers.iter().any(Result::is_err) {
        output::error(&format!("waiting up to {} s for etcd to come up", retry_ms / 1000));
        answers = join_all(servers.iter_mut().map(|server| status(server, retry_ms))).await;
    }
    let mut members = Vec::new();
    for (server, answer) in servers.into_iter().zip(answers) {
        match answer {
            Ok(status) if status.is_learner => {
                problems.push(format!("{}: skipped, because it is a learner", server.name));
            }
            Ok(status) => {
                let endpoint = endpoint(&server, retry_ms);
                members.push(Member { initial_bytes: status.size_bytes, server, status, endpoint });
            }
            Err(problem) => problems.push(problem),
        }
    }
    match (members.is_empty(), problems.is_empty()) {
        (false, _) => Ok((members, problems)),
        (true, true) => Err(Failure::new(ExitCode::Error, "no server has an etcd member")
            .hint("SQLite and external datastores are maintained with their own tools")),
        (true, false) => {
            let message = format!("no member of the store answers\n{}", problems.join("\n"));
            Err(Failure::new(ExitCode::Unreachable, message).hint(
                "etcd answers only while a majority of the servers runs; see `k3sup-rs doctor`",
            ))
        }
    }
}

/// Connects to a server whose service runs; `None` if it has no etcd member.
async fn open(
    inventory: &Inventory,
    reach: &Reach,
    host: &Host,
) -> Result<Option<ServerSession>, String> {
    let mut server = ServerSession::open(inventory, reach, host).await?;
    let disk = server.read(server.place.disk_read()).await?;
    if !matches!(disk, Observed::Disk(Some(disk)) if disk.datastore == Datastore::Etcd) {
        return Ok(None);
    }
    if !server.is_running().await? {
        return Err(format!("{}: its service is not running", server.name));
    }
    Ok(Some(server))
}

fn endpoint(server: &ServerSession, retry_ms: u64) -> StoreEndpoint {
    let is_k3s = server.place.k3s.is_some();
    // K3s's etcd always listens on loopback: on IPv6's in a cluster without IPv4.
    let addresses = if is_k3s && server.lab_root.is_none() {
        vec!["127.0.0.1".to_owned(), "[::1]".to_owned()]
    } else {
        let own = server.place.supervisor.rsplit_once(':');
        own.map(|(address, _)| address.to_owned()).into_iter().collect()
    };
    StoreEndpoint { data_dir: server.place.layout.data_dir.clone(), is_k3s, addresses, retry_ms }
}

async fn status(server: &mut ServerSession, retry_ms: u64) -> Result<StoreStatus, String> {
    match server.measure(Measure::Store(endpoint(server, retry_ms))).await? {
        Measured::Store(status) => Ok(status),
        _ => Err(server.unexpected()),
    }
}

fn host_failed(message: String) -> Failure {
    Failure::new(ExitCode::HostFailed, message).hint(
        "no key was lost, and the same command continues; --timeout makes it retry for longer",
    )
}

impl Member {
    /// Carries out one step, records it in the journal as `what`, and reads the new state.
    pub(super) async fn apply(
        &mut self,
        work: &mut Work,
        what: &str,
        step: StoreMaintenance,
    ) -> Result<(), Failure> {
        let change = Change::MaintainStore { endpoint: self.endpoint.clone(), step };
        let result = self.server.change(change).await;
        work.note(&self.server.name, what, result.clone().map(|()| None));
        result.map_err(host_failed)?;
        self.refresh().await
    }

    pub(super) async fn refresh(&mut self) -> Result<(), Failure> {
        let new = status(&mut self.server, self.endpoint.retry_ms).await.map_err(host_failed)?;
        // K3s may have crashed between the status and the metrics, which have the quota.
        let quota_bytes = new.quota_bytes.or(self.status.quota_bytes);
        self.status = StoreStatus { quota_bytes, ..new };
        Ok(())
    }

    /// Returns the free space of the file system that holds the database.
    pub(super) async fn free_bytes(&mut self) -> Result<u64, Failure> {
        let below = if self.endpoint.is_k3s { "server/db/etcd/member" } else { "server/db" };
        let path = format!("{}/{below}", self.endpoint.data_dir);
        match self.server.read(Read::Space { path }).await.map_err(host_failed)? {
            Observed::Space { free_bytes, .. } => Ok(free_bytes),
            _ => Err(host_failed(self.server.unexpected())),
        }
    }

    pub(super) fn report(&self) -> MemberReport<'_> {
        MemberReport {
            server: &self.server.name,
            leader: self.status.is_leader,
            bytes_before: self.initial_bytes,
            bytes: self.status.size_bytes,
            in_use_bytes: self.status.in_use_bytes,
            quota_bytes: self.status.quota_bytes,
        }
    }
}
