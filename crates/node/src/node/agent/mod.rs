//! The agent: registers with the cluster, sends a heartbeat every ten seconds, and provides local
//! ports that always forward to a live server.

mod files;
mod health;
mod register;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use files::AgentFiles;
pub use files::is_registered;
use futures::future::BoxFuture;
use k3sup_rs_core::address::authority;
use k3sup_rs_core::error::{ExitCode, Failure, chain};
use k3sup_rs_core::limits::{AGENT_HEALTH_PORT, CLIENT_PORT, SUPERVISOR_PORT};
use k3sup_rs_core::pki::{KeyPairPem, tls};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::balancer::{
    self, BackendHealth, Balancer, HealthProbe, PortForward, SavedServerList, ServerPool,
};
use super::config::AgentConfig;
use super::context::HEARTBEAT_INTERVAL;
use super::http::{Connector, HttpError, SupervisorResponse};
use super::kubernetes::{Kubernetes, WorkerAccess, WorkerRequest};
use super::wire::SupervisorList;
use super::{host, server_addresses};

/// The timeout for a request to one server.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The delay before a retry.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// An agent whose last heartbeat is older is not ready.
const STALE_AFTER: Duration = Duration::from_secs(20);

/// The interval at which the certificate's expiry is checked.
const RENEWAL_INTERVAL: Duration = Duration::from_hours(24);

/// A running agent.
pub struct Agent {
    shared: Arc<AgentState>,
    balancer: Balancer,
    stop: CancellationToken,
    tasks: TaskTracker,
}

/// The connector for readiness checks of servers, which is available once a CA is known.
type SharedProbeConnector = Arc<Mutex<Option<Connector>>>;

/// The state shared by the agent's tasks.
struct AgentState {
    config: AgentConfig,
    files: AgentFiles,
    pool: Arc<ServerPool>,
    /// The supervisors' port, the same on all servers.
    port: u16,
    /// The trusted server CAs, as PEM.
    ca: Mutex<String>,
    /// The connector that presents the agent's certificate.
    connector: Mutex<Connector>,
    /// The connector without a client certificate.
    probe_connector: SharedProbeConnector,
    /// The fingerprint of the servers' CAs at this agent's last registration.
    ca_fingerprint: Mutex<String>,
    last_heartbeat: Mutex<Option<Instant>>,
    /// Counts the registrations after the first, each of which outdates the worker's credentials.
    generation: watch::Sender<u64>,
    kubernetes: Option<Arc<Kubernetes>>,
}

impl Agent {
    /// Opens the local ports and registers with the first server that responds. If servers are
    /// known from an earlier run, the ports are opened first, because local workloads need them
    /// even while registration is impossible. Waits indefinitely for a server; a rejection is an
    /// error.
    pub fn start(config: AgentConfig) -> BoxFuture<'static, Result<Self, Failure>> {
        // Boxed so that the future is compiled in this crate rather than in the caller's.
        Box::pin(Self::start_inner(config))
    }

    async fn start_inner(config: AgentConfig) -> Result<Self, Failure> {
        let files = AgentFiles::open(&config.node.data_dir).map_err(|error| to_failure(&error))?;
        host::check_ports(&listen_addresses(&config))?;
        let mut saved_servers = balancer::load(&files.server_list_path(), &url(&config));
        if !saved_servers.is_empty() {
            add_missing(&mut saved_servers, server_addresses::supervisors(&config.node.data_dir));
        }
        let default = config.node.server.as_ref().map(|server| server.host.as_str());
        let pool = Arc::new(ServerPool::new(hosts(&saved_servers), default));
        let probe_connector = SharedProbeConnector::default();
        let mut balancer = match saved_servers.iter().find_map(|authority| port_of(authority)) {
            Some(port) => Some(start_balancer(&config, port, &pool, &probe_connector).await?),
            None => None,
        };
        let registration = register::register(&config, &files, &saved_servers).await?;
        *probe_connector.lock() = Some(anonymous_connector(&registration.ca)?);

        let supervisors = &registration.servers.supervisors;
        let reported_port =
            supervisors.iter().chain(&saved_servers).find_map(|authority| port_of(authority));
        let configured_port = config.node.server.as_ref().map(|server| server.port);
        let port = reported_port.or(configured_port).unwrap_or(SUPERVISOR_PORT);
        let balancer = match balancer.take() {
            Some(balancer) => balancer,
            None => start_balancer(&config, port, &pool, &probe_connector).await?,
        };
        let generation = watch::Sender::default();
        let shared = Arc::new(AgentState {
            kubernetes: config
                .node
                .kubernetes
                .clone()
                .map(|it| Kubernetes::new(it, generation.subscribe())),
            generation,
            connector: Mutex::new(connector(&registration.ca, &registration.pair)?),
            last_heartbeat: Mutex::new(Some(Instant::now())),
            port,
            ca: Mutex::new(registration.ca),
            probe_connector,
            ca_fingerprint: Mutex::new(registration.servers.trust.clone()),
            pool,
            files,
            config,
        });
        shared.update_servers(&registration.servers);
        if let Some(kubernetes) = &shared.kubernetes {
            let state = Arc::clone(&shared);
            kubernetes.start_worker(
                &shared.config.node,
                Arc::new(move || Box::pin(Arc::clone(&state).worker_access())),
            );
        }
        let (stop, tasks) = (CancellationToken::new(), TaskTracker::new());
        let listener = health::bind(health_address(shared.config.bind_address)).await?;
        tasks.spawn(health::serve(listener, Arc::clone(&shared), stop.clone()));
        tasks.spawn(run_heartbeats(Arc::clone(&shared), stop.clone()));
        let (renewal_state, renewal_stop) = (Arc::clone(&shared), stop.clone());
        tasks.spawn(async move { renewal_stop.run_until_cancelled(renew(&renewal_state)).await });
        Ok(Self { shared, balancer, stop, tasks })
    }

    /// Returns the known servers.
    pub fn servers(&self) -> Vec<String> {
        self.shared.pool.servers()
    }

    /// Closes the ports and stops the agent.
    pub async fn stop(self) {
        if let Some(kubernetes) = &self.shared.kubernetes {
            kubernetes.stop().await;
        }
        self.stop.cancel();
        self.balancer.stop().await;
        self.tasks.close();
        self.tasks.wait().await;
    }
}

impl AgentState {
    /// Sends a request to the servers in the balancer's order until one responds.
    async fn request(
        &self,
        method: &str,
        path: &str,
        body: &[u8],
    ) -> Result<SupervisorResponse, HttpError> {
        let connector = self.connector.lock().clone();
        let mut last_error = HttpError::Broken("the agent knows no server address".to_owned());
        for host in self.pool.candidates() {
            let authority = authority(&host, self.port);
            match connector.ask(&authority, method, path, None, body).await {
                Ok(response) if response.status < 500 => return Ok(response),
                Ok(response) => {
                    last_error = HttpError::Broken(format!("{authority}: {}", response.text()));
                }
                Err(error) => last_error = error,
            }
        }
        // All servers may have moved. The next heartbeat that succeeds replaces this list.
        let mut servers = self.pool.servers();
        let supplied = server_addresses::supervisors(&self.config.node.data_dir);
        add_missing(&mut servers, hosts(&supplied));
        self.pool.set_servers(&servers);
        Err(last_error)
    }

    /// Updates the server list, and saves it to disk if it changed.
    fn update_servers(&self, servers: &SupervisorList) {
        if servers.supervisors.is_empty() {
            return;
        }
        self.pool.set_servers(&hosts(&servers.supervisors));
        let (path, url) = (self.files.server_list_path(), url(&self.config));
        if balancer::load(&path, &url) == servers.supervisors {
            return;
        }
        let saved =
            SavedServerList { server_url: url, server_addresses: servers.supervisors.clone() };
        if let Err(error) = balancer::save(&path, &saved) {
            tracing::warn!(%error, "cannot save the server list");
        }
    }

    /// Returns `Ok` if the agent is ready, or else the reason.
    fn readiness(&self) -> Result<(), String> {
        match *self.last_heartbeat.lock() {
            Some(last_heartbeat) if last_heartbeat.elapsed() <= STALE_AFTER => Ok(()),
            _ => Err("no server responds to the agent's heartbeats".to_owned()),
        }
    }

    fn authorities(&self) -> Vec<String> {
        self.pool.candidates().iter().map(|host| authority(host, self.port)).collect()
    }

    /// Registers again with the token, after the node was deleted or its certificate expired.
    async fn reregister(&self) -> Result<(), Failure> {
        let servers = self.authorities();
        let ca = self.ca.lock().clone();
        let registration = register::reregister(&self.config, &self.files, &ca, &servers).await?;
        self.apply_registration(&registration)
    }

    /// Obtains a new certificate if the current one expires soon.
    async fn renew(&self) -> Result<(), Failure> {
        if !register::is_renewal_due(&self.files) {
            return Ok(());
        }
        self.reissue_certificate(false).await
    }

    /// Obtains a new certificate and the current CAs. If `rekey` is set, the certificate is always
    /// issued for a new private key.
    async fn reissue_certificate(&self, rekey: bool) -> Result<(), Failure> {
        let servers = self.authorities();
        let registration = register::renew(&self.config, &self.files, &servers, rekey).await?;
        self.apply_registration(&registration)
    }

    fn apply_registration(
        &self,
        registration: &register::AgentRegistration,
    ) -> Result<(), Failure> {
        *self.connector.lock() = connector(&registration.ca, &registration.pair)?;
        *self.probe_connector.lock() = Some(anonymous_connector(&registration.ca)?);
        self.ca.lock().clone_from(&registration.ca);
        self.ca_fingerprint.lock().clone_from(&registration.servers.trust);
        self.update_servers(&registration.servers);
        self.generation.send_modify(|generation| *generation += 1);
        Ok(())
    }

    /// Obtains the certificates of the kubelet and kube-proxy from a server.
    async fn worker_access(self: Arc<Self>) -> Result<WorkerAccess, String> {
        let (request, key) = WorkerRequest::generate(&self.config.node)?;
        let body = serde_json::to_vec(&request).map_err(|error| error.to_string())?;
        let response = self
            .request("POST", "/v1-k3sup/worker", &body)
            .await
            .map_err(|error| error.to_string())?;
        if response.status != 200 {
            return Err(format!(
                "the server issues no kubelet certificate: {} {}",
                response.status,
                response.text()
            ));
        }
        let balancer = SocketAddr::new(self.config.bind_address, self.config.lb_server_port);
        Ok(WorkerAccess::of_agent(
            balancer,
            response.json().map_err(|error| error.to_string())?,
            key,
        ))
    }

    async fn send_heartbeat(&self) -> Result<(), String> {
        let response = self.request("POST", "/v1-k3sup/heartbeat", b"").await;
        if response.is_err() && self.files.has_invalid_certificate() {
            return self.reregister().await.map_err(|failure| failure.message);
        }
        let response = response.map_err(|error| error.to_string())?;
        match response.status {
            200 => {
                let servers: SupervisorList = response.json().map_err(|error| error.to_string())?;
                self.update_servers(&servers);
                let cas_changed =
                    !servers.trust.is_empty() && *self.ca_fingerprint.lock() != servers.trust;
                if cas_changed {
                    tracing::info!("the cluster's CAs have changed: registering again");
                    self.reissue_certificate(false).await.map_err(|failure| failure.message)?;
                }
            }
            401 | 403 | 410 => self.reregister().await.map_err(|failure| failure.message)?,
            status => {
                return Err(format!(
                    "the server responded with status {status}: {}",
                    response.text()
                ));
            }
        }
        *self.last_heartbeat.lock() = Some(Instant::now());
        Ok(())
    }
}

/// Sends heartbeats until `stop` is cancelled.
async fn run_heartbeats(shared: Arc<AgentState>, stop: CancellationToken) {
    let heartbeat_loop = async {
        let mut wait = HEARTBEAT_INTERVAL;
        loop {
            tokio::time::sleep(wait).await;
            wait = match shared.send_heartbeat().await {
                Ok(()) => HEARTBEAT_INTERVAL,
                Err(error) => {
                    tracing::info!("Waiting for a server: {error}");
                    RETRY_INTERVAL
                }
            };
        }
    };
    tokio::select! {
        () = heartbeat_loop => {}
        () = stop.cancelled() => {}
    }
}

/// Checks once a day whether the certificate needs renewal.
async fn renew(shared: &AgentState) {
    loop {
        if let Err(failure) = shared.renew().await {
            tracing::warn!("cannot renew the certificate: {}", failure.message);
        }
        tokio::time::sleep(RENEWAL_INTERVAL).await;
    }
}

/// Opens the local ports.
async fn start_balancer(
    config: &AgentConfig,
    port: u16,
    pool: &Arc<ServerPool>,
    probe_connector: &SharedProbeConnector,
) -> Result<Balancer, Failure> {
    let listen = |port| SocketAddr::new(config.bind_address, port);
    let forwards = [
        PortForward { listen: listen(config.lb_server_port), server_port: port },
        PortForward { listen: listen(CLIENT_PORT), server_port: CLIENT_PORT },
    ];
    let probe = readiness_probe(port, SharedProbeConnector::clone(probe_connector));
    Balancer::start(&forwards, Arc::clone(pool), probe).await.map_err(|error| to_failure(&error))
}

/// Returns a probe of a server's `/readyz`. Until the CA is known, servers cannot be probed and all
/// count as ready.
fn readiness_probe(port: u16, probe_connector: SharedProbeConnector) -> HealthProbe {
    Arc::new(move |host| {
        let connector = probe_connector.lock().clone();
        Box::pin(async move {
            let Some(connector) = connector else { return BackendHealth::Ready };
            match connector.ask(&authority(&host, port), "GET", "/readyz", None, b"").await {
                Ok(response) if response.status == 200 => BackendHealth::Ready,
                Ok(_) => BackendHealth::Unready,
                Err(_) => BackendHealth::Silent,
            }
        })
    })
}

/// Builds a connector without the agent's certificate; readiness needs no authentication.
fn anonymous_connector(ca: &str) -> Result<Connector, Failure> {
    let config = tls::client(ca, None, &[]).map_err(|error| to_failure(&error))?;
    Ok(Connector::tls(config, REQUEST_TIMEOUT))
}

fn connector(ca: &str, pair: &KeyPairPem) -> Result<Connector, Failure> {
    let config = tls::client(ca, Some(pair), &[]).map_err(|error| to_failure(&error))?;
    Ok(Connector::tls(config, REQUEST_TIMEOUT))
}

/// Returns the registration address, to which the saved server list belongs.
fn url(config: &AgentConfig) -> String {
    config.node.server.as_ref().map_or_default(ToString::to_string)
}

/// Returns all addresses that the agent will listen on.
fn listen_addresses(config: &AgentConfig) -> [SocketAddr; 3] {
    let address_for = |port| SocketAddr::new(config.bind_address, port);
    [
        address_for(config.lb_server_port),
        address_for(CLIENT_PORT),
        health_address(config.bind_address),
    ]
}

/// Returns the health endpoint's address. It uses plain HTTP, so it stays on loopback regardless of
/// the bind address.
fn health_address(bind: IpAddr) -> SocketAddr {
    let address = if bind.is_loopback() { bind } else { IpAddr::V4(Ipv4Addr::LOCALHOST) };
    SocketAddr::new(address, AGENT_HEALTH_PORT)
}

fn hosts(authorities: &[String]) -> Vec<String> {
    let host = |authority: &String| {
        let host = authority.rsplit_once(':').map_or(authority.as_str(), |(host, _)| host);
        host.trim_start_matches('[').trim_end_matches(']').to_owned()
    };
    authorities.iter().map(host).collect()
}

fn add_missing(servers: &mut Vec<String>, mut more: Vec<String>) {
    more.retain(|server| !servers.contains(server));
    servers.append(&mut more);
}

fn port_of(authority: &str) -> Option<u16> {
    authority.rsplit_once(':').and_then(|(_, port)| port.parse().ok())
}

fn to_failure(error: &dyn std::error::Error) -> Failure {
    Failure::new(ExitCode::Error, chain(error))
}
