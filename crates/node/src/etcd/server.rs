//! Runs a stand-alone member: startup from its configuration, serving clients, and graceful
//! shutdown.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use k3sup_rs_core::error::{ExitCode, Failure, chain};
use k3sup_rs_core::fs::remove_dir_all;
use k3sup_rs_core::pki::files;
use k3sup_rs_store::raft::api::Consensus;
use k3sup_rs_store::raft::reset::ResetSource;
use k3sup_rs_store::raft::{
    ClusterInfo, PeerTls, RaftNode, RaftOptions, Timing, fetch_cluster_info, reset,
};
use k3sup_rs_store::rpc;
use k3sup_rs_store::rpc::metrics::Metrics;
use k3sup_rs_store::rpc::{ApiScope, ClientListener, TokenProvider, member};
use k3sup_rs_store::store::state::State;
use k3sup_rs_store::store::types::{ClusterId, MemberId, MemberRecord};
use rand::seq::IndexedRandom as _;
use rustls::ServerConfig;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::config::Config;
use super::data::{DataDir, EtcdMemberIdentity, STAGING_DIR};
use super::security::LoadedTls;
use super::urls::MemberUrl;
use super::{compactor, ids, restore};
use crate::node::disk::{self, StoreDisk};
use crate::node::host::check_ports;

/// The interval at which readiness is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The number of attempts that a joining member makes to reach its peers. etcd specifies no value.
const JOIN_ROUNDS: u32 = 30;

/// A running stand-alone member.
pub struct Server {
    config: Config,
    data: DataDir,
    identity: EtcdMemberIdentity,
    state: Arc<State>,
    consensus: Arc<dyn Consensus>,
    stop: CancellationToken,
    tasks: TaskTracker,
}

impl Server {
    /// Starts a member from its existing data, as part of a new cluster, or by joining one. Returns
    /// once it is listening; [`Self::ready`] waits until it serves requests.
    ///
    /// # Errors
    /// Fails if the member cannot start. Messages match etcd's where it has an equivalent.
    pub fn start(config: Config) -> BoxFuture<'static, Result<Self, Failure>> {
        // Boxed so that the future is compiled in this crate rather than in the caller's.
        Box::pin(Self::start_inner(config))
    }

    async fn start_inner(config: Config) -> Result<Self, Failure> {
        let tokens = config.auth_token.open()?;
        let data = DataDir::new(&config.data_dir);
        files::create_private_directory(&config.data_dir)
            .map_err(|error| startup_failure(&error))?;
        let addresses = [&config.listen_peers, &config.listen_clients, &config.listen_metrics];
        let addresses: Result<Vec<_>, _> =
            addresses.into_iter().flatten().map(MemberUrl::bind).collect();
        check_ports(&addresses.map_err(bad_input)?)?;
        let clients = LoadedTls::open(
            &config.client_security,
            &config.listen_clients,
            &data.generated_certs_dir("client"),
        )?;
        let peers = LoadedTls::open(
            &config.peer_security,
            &config.listen_peers,
            &data.generated_certs_dir("peer"),
        )?;
        let peer_tls = match &peers {
            Some(peers) if config.peers_speak_tls() => Some(peers.peer_tls()?),
            _ => None,
        };
        let client_tls = clients.as_ref().map(LoadedTls::server).transpose()?;

        let identity = resolve_identity(&config, &data, peer_tls.as_ref()).await?;
        if config.force_new_cluster {
            force_new_cluster(&config, &data, &identity)
                .map_err(|error| startup_failure(&error))?;
        }
        let state = Arc::new(State::new());
        let metrics = Arc::new(Metrics::new().map_err(|error| startup_failure(&error))?);
        let options = options(&config, &data, &identity, peer_tls)?;
        let observers = disk::observers(&metrics, options.member.id);
        let options = RaftOptions {
            observers: observers.map_err(|error| startup_failure(&error))?,
            ..options
        };
        let raft = RaftNode::start(options, Arc::clone(&state)).await;
        let raft = Arc::new(raft.map_err(|error| startup_failure(&error))?);
        if !identity.initial.is_empty() {
            raft.initialize_with(&identity.initial)
                .await
                .map_err(|error| startup_failure(&error))?;
        }
        let disk = Arc::new(StoreDisk {
            dir: data.member_dir(),
            cluster: identity.cluster,
            state: Arc::clone(&state),
            checkpoint: raft.checkpoint(),
        });
        let consensus: Arc<dyn Consensus> = raft;
        let server = Self {
            config,
            data,
            identity,
            state,
            consensus,
            stop: CancellationToken::new(),
            tasks: TaskTracker::new(),
        };
        server.serve_clients(client_tls, disk, metrics, tokens).await?;
        for loaded_tls in [clients, peers].into_iter().flatten() {
            server.spawn_until_stopped(loaded_tls.watch());
        }
        if let Some(retention) = server.config.retention {
            let (state, consensus) = (server.state.clone(), server.consensus.clone());
            server.spawn_until_stopped(compactor::run_auto_compaction(retention, state, consensus));
        }
        Ok(server)
    }

    /// Waits until the member sees a leader and has published its URLs to the cluster.
    ///
    /// # Errors
    /// Fails if the member was removed or its consensus stopped.
    pub async fn ready(&self) -> Result<(), Failure> {
        loop {
            self.check_alive()?;
            let status = self.consensus.status().borrow().clone();
            // A pending voter serves nothing yet. A permanent learner serves the requests that
            // learners support.
            let has_final_role = !status.voters_to_be.contains(&status.id);
            let local_member = self.state.member(self.identity.member);
            let is_published = local_member
                .is_some_and(|local_member| local_member.client_urls == self.config.client_urls);
            if status.leader.is_some() && has_final_role && is_published {
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        tracing::info!("ready to serve client requests");
        for url in &self.config.listen_clients {
            let address = format!("{}:{}", url.host, url.port);
            if url.tls {
                tracing::info!(address, "serving client traffic securely");
            } else {
                tracing::info!(
                    address,
                    "serving client traffic insecurely; this is strongly discouraged!"
                );
            }
        }
        Ok(())
    }

    /// Waits until the member stops permanently, and returns the reason.
    pub async fn ended(&self) -> Failure {
        let mut status = self.consensus.status();
        crate::standing::wait_until_lost(status.clone()).await;
        loop {
            if let Err(failure) = self.check_alive() {
                return failure;
            }
            if status.changed().await.is_err() {
                return Failure::new(
                    ExitCode::Error,
                    "this member stopped: its Raft consensus task ended",
                );
            }
        }
    }

    /// Transfers leadership, finishes in-flight work and flushes everything to disk.
    pub async fn stop(self) {
        self.consensus.resign().await;
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
        self.consensus.shutdown().await;
    }

    fn check_alive(&self) -> Result<(), Failure> {
        let status = self.consensus.status().borrow().clone();
        if status.removed {
            let identity = EtcdMemberIdentity { removed: true, ..self.identity.clone() };
            self.data.write_identity(&identity).map_err(|error| startup_failure(&error))?;
            return Err(removed_failure());
        }
        match status.failed {
            Some(reason) => {
                Err(Failure::new(ExitCode::Error, format!("this member stopped: {reason}")))
            }
            None => Ok(()),
        }
    }

    fn spawn_until_stopped(&self, task: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        self.tasks.spawn(async move {
            stop.run_until_cancelled(task).await;
        });
    }

    /// Starts serving the client API.
    async fn serve_clients(
        &self,
        tls: Option<Arc<ServerConfig>>,
        disk: Arc<StoreDisk>,
        metrics: Arc<Metrics>,
        tokens: TokenProvider,
    ) -> Result<(), Failure> {
        let member = member::Member::new(
            Arc::clone(&self.consensus),
            Arc::clone(&self.state),
            disk,
            member::Identity { cluster: self.identity.cluster, member: self.identity.member },
            member::Settings {
                election_timeout: self.config.etcd.election_timeout,
                quota_bytes: self.config.etcd.quota_bytes,
                progress_notify_interval: self.config.etcd.progress_notify_interval,
                limits: self.config.etcd.limits,
            },
            metrics,
        );
        let member = member
            .with_access(self.config.access.clone())
            .with_login(self.config.login)
            .with_tokens(tokens);
        let mut listeners = Vec::new();
        for (urls, offer) in [
            (&self.config.listen_clients, ApiScope::Everything),
            (&self.config.listen_metrics, ApiScope::Observation),
        ] {
            for url in urls {
                let address = url.bind().map_err(bad_input)?;
                let listener = TcpListener::bind(address).await.map_err(|error| {
                    Failure::new(ExitCode::Error, format!("cannot listen on {address}: {error}"))
                })?;
                let tls = if url.tls { tls.clone() } else { None };
                listeners.push(ClientListener { listener, tls, offer });
            }
        }
        self.tasks.spawn(rpc::serve(listeners, member, self.stop.clone()));
        Ok(())
    }
}

/// Determines the member's identity from its data, or else from its configuration and its peers.
async fn resolve_identity(
    config: &Config,
    data: &DataDir,
    tls: Option<&PeerTls>,
) -> Result<EtcdMemberIdentity, Failure> {
    restore::convert_upstream_restore(&config.data_dir)?;
    if let Some(identity) = data.read_identity()? {
        return if identity.removed { Err(removed_failure()) } else { Ok(identity) };
    }
    let identity = if config.joins {
        join(config, tls).await?
    } else {
        let identity = new_cluster_identity(config);
        check_not_bootstrapped(config, identity.member, tls).await?;
        identity
    };
    data.write_identity(&identity).map_err(|error| startup_failure(&error))?;
    Ok(identity)
}

/// Returns the identity of a member of a new cluster. The IDs are derived from the configuration,
/// which is the same on all members.
pub(super) fn new_cluster_identity(config: &Config) -> EtcdMemberIdentity {
    let record = |(name, urls): (&String, &Vec<String>)| MemberRecord {
        id: ids::member_id(urls, &config.cluster_token),
        name: name.clone(),
        peer_urls: urls.clone(),
        client_urls: Vec::new(),
    };
    let initial: Vec<MemberRecord> = config.initial.iter().map(record).collect();
    let members: Vec<MemberId> = initial.iter().map(|member| member.id).collect();
    let member = ids::member_id(&config.peer_urls, &config.cluster_token);
    EtcdMemberIdentity::new(ids::cluster_id(&members), member, initial)
}

/// Prevents a member that lost its data from bootstrapping its cluster a second time.
async fn check_not_bootstrapped(
    config: &Config,
    member: MemberId,
    tls: Option<&PeerTls>,
) -> Result<(), Failure> {
    for info in query_peers(&other_peer_urls(config), tls).await {
        let local_member = info.members.iter().find(|record| record.id == member);
        if local_member.is_some_and(|local_member| !local_member.client_urls.is_empty()) {
            return Err(Failure::new(
                ExitCode::Refused,
                format!("member {member:x} has already been bootstrapped"),
            )
            .hint(
                "the member's data is gone: remove it with `etcdctl member remove`, add \
                     it with `etcdctl member add`, and start it with \
                     --initial-cluster-state=existing",
            ));
        }
    }
    Ok(())
}

/// Returns the identity of a member that was added to a cluster, by looking up its URLs at its
/// peers.
async fn join(config: &Config, tls: Option<&PeerTls>) -> Result<EtcdMemberIdentity, Failure> {
    let other_peers = other_peer_urls(config);
    if other_peers.is_empty() {
        return Err(bad_input("--initial-cluster lists no other member to join".to_owned()));
    }
    for _ in 0..JOIN_ROUNDS {
        let responses = query_peers(&other_peers, tls).await;
        let Some(info) = responses.choose(&mut rand::rng()) else {
            tracing::warn!("cannot join the cluster: no peer responds yet; retrying");
            tokio::time::sleep(Duration::from_secs(1)).await;
            continue;
        };
        return match_identity(config, info);
    }
    let urls: Vec<&str> = other_peers.iter().map(|url| url.text.as_str()).collect();
    Err(Failure::new(
        ExitCode::Error,
        format!("could not retrieve cluster information from the given URLs: {}", urls.join(", ")),
    ))
}

/// Finds this member in the member list that a peer reported.
fn match_identity(config: &Config, info: &ClusterInfo) -> Result<EtcdMemberIdentity, Failure> {
    let refuse = |reason: String| {
        Failure::new(ExitCode::Refused, format!("error validating peerURLs: {reason}"))
    };
    if info.members.len() != config.initial.len() {
        return Err(refuse(format!(
            "member count is unequal: the cluster has {}, --initial-cluster {}",
            info.members.len(),
            config.initial.len()
        ))
        .hint("`etcdctl member add` prints the ETCD_INITIAL_CLUSTER value to use"));
    }
    let sorted = |urls: &[String]| {
        let mut urls = urls.to_vec();
        urls.sort();
        urls
    };
    let find = |urls: &Vec<String>| {
        info.members.iter().find(|member| sorted(&member.peer_urls) == sorted(urls))
    };
    if let Some((name, urls)) = config.initial.iter().find(|(_, urls)| find(urls).is_none()) {
        return Err(refuse(format!(
            "unmatched member while checking PeerURLs ({name}={})",
            urls.join(",")
        )));
    }
    let local_member = find(&config.peer_urls)
        .ok_or_else(|| refuse("no member of the cluster has this member's peer URLs".to_owned()))?;
    if !local_member.client_urls.is_empty() {
        return Err(Failure::new(
            ExitCode::Refused,
            format!("member {:x} has already been bootstrapped", local_member.id),
        ));
    }
    Ok(EtcdMemberIdentity::new(info.cluster, local_member.id, Vec::new()))
}

/// Returns the peer URLs of the other members.
fn other_peer_urls(config: &Config) -> Vec<MemberUrl> {
    let urls = config.initial.iter().filter(|(name, _)| **name != config.name);
    urls.flat_map(|(_, urls)| urls).filter_map(|url| MemberUrl::parse(url).ok()).collect()
}

/// Fetches the cluster information from each peer that responds.
async fn query_peers(peers: &[MemberUrl], tls: Option<&PeerTls>) -> Vec<ClusterInfo> {
    let requests =
        peers.iter().map(|url| async move { fetch_cluster_info(&url.authority(), tls).await.ok() });
    futures::future::join_all(requests).await.into_iter().flatten().collect()
}

fn options(
    config: &Config,
    data: &DataDir,
    identity: &EtcdMemberIdentity,
    tls: Option<PeerTls>,
) -> Result<RaftOptions, Failure> {
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let listen: Result<Vec<_>, _> = config.listen_peers.iter().map(MemberUrl::bind).collect();
    Ok(RaftOptions {
        cluster: identity.cluster,
        supersedes: Vec::new(),
        member: record(config, identity.member),
        dir: data.member_dir(),
        listen: listen.map_err(bad_input)?,
        tls,
        timing: Timing {
            heartbeat_ms: millis(config.etcd.heartbeat_interval),
            election_ms: millis(config.etcd.election_timeout),
        },
        snapshot_count: config.etcd.snapshot_count,
        observers: k3sup_rs_store::raft::Observers::default(),
    })
}

fn record(config: &Config, id: MemberId) -> MemberRecord {
    MemberRecord {
        id,
        name: config.name.clone(),
        peer_urls: config.peer_urls.clone(),
        client_urls: config.client_urls.clone(),
    }
}

/// Makes this member the only one, preserving its state. The previous data directory is kept as a
/// backup.
fn force_new_cluster(
    config: &Config,
    data: &DataDir,
    identity: &EtcdMemberIdentity,
) -> io::Result<()> {
    let cluster: ClusterId = identity.cluster;
    let loaded = reset::load(ResetSource::Data(&data.member_dir(), cluster))?;
    let staging = config.data_dir.join(STAGING_DIR);
    remove_dir_all(&staging)?;
    let members = [record(config, identity.member)];
    reset::write(&loaded, &staging, cluster, &members, identity.member, Vec::new())?;
    let text = std::fs::read(data.member_dir().join("identity.json"))?;
    files::write_private(&staging.join("identity.json"), &text)?;
    let backup = data.replace_member_dir()?;
    tracing::warn!(kept = %backup.display(), "forced a new cluster with only this member");
    Ok(())
}

fn removed_failure() -> Failure {
    Failure::new(ExitCode::Error, "the member has been permanently removed from the cluster").hint(
        "to rejoin the cluster, add the member with `etcdctl member add`, and start it \
             with another or an empty --data-dir",
    )
}

fn bad_input(reason: String) -> Failure {
    Failure::new(ExitCode::BadInput, reason)
}

/// Converts a startup error and its causes into a `Failure`.
fn startup_failure(error: &dyn std::error::Error) -> Failure {
    Failure::new(ExitCode::Error, chain(error))
}
