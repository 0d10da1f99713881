//! Runs a server: startup from its configuration to a ready voter, and graceful shutdown.
//!
//! A server is fenced when a file in its data directory forbids it to start, either during a
//! restore or because a restored cluster has superseded its own.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use k3sup_rs_core::error::{ExitCode, Failure, chain};
use k3sup_rs_core::limits::{CLIENT_PORT, PEER_PORT};
use k3sup_rs_core::pki::inspect::CertificateInfo;
use k3sup_rs_core::pki::token::generate_password;
use k3sup_rs_core::pki::tree::{Authorities, LeafIdentity, member_id_of};
use k3sup_rs_core::pki::{Token, files, tls};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_store::raft::api::Consensus;
use k3sup_rs_store::raft::{
    Observers, PeerClaim, PeerTls, RaftNode, RaftOptions, StartError, Timing,
};
use k3sup_rs_store::rpc;
use k3sup_rs_store::rpc::metrics::Metrics;
use k3sup_rs_store::store::state::State;
use k3sup_rs_store::store::types::{ClusterId, MemberRecord};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::boot::{self, ServerStartMode};
use super::config::ServerConfig;
use super::context::ServerContext;
use super::disk::{self, StoreDisk};
use super::identity::{DataDir, MemberPhase, NodeMemberIdentity};
use super::join::{join, member_name, random_id, token_password};
use super::keys::ServerKeys;
use super::kubernetes::Kubernetes;
use super::records::{ClusterSettingsRecord, unix_now};
use super::snapshots::manager::SnapshotManager;
use super::snapshots::metrics::SnapshotMetrics;
use super::snapshots::schedule;
use super::{bundle, fence, host, reset, server_addresses, supervisor, tasks};

/// The interval at which readiness is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The interval between log messages while the server is not ready: 5 s, as in K3s.
const WAIT_LOG_INTERVAL: Duration = Duration::from_secs(5);

/// A running server.
pub struct Server {
    context: Arc<ServerContext>,
    /// The member as it is configured.
    member: MemberRecord,
    data: DataDir,
    stop: CancellationToken,
    tasks: TaskTracker,
}

/// The server's identity and the cluster's CAs.
struct ResolvedIdentity {
    identity: NodeMemberIdentity,
    authorities: Authorities,
}

impl Server {
    /// Starts a server from its existing data, as a new cluster, or by joining one. Returns once it
    /// is listening; [`Self::ready`] waits until it serves requests.
    pub fn start(config: ServerConfig) -> BoxFuture<'static, Result<Self, Failure>> {
        // Boxed so that the future is compiled in this crate rather than in the caller's.
        Box::pin(Self::start_inner(config))
    }

    async fn start_inner(config: ServerConfig) -> Result<Self, Failure> {
        let data = DataDir::new(&config.node.data_dir);
        create_dirs(&data).map_err(|error| startup_failure(&error))?;
        fence::check(&data)?;
        if reset::finish(&data).map_err(|error| startup_failure(&error))? {
            tracing::info!("completed an interrupted reset");
        }
        host::check_ports(&addresses(&config))?;
        let password = host::node_password(&data.node_password())?;
        let resolved = resolve_identity(&config, &data, &password).await?;
        let ResolvedIdentity { identity, authorities } = resolved;
        let owner = LeafIdentity {
            node_name: config.node.name.clone(),
            member_name: identity.member_name.clone(),
            member_id: identity.member_id,
            sans: config.sans(),
            peer_addresses: vec![config.node.ip().to_string()],
        };
        let keys = ServerKeys::open(config.clone(), data.clone(), authorities, owner);
        let keys = Arc::new(keys.map_err(|error| startup_failure(&error))?);

        let state = Arc::new(State::new());
        let metrics = Arc::new(Metrics::new().map_err(|error| startup_failure(&error))?);
        let options = raft_options(&config, &data, &identity, &keys)
            .map_err(|error| startup_failure(&error))?;
        let observers = disk::observers(&metrics, options.member.id);
        let options = RaftOptions {
            observers: observers.map_err(|error| startup_failure(&error))?,
            ..options
        };
        let member = options.member.clone();
        let locate = server_addresses::peer_locator(data.path());
        let raft = RaftNode::start_relocatable(options, Arc::clone(&state), locate);
        let raft = raft.await.map_err(|error| match error {
            StartError::Superseded { by } => self::fence_as_superseded(&data, by),
            error => startup_failure(&error),
        })?;
        let raft = Arc::new(raft);
        if boot::needs_initialization(&identity) {
            raft.initialize().await.map_err(|error| startup_failure(&error))?;
        }
        let disk = Arc::new(StoreDisk {
            dir: data.store(),
            cluster: identity.cluster_id,
            state,
            checkpoint: raft.checkpoint(),
        });
        let consensus: Arc<dyn Consensus> = raft;
        let name = config.node.name.clone();
        let snapshot_manager = create_snapshot_manager(&config, &data, &identity, &disk.state);
        let snapshot_metrics = SnapshotMetrics::new(Arc::clone(&snapshot_manager));
        snapshot_metrics
            .and_then(|snapshot_metrics| metrics.register(snapshot_metrics))
            .map_err(|error| startup_failure(&error))?;
        let scheduled =
            schedule::run_schedule(Arc::clone(&snapshot_manager), Arc::clone(&consensus));
        let context = ServerContext::new(identity, name, consensus, disk, Arc::clone(&keys));
        let mut context =
            context.map_err(|error| startup_failure(&error))?.with_snapshots(snapshot_manager);
        context.critical = config.critical();
        context.kubernetes =
            config.node.kubernetes.clone().map(|it| Kubernetes::new(it, keys.generation()));
        let context = Arc::new(context);
        let (stop, tasks) = (CancellationToken::new(), TaskTracker::new());
        let server = Self { context, member, data, stop, tasks };
        server.start_listeners(&config, metrics).await?;
        let settings = server.initial_settings(&config)?;
        if let Some(kubernetes) = &server.context.kubernetes {
            kubernetes.start_server(&config, &server.context);
        }
        let stop = server.stop.clone();
        let renewal = super::renewal::run(Arc::clone(&server.context));
        server.tasks.spawn(async move { stop.run_until_cancelled(renewal).await });
        let stop = server.stop.clone();
        server.tasks.spawn(async move { stop.run_until_cancelled(scheduled).await });
        server.tasks.spawn(tasks::run_background_tasks(
            Arc::clone(&server.context),
            config,
            settings,
            password,
            server.stop.clone(),
        ));
        Ok(server)
    }

    /// Waits until the server is a voter that sees a leader and has caught up, then records that in
    /// its identity. Fails if the member was removed or its consensus stopped.
    pub async fn ready(&self) -> Result<(), Failure> {
        let mut last_logged = tokio::time::Instant::now();
        loop {
            self.check_alive()?;
            let reason = match self.context.ready().await {
                Ok(()) if !self.is_published() => "this member's URLs are not known yet".to_owned(),
                Ok(())
                    if !self
                        .context
                        .keys
                        .has_agent_token()
                        .map_err(|error| startup_failure(&error))? =>
                {
                    "the agent token has not been published yet".to_owned()
                }
                Ok(()) if self.context.records.node(&self.context.node_name).is_some() => break,
                Ok(()) => "this node has not been registered yet".to_owned(),
                Err(reason) => reason,
            };
            if last_logged.elapsed() >= WAIT_LOG_INTERVAL {
                tracing::info!("Failed to test etcd connection: {reason}");
                last_logged = tokio::time::Instant::now();
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let identity =
            NodeMemberIdentity { phase: MemberPhase::Member, ..self.context.identity.clone() };
        if self.context.identity.phase != MemberPhase::Member {
            self.data.write_identity(&identity).map_err(|error| startup_failure(&error))?;
        }
        reset::remove_reset_flag(&self.data).map_err(|error| startup_failure(&error))?;
        Ok(())
    }

    /// Waits until the member's consensus stops permanently, and returns the reason. A removed
    /// member writes its tombstone and waits to be restarted.
    pub async fn wait_for_failure(&self) -> Failure {
        let mut status = self.context.consensus.status();
        crate::standing::wait_until_lost(status.clone()).await;
        let mut tombstone_written = false;
        loop {
            if status.borrow_and_update().removed && !tombstone_written {
                tombstone_written = true;
                if let Err(error) = self.data.write_tombstone() {
                    return startup_failure(&error);
                }
                tracing::error!(
                    "This node has been removed from the cluster - please restart k3sup-rs to \
                     rejoin the cluster"
                );
            }
            if let Err(failure) = self.check_failed() {
                return failure;
            }
            if status.changed().await.is_err() {
                return Failure::new(
                    ExitCode::Error,
                    "the Raft consensus task stopped unexpectedly",
                );
            }
        }
    }

    /// Transfers leadership, finishes in-flight work and flushes everything to disk.
    pub async fn stop(self) {
        // The API server needs the store to withdraw itself from the `kubernetes` Service.
        if let Some(kubernetes) = &self.context.kubernetes {
            kubernetes.stop().await;
        }
        // A restore stops all servers that it has fenced.
        if fence::read(&self.data).is_ok_and(|fence| fence.is_some_and(|fence| fence.is_closed())) {
            self.context.consensus.all_stop();
        }
        self.context.consensus.resign().await;
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
        self.context.consensus.shutdown().await;
    }

    /// Returns the server's shared state.
    pub fn context(&self) -> &Arc<ServerContext> {
        &self.context
    }

    /// Returns whether this member's current URLs appear in the member list.
    fn is_published(&self) -> bool {
        self.context.state.member(self.member.id).as_ref() == Some(&self.member)
    }

    fn check_alive(&self) -> Result<(), Failure> {
        if self.context.consensus.status().borrow().removed {
            self.data.write_tombstone().map_err(|error| startup_failure(&error))?;
            return Err(Failure::new(
                ExitCode::Error,
                "this server was removed from the cluster before it was ready",
            )
            .hint("restart it to join again with a new member ID"));
        }
        self.check_failed()
    }

    fn check_failed(&self) -> Result<(), Failure> {
        if let Some(by) = self.context.consensus.status().borrow().superseded {
            return Err(fence_as_superseded(&self.data, by));
        }
        match self.context.consensus.status().borrow().failed.clone() {
            Some(reason) => {
                Err(Failure::new(ExitCode::Error, format!("this etcd member stopped: {reason}")))
            }
            None => Ok(()),
        }
    }

    /// Starts serving the supervisor and the client API.
    async fn start_listeners(
        &self,
        config: &ServerConfig,
        metrics: Arc<Metrics>,
    ) -> Result<(), Failure> {
        let keys = &self.context.keys;
        let optional =
            keys.server_tls(tls::ClientAuth::Optional).map_err(|error| startup_failure(&error))?;
        let required = keys.store_tls().map_err(|error| startup_failure(&error))?;

        let listeners = bind(&supervisor_addresses(config)).await?;
        // A server must also start on a full disk.
        let port = config.https_listen_port.to_string();
        if let Err(error) = files::write_private(&keys.data().port(), port.as_bytes()) {
            tracing::warn!("cannot record the supervisor's port: {error}");
        }
        let context = Arc::clone(&self.context);
        self.tasks.spawn(supervisor::serve(listeners, optional, context, self.stop.clone()));

        let identity = &self.context.identity;
        let member = rpc::member::Member::new(
            Arc::clone(&self.context.consensus),
            Arc::clone(&self.context.state),
            self.context.disk.clone(),
            rpc::member::Identity { cluster: identity.cluster_id, member: identity.member_id },
            rpc::member::Settings {
                election_timeout: config.etcd.election_timeout,
                quota_bytes: config.etcd.quota_bytes,
                progress_notify_interval: config.etcd.progress_notify_interval,
                limits: config.etcd.limits,
            },
            metrics,
        );
        self.context.services.get_or_init(|| member.clone());
        let listeners = bind(&config.listen(CLIENT_PORT)).await?;
        let rpc_listeners = rpc::ClientListener::with_full_api(listeners, Some(&required));
        self.tasks.spawn(rpc::serve(rpc_listeners, member, self.stop.clone()));
        Ok(())
    }

    /// Returns the settings for a new cluster, or `None` if the cluster already exists.
    fn initial_settings(
        &self,
        config: &ServerConfig,
    ) -> Result<Option<ClusterSettingsRecord>, Failure> {
        if !boot::needs_initialization(&self.context.identity) {
            return Ok(None);
        }
        let token =
            files::read_private(&self.data.token()).map_err(|error| startup_failure(&error))?;
        let token =
            Token::parse(&token.unwrap_or_default()).map_err(|error| startup_failure(&error))?;
        let settings = ClusterSettingsRecord::for_new_cluster(config, &token.password);
        settings.map(Some).map_err(|error| startup_failure(&error))
    }
}

/// Creates this server's snapshot manager.
fn create_snapshot_manager(
    config: &ServerConfig,
    data: &DataDir,
    identity: &NodeMemberIdentity,
    state: &Arc<State>,
) -> Arc<SnapshotManager> {
    let (name, snapshots) = (&config.node.name, config.snapshots.clone());
    Arc::new(SnapshotManager::new(name, identity.cluster_id, Arc::clone(state), data, snapshots))
}

/// Decides how to start, and performs the steps that precede starting the store.
async fn resolve_identity(
    config: &ServerConfig,
    data: &DataDir,
    password: &Secret,
) -> Result<ResolvedIdentity, Failure> {
    let identity = data.read_identity().map_err(|error| startup_failure(&error))?;
    let start = boot::decide_start_mode(identity, data.is_removed(), config)
        .map_err(|error| Failure::new(ExitCode::BadInput, error.to_string()))?;
    match start {
        ServerStartMode::Resume(identity) => {
            data.require_log(&identity).map_err(|error| startup_failure(&error))?;
            tracing::info!("Managed etcd cluster bootstrap already complete and initialized");
            let authorities = data.tree().authorities().map_err(|error| startup_failure(&error))?;
            let authorities = authorities.ok_or_else(|| {
                let path = data.tree().server_ca_path();
                Failure::new(ExitCode::Error, format!("{} is missing", path.display()))
                    .hint("copy server/tls from another server of the cluster")
            })?;
            Ok(ResolvedIdentity { identity, authorities })
        }
        ServerStartMode::Bootstrap { implicit } => bootstrap(config, data, implicit),
        ServerStartMode::Join(token) => {
            tracing::info!("Managed etcd cluster not yet initialized");
            join_and_prune(config, data, &token, password).await
        }
        ServerStartMode::Rejoin(token) => {
            let backup =
                data.set_store_aside(unix_now()).map_err(|error| startup_failure(&error))?;
            tracing::info!("this member was removed; its data is now in {}", backup.display());
            join_and_prune(config, data, &token, password).await
        }
    }
}

/// Joins the cluster. Old store backups are pruned only after the join succeeds.
async fn join_and_prune(
    config: &ServerConfig,
    data: &DataDir,
    token: &Token,
    password: &Secret,
) -> Result<ResolvedIdentity, Failure> {
    let joined = join(config, data, token, password).await;
    let (identity, authorities) = joined.map_err(|error| startup_failure(&error))?;
    match data.prune_aside() {
        Ok(removed) => {
            for path in removed {
                tracing::info!("removed the old data backup {}", path.display());
            }
        }
        Err(error) => tracing::warn!(%error, "cannot remove old data backups"),
    }
    Ok(ResolvedIdentity { identity, authorities })
}

/// Creates the CAs, token and identity of a new cluster. The identity is written last, so an
/// interrupted start repeats this step and reuses the existing CAs and token.
fn bootstrap(
    config: &ServerConfig,
    data: &DataDir,
    implicit: bool,
) -> Result<ResolvedIdentity, Failure> {
    if implicit {
        tracing::info!(
            "neither --cluster-init nor --server is set: creating a single-node cluster"
        );
    }
    tracing::info!("Managed etcd cluster initializing");
    let tree = data.tree();
    let authorities = match tree.authorities().map_err(|error| startup_failure(&error))? {
        Some(authorities) => authorities,
        None => tree.create_authorities().map_err(|error| startup_failure(&error))?,
    };
    let stored_token =
        files::read_private(&data.token()).map_err(|error| startup_failure(&error))?;
    let password = match (&config.node.token, stored_token) {
        (Some(token), _) => token_password(token),
        (None, Some(stored_token)) => token_password(&Secret::new(stored_token)),
        (None, None) => generate_password().map_err(|error| startup_failure(&error))?,
    };
    let ca = authorities.server.certificate();
    bundle::write_token(data, ca, &password).map_err(|error| startup_failure(&error))?;
    let member_id = random_id().map_err(|error| startup_failure(&error))?;
    let identity = NodeMemberIdentity {
        cluster_id: random_id().map_err(|error| startup_failure(&error))?,
        member_id,
        member_name: member_name(&config.node.name, member_id),
        phase: MemberPhase::Bootstrapping,
        supersedes: Vec::new(),
        restore_id: None,
    };
    data.write_identity(&identity).map_err(|error| startup_failure(&error))?;
    let url = config.supervisor_url();
    tracing::info!("Server node token is available at {}", data.token().display());
    tracing::info!("To join server node to cluster: k3sup-rs server -s {url} --token-file TOKEN");
    tracing::info!("Agent node token is available at {}", data.agent_token().display());
    tracing::info!("To join agent node to cluster: k3sup-rs agent -s {url} --token-file TOKEN");
    Ok(ResolvedIdentity { identity, authorities })
}

fn create_dirs(data: &DataDir) -> std::io::Result<()> {
    files::create_private_directory(data.path())?;
    data.tree().prepare()?;
    files::create_private_directory(&data.path().join("server/db"))
}

fn raft_options(
    config: &ServerConfig,
    data: &DataDir,
    identity: &NodeMemberIdentity,
    keys: &ServerKeys,
) -> Result<RaftOptions, k3sup_rs_core::pki::PkiError> {
    let (server, client) = keys.peer_tls()?;
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    Ok(RaftOptions {
        cluster: identity.cluster_id,
        supersedes: identity.supersedes.clone(),
        member: MemberRecord {
            id: identity.member_id,
            name: identity.member_name.clone(),
            peer_urls: vec![config.url(PEER_PORT)],
            client_urls: vec![config.url(CLIENT_PORT)],
        },
        dir: data.store(),
        listen: config.listen(PEER_PORT),
        tls: Some(PeerTls {
            server,
            client,
            identify: Some(Arc::new(|der| {
                let info = CertificateInfo::from_der(der).ok()?;
                let id = member_id_of(&info);
                id.map(|id| PeerClaim { id: Some(id), name: Some(info.common_name) })
            })),
        }),
        timing: Timing {
            heartbeat_ms: millis(config.etcd.heartbeat_interval),
            election_ms: millis(config.etcd.election_timeout),
        },
        snapshot_count: config.etcd.snapshot_count,
        observers: Observers::default(),
    })
}

/// Returns the supervisor's addresses. It serves everyone, so the bind address is used as is, even
/// if unspecified.
fn supervisor_addresses(config: &ServerConfig) -> Vec<SocketAddr> {
    vec![SocketAddr::new(config.bind_address, config.https_listen_port)]
}

/// Returns all addresses that the server will listen on.
fn addresses(config: &ServerConfig) -> Vec<SocketAddr> {
    let mut all: BTreeSet<SocketAddr> = supervisor_addresses(config).into_iter().collect();
    all.extend(config.listen(CLIENT_PORT));
    all.extend(config.listen(PEER_PORT));
    all.into_iter().collect()
}

async fn bind(addresses: &[SocketAddr]) -> Result<Vec<TcpListener>, Failure> {
    let mut listeners = Vec::new();
    for address in addresses {
        let listener = TcpListener::bind(address).await.map_err(|error| {
            let holder = k3sup_rs_executor::ports::describe_port_owner(*address);
            Failure::new(ExitCode::Error, format!("cannot listen on {address}: {error}{holder}"))
        })?;
        listeners.push(listener);
    }
    Ok(listeners)
}

/// Fences this server because another cluster has superseded its own, and returns the error to exit
/// with.
fn fence_as_superseded(data: &DataDir, by: ClusterId) -> Failure {
    tracing::error!("this server's cluster was restored as cluster {by:x}: it fences itself");
    let fenced = fence::mark_superseded(data, by).map_err(|error| startup_failure(&error));
    match fenced.and_then(|()| fence::check(data)) {
        Err(failure) => failure,
        Ok(()) => Failure::new(
            ExitCode::Refused,
            format!("this server's cluster was superseded by cluster {by:x}"),
        ),
    }
}

/// Converts a startup error and its causes into a `Failure`.
fn startup_failure(error: &dyn std::error::Error) -> Failure {
    Failure::new(ExitCode::Error, chain(error))
}
