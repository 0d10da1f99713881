//! Runs the components that let a node run pods.

use std::net::SocketAddr;
use std::path::Path;

use futures::future::join_all;
use k3sup_rs_cluster::rolling::skew::Version;
use k3sup_rs_core::pki::KeyPairPem;
use k3sup_rs_core::secret::Secret;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::addons::{self, WorkerAddons};
use super::arguments::{Arguments, CIPHER_SUITES, local_endpoint};
use super::containerd::{self, Containerd};
use super::control_plane::supervisor_endpoint;
use super::credentials::ComponentFiles;
use super::health::Health;
use super::pod_network::{self, PodNetwork};
use super::process::{CHECK_TIMEOUT, Component, HealthCheck};
use super::resolver::PodResolver;
use super::{
    Kubernetes, WorkerCertificates, WorkerRequest, cri, damaged_files, http_proxy, images,
    kubelet_drop_ins, packet_filter, pod_addresses,
};
use crate::node::config::{KubernetesConfig, NodeConfig, ServerConfig};
use crate::node::context::ServerContext;
use crate::node::http::Connector;
use crate::node::{host, renewal};

pub(super) const KUBELET: &str = "kubelet";
pub(super) const KUBE_PROXY: &str = "kube-proxy";

const EXPIRED: &str =
    "the kubelet's certificate has expired; check the clocks of this host and the servers";

/// A worker's credentials, and its way to the API.
pub(crate) struct WorkerAccess {
    /// The `address:port` of the API.
    endpoint: String,
    certificates: WorkerCertificates,
    /// The private key of all certificates.
    key: Secret,
    is_server: bool,
}

impl WorkerAccess {
    /// Returns the access of an agent, whose load balancer listens on `balancer`.
    pub(crate) fn of_agent(
        balancer: SocketAddr,
        certificates: WorkerCertificates,
        key: Secret,
    ) -> Self {
        Self { endpoint: local_endpoint(balancer), certificates, key, is_server: false }
    }

    pub(super) async fn of_server(
        kubernetes: &Kubernetes,
        server: &ServerConfig,
        context: &ServerContext,
    ) -> Result<Self, String> {
        let (request, key) = WorkerRequest::generate(&server.node)?;
        let certificates =
            kubernetes.issue_worker_certificates(context, &server.node.name, &request).await?;
        Ok(Self { endpoint: supervisor_endpoint(server), certificates, key, is_server: true })
    }

    fn pair(&self, certificate: &str) -> KeyPairPem {
        KeyPairPem { certificate: certificate.to_owned(), key: self.key.clone() }
    }
}

/// Runs the worker until `stop` is cancelled, or until it must start over.
pub(super) async fn run(
    config: &KubernetesConfig,
    node: &NodeConfig,
    version: &str,
    access: &WorkerAccess,
    health: &Health,
    stop: &CancellationToken,
) -> Result<(), String> {
    let files = ComponentFiles::open(&node.data_dir)?;
    let certificates = &access.certificates;
    if renewal::has_expired(&certificates.kubelet_client) {
        return Err(EXPIRED.to_owned());
    }
    let kubeconfig = |name: &str, certificate: &str| {
        files.write_kubeconfig(
            name,
            &access.endpoint,
            &certificates.server_cas,
            &access.pair(certificate),
        )
    };
    kubeconfig(KUBELET, &certificates.kubelet_client)?;
    let proxy_kubeconfig = kubeconfig(KUBE_PROXY, &certificates.kube_proxy)?;
    let network = PodNetwork::prepare(config, node, &certificates.network, &files).await?;
    let addons = WorkerAddons::prepare(config, node).await?;
    let containerd = match &config.runtime_endpoint {
        Some(_) => None,
        None => Some(Containerd::prepare(config, node, &files, &network).await?),
    };
    let resolver = PodResolver {
        path: config.resolv_conf.as_ref().map_or_else(|| files.path("resolv.conf"), Into::into),
        is_custom: config.resolv_conf.is_some(),
        node_address: node.ip(),
        cluster_dns: certificates.network.dns_address.into(),
    };
    let custom = Arguments::default().customized(config, KUBELET);
    let kubelet_root = custom.get("root-dir").unwrap_or("/var/lib/kubelet");
    damaged_files::remove_checkpoints(Path::new(kubelet_root));
    let mut components = vec![kubelet(config, node, version, access, &files, &resolver.path)?];
    components.extend(
        config.runs_kube_proxy.then(|| kube_proxy(config, node, access, &proxy_kubeconfig)),
    );
    // kube-proxy waits for the registration, whose failure the pod network explains.
    let names = containerd.iter().flat_map(|_| [containerd::NAME, images::NAME]);
    health.expect(
        names
            .chain([KUBELET, pod_network::NAME, addons::POLICIES])
            .chain(config.runs_kube_proxy.then_some(KUBE_PROXY)),
    );

    // Only kube-proxy's role may list all nodes.
    let (client, own_client) = (files.client(KUBE_PROXY), files.client(KUBELET));
    let addons = Box::pin(addons.run((config, node), access.is_server, &own_client, health));
    let (stop, stop_runtime) = (stop.child_token(), CancellationToken::new());
    let maintain_runtime = async {
        match &containerd {
            Some(containerd) => tokio::select! {
                reason = containerd.images.maintain(health) => reason,
                reason = damaged_files::watch_database(&containerd.root, health) => reason,
            },
            None => std::future::pending().await,
        }
    };
    let maintain = async {
        let reason = tokio::select! {
            reason = maintain_runtime => Some(reason),
            reason = network.maintain(&client, health) => Some(reason),
            () = renewal::wait_until_expired(&certificates.kubelet_client) => Some(EXPIRED.to_owned()),
            () = resolver.maintain(health, containerd.as_ref().map(|it| it.root.as_path())) => None,
            () = packet_filter::watch_service_rules(health) => None,
            () = pod_addresses::maintain(Path::new(runtime_socket(config))) => None,
            () = addons => None,
            () = stop.cancelled() => None,
        };
        stop.cancel();
        reason
    };
    let supervise = async {
        join_all(components.iter().map(|component| component.supervise(health, &stop))).await;
        stop_pods_at_shutdown(config).await;
        stop_runtime.cancel();
    };
    let runtime = async {
        if let Some(containerd) = &containerd {
            containerd.component(&certificates.network).supervise(health, &stop_runtime).await;
            damaged_files::discard_database(&containerd.root, health);
        }
    };
    futures::join!(maintain, supervise, runtime).0.map_or(Ok(()), Err)
}

/// Stops the pods if the host shuts down, while it still has its network and mounts. The kubelet must
/// have ended, or it would start them again.
async fn stop_pods_at_shutdown(config: &KubernetesConfig) {
    if host::is_shutting_down().await {
        tracing::info!("the host is shutting down: stopping the pods");
        host::extend_stop_timeout(cri::STOP_PODS_TIMEOUT);
        let socket = Path::new(runtime_socket(config));
        let stop_all = async { cri::stop_pods(socket, &cri::sandbox_ids(socket).await?).await };
        if let Err(error) = stop_all.await {
            tracing::warn!("cannot stop the pods: {error}");
        }
    }
}

pub(super) fn runtime_socket(config: &KubernetesConfig) -> &str {
    config.runtime_endpoint.as_deref().unwrap_or(containerd::SOCKET).trim_start_matches("unix://")
}

fn kubelet(
    config: &KubernetesConfig,
    node: &NodeConfig,
    version: &str,
    access: &WorkerAccess,
    files: &ComponentFiles,
    resolv_conf: &Path,
) -> Result<Component, String> {
    let (certificates, network) = (&access.certificates, &access.certificates.network);
    let serving =
        files.write_pair("kubelet-serving", &access.pair(&certificates.kubelet_serving))?;
    let settings = json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        // Both are the defaults of this file, but not of the flags, so tools such as kube-bench look for them.
        "authorization": { "mode": "Webhook" },
        "authentication": {
            "anonymous": { "enabled": false },
            "x509": { "clientCAFile": files.write("kubelet-client-ca.crt", &certificates.client_cas)? },
        },
        "tlsCertFile": serving,
        "tlsPrivateKeyFile": serving,
        "tlsCipherSuites": CIPHER_SUITES,
        "clusterDNS": [network.dns_address],
        "clusterDomain": network.domain,
        "resolvConf": resolv_conf.to_string_lossy(),
        "containerRuntimeEndpoint": format!("unix://{}", runtime_socket(config)),
        "cgroupDriver": if containerd::uses_systemd_cgroups() { "systemd" } else { "cgroupfs" },
        "failSwapOn": false,
        "evictionHard": {
            // K3s's thresholds. Upstream's would evict pods before `doctor` warns about the disk.
            "imagefs.available": "5%",
            "nodefs.available": "5%",
            // Upstream's defaults, which the kubelet drops once any threshold is set.
            "memory.available": "100Mi",
            "imagefs.inodesFree": "5%",
            "nodefs.inodesFree": "5%",
        },
        "evictionMinimumReclaim": { "imagefs.available": "10%", "nodefs.available": "10%" },
    });
    let addresses: Vec<String> = node.ips.iter().map(ToString::to_string).collect();
    let labels: Vec<String> =
        node.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    let mut arguments = Arguments::default()
        .with_path("config", files.write("kubelet.json", &format!("{settings:#}\n"))?)
        .with_path("kubeconfig", files.path("kubelet.kubeconfig"))
        .with("hostname-override", &node.name)
        .with("node-ip", addresses.join(","));
    for (name, values) in [("node-labels", &labels), ("register-with-taints", &node.taints)] {
        if !values.is_empty() {
            arguments = arguments.with(name, values.join(","));
        }
    }
    // Otherwise cAdvisor asks Docker's containerd, and its metrics name no container. 1.37 has dropped the flag.
    if config.runtime_endpoint.is_none()
        && Version::parse(version).is_some_and(|it| it.major_minor() < (1, 37))
    {
        arguments = arguments.with("containerd", containerd::SOCKET);
    }
    let drop_ins = node.data_dir.join(kubelet_drop_ins::DIRECTORY);
    if drop_ins.is_dir() {
        arguments = arguments.with_path("config-dir", drop_ins);
    }
    let arguments = arguments.customized(config, KUBELET);
    let setting = |flag: &str, field: &str, default: &str| {
        let in_file = || kubelet_drop_ins::setting(Path::new(arguments.get("config-dir")?), field);
        arguments
            .get(flag)
            .map(str::to_owned)
            .or_else(in_file)
            .unwrap_or_else(|| default.to_owned())
    };
    // The kubelet warns about these two as flags, so their defaults are only added for the check.
    let listener = Arguments::default()
        .with("address", setting("healthz-bind-address", "healthzBindAddress", "127.0.0.1"))
        .with("port", setting("healthz-port", "healthzPort", "10248"));
    Ok(Component {
        name: KUBELET,
        program: config.dir.join(KUBELET),
        arguments: arguments.to_command_line(),
        environment: http_proxy::for_kubernetes(&access.certificates.network),
        check: plain_check(listener.local_endpoint("address", "port"), "/healthz"),
        needs: if config.runtime_endpoint.is_none() {
            &[images::NAME, containerd::NAME]
        } else {
            &[]
        },
        early_start: None,
        is_done_when_closed: false,
    })
}

fn kube_proxy(
    config: &KubernetesConfig,
    node: &NodeConfig,
    access: &WorkerAccess,
    kubeconfig: &Path,
) -> Component {
    let arguments = Arguments::default()
        .with_path("kubeconfig", kubeconfig)
        .with("hostname-override", &node.name)
        .with("cluster-cidr", &access.certificates.network.cluster_cidr)
        // The default is going to change, and the node installs and cleans up only iptables.
        .with("proxy-mode", "iptables")
        .with("healthz-bind-address", "127.0.0.1:10256")
        .customized(config, KUBE_PROXY);
    let address = arguments.get("healthz-bind-address").unwrap_or_default();
    let address = address.parse().or_else(|_| format!("{address}:10256").parse()).ok();
    Component {
        name: KUBE_PROXY,
        program: config.dir.join(KUBE_PROXY),
        arguments: arguments.to_command_line(),
        environment: http_proxy::for_kubernetes(&access.certificates.network),
        check: plain_check(address.map(local_endpoint), "/livez"),
        // It reads its Node, which exists by then.
        needs: &[pod_network::REGISTERED],
        early_start: None,
        is_done_when_closed: false,
    }
}

fn plain_check(endpoint: Option<String>, path: &'static str) -> HealthCheck {
    endpoint.map_or(HealthCheck::Running, |authority| HealthCheck::Http {
        connector: Connector::plain(CHECK_TIMEOUT),
        authority,
        path,
    })
}
