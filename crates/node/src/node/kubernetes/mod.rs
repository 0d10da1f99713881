//! Runs unmodified Kubernetes programs as child processes of the node.
//!
//! A server runs the control plane, whose datastore is the node's own store. Servers and agents run
//! a worker: containerd, the kubelet, kube-proxy and the pod network. Containers are not children of
//! the node, so they keep running while it restarts.
//!
//! Everything below `<data-dir>/kubernetes` is written anew at each start, including the
//! certificates. When the node's own certificates or CAs change, the components start over.

mod addons;
mod api_proxy;
mod arguments;
mod cluster_keys;
mod containerd;
mod control_plane;
mod credentials;
mod cri;
pub(crate) mod cross_certificates;
mod damaged_files;
mod dns;
mod dns_pods;
mod health;
mod http_proxy;
mod images;
mod key_set;
mod kubelet_ca;
mod kubelet_drop_ins;
mod liveness;
mod packet_filter;
mod pause_image;
mod pod_addresses;
mod pod_network;
mod process;
mod registry_hosts;
mod resolver;
mod routes;
pub mod stop_requests;
mod worker;

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use k3sup_rs_protocol::view::KubernetesView;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub(crate) use self::api_proxy::{ApiProxy, ClientIdentity};
pub use self::cluster_keys::ClusterKeys;
pub(crate) use self::cluster_keys::{KeyChange, current_password};
pub(crate) use self::credentials::{WorkerCertificates, WorkerRequest};
use self::health::Health;
pub(crate) use self::worker::WorkerAccess;
use super::config::{KubernetesConfig, NodeConfig, ServerConfig};
use super::context::ServerContext;
use super::{host, renewal};

/// The delay before a group of components starts over after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Returns the credentials and the API endpoint of a worker.
pub(crate) type AccessSource =
    Arc<dyn Fn() -> BoxFuture<'static, Result<WorkerAccess, String>> + Send + Sync>;

/// The Kubernetes components of one node.
pub(crate) struct Kubernetes {
    config: KubernetesConfig,
    /// Counts the changes of the node's credentials.
    generation: watch::Receiver<u64>,
    groups: Mutex<Vec<Arc<Health>>>,
    version: Mutex<String>,
    /// The cluster's keys, once a server has read them.
    keys: watch::Sender<Option<Arc<ClusterKeys>>>,
    /// The ID of the keys that the control plane was last started with.
    loaded_keys_id: Mutex<String>,
    /// Forwards the supervisor's API requests. Only a server uses it.
    pub(crate) proxy: ApiProxy,
    stop: CancellationToken,
    tasks: TaskTracker,
}

impl Kubernetes {
    pub(crate) fn new(config: KubernetesConfig, generation: watch::Receiver<u64>) -> Arc<Self> {
        if config.runs_pods {
            host::protect_from_oom_killer();
        }
        Arc::new(Self {
            config,
            generation,
            groups: Mutex::default(),
            version: Mutex::default(),
            keys: watch::Sender::default(),
            loaded_keys_id: Mutex::default(),
            proxy: ApiProxy::default(),
            stop: CancellationToken::new(),
            tasks: TaskTracker::new(),
        })
    }

    /// Starts the control plane, and the worker unless it is disabled.
    pub(crate) fn start_server(
        self: &Arc<Self>,
        server: &ServerConfig,
        context: &Arc<ServerContext>,
    ) {
        let (config, shared) = (server.clone(), Arc::clone(context));
        self.spawn(move |kubernetes, health, stop| {
            let (config, context) = (config.clone(), Arc::clone(&shared));
            Box::pin(async move {
                control_plane::run(&kubernetes, &config, &context, &health, &stop).await
            })
        });
        let (kubernetes, config, context) = (Arc::clone(self), server.clone(), Arc::clone(context));
        let access: AccessSource = Arc::new(move || {
            let (kubernetes, config, context) =
                (Arc::clone(&kubernetes), config.clone(), Arc::clone(&context));
            Box::pin(async move { WorkerAccess::of_server(&kubernetes, &config, &context).await })
        });
        self.start_worker(&server.node, access);
    }

    /// Starts the worker, unless it is disabled.
    pub(crate) fn start_worker(self: &Arc<Self>, node: &NodeConfig, access: AccessSource) {
        if !self.config.runs_pods {
            return;
        }
        let node = node.clone();
        self.spawn(move |kubernetes, health, stop| {
            let (node, access) = (node.clone(), Arc::clone(&access));
            Box::pin(async move {
                let count = |_: &String| health.count_local_failure();
                let version = kubernetes.read_version("kubelet").await.inspect_err(count)?;
                let Some(access) = stop.run_until_cancelled(access()).await else { return Ok(()) };
                Box::pin(worker::run(&kubernetes.config, &node, &version, &access?, &health, &stop))
                    .await
                    .inspect_err(count)
            })
        });
    }

    /// Keeps a group of components running. `run` must end once its token is cancelled.
    fn spawn<F>(self: &Arc<Self>, run: F)
    where
        F: Fn(Arc<Self>, Arc<Health>, CancellationToken) -> BoxFuture<'static, Result<(), String>>
            + Send
            + 'static,
    {
        let (kubernetes, health) = (Arc::clone(self), Arc::new(Health::default()));
        self.groups.lock().push(Arc::clone(&health));
        self.tasks.spawn(async move {
            let mut generation = kubernetes.generation.clone();
            while !kubernetes.stop.is_cancelled() {
                health.begin(*generation.borrow_and_update());
                let stop = kubernetes.stop.child_token();
                let mut running = run(Arc::clone(&kubernetes), Arc::clone(&health), stop.clone());
                let result = tokio::select! {
                    result = &mut running => result,
                    Ok(()) = generation.changed() => {
                        tracing::info!("the node's credentials have changed: restarting Kubernetes components");
                        stop.cancel();
                        running.await
                    }
                    () = renewal::wait_until_aged() => {
                        tracing::info!("restarting Kubernetes components to renew their certificates");
                        stop.cancel();
                        running.await
                    }
                };
                if let Err(reason) = result {
                    health.fail(reason);
                    kubernetes.stop.run_until_cancelled(tokio::time::sleep(RETRY_DELAY)).await;
                }
            }
        });
    }

    /// Runs `program` to learn the release's version, which also shows that it can run.
    async fn read_version(&self, program: &str) -> Result<String, String> {
        if self.version.lock().is_empty() {
            let output = process::output(&self.config.dir.join(program), &["--version"]).await?;
            output
                .split_whitespace()
                .last()
                .unwrap_or_default()
                .clone_into(&mut self.version.lock());
        }
        Ok(self.version.lock().clone())
    }

    /// Sets the keys with which the certificates of workers are issued.
    pub(crate) fn set_keys(&self, keys: Arc<ClusterKeys>) {
        self.keys.send_replace(Some(keys));
    }

    pub(crate) fn loaded_keys_id(&self) -> String {
        self.loaded_keys_id.lock().clone()
    }

    /// Returns whether the user sets the API server's argument `name`.
    pub(crate) fn has_custom_argument(&self, name: &str) -> bool {
        let custom =
            arguments::Arguments::default().customized(&self.config, control_plane::API_SERVER);
        custom.get(name).is_some()
    }

    /// Returns whether the cluster's DNS knows `service`, given as `NAME.NAMESPACE`, or `None` if it
    /// does not respond.
    pub(crate) async fn resolves(&self, service: &str) -> Option<bool> {
        let network = &self.config.network;
        dns::has_address(network.dns_address, &format!("{service}.svc.{}", network.domain)).await
    }

    /// Waits until this server has the cluster's keys.
    async fn cluster_keys(&self) -> Result<Arc<ClusterKeys>, String> {
        let mut keys = self.keys.subscribe();
        let keys = keys.wait_for(Option::is_some).await.ok().and_then(|keys| keys.clone());
        keys.ok_or_else(|| "the server is stopping".to_owned())
    }

    /// Issues the certificates of the worker on the node `name`.
    pub(crate) async fn issue_worker_certificates(
        &self,
        context: &ServerContext,
        name: &str,
        request: &WorkerRequest,
    ) -> Result<WorkerCertificates, String> {
        let keys = self.cluster_keys().await?;
        WorkerCertificates::issue(&context.keys, &keys, &self.config.network, name, request)
            .map_err(|error| error.to_string())
    }

    /// Returns the components' state. `is_server` says whether the node knows the networks itself.
    pub(crate) fn view(&self, is_server: bool) -> KubernetesView {
        let generation = *self.generation.borrow();
        let mut view = KubernetesView::default();
        view.version.clone_from(&self.version.lock());
        for health in self.groups.lock().iter() {
            health.report(generation, &mut view);
        }
        if is_server {
            view.cluster_cidr.clone_from(&self.config.network.cluster_cidr);
            view.service_cidr.clone_from(&self.config.network.service_cidr);
        }
        view
    }

    /// Stops all components. Containers keep running, unless the host shuts down.
    pub(crate) async fn stop(&self) {
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }
}
