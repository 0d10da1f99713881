//! The cluster's Kubernetes API, reached through the executor on a server.
//!
//! This needs only the SSH connection, and works even if the control node cannot reach the API.

pub(crate) mod doctor;
pub(crate) mod health;
pub(crate) mod removed_apis;

use futures::future::BoxFuture;
pub use health::health;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::problem::Problem;
use k3sup_rs_inventory::{Host, Inventory, NodeSettings};
use k3sup_rs_kube::{Client, Transport};
use k3sup_rs_protocol::{ApiAction, ApiBody, ApiError, ApiRequest, ApiVerb, Change, KubernetesApi};
use k3sup_rs_runner::reach::InventoryConnector;
use k3sup_rs_template::Engine;
use tokio::sync::Mutex;

use crate::client::HostClient;
use crate::server::ServerSession;
use crate::{distribution, failures};

/// Returns whether the cluster runs Kubernetes.
pub fn is_enabled(inventory: &Inventory) -> bool {
    distribution::describe(inventory.distribution).has_kubernetes || version(inventory).is_some()
}

/// Returns the inventory's `kubernetes_version`, which is that of the built-in node.
pub(crate) fn version(inventory: &Inventory) -> Option<String> {
    server_settings(inventory)?.kubernetes_version()
}

/// Returns the settings of the first server.
pub(crate) fn server_settings(inventory: &Inventory) -> Option<NodeSettings<'_>> {
    inventory.servers().next().map(Host::settings)
}

/// Returns the servers that run an API server.
pub(crate) fn api_servers(inventory: &Inventory) -> impl Iterator<Item = &Host> {
    let engine = Engine::new();
    inventory.servers().filter(move |host| k3sup_rs_k3s::server_components(&engine, &host.vars).api)
}

/// Refuses to leave only servers that run no API. The check of the quorum covers the last server.
pub(crate) fn require_other_api_server(
    inventory: &Inventory,
    leaving: &[&str],
) -> Result<(), Failure> {
    let stays = |host: &Host| !leaving.contains(&host.name.as_str());
    if api_servers(inventory).any(stays) || !inventory.servers().any(stays) {
        return Ok(());
    }
    let names: Vec<&str> = api_servers(inventory).map(|host| host.name.as_str()).collect();
    let message = format!("no server besides {} runs the API", names.join(" and "));
    let remedy =
        Remedy::manual("first add a `control-plane` server to the inventory").then(Remedy::up());
    Err(Problem::new(message, remedy.then_again()).nothing_changed().into())
}

/// Returns the servers that run the store, or connect to an external one.
pub(crate) fn store_servers(inventory: &Inventory) -> impl Iterator<Item = &Host> {
    let engine = Engine::new();
    inventory.servers().filter(move |it| k3sup_rs_k3s::server_components(&engine, &it.vars).store)
}

/// Returns a client of the first server whose API responds.
pub(crate) async fn connect(
    inventory: &Inventory,
    connector: &InventoryConnector,
) -> Result<Client, Failure> {
    find_api_server(inventory, connector).await.map(Client::new)
}

/// Has the first server whose API responds perform `action`, which takes one round trip.
pub(crate) async fn perform(
    inventory: &Inventory,
    connector: &InventoryConnector,
    action: ApiAction,
) -> Result<(), Failure> {
    let ExecutorTransport { api, client } = find_api_server(inventory, connector).await?;
    Ok(client.into_inner().apply(vec![Change::Kubernetes { api, action }]).await?)
}

async fn find_api_server(
    inventory: &Inventory,
    connector: &InventoryConnector,
) -> Result<ExecutorTransport, Failure> {
    let mut reasons = Vec::new();
    for host in api_servers(inventory) {
        match connect_to(inventory, connector, host).await {
            Ok(transport) => return Ok(transport),
            Err(reason) => reasons.push(reason),
        }
    }
    Err(failures::combined(
        ExitCode::Unreachable,
        "the Kubernetes API responds on no server",
        &reasons,
    ))
}

/// Connects to the API server on `host`.
async fn connect_to(
    inventory: &Inventory,
    connector: &InventoryConnector,
    host: &Host,
) -> Result<ExecutorTransport, Failure> {
    let failed = |message: String| Failure::new(ExitCode::HostFailed, message);
    let ServerSession { name, location, client, .. } =
        ServerSession::open(inventory, connector, host).await?;
    let api = location
        .kubernetes
        .and_then(|node| node.api)
        .ok_or_else(|| failed(format!("{name} runs no Kubernetes")))?;
    let transport = ExecutorTransport { api, client: Mutex::new(client) };
    let request =
        ApiRequest { verb: ApiVerb::Get, path: "/api/v1/nodes?limit=1".to_owned(), body: None };
    transport.send(request).await.map_err(|error| failed(format!("{name}: {error}")))?;
    Ok(transport)
}

struct ExecutorTransport {
    api: KubernetesApi,
    client: Mutex<HostClient<'static>>,
}

impl Transport for ExecutorTransport {
    fn send(&self, request: ApiRequest) -> BoxFuture<'_, Result<ApiBody, ApiError>> {
        Box::pin(async move {
            let response = self.client.lock().await.send_to_api(self.api.clone(), request).await;
            response.map_err(|error| ApiError::other(error.cause.to_string()))?
        })
    }
}
