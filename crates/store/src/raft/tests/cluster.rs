//! An in-process test cluster with fault injection.

use std::collections::{BTreeMap, HashSet};
use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::runtime::Runtime;
use tokio::sync::watch;

use super::journal::MemJournal;
use super::proxy::{BlockedPairs, Proxy};
use super::tally::TrafficCounters;
use super::tls::Ca;
use crate::raft::api::{AppliedCommand, Consensus, ConsensusError, RaftStatus};
use crate::raft::{Observers, RaftNode, RaftOptions, StartError, Timing};
use crate::store::state::State;
use crate::store::types::{Command, KeyRange, MemberId, MemberRecord, Put, RangeQuery, Reply};
use crate::store::wal::WalError;

/// A generous timeout, because the tests run in parallel on small machines.
pub(super) const TIMEOUT: Duration = Duration::from_secs(120);

/// The maximum number of attempts made by [`succeeds_once`].
const ROUNDS_MAX: usize = 5;

pub(super) const CLUSTER: u64 = 0xc1a5;

pub(super) struct Member {
    pub(super) id: MemberId,
    pub(super) dir: tempfile::TempDir,
    pub(super) proxy: Proxy,
    /// An in-memory replacement for the log on disk.
    pub(super) journal: Option<MemJournal>,
    pub(super) up: Option<RunningMember>,
}

/// A running member.
pub(super) struct RunningMember {
    runtime: Runtime,
    pub(super) node: Arc<RaftNode>,
    pub(super) state: Arc<State>,
}

pub(super) struct Cluster {
    pub(super) ca: Ca,
    pub(super) blocked: Arc<BlockedPairs>,
    pub(super) members: BTreeMap<MemberId, Member>,
    pub(super) snapshot_count: u64,
    /// The traffic counters of each member.
    pub(super) tallies: BTreeMap<MemberId, Arc<TrafficCounters>>,
}

pub(super) fn name(id: MemberId) -> String {
    format!("server{id}-0000000{id}")
}

impl Cluster {
    pub(super) fn new() -> Self {
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        let _ = tracing_subscriber::fmt().with_env_filter(filter).with_test_writer().try_init();
        Self {
            ca: Ca::new(),
            blocked: Arc::new(watch::Sender::new(HashSet::new())),
            members: BTreeMap::new(),
            snapshot_count: 10_000,
            tallies: (1..=9).map(|id| (id, Arc::default())).collect(),
        }
    }

    /// Starts a cluster with one voter.
    pub(super) async fn single_member() -> Self {
        let mut cluster = Self::new();
        cluster.bootstrap().await;
        cluster
    }

    /// Starts the first member as a single-member cluster.
    pub(super) async fn bootstrap(&mut self) {
        self.create(1).await;
        self.start(1).await;
        let node = self.node(1);
        self.on(1, async move { node.initialize().await.unwrap() }).await;
        self.leader().await;
    }

    /// Starts a cluster with `size` voters.
    pub(super) async fn with_voters(size: u64) -> Self {
        let mut cluster = Self::single_member().await;
        for id in 2..=size {
            cluster.join(id, true).await;
            cluster.until(1, |status| status.voters.contains(&id)).await;
        }
        cluster
    }

    /// Creates the directory and proxy for a member.
    pub(super) async fn create(&mut self, id: MemberId) {
        let proxy = Proxy::start(id, self.blocked.clone()).await;
        let dir = tempfile::tempdir().unwrap();
        self.members.insert(id, Member { id, dir, proxy, journal: None, up: None });
    }

    pub(super) fn record(&self, id: MemberId) -> MemberRecord {
        MemberRecord {
            id,
            name: name(id),
            peer_urls: vec![format!("https://{}", self.members[&id].proxy.address)],
            client_urls: vec![format!("https://127.0.0.{id}:2379")],
        }
    }

    /// Adds a member to the cluster and starts it.
    pub(super) async fn join(&mut self, id: MemberId, voter: bool) {
        self.create(id).await;
        self.join_created(id, voter).await;
    }

    /// Like [`Self::join`], for a member that was already created.
    pub(super) async fn join_created(&mut self, id: MemberId, voter: bool) {
        let record = self.record(id);
        let leader = self.leader().await;
        self.change(leader, move |node| {
            let record = record.clone();
            async move { node.member_add(record, voter).await }
        })
        .await;
        self.start(id).await;
    }

    pub(super) fn options(&self, id: MemberId) -> RaftOptions {
        RaftOptions {
            supersedes: Vec::new(),
            cluster: CLUSTER,
            member: self.record(id),
            dir: self.members[&id].dir.path().to_owned(),
            listen: vec!["127.0.0.1:0".parse().unwrap()],
            tls: Some(self.ca.member(&format!("server{id}"), id)),
            timing: Timing::default(),
            snapshot_count: self.snapshot_count,
            observers: Observers {
                traffic: Some(self.tallies[&id].clone()),
                ..Observers::default()
            },
        }
    }

    /// Returns the value of the traffic counter `what` for `peer` on member `id`.
    pub(super) fn traffic_count(&self, id: MemberId, what: &'static str, peer: MemberId) -> usize {
        self.tallies[&id].count(what, peer)
    }

    pub(super) async fn start(&mut self, id: MemberId) {
        let options = self.options(id);
        self.start_with(id, options).await;
    }

    pub(super) async fn start_with(&mut self, id: MemberId, options: RaftOptions) {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let member = self.members.get_mut(&id).unwrap();
        let (node, state) = loop {
            let (options, state) = (options.clone(), Arc::new(State::new()));
            let started = match &member.journal {
                None => runtime.spawn(RaftNode::start(options, state.clone())),
                Some(journal) => {
                    let opened = (Arc::new(journal.clone()) as _, journal.recovered());
                    runtime.spawn(RaftNode::start_on(options, state.clone(), opened))
                }
            };
            match started.await.unwrap() {
                Ok(node) => break (Arc::new(node), state),
                // The tasks of the previous run are still shutting down.
                Err(StartError::Wal(WalError::InUse { .. })) => {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
                Err(error) => panic!("cannot start member {id}: {error}"),
            }
        };
        *member.proxy.upstream.lock() = Some(node.local_addresses()[0]);
        member.up = Some(RunningMember { runtime, node, state });
    }

    /// Stops a member abruptly, like a crash.
    pub(super) fn kill(&mut self, id: MemberId) {
        let member = self.members.get_mut(&id).unwrap();
        *member.proxy.upstream.lock() = None;
        if let Some(RunningMember { runtime, node, .. }) = member.up.take() {
            runtime.shutdown_background();
            drop(node);
        }
    }

    pub(super) fn node(&self, id: MemberId) -> Arc<RaftNode> {
        self.members[&id].up.as_ref().unwrap().node.clone()
    }

    pub(super) fn state(&self, id: MemberId) -> Arc<State> {
        self.members[&id].up.as_ref().unwrap().state.clone()
    }

    pub(super) fn status(&self, id: MemberId) -> RaftStatus {
        self.node(id).status().borrow().clone()
    }

    /// Runs a future on the member's runtime.
    pub(super) async fn on<T: Send + 'static>(
        &self,
        id: MemberId,
        what: impl Future<Output = T> + Send + 'static,
    ) -> T {
        self.spawn(id, what).await.unwrap()
    }

    pub(super) fn spawn<T: Send + 'static>(
        &self,
        id: MemberId,
        what: impl Future<Output = T> + Send + 'static,
    ) -> tokio::task::JoinHandle<T> {
        self.members[&id].up.as_ref().unwrap().runtime.spawn(what)
    }

    pub(super) fn running(&self) -> Vec<MemberId> {
        let up = self.members.values().filter(|member| member.up.is_some());
        up.map(|member| member.id).collect()
    }

    /// Waits for a leader among the running members and returns it.
    pub(super) async fn leader(&self) -> MemberId {
        let running = self.running();
        self.leader_among(&running).await
    }

    pub(super) async fn leader_among(&self, ids: &[MemberId]) -> MemberId {
        let mut leader = 0;
        eventually("a leader", || {
            let leads = |id: &MemberId| self.status(*id).is_leader();
            leader = ids
                .iter()
                .copied()
                .filter(leads)
                .max_by_key(|id| self.status(*id).term)
                .unwrap_or(0);
            leader != 0
        })
        .await;
        leader
    }

    pub(super) async fn until(&self, id: MemberId, what: impl Fn(&RaftStatus) -> bool) {
        eventually("a status", || what(&self.status(id))).await;
    }

    pub(super) async fn put(
        &self,
        id: MemberId,
        key: &str,
        value: &str,
    ) -> Result<AppliedCommand, ConsensusError> {
        let node = self.node(id);
        let command = put_command(key, value);
        self.on(id, async move { node.propose(command).await }).await
    }

    /// Changes the membership through a member, retrying while the cluster is unhealthy. That
    /// happens on a busy machine when a voter is silent for an election timeout.
    pub(super) async fn change<F>(&self, id: MemberId, request: impl Fn(Arc<RaftNode>) -> F)
    where
        F: Future<Output = Result<(), ConsensusError>> + Send + 'static,
    {
        self.retry_transient(id, &ConsensusError::Unhealthy, request).await;
    }

    /// Reads linearizably, retrying on timeout.
    pub(super) async fn read(&self, id: MemberId, key: &str) -> Option<String> {
        let request = |node: Arc<RaftNode>| async move { node.read_barrier().await };
        self.retry_transient(id, &ConsensusError::Timeout, request).await;
        self.peek(id, key)
    }

    /// Retries a request on a member while it fails with the transient error `passing`.
    async fn retry_transient<F>(
        &self,
        id: MemberId,
        transient: &ConsensusError,
        request: impl Fn(Arc<RaftNode>) -> F,
    ) where
        F: Future<Output = Result<(), ConsensusError>> + Send + 'static,
    {
        let started_at = Instant::now();
        loop {
            let answer = self.on(id, request(self.node(id))).await;
            if answer.as_ref().err() != Some(transient) || started_at.elapsed() > TIMEOUT {
                return answer.unwrap();
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Reads linearizably, without retrying.
    pub(super) async fn get(
        &self,
        id: MemberId,
        key: &str,
    ) -> Result<Option<String>, ConsensusError> {
        let node = self.node(id);
        self.on(id, async move { node.read_barrier().await }).await?;
        Ok(self.peek(id, key))
    }

    /// Reads the local state without a read barrier.
    pub(super) fn peek(&self, id: MemberId, key: &str) -> Option<String> {
        let range = KeyRange { key: Bytes::copy_from_slice(key.as_bytes()), end: Bytes::new() };
        let found = self.state(id).range(&RangeQuery { range, ..RangeQuery::default() }).unwrap();
        found.kvs.first().map(|kv| String::from_utf8(kv.value.to_vec()).unwrap())
    }

    /// Partitions a member from all others, in both directions.
    pub(super) fn isolate(&self, id: MemberId) {
        let others = self.members.keys().copied().filter(|other| *other != id);
        let pairs = others.flat_map(|other| [(id, other), (other, id)]);
        self.blocked.send_replace(pairs.collect());
    }

    pub(super) fn heal(&self) {
        self.blocked.send_replace(HashSet::new());
    }
}

impl Drop for Cluster {
    /// Waits for the members' threads to exit, so that they do not use a deleted directory. A
    /// thread that blocks on disk I/O in sled blocks all other sled users in the process.
    fn drop(&mut self) {
        let running = self.members.values_mut().filter_map(|member| member.up.take());
        let ending = running.map(|RunningMember { runtime, node, .. }| {
            std::thread::spawn(move || {
                drop(node);
                runtime.shutdown_timeout(TIMEOUT);
            })
        });
        for ended in ending.collect::<Vec<_>>() {
            // Any panic was already printed and does not affect the test result.
            let _ = ended.join();
        }
    }
}

pub(super) fn put_command(key: &str, value: &str) -> Command {
    Command::Put(Put {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: Bytes::copy_from_slice(value.as_bytes()),
        ..Put::default()
    })
}

pub(super) fn revision(applied: &AppliedCommand) -> i64 {
    match &applied.outcome {
        Ok(Reply::Put(put)) => put.revision,
        other => panic!("not a put: {other:?}"),
    }
}

/// Waits until a condition holds.
pub(super) async fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let started_at = Instant::now();
    while !holds() {
        assert!(started_at.elapsed() < TIMEOUT, "timed out waiting for {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Retries a scenario until it succeeds once. A busy machine can fail an attempt by chance, but a
/// real bug fails all of them.
pub(super) async fn succeeds_once(what: &str, mut attempt: impl AsyncFnMut() -> bool) {
    for _ in 0..ROUNDS_MAX {
        if attempt().await {
            return;
        }
    }
    panic!("no attempt produced {what}");
}
