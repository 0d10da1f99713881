//! Passes Kubernetes requests on to an API server, and issues the certificates of agents' workers.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Extension, Request, State};
use axum::middleware::Next;
use axum::response::Response;
use http::{StatusCode, Uri};
use http_body_util::BodyExt as _;

use super::caller::{Caller, RequestOrigin};
use super::routes::SupervisorError;
use crate::node::context::ServerContext;
use crate::node::kubernetes::{Kubernetes, WorkerCertificates, WorkerRequest};

/// Forwards every request that is not for one of the supervisor's own routes.
pub(super) async fn forward(
    State(kubernetes): State<Arc<Kubernetes>>,
    Extension(origin): Extension<RequestOrigin>,
    request: Request,
    next: Next,
) -> Response {
    if is_for_supervisor(request.uri()) {
        return next.run(request).await;
    }
    // A watch keeps its connection open for as long as its response lasts.
    let in_flight = origin.long_requests.register();
    let response =
        kubernetes.proxy.forward(request, origin.identity.as_deref(), origin.source).await;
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
    // Another server may run Kubernetes already, so the agent tries the next one.
    let unavailable = |message| SupervisorError::new(StatusCode::SERVICE_UNAVAILABLE, message);
    let kubernetes = context
        .kubernetes
        .as_ref()
        .ok_or_else(|| unavailable("this server does not run Kubernetes".to_owned()))?;
    kubernetes.issue_worker_certificates(context, name, request).await.map_err(unavailable)
}
