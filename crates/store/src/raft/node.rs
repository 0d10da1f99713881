//! Starts and stops a member, and wires its components together.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::InitializeError;
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::api::{AppliedCommand, Consensus, ConsensusError, LeaseView, RaftStatus};
use super::applied::applied_index_channel;
use super::checkpoint::{CHECKPOINT, CheckpointHandle, CheckpointUpdater};
use super::config::{RaftOptions, StartError, peer_addresses};
use super::contact::LeaderContact;
use super::forward::{ForwardRequest, ForwardResponse};
use super::journal::{Journal, RecoveredLog};
use super::leases::LeaseKeeper;
use super::log::LogStore;
use super::machine::{StateMachine, StateMachineParts};
use super::net::identity::{LocatePeer, PeerContext, Roster};
use super::net::links::Links;
use super::net::network::PeerFactory;
use super::net::{link, server};
use super::read::ReadQueue;
use super::rounds::PendingProposal;
use super::shared::RaftShared;
use super::snapshot::SnapshotStore;
use super::types::MemberNode;
use super::{leader, relocation, status};
use crate::store::state::State;
use crate::store::types::{Command, LeaseId, MemberId, MemberRecord};
use crate::store::wal::{Wal, WalOptions};

/// The interval between maintenance passes over the peer connections.
const LINK_MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);

/// The WAL's own cache is disabled, because [`LogStore`] caches the newest entries.
const WAL_CACHE_BYTES: usize = 0;

/// The time a caller waits for a snapshot to be written.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_mins(10);

/// The listen backlog for peer connections.
const BACKLOG: u32 = 1024;

/// The Raft node of one member. Dropping it stops the member immediately, like a crash; use
/// [`Consensus::shutdown`] for a graceful stop.
pub struct RaftNode {
    shared: Arc<RaftShared>,
    addresses: Vec<SocketAddr>,
    checkpoint: CheckpointHandle,
    /// Whether the leader transfer before shutdown was attempted or is unnecessary.
    resigned: AtomicBool,
    tasks: parking_lot::Mutex<Vec<AbortOnDropHandle<()>>>,
}

impl RaftNode {
    /// Starts a member: opens its log and newest snapshot, restores `state` (which must be new),
    /// and connects to its peers. A member that was never in a cluster waits to be contacted; the
    /// first member of a new cluster must call [`Self::initialize`].
    pub fn start(
        options: RaftOptions,
        state: Arc<State>,
    ) -> futures::future::BoxFuture<'static, Result<Self, StartError>> {
        // Without the box, every crate that awaits this would compile all of openraft again.
        Box::pin(Self::open(options, state, None))
    }

    /// Like [`Self::start`], for a cluster whose addresses may have changed. The member also looks
    /// for its peers where `locate` says, and commits its own peer URLs once there is a quorum.
    pub fn start_relocatable(
        options: RaftOptions,
        state: Arc<State>,
        locate: LocatePeer,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(async move {
            let node = Self::open(options, state, Some(locate)).await?;
            let task = tokio::spawn(relocation::announce(node.shared.clone()));
            node.tasks.lock().push(AbortOnDropHandle::new(task));
            Ok(node)
        })
    }

    async fn open(
        options: RaftOptions,
        state: Arc<State>,
        locate: Option<LocatePeer>,
    ) -> Result<Self, StartError> {
        let wal_options = WalOptions {
            cache_bytes: WAL_CACHE_BYTES,
            observer: options.observers.wal_sync.clone(),
            ..WalOptions::default()
        };
        // The lock on the log also covers the checkpoint. Read both in parallel, so that sled does
        // not reuse the memory from reading the log, which it would have to fill with 20 MiB of
        // zeros.
        let locked_wal = Wal::claim(&options.dir.join("wal"))?;
        let bound = bind(&options.listen)?;
        let wal_task = tokio::task::spawn_blocking(move || locked_wal.open(wal_options));
        let updater = open_checkpoint(&options, &state).await;
        let wal_result = wal_task.await.map_err(|error| StartError::Data(error.to_string()))?;
        let (wal, recovered) = wal_result?;
        let resources = StartupResources { journal: Arc::new(wal), recovered, updater, bound };
        Self::start_with(options, state, resources, locate).await
    }

    /// Starts a member on a journal that was opened by the caller.
    #[cfg(test)]
    pub(crate) async fn start_on(
        options: RaftOptions,
        state: Arc<State>,
        (journal, recovered): (Arc<dyn Journal>, RecoveredLog),
    ) -> Result<Self, StartError> {
        let bound = bind(&options.listen)?;
        let updater = open_checkpoint(&options, &state).await;
        let resources = StartupResources { journal, recovered, updater, bound };
        Self::start_with(options, state, resources, None).await
    }

    async fn start_with(
        options: RaftOptions,
        state: Arc<State>,
        resources: StartupResources,
        locate: Option<LocatePeer>,
    ) -> Result<Self, StartError> {
        let StartupResources { journal, recovered, updater, bound: (sockets, addresses) } =
            resources;
        let config =
            options.raft_config().map_err(|error| StartError::Timing(error.to_string()))?;
        let links = Arc::new(Links::new(Arc::new(PeerContext {
            id: options.member.id,
            name: options.member.name.clone(),
            cluster: options.cluster,
            tls: options.tls.clone(),
            locate,
            roster: ArcSwap::from_pointee(Roster::default()),
            removed: watch::Sender::new(false),
            supersedes: options.supersedes.clone(),
            superseded: watch::Sender::new(None),
            peer_connected: tokio::sync::Notify::new(),
            traffic: options.observers.traffic.clone().unwrap_or_else(|| Arc::new(())),
        })));
        let snap_dir = options.dir.join("snap");
        let snapshots =
            SnapshotStore::open(&snap_dir, options.cluster).map_err(StartError::file(&snap_dir))?;
        let snapshots = Arc::new(snapshots.with_observer(options.observers.snapshot.clone()));
        let data_error = |error: std::io::Error| StartError::Data(error.to_string());
        let log = LogStore::open(journal, &recovered).map_err(data_error)?;
        let (applied_writer, applied) = applied_index_channel();
        let listeners = listen(sockets, &addresses)?;
        let handshake_servers = listeners
            .iter()
            .map(|listener| server::serve_handshakes(listener, &links.context, &state));
        tokio::select! {
            result = check_superseded(&links.context, &options.member, &state) => result?,
            _ = futures::future::join_all(handshake_servers), if !listeners.is_empty() => {}
        }
        let leases = Arc::new(LeaseKeeper::default());
        let parts = StateMachineParts {
            context: links.context.clone(),
            state: state.clone(),
            snapshots: snapshots.clone(),
            applied: applied_writer,
            leases: leases.clone(),
            log: log.clone(),
        };
        let machine = StateMachine::new(parts).map_err(data_error)?;
        let factory = PeerFactory(links.clone());
        let (id, config) = (options.member.id, Arc::new(config));
        let raft = openraft::Raft::new(id, config, factory, log.clone(), machine)
            .await
            .map_err(|error| StartError::Data(error.to_string()))?;
        let (writes, proposal_queue) = mpsc::unbounded_channel();
        let shared = Arc::new(RaftShared {
            id,
            member: options.member,
            timing: options.timing,
            raft,
            log,
            state,
            links,
            contact: LeaderContact::new(options.timing.leader_timeout()),
            snapshots,
            status: watch::Sender::new(RaftStatus::default()),
            applied,
            reads: ReadQueue::default(),
            writes,
            leases,
            membership_lock: tokio::sync::Mutex::new(()),
            proposals: AtomicUsize::new(0),
            closing: AtomicBool::new(false),
        });
        shared.status.send_modify(|status| status.id = shared.id);
        let mut tasks = spawn_tasks(&shared, listeners, proposal_queue);
        let checkpoint = updater.as_ref().map_or_default(CheckpointUpdater::handle);
        if let Some(updater) = updater {
            tasks.push(AbortOnDropHandle::new(tokio::spawn(updater.run())));
        }
        let (resigned, tasks) = (AtomicBool::new(false), parking_lot::Mutex::new(tasks));
        Ok(Self { shared, addresses, checkpoint, resigned, tasks })
    }

    /// Makes this member the only voter of a new cluster. Does nothing on a member that has a log
    /// already, so that it may be called on each start.
    pub async fn initialize(&self) -> Result<(), StartError> {
        self.initialize_with(std::slice::from_ref(&self.shared.member)).await
    }

    /// Makes `members`, which must include this member, the voters of a new cluster. All of them
    /// must be given the same list. Does nothing if this member already has a log.
    pub async fn initialize_with(&self, members: &[MemberRecord]) -> Result<(), StartError> {
        let shared = &self.shared;
        let data_error = |error: String| StartError::Data(error);
        let initialized =
            shared.raft.is_initialized().await.map_err(|error| data_error(error.to_string()))?;
        if initialized {
            return Ok(());
        }
        let node = |member: &MemberRecord| {
            let addresses = peer_addresses(&member.peer_urls)?;
            Ok((member.id, MemberNode { addresses, name: member.name.clone(), promote: false }))
        };
        let members: Result<BTreeMap<_, _>, StartError> = members.iter().map(node).collect();
        match shared.raft.initialize(members?).await {
            // Another member initialized the cluster first, and its entry has already arrived.
            Err(error) if matches!(error.api_error(), Some(InitializeError::NotAllowed(_))) => {
                Ok(())
            }
            other => other.map_err(|error| data_error(error.to_string())),
        }
    }

    /// Returns the addresses on which the member listens for peers.
    pub fn local_addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Returns a handle to the checkpoint, for maintenance such as defragmentation.
    pub fn checkpoint(&self) -> CheckpointHandle {
        self.checkpoint.clone()
    }

    async fn snapshot(&self) -> Result<(), ConsensusError> {
        let shared = &self.shared;
        let target_index = shared.applied.index();
        let stopped = |_| ConsensusError::Stopped;
        shared.snapshots.request_snapshot(target_index);
        let mut metrics = shared.raft.metrics();
        let written = async {
            let mut newest = None;
            loop {
                // A snapshot in progress may be too old, in which case another one is triggered.
                shared.raft.trigger().snapshot().await.map_err(stopped)?;
                loop {
                    let snapshot = metrics.borrow_and_update().snapshot;
                    if snapshot.is_some_and(|last| last.index >= target_index) {
                        return Ok(());
                    }
                    if snapshot > newest {
                        newest = snapshot;
                        break;
                    }
                    metrics.changed().await.map_err(|_| ConsensusError::Stopped)?;
                }
            }
        };
        timeout(SNAPSHOT_TIMEOUT, written).await.unwrap_or(Err(ConsensusError::Timeout))
    }

    async fn stop(&self) {
        let shared = &self.shared;
        self.resign().await;
        shared.closing.store(true, Ordering::Relaxed);
        // Stop the watcher tasks first, so that a requested stop is not reported as a failure.
        self.tasks.lock().clear();
        shared.links.close();
        if let Err(error) = shared.raft.shutdown().await {
            tracing::warn!(%error, "consensus did not stop cleanly");
        }
        if let Err(error) = shared.log.close().await {
            tracing::warn!(%error, "the Raft log was not closed cleanly");
        }
        shared.status.send_modify(|status| status.leader = None);
    }
}

/// The resources that a member opens before it starts.
struct StartupResources {
    journal: Arc<dyn Journal>,
    recovered: RecoveredLog,
    /// `None` if the member runs without a checkpoint.
    updater: Option<CheckpointUpdater>,
    bound: BoundSockets,
}

/// Bound sockets that are not listening yet, and their addresses.
type BoundSockets = (Vec<TcpSocket>, Vec<SocketAddr>);

/// Opens the checkpoint. A failure is not fatal.
async fn open_checkpoint(options: &RaftOptions, state: &Arc<State>) -> Option<CheckpointUpdater> {
    let (dir, state) = (options.dir.join(CHECKPOINT), state.clone());
    match CheckpointUpdater::open_unless_stalled(dir.clone(), options.cluster, state).await {
        Ok(updater) => Some(updater.with_observer(options.observers.checkpoint.clone())),
        Err(error) => {
            tracing::warn!(%error, dir = %dir.display(), "continuing without a checkpoint");
            None
        }
    }
}

/// Binds the addresses without listening, so that while the member loads its data, peers are
/// refused instead of waiting for a response.
fn bind(addresses: &[SocketAddr]) -> Result<BoundSockets, StartError> {
    let bind_socket = |address: SocketAddr| {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        let address = socket.local_addr()?;
        Ok((socket, address))
    };
    let bound = addresses.iter().map(|&address| {
        bind_socket(address).map_err(|source| StartError::Listen { address, source })
    });
    Ok(bound.collect::<Result<Vec<_>, _>>()?.into_iter().unzip())
}

fn listen(
    sockets: Vec<TcpSocket>,
    addresses: &[SocketAddr],
) -> Result<Vec<TcpListener>, StartError> {
    let listen = |(socket, &address): (TcpSocket, &SocketAddr)| {
        socket.listen(BACKLOG).map_err(|source| StartError::Listen { address, source })
    };
    sockets.into_iter().zip(addresses).map(listen).collect()
}

/// Checks with the last known members whether this member's cluster has been superseded, that is,
/// replaced by a new cluster through a restore or reset.
async fn check_superseded(
    context: &Arc<PeerContext>,
    local: &MemberRecord,
    state: &State,
) -> Result<(), StartError> {
    let others = state.members().into_iter().filter(|member| member.id != local.id);
    let peers = others.filter_map(|member| {
        let addresses = peer_addresses(&member.peer_urls).ok()?;
        Some((member.id, addresses))
    });
    link::probe(context, peers.collect()).await;
    let by = *context.superseded.borrow();
    by.map_or(Ok(()), |by| Err(StartError::Superseded { by }))
}

fn spawn_tasks(
    shared: &Arc<RaftShared>,
    listeners: Vec<TcpListener>,
    proposal_queue: mpsc::UnboundedReceiver<PendingProposal>,
) -> Vec<AbortOnDropHandle<()>> {
    let mut tasks = Vec::new();
    for listener in listeners {
        tasks.push(tokio::spawn(server::serve(listener, shared.clone())));
    }
    tasks.push(tokio::spawn(status::track_status(shared.clone())));
    tasks.push(tokio::spawn(super::pacing::pace(shared.clone())));
    tasks.push(tokio::spawn(shared.clone().serve_reads()));
    tasks.push(tokio::spawn(shared.clone().serve_writes(proposal_queue)));
    tasks.push(tokio::spawn(leader::campaign_at_startup(shared.clone())));
    tasks.push(tokio::spawn(leader::run_leader_tasks(shared.clone())));
    tasks.push(tokio::spawn(leader::publish_member_record(shared.clone())));
    tasks.push(tokio::spawn(shared.clone().run_lease_clock()));
    let links = shared.links.clone();
    tasks.push(tokio::spawn(async move {
        loop {
            links.maintain();
            crate::timer::aligned_sleep(LINK_MAINTENANCE_INTERVAL).await;
        }
    }));
    tasks.into_iter().map(AbortOnDropHandle::new).collect()
}

impl Drop for RaftNode {
    fn drop(&mut self) {
        let shared = self.shared.clone();
        shared.closing.store(true, Ordering::Relaxed);
        shared.links.close();
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move { shared.raft.shutdown().await });
        }
    }
}

/// Checks the response to a request that returns no data.
fn expect_done(response: &ForwardResponse) -> Result<(), ConsensusError> {
    match response {
        ForwardResponse::Done => Ok(()),
        _ => Err(ConsensusError::ConnectionLost),
    }
}

impl Consensus for RaftNode {
    fn propose(&self, command: Command) -> BoxFuture<'_, Result<AppliedCommand, ConsensusError>> {
        Box::pin(async move { self.shared.propose(&command).await })
    }

    fn read_barrier(&self) -> BoxFuture<'_, Result<(), ConsensusError>> {
        Box::pin(self.shared.read_barrier())
    }

    fn lease_renew(&self, id: LeaseId) -> BoxFuture<'_, Result<i64, ConsensusError>> {
        Box::pin(async move {
            match self.shared.call_leader(ForwardRequest::LeaseRenew(id)).await? {
                ForwardResponse::Ttl(ttl) => Ok(ttl),
                _ => Err(ConsensusError::ConnectionLost),
            }
        })
    }

    fn lease_view(
        &self,
        id: LeaseId,
        keys: bool,
    ) -> BoxFuture<'_, Result<LeaseView, ConsensusError>> {
        Box::pin(async move {
            match self.shared.call_leader(ForwardRequest::LeaseView { id, keys }).await? {
                ForwardResponse::Lease(view) => Ok(view),
                _ => Err(ConsensusError::ConnectionLost),
            }
        })
    }

    fn lease_sort(&self, leases: &mut [LeaseId]) {
        self.shared.leases.sort(leases);
    }

    fn member_add(
        &self,
        member: MemberRecord,
        voter: bool,
    ) -> BoxFuture<'_, Result<(), ConsensusError>> {
        Box::pin(async move {
            expect_done(
                &self.shared.call_leader(ForwardRequest::MemberAdd { member, voter }).await?,
            )
        })
    }

    fn member_promote(&self, id: MemberId) -> BoxFuture<'_, Result<(), ConsensusError>> {
        Box::pin(async move {
            expect_done(&self.shared.call_leader(ForwardRequest::MemberPromote(id)).await?)
        })
    }

    fn member_remove(&self, id: MemberId) -> BoxFuture<'_, Result<(), ConsensusError>> {
        Box::pin(async move {
            expect_done(&self.shared.call_leader(ForwardRequest::MemberRemove(id)).await?)
        })
    }

    fn member_update(
        &self,
        id: MemberId,
        peer_urls: Vec<String>,
    ) -> BoxFuture<'_, Result<(), ConsensusError>> {
        Box::pin(async move {
            expect_done(
                &self.shared.call_leader(ForwardRequest::MemberUpdate { id, peer_urls }).await?,
            )
        })
    }

    fn transfer_leader(&self, to: Option<MemberId>) -> BoxFuture<'_, Result<(), ConsensusError>> {
        Box::pin(self.shared.transfer_leadership(to))
    }

    fn status(&self) -> watch::Receiver<RaftStatus> {
        self.shared.status.subscribe()
    }

    fn snapshot_now(&self) -> BoxFuture<'_, Result<(), ConsensusError>> {
        Box::pin(self.snapshot())
    }

    fn resign(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            let can_hand_over = self.shared.status.borrow().can_hand_over();
            if can_hand_over
                && !self.resigned.swap(true, Ordering::Relaxed)
                && let Err(error) = self.shared.transfer_leadership(None).await
            {
                tracing::info!(%error, "leadership transfer failed");
            }
        })
    }

    fn all_stop(&self) {
        self.resigned.store(true, Ordering::Relaxed);
    }

    fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.stop())
    }
}
