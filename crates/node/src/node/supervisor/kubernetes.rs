//! Passes Kubernetes requests on to an API server, and issues the certificates of agents' workers.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Extension, Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use http::{Method, StatusCode, Uri};
use http_body_util::BodyExt as _;
use k3sup_rs_core::pki::tree::NODE_PREFIX;

use super::caller::{Caller, RequestOrigin};
use super::routes::SupervisorError;
use crate::node::context::ServerContext;
use crate::node::kubernetes::{Kubernetes, WorkerCertificates, WorkerRequest};
use crate::node::records::NodeRecord;

/// The path of the store's metrics, for a client that Kubernetes allows to read it.
const STORE_METRICS: &str = "/metrics/etcd";

/// Forwards every request that is not for one of the supervisor's own routes.
pub(super) async fn forward(
    State((context, kubernetes)): State<(Arc<ServerContext>, Arc<Kubernetes>)>,
    Extension(origin): Extension<RequestOrigin>,
    request: Request,
    next: Next,
) -> Response {
    if is_for_supervisor(request.uri()) {
        return next.run(request).await;
    }
    // The kubelet of a removed node would otherwise create its Node again.
    if let Some(name) = origin.identity.as_ref().and_then(|it| it.user.strip_prefix(NODE_PREFIX))
        && let Err(refusal) = super::removed_nodes::check(&context, name)
    {
        return refusal.into_response();
    }
    // A watch keeps its connection open for as long as its response lasts.
    let in_flight = origin.long_requests.register();
    let is_for_store = request.method() == Method::GET && request.uri().path() == STORE_METRICS;
    let response =
        kubernetes.proxy.forward(request, origin.identity.as_deref(), origin.source).await;
    // An API server authenticates and authorizes a request before it finds that it lacks the path.
    if is_for_store
        && response.status() == StatusCode::NOT_FOUND
        && let Some(services) = context.services.get()
    {
        return services.metrics_response();
    }
    response.map(|body| {
        Body::new(body.map_err(move |error| {
            let _ = &in_flight;
            error
        }))
    })
}

fn is_for_supervisor(uri: &Uri) -> bool {
    match uri.path() {
        "/cacerts" | "/ping" | "/db/snapshot" => true,
        // Load balancers ask the supervisor, and people ask the API server for `?verbose`.
        "/livez" | "/readyz" => uri.query().is_none(),
        path => path.starts_with("/v1-k3sup/"),
    }
}

pub(super) async fn issue_worker_certificates(
    context: &ServerContext,
    caller: &Caller,
    request: &WorkerRequest,
) -> Result<WorkerCertificates, SupervisorError> {
    let name = match caller {
        Caller::Node(name) if context.records.node(name).is_some() => name,
        _ => {
            return Err(SupervisorError::new(
                StatusCode::FORBIDDEN,
                "only a registered node can run a kubelet",
            ));
        }
    };
    let servers = context.records.nodes().into_values().filter(NodeRecord::is_server);
    let reserved: Vec<_> = servers.filter_map(|server| server.internal_ip.parse().ok()).collect();
    if let Some(address) = request.foreign_address(name, &reserved) {
        let message = format!("`{address}` is not an IP address, or belongs to a server");
        return Err(SupervisorError::new(StatusCode::FORBIDDEN, message));
    }
    // Another server may run Kubernetes already, so the agent tries the next one.
    let unavailable = |message| SupervisorError::new(StatusCode::SERVICE_UNAVAILABLE, message);
    let kubernetes = context
        .kubernetes
        .as_ref()
        .ok_or_else(|| unavailable("this server does not run Kubernetes".to_owned()))?;
    kubernetes.issue_worker_certificates(context, name, request).await.map_err(unavailable)
}
