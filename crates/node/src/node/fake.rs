//! A single-member cluster for tests, which applies proposals immediately.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::BoxFuture;
use k3sup_rs_core::pki::tree::{LeafCertificates, LeafIdentity};
use k3sup_rs_core::pki::{TlsDirectory, Token};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_store::raft::CheckpointHandle;
use k3sup_rs_store::raft::api::{AppliedCommand, Consensus, ConsensusError, LeaseView, RaftStatus};
use k3sup_rs_store::store::state::State;
use k3sup_rs_store::store::types::{Command, LeaseId, MemberId, MemberRecord};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::config::{ConfigValues, ServerConfig, SnapshotConfig};
use super::context::ServerContext;
use super::disk::StoreDisk;
use super::identity::{DataDir, MemberPhase, NodeMemberIdentity};
use super::keys::ServerKeys;
use super::records::ClusterSettingsRecord;
use super::secrets;
use super::snapshots::manager::SnapshotManager;

/// A fake consensus for a single member.
pub(crate) struct SingleMemberConsensus {
    state: Arc<State>,
    index: AtomicU64,
    removed: Mutex<Vec<MemberId>>,
    status: watch::Sender<RaftStatus>,
}

impl SingleMemberConsensus {
    fn apply(&self, command: Command) -> AppliedCommand {
        let index = self.index.fetch_add(1, Ordering::SeqCst) + 1;
        AppliedCommand { index, term: 1, outcome: self.state.apply(index, 1, command) }
    }
}

type ConsensusFuture<'a, T> = BoxFuture<'a, Result<T, ConsensusError>>;

impl Consensus for SingleMemberConsensus {
    fn propose(&self, command: Command) -> ConsensusFuture<'_, AppliedCommand> {
        Box::pin(async move {
            // As in a real cluster, another proposal can overtake this one.
            tokio::task::yield_now().await;
            Ok(self.apply(command))
        })
    }
    fn read_barrier(&self) -> ConsensusFuture<'_, ()> {
        Box::pin(async { Ok(()) })
    }
    fn lease_renew(&self, _: LeaseId) -> ConsensusFuture<'_, i64> {
        Box::pin(async { Err(ConsensusError::Stopped) })
    }
    fn lease_view(&self, _: LeaseId, _: bool) -> ConsensusFuture<'_, LeaseView> {
        Box::pin(async { Err(ConsensusError::Stopped) })
    }
    fn lease_sort(&self, _: &mut [LeaseId]) {}
    fn member_add(&self, member: MemberRecord, _: bool) -> ConsensusFuture<'_, ()> {
        Box::pin(async move {
            if self.removed.lock().contains(&member.id) {
                return Err(ConsensusError::MemberExists);
            }
            self.apply(Command::MemberPut(member));
            Ok(())
        })
    }
    fn member_promote(&self, _: MemberId) -> ConsensusFuture<'_, ()> {
        Box::pin(async { Err(ConsensusError::Stopped) })
    }
    fn member_remove(&self, id: MemberId) -> ConsensusFuture<'_, ()> {
        Box::pin(async move {
            if self.state.member(id).is_none() {
                return Err(ConsensusError::MemberNotFound);
            }
            self.removed.lock().push(id);
            self.apply(Command::MemberDelete { id });
            Ok(())
        })
    }
    fn member_update(&self, _: MemberId, _: Vec<String>) -> ConsensusFuture<'_, ()> {
        Box::pin(async { Err(ConsensusError::Stopped) })
    }
    fn transfer_leader(&self, _: Option<MemberId>) -> ConsensusFuture<'_, ()> {
        Box::pin(async { Err(ConsensusError::Stopped) })
    }
    fn status(&self) -> watch::Receiver<RaftStatus> {
        self.status.subscribe()
    }
    fn snapshot_now(&self) -> ConsensusFuture<'_, ()> {
        Box::pin(async { Err(ConsensusError::Stopped) })
    }
    fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
}

/// A server of a single-member cluster, with its certificates and token.
pub(crate) struct FakeServer {
    pub(crate) context: Arc<ServerContext>,
    pub(crate) leaves: LeafCertificates,
    pub(crate) token: Token,
    pub(crate) status: watch::Sender<RaftStatus>,
}

/// Creates a server with its files in `directory` and the secrets `s3cret` and `ag3nt`.
pub(crate) async fn fake_server(directory: &Path) -> FakeServer {
    let identity = NodeMemberIdentity {
        cluster_id: 0xc1,
        member_id: 0x1,
        member_name: "server1-00000001".into(),
        phase: MemberPhase::Member,
        supersedes: Vec::new(),
        restore_id: None,
    };
    let tree = TlsDirectory::new(directory);
    let authorities = tree.create_authorities().unwrap();
    let owner = LeafIdentity {
        node_name: "server1".into(),
        member_name: identity.member_name.clone(),
        member_id: 1,
        sans: vec!["localhost".into(), "127.0.0.1".into()],
        peer_addresses: vec!["127.0.0.1".into()],
    };
    let leaves = tree.leaves(&authorities, &owner).unwrap();
    let secret = Secret::new("s3cret");
    let token = Token::full(authorities.server.certificate(), "server", secret.clone());
    let state = Arc::new(State::new());
    let status = RaftStatus { id: 1, leader: Some(1), voters: vec![1], ..RaftStatus::default() };
    let status = watch::Sender::new(status);
    let consensus = Arc::new(SingleMemberConsensus {
        state: Arc::clone(&state),
        index: AtomicU64::new(0),
        removed: Mutex::default(),
        status: status.clone(),
    });
    consensus.apply(Command::MemberPut(MemberRecord {
        id: 1,
        name: identity.member_name.clone(),
        peer_urls: vec!["https://127.0.0.1:2380".into()],
        client_urls: vec!["https://127.0.0.1:2379".into()],
    }));
    let name = "server1".to_owned();
    let disk = Arc::new(StoreDisk {
        dir: directory.to_owned(),
        cluster: identity.cluster_id,
        state,
        checkpoint: CheckpointHandle::default(),
    });
    let (data, config) = (DataDir::new(directory), SnapshotConfig::default());
    let manager =
        SnapshotManager::new(&name, identity.cluster_id, Arc::clone(&disk.state), &data, config);
    let bundle = directory.join("k3sup.yaml").display().to_string();
    let flags = [("node-name", "server1"), ("node-ip", "127.0.0.1"), ("write-kubeconfig", &bundle)];
    let values =
        ConfigValues::from_command_line(flags.map(|(name, text)| (name, vec![text])).to_vec());
    let config = ServerConfig::from_values(&values, &directory.join("config.yaml")).unwrap();
    let keys = ServerKeys::open(config, DataDir::new(directory), authorities, owner).unwrap();
    let context = ServerContext::new(identity, name, consensus, disk, Arc::new(keys)).unwrap();
    let mut context = context.with_snapshots(Arc::new(manager));
    context.critical = vec![("etcd-arg=heartbeat-interval".into(), "100".into())];
    let settings = ClusterSettingsRecord {
        server_secret: secrets::hash(&secret).unwrap(),
        agent_secret: Some(secrets::hash(&Secret::new("ag3nt")).unwrap()),
        critical: Vec::new(),
        kubernetes_keys: None,
    };
    context.records.init_settings(&settings).await.unwrap();
    FakeServer { context: Arc::new(context), leaves, token, status }
}
