//! Runs the API server, the controller manager and the scheduler.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use k3sup_rs_core::limits::{API_SERVER_PORT, CLIENT_PORT};
use k3sup_rs_core::pki::tree::ADMIN_GROUP;
use k3sup_rs_core::pki::{Authority, KeyPairPem, LeafSpec, tls};
use tokio_util::sync::CancellationToken;

use super::api_proxy::Upstream;
use super::arguments::{Arguments, CIPHER_SUITES, local_endpoint};
use super::credentials::{ComponentFiles, client_leaf, serving_leaf};
use super::health::Health;
use super::process::{CHECK_TIMEOUT, Component, HealthCheck};
use super::{ClusterKeys, Kubernetes, addons, cross_certificates, http_proxy, kubelet_ca};
use crate::node::config::{KubernetesConfig, ServerConfig};
use crate::node::context::ServerContext;
use crate::node::http::Connector;
use crate::node::personal_access::withdraw_in_rollback;

pub(super) const API_SERVER: &str = "kube-apiserver";

/// The condition that this server's store has a quorum.
const STORE: &str = "the store";

/// The user of the front proxy's certificate.
const FRONT_PROXY: &str = "system:auth-proxy";

const AUTHORIZATION_MODE: &str = "Node,RBAC";

/// The first request of a controller, which exits if it fails. A starting API server answers it about
/// a second before it is ready.
const AUTHENTICATION_SETTINGS: &str =
    "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication";

/// The interval at which a starting server checks whether its store is ready.
const STORE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The interval at which a running server checks [`STORE`].
const QUORUM_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The interval at which other API servers are probed while this server's own is not ready.
const PEER_PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the control plane until `stop` is cancelled.
pub(super) async fn run(
    kubernetes: &Kubernetes,
    server: &ServerConfig,
    context: &ServerContext,
    health: &Health,
    stop: &CancellationToken,
) -> Result<(), String> {
    kubernetes.read_version(API_SERVER).await.inspect_err(|_| health.count_local_failure())?;
    let store_ready = async {
        while context.records.settings().is_none() || context.ready().await.is_err() {
            tokio::time::sleep(STORE_POLL_INTERVAL).await;
        }
        withdraw_in_rollback(context).await.map_err(|error| error.to_string())?;
        ClusterKeys::establish(context).await
    };
    let Some(keys) = stop.run_until_cancelled(store_ready).await else { return Ok(()) };
    let keys = Arc::new(keys?);
    context
        .keys
        .add_cross_certificates(&keys.cross_certificates)
        .map_err(|error| error.to_string())?;
    kubernetes.set_keys(Arc::clone(&keys));
    kubernetes.loaded_keys_id.lock().clone_from(&keys.id);

    let settings = addons::settings(&server.node).inspect_err(|_| health.count_local_failure())?;
    let plane = ControlPlane::prepare(&kubernetes.config, server, context, &keys)?;
    let api_server = plane.api_server()?;
    let controllers = [plane.controller_manager()?, plane.scheduler()?];
    health.expect([API_SERVER].into_iter().chain(controllers.iter().map(|it| it.name)));
    let upstream = Upstream::new(&plane.server_cas, &plane.front_proxy)?;
    let route = async {
        loop {
            let endpoint = plane.ready_endpoint(health).await;
            let is_own = endpoint.as_ref() == Some(&plane.own_endpoint());
            kubernetes.proxy.route_to(endpoint.map(|endpoint| (upstream.clone(), endpoint)));
            let changed = health.wait_until(API_SERVER, !is_own);
            // Without a change, the loop probes the other servers again.
            let _ = tokio::time::timeout(PEER_PROBE_INTERVAL, changed).await;
        }
    };
    let watch_store = async {
        loop {
            health.set_condition(STORE, context.ready().await.is_ok());
            tokio::time::sleep(QUORUM_POLL_INTERVAL).await;
        }
    };
    let (admin, kubelet_cas) = (plane.files.client("admin"), keys.kubelet_ca.bundle());
    let addons =
        addons::lead(settings.as_ref(), (&kubernetes.config, server), context, &admin, health);
    tokio::select! {
        // The leading scheduler releases its Lease when it stops, and tries that for five seconds.
        () = api_server.supervise_with(&controllers, health, stop) => Ok(()),
        () = kubelet_ca::maintain(&admin, &kubelet_cas, health) => Ok(()),
        () = Box::pin(addons) => Ok(()),
        result = route => result,
        result = watch_store => result,
    }
}

/// The files and credentials that the components share.
struct ControlPlane<'a> {
    config: &'a KubernetesConfig,
    server: &'a ServerConfig,
    context: &'a ServerContext,
    keys: &'a ClusterKeys,
    files: ComponentFiles,
    server_cas: String,
    front_proxy: KeyPairPem,
    /// The administrator's connection, for health checks.
    connector: Connector,
    serving_file: PathBuf,
    server_cas_file: PathBuf,
    service_account_file: PathBuf,
}

fn issue(authority: &Authority, leaf: &LeafSpec) -> Result<KeyPairPem, String> {
    authority.issue(leaf).map_err(|error| error.to_string())
}

impl<'a> ControlPlane<'a> {
    fn prepare(
        config: &'a KubernetesConfig,
        server: &'a ServerConfig,
        context: &'a ServerContext,
        keys: &'a ClusterKeys,
    ) -> Result<Self, String> {
        let files = ComponentFiles::open(&server.node.data_dir)?;
        let (authorities, server_cas) =
            (context.keys.authorities(), context.keys.trusted_cas().server.clone());
        let admin = issue(&authorities.client, &client_leaf("system:admin", Some(ADMIN_GROUP)))?;
        files.write_kubeconfig("admin", &supervisor_endpoint(server), &server_cas, &admin)?;
        let mut names = server.sans();
        names.extend(
            ["kubernetes", "kubernetes.default", "kubernetes.default.svc"].map(str::to_owned),
        );
        names.extend([
            format!("kubernetes.default.svc.{}", config.network.domain),
            config.network.api_address.to_string(),
        ]);
        let serving = issue(&authorities.server, &serving_leaf(API_SERVER, names))?;
        let serving = cross_certificates::with_chain(&context.keys.tree(), &serving)
            .map_err(|error| error.to_string())?;
        let front_proxy_ca =
            Authority::from_pem(keys.front_proxy_ca.pair()).map_err(|error| error.to_string())?;
        let admin_tls =
            tls::client(&server_cas, Some(&admin), &[]).map_err(|error| error.to_string())?;
        Ok(Self {
            front_proxy: issue(&front_proxy_ca, &client_leaf(FRONT_PROXY, None))?,
            connector: Connector::tls(admin_tls, CHECK_TIMEOUT),
            serving_file: files.write_pair("serving", &serving)?,
            server_cas_file: files.write("server-ca.crt", &server_cas)?,
            service_account_file: files
                .write("service-account.key", keys.service_account.current.0.expose())?,
            config,
            server,
            context,
            keys,
            files,
            server_cas,
        })
    }

    fn own_endpoint(&self) -> String {
        local_endpoint(SocketAddr::new(self.server.bind_address, API_SERVER_PORT))
    }

    fn check(&self, authority: String, path: &'static str) -> HealthCheck {
        HealthCheck::Http { connector: self.connector.clone(), authority, path }
    }

    /// Returns this server's API server if it is ready, or else another server's.
    async fn ready_endpoint(&self, health: &Health) -> Option<String> {
        if health.is_healthy(API_SERVER) {
            return Some(self.own_endpoint());
        }
        let members = self.context.state.members();
        let others = members.iter().filter(|member| member.id != self.context.identity.member_id);
        let addresses = others
            .filter_map(|member| self.context.supervisor_of(member)?.parse::<SocketAddr>().ok());
        let probe = |address: SocketAddr| {
            let endpoint = SocketAddr::new(address.ip(), API_SERVER_PORT).to_string();
            Box::pin(async move {
                self.check(endpoint.clone(), "/readyz").run(&mut None).await.map(|()| endpoint)
            })
        };
        let probes: Vec<_> = addresses.map(probe).collect();
        if probes.is_empty() {
            return None;
        }
        futures::future::select_ok(probes).await.ok().map(|(endpoint, _)| endpoint)
    }

    fn api_server(&self) -> Result<Component, String> {
        let (files, network) = (&self.files, &self.config.network);
        let client = issue(
            &self.context.keys.authorities().client,
            &client_leaf("system:apiserver", Some(ADMIN_GROUP)),
        )?;
        let (client, front_proxy) = (
            files.write_pair("apiserver-client", &client)?,
            files.write_pair("front-proxy", &self.front_proxy)?,
        );
        let public_keys = self.keys.service_account_public_keys()?;
        let store = self.server.listen(CLIENT_PORT).first().map_or_default(ToString::to_string);
        // Kubernetes refuses a loopback address as the endpoint of a Service.
        let reconciler = if self.server.advertise_address.is_loopback() { "none" } else { "lease" };
        let arguments = Arguments::default()
            .with("advertise-address", self.server.advertise_address)
            .with("bind-address", self.server.bind_address)
            .with("secure-port", API_SERVER_PORT)
            .with("endpoint-reconciler-type", reconciler)
            .with_path("tls-cert-file", &self.serving_file)
            .with_path("tls-private-key-file", &self.serving_file)
            .with_path(
                "client-ca-file",
                files.write("client-ca.crt", &self.context.keys.trusted_cas().client)?,
            )
            .with("tls-cipher-suites", CIPHER_SUITES.join(","))
            .with("anonymous-auth", false)
            .with("authorization-mode", AUTHORIZATION_MODE)
            .with("allow-privileged", true)
            .with("profiling", false)
            .with("etcd-servers", format!("https://{store}"))
            .with_path("etcd-cafile", &self.server_cas_file)
            .with_path("etcd-certfile", &client)
            .with_path("etcd-keyfile", &client)
            .with_path(
                "encryption-provider-config",
                files.write("encryption-config.json", self.keys.encryption_config().expose())?,
            )
            .with_path(
                "kubelet-certificate-authority",
                files.write("kubelet-ca.crt", &self.keys.kubelet_ca.bundle())?,
            )
            .with_path("kubelet-client-certificate", &client)
            .with_path("kubelet-client-key", &client)
            .with("kubelet-preferred-address-types", "InternalIP,ExternalIP,Hostname")
            .with_path("proxy-client-cert-file", &front_proxy)
            .with_path("proxy-client-key-file", &front_proxy)
            .with_path(
                "requestheader-client-ca-file",
                files.write("front-proxy-ca.crt", &self.keys.front_proxy_cas())?,
            )
            .with("requestheader-allowed-names", FRONT_PROXY)
            .with("requestheader-username-headers", "X-Remote-User")
            .with("requestheader-group-headers", "X-Remote-Group")
            .with("requestheader-extra-headers-prefix", "X-Remote-Extra-")
            .with("enable-aggregator-routing", true)
            .with(
                "service-account-issuer",
                format!("https://kubernetes.default.svc.{}", network.domain),
            )
            .with_path(
                "service-account-key-file",
                files.write("service-account.pub", &public_keys)?,
            )
            .with_path("service-account-signing-key-file", &self.service_account_file)
            .with("service-cluster-ip-range", &network.service_cidr)
            .with("service-node-port-range", &self.config.node_port_range)
            // Otherwise open watches delay a shutdown by a minute.
            .with("shutdown-send-retry-after", true)
            .with("shutdown-watch-termination-grace-period", "1s")
            .customized(self.config, API_SERVER)
            .superseded("authorization-mode", AUTHORIZATION_MODE, "authorization-config")
            .with_admission_plugin("NodeRestriction");
        Ok(Component {
            name: API_SERVER,
            program: self.config.dir.join(API_SERVER),
            arguments: arguments.to_command_line(),
            environment: http_proxy::for_kubernetes(&self.config.network),
            check: self.check(self.own_endpoint(), "/readyz"),
            needs: &[STORE],
            early_start: None,
            // It then only waits up to two seconds for idle connections (`genericapiserver.go`,
            // `RunWithContext`). The user's arguments may add work, such as sending an audit log.
            is_done_when_closed: self.config.arguments.get(API_SERVER).is_none_or(Vec::is_empty),
        })
    }

    fn controller_manager(&self) -> Result<Component, String> {
        let network = &self.config.network;
        let mut arguments = Arguments::default()
            .with("allocate-node-cidrs", true)
            .with("cluster-cidr", &network.cluster_cidr)
            .with("service-cluster-ip-range", &network.service_cidr)
            .with_path("root-ca-file", &self.server_cas_file)
            .with_path("service-account-private-key-file", &self.service_account_file)
            .with_path("flex-volume-plugin-dir", self.files.path("volume-plugins"))
            // A new leader requests credentials for about 40 controllers. The default of 30 requests
            // at once would delay all of them by seconds.
            .with("kube-api-burst", 150)
            .with("use-service-account-credentials", true);
        let (client_ca, kubelet_ca) =
            (self.context.keys.authorities().client.pair().clone(), self.keys.kubelet_ca.pair());
        // A signer takes exactly one certificate, and so cannot share a file with its key.
        for (signer, ca) in [
            ("kube-apiserver-client", &client_ca),
            ("kubelet-client", &client_ca),
            ("kubelet-serving", &kubelet_ca),
        ] {
            let certificate = self.files.write(&format!("signer-{signer}.crt"), &ca.certificate)?;
            let key = self.files.write(&format!("signer-{signer}.key"), ca.key.expose())?;
            arguments = arguments
                .with_path(&format!("cluster-signing-{signer}-cert-file"), certificate)
                .with_path(&format!("cluster-signing-{signer}-key-file"), key);
        }
        self.controller("kube-controller-manager", 10257, arguments)
    }

    fn scheduler(&self) -> Result<Component, String> {
        self.controller("kube-scheduler", 10259, Arguments::default())
    }

    /// Completes a component that is a client of this server's API server. It must not fail over to
    /// another, which may be older during an upgrade.
    fn controller(
        &self,
        name: &'static str,
        port: u16,
        arguments: Arguments,
    ) -> Result<Component, String> {
        let pair = issue(
            &self.context.keys.authorities().client,
            &client_leaf(&format!("system:{name}"), None),
        )?;
        let kubeconfig =
            self.files.write_kubeconfig(name, &self.own_endpoint(), &self.server_cas, &pair)?;
        let own_tls =
            tls::client(&self.server_cas, Some(&pair), &[]).map_err(|error| error.to_string())?;
        let bind = self.server.bind_address;
        let arguments = arguments
            .with_path("kubeconfig", &kubeconfig)
            .with_path("authentication-kubeconfig", &kubeconfig)
            .with_path("authorization-kubeconfig", &kubeconfig)
            .with(
                "bind-address",
                if bind.is_loopback() { bind } else { IpAddr::from([127, 0, 0, 1]) },
            )
            .with("secure-port", port)
            .with_path("tls-cert-file", &self.serving_file)
            .with_path("tls-private-key-file", &self.serving_file)
            .with("profiling", false)
            .customized(self.config, name);
        let endpoint = arguments.local_endpoint("bind-address", "secure-port");
        Ok(Component {
            name,
            program: self.config.dir.join(name),
            arguments: arguments.to_command_line(),
            environment: http_proxy::for_kubernetes(&self.config.network),
            check: endpoint
                .map_or(HealthCheck::Running, |endpoint| self.check(endpoint, "/healthz")),
            needs: &[STORE, API_SERVER],
            early_start: Some(HealthCheck::Http {
                connector: Connector::tls(own_tls, CHECK_TIMEOUT),
                authority: self.own_endpoint(),
                path: AUTHENTICATION_SETTINGS,
            }),
            is_done_when_closed: false,
        })
    }
}

/// Returns where this host reaches its own supervisor.
pub(super) fn supervisor_endpoint(server: &ServerConfig) -> String {
    local_endpoint(SocketAddr::new(server.bind_address, server.https_listen_port))
}
