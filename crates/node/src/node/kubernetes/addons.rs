//! Runs the [add-ons](k3sup_rs_addons) beside the control plane and the worker.

use std::time::Duration;

use k3sup_rs_addons::policy::{Enforcer, State};
use k3sup_rs_addons::{Settings, balancer, permissions, storage};
use k3sup_rs_core::limits::{API_SERVER_PORT, CLIENT_PORT, KUBELET_PORT, PEER_PORT};
use k3sup_rs_kube::Client;
use k3sup_rs_protocol::health::PolicyEnforcement;
use tokio::time::sleep;

use super::control_plane::API_SERVER;
use super::health::Health;
use super::pod_network::REGISTERED;
use crate::node::config::{KubernetesConfig, NodeConfig, ServerConfig};
use crate::node::context::ServerContext;

/// The name under which the first rules of the policies report their health.
pub(super) const POLICIES: &str = "the network policies";

/// The node finds an SSH server on another port by itself, but only while that runs.
const SSH_PORT: u16 = 22;

/// The interval at which a server checks whether it leads. Following the status would wake it at every write.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The interval at which deleted permissions are granted again.
const REPAIR_INTERVAL: Duration = Duration::from_secs(20);

pub(super) fn settings(node: &NodeConfig) -> Result<Option<Settings>, String> {
    Settings::read(&node.data_dir).map_err(|error| error.to_string())
}

/// Does a server's part, with the administrator's `client`, and never ends.
pub(super) async fn lead(
    settings: Option<&Settings>,
    (config, server): (&KubernetesConfig, &ServerConfig),
    context: &ServerContext,
    client: &Client,
    health: &Health,
) {
    let Some(settings) = settings else { return std::future::pending().await };
    health.wait_until(API_SERVER, true).await;
    let grant = async {
        loop {
            let result = k3sup_rs_kube::retry(|| permissions::grant(client)).await;
            if let Err(error) = result {
                tracing::warn!("addons: cannot let the nodes read the network policies: {error}");
            }
            sleep(REPAIR_INTERVAL).await;
        }
    };
    let reserved_ports = &[
        SSH_PORT,
        PEER_PORT,
        CLIENT_PORT,
        server.https_listen_port,
        API_SERVER_PORT,
        KUBELET_PORT,
    ];
    let offer = balancer::Offer { settings, reserved_ports, is_enabled: config.provides_addresses };
    let leads = async |expected: bool| {
        let own = Some(context.identity.member_id);
        while (context.consensus.status().borrow().leader == own) != expected {
            sleep(LEADER_POLL_INTERVAL).await;
        }
    };
    let decide = async {
        loop {
            leads(true).await;
            tokio::select! {
                () = storage::lead(client, config.provides_volumes) => {}
                () = balancer::lead(client, &offer) => {}
                () = leads(false) => {}
            }
        }
    };
    futures::join!(grant, decide);
}

/// The add-ons of a node that runs pods.
pub(super) struct WorkerAddons {
    settings: Option<Settings>,
    enforcer: Enforcer,
}

impl WorkerAddons {
    /// Must finish before the kubelet starts.
    pub(super) async fn prepare(
        config: &KubernetesConfig,
        node: &NodeConfig,
    ) -> Result<Self, String> {
        let settings = settings(node)?;
        let enforces = settings.as_ref().is_some_and(|settings| settings.network_policies);
        let enforcer = Enforcer::prepare(enforces && config.enforces_policies && config.has_bridge);
        Ok(Self { settings, enforcer: enforcer.await })
    }

    /// Runs them with the kubelet's `client`, and never ends.
    pub(super) async fn run(
        self,
        (config, node): (&KubernetesConfig, &NodeConfig),
        is_server: bool,
        client: &Client,
        health: &Health,
    ) {
        let observe = |state: &State| {
            let warning = match &state.enforcement {
                PolicyEnforcement::Failed(reason) if state.has_policies => Some(format!(
                    "the network policies are not enforced: {reason}; {}",
                    PolicyEnforcement::REMEDY
                )),
                _ => None,
            };
            health.set_warnings("addons", Vec::from_iter(warning));
            health.set(POLICIES, Ok(()));
        };
        let serve = async {
            let Some(settings) = &self.settings else { return std::future::pending().await };
            let volumes = storage::serve(client, &node.name, &config.storage_dir);
            futures::join!(volumes, balancer::serve(client, &node.name, settings, is_server));
        };
        // Until then, each of them would only keep failing to reach the API.
        health.wait_until(REGISTERED, true).await;
        futures::join!(self.enforcer.run(client, &node.name, observe), serve);
    }
}
