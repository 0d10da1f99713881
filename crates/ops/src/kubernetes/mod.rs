//! The cluster's Kubernetes API, reached through the executor on a server.
//!
//! This needs only the SSH connection, and works even if the control node cannot reach the API.

pub(crate) mod doctor;
pub(crate) mod removed_apis;

use futures::future::BoxFuture;
use k3sup_rs_ansible::inventory::{Host, Inventory};
use k3sup_rs_ansible::template::Engine;
use k3sup_rs_cluster::protocol::{
    ApiAction, ApiAnswer, ApiBody, ApiError, ApiQuery, ApiRequest, ApiVerb, Change, ChangeResult,
    KubernetesApi, Read, ReadResult,
};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_distribution::settings::eval_host_var;
use k3sup_rs_kube::{Client, Transport};
use k3sup_rs_runner::reach::InventoryConnector;
use k3sup_rs_ssh::Session;
use tokio::sync::Mutex;

use crate::distribution;
use crate::server::ServerSession;

/// Returns whether the cluster runs Kubernetes.
pub fn is_enabled(inventory: &Inventory) -> bool {
    distribution::describe(inventory.distribution).has_kubernetes || version(inventory).is_some()
}

/// Returns the inventory's `kubernetes_version`, which is that of the built-in node.
pub(crate) fn version(inventory: &Inventory) -> Option<String> {
    server_variable(inventory, "kubernetes_version")
}

/// Evaluates `expression` for the first server.
pub(crate) fn server_variable(inventory: &Inventory, expression: &str) -> Option<String> {
    eval_host_var(&Engine::new(), &inventory.servers().next()?.vars, expression)
}

/// Returns the servers that run an API server.
pub(crate) fn api_servers(inventory: &Inventory) -> impl Iterator<Item = &Host> {
    let engine = Engine::new();
    inventory.servers().filter(move |host| k3sup_rs_k3s::server_components(&engine, &host.vars).api)
}

/// Returns a client of the first server whose API responds.
pub(crate) async fn connect(
    inventory: &Inventory,
    connector: &InventoryConnector,
) -> Result<Client, Failure> {
    let mut reasons = Vec::new();
    for host in api_servers(inventory) {
        match connect_to(inventory, connector, host).await {
            Ok(client) => return Ok(client),
            Err(reason) => reasons.push(reason),
        }
    }
    let message = format!("the Kubernetes API responds on no server\n{}", reasons.join("\n"));
    Err(Failure::new(ExitCode::Unreachable, message))
}

/// Returns a client of the API server on `host`.
async fn connect_to(
    inventory: &Inventory,
    connector: &InventoryConnector,
    host: &Host,
) -> Result<Client, String> {
    let ServerSession { name, location, session, .. } =
        ServerSession::open(inventory, connector, host).await?;
    let api = location
        .kubernetes
        .and_then(|node| node.api)
        .ok_or_else(|| format!("{name} runs no Kubernetes"))?;
    let client = Client::new(ExecutorTransport { api, session: Mutex::new(session) });
    client.text("/api/v1/nodes?limit=1").await.map_err(|error| format!("{name}: {error}"))?;
    Ok(client)
}

struct ExecutorTransport {
    api: KubernetesApi,
    session: Mutex<Box<dyn Session>>,
}

impl ExecutorTransport {
    async fn exchange(&self, request: ApiRequest) -> Result<Option<ApiAnswer>, String> {
        let (api, mut session) = (self.api.clone(), self.session.lock().await);
        if request.verb == ApiVerb::Get {
            let read = Read::Kubernetes { api, query: ApiQuery::Get(request.path) };
            let result = session.read(vec![read]).await.map_err(|error| error.to_string())?.pop();
            return Ok(match result.transpose().map_err(|error| error.to_string())? {
                Some(ReadResult::Kubernetes(answer)) => Some(answer),
                _ => None,
            });
        }
        let change = Change::Kubernetes { api, action: ApiAction::Send(request) };
        let result = session.change(vec![change]).await.map_err(|error| error.to_string())?.pop();
        Ok(match result.transpose().map_err(|error| error.to_string())? {
            Some(ChangeResult::Kubernetes(answer)) => Some(answer),
            _ => None,
        })
    }
}

impl Transport for ExecutorTransport {
    fn send(&self, request: ApiRequest) -> BoxFuture<'_, Result<ApiBody, ApiError>> {
        Box::pin(async move {
            match self.exchange(request).await.map_err(ApiError::other)? {
                Some(ApiAnswer::Response(response)) => response,
                _ => Err(ApiError::other("unexpected reply from the executor")),
            }
        })
    }
}
