//! The supervisor's routes and their handlers.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{DefaultBodyLimit, Extension, Query, Request, State};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post, put};
use axum::{Json, Router};
use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use serde::de::DeserializeOwned;

use super::super::context::ServerContext;
use super::super::records::unix_now;
use super::super::snapshots::manager::SnapshotManagerError;
use super::super::snapshots::{self};
use super::super::view;
use super::super::wire::StatusQuery;
use super::caller::{Caller, RequestOrigin, identify};
use super::kubernetes_keys::{self, KubernetesKeysStatus, ServerKeyStatus, ServiceLookup};
use super::{join, kubernetes, nodes, removed_nodes, rotation};

/// Largest request body, in bytes.
const BODY_BYTES_MAX: usize = 256 * 1024;

/// The total timeout of a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// An error response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SupervisorError {
    pub(super) status: StatusCode,
    pub(super) message: String,
}

impl SupervisorError {
    pub(super) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: message.into() }
    }
}

impl IntoResponse for SupervisorError {
    fn into_response(self) -> Response {
        (self.status, format!("{}\n", self.message)).into_response()
    }
}

type ContextState = State<Arc<ServerContext>>;
type JsonResult<T> = Result<Json<T>, SupervisorError>;

/// Builds the router with all routes.
pub(super) fn router(context: Arc<ServerContext>) -> Router {
    let authenticated = Router::new()
        .route("/v1-k3sup/config", get(config))
        .route("/v1-k3sup/status", get(status))
        .route("/v1-k3sup/members", get(members))
        .route("/v1-k3sup/nodes", get(node_list))
        .route("/v1-k3sup/self", get(member_self))
        .route("/v1-k3sup/join", post(join_server))
        .route("/v1-k3sup/register", post(register))
        .route("/v1-k3sup/heartbeat", post(heartbeat))
        .route("/v1-k3sup/removed-nodes", get(removed_nodes::list).post(removed_nodes::update))
        .route("/v1-k3sup/worker", post(worker))
        .route("/v1-k3sup/member-remove", post(member_remove))
        .route("/v1-k3sup/leader-hand-over", post(leader_hand_over))
        .route("/v1-k3sup/node-delete", post(node_delete))
        .route("/v1-k3sup/certificate-rotate", post(certificate_rotate))
        .route("/v1-k3sup/token", put(token_rotate))
        .route("/v1-k3sup/ca", get(ca_status).post(ca_step))
        .route("/v1-k3sup/ca-next", get(ca_next))
        .route("/v1-k3sup/kubernetes-keys", get(keys_status))
        .route("/v1-k3sup/loaded-keys", get(loaded_keys))
        .route("/v1-k3sup/encryption-key", post(encryption_key_step))
        .route("/v1-k3sup/service-account-key", post(add_service_account_key))
        .route("/v1-k3sup/dns", get(look_up_service))
        .layer(middleware::from_fn_with_state(Arc::clone(&context), authenticate));
    // Snapshots of a large store can exceed the request timeout, so only the S3 timeout applies.
    let long_running = Router::new()
        .route("/db/snapshot", post(snapshot))
        .layer(middleware::from_fn_with_state(Arc::clone(&context), authenticate))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX));
    let kubernetes = context.kubernetes.clone().map(|it| (Arc::clone(&context), it));
    let router = Router::new()
        .route("/cacerts", get(cacerts))
        .route("/ping", get(async || "pong"))
        .route("/livez", get(async || "ok"))
        .route("/readyz", get(readyz))
        .merge(authenticated)
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(middleware::from_fn(limit_time))
        .merge(long_running)
        .with_state(context);
    match kubernetes {
        Some(state) => router.layer(middleware::from_fn_with_state(state, kubernetes::forward)),
        None => router,
    }
}

async fn limit_time(request: Request, next: Next) -> Response {
    match tokio::time::timeout(REQUEST_TIMEOUT, next.run(request)).await {
        Ok(response) => response,
        Err(_) => SupervisorError::new(StatusCode::GATEWAY_TIMEOUT, "the request timed out")
            .into_response(),
    }
}

async fn authenticate(
    State(context): ContextState,
    Extension(origin): Extension<RequestOrigin>,
    headers: HeaderMap,
    mut request: Request,
    next: Next,
) -> Response {
    match identify(&context, &origin, &headers).await {
        Ok(Caller::Anonymous) => SupervisorError::new(
            StatusCode::UNAUTHORIZED,
            "a client certificate or a token is needed",
        )
        .into_response(),
        Ok(caller) => {
            request.extensions_mut().insert(caller);
            next.run(request).await
        }
        Err(refusal) => refusal.into_response(),
    }
}

pub(super) fn authorize(allowed: bool) -> Result<(), SupervisorError> {
    let refused = || {
        SupervisorError::new(StatusCode::FORBIDDEN, "these credentials do not permit this request")
    };
    if allowed { Ok(()) } else { Err(refused()) }
}

pub(super) fn parse_body<T: DeserializeOwned>(bytes: &Bytes) -> Result<T, SupervisorError> {
    // The parser's message may quote a secret from the input, so report only the position.
    serde_json::from_slice(bytes).map_err(|error| {
        let position = format!("line {} column {}", error.line(), error.column());
        SupervisorError::new(
            StatusCode::BAD_REQUEST,
            format!("the request body cannot be read at {position}: invalid or unexpected JSON"),
        )
    })
}

async fn cacerts(State(context): ContextState) -> String {
    context.keys.authorities().server.certificate().to_owned()
}

async fn readyz(State(context): ContextState) -> Response {
    // An election affects all servers at once, so failing now would empty a load balancer's pool.
    context.wait_for_election().await;
    match context.ready().await {
        Ok(()) => "ok".into_response(),
        Err(reason) => {
            SupervisorError::new(StatusCode::SERVICE_UNAVAILABLE, reason).into_response()
        }
    }
}

async fn config(State(context): ContextState) -> JsonResult<Vec<(String, String)>> {
    Ok(Json(context.critical.clone()))
}

async fn status(
    State(context): ContextState,
    Extension(caller): Extension<Caller>,
    Query(query): Query<StatusQuery>,
) -> JsonResult<k3sup_rs_protocol::view::ClusterView> {
    authorize(caller.can_read())?;
    Ok(Json(match query.nodes {
        Some(false) => view::without_nodes(&context).await,
        _ => view::cluster(&context).await,
    }))
}

async fn members(
    State(context): ContextState,
    Extension(caller): Extension<Caller>,
) -> JsonResult<Vec<k3sup_rs_protocol::view::MemberView>> {
    authorize(caller.can_read())?;
    Ok(Json(view::members(&context).await))
}

async fn node_list(
    State(context): ContextState,
    Extension(caller): Extension<Caller>,
) -> JsonResult<Vec<k3sup_rs_protocol::view::NodeView>> {
    authorize(caller.can_read())?;
    Ok(Json(context.records.views(unix_now())))
}

async fn member_self(
    State(context): ContextState,
    Extension(caller): Extension<Caller>,
) -> JsonResult<view::MemberReply> {
    authorize(caller.can_read())?;
    Ok(Json(view::MemberReply::own(&context)))
}

async fn join_server(
    State(context): ContextState,
    Extension(caller): Extension<Caller>,
    bytes: Bytes,
) -> JsonResult<super::super::wire::JoinResponse> {
    authorize(caller == Caller::ServerToken)?;
    join::admit(&context, parse_body(&bytes)?).await.map(Json)
}

async fn register(
    State(context): ContextState,
    Extension(caller): Extension<Caller>,
    bytes: Bytes,
) -> JsonResult<super::super::wire::RegisterResponse> {
    nodes::register(&context, &caller, parse_body(&bytes)?).await.map(Json)
}

async fn heartbeat(
    State(context): ContextState,
    Extension(caller): Extension<Caller>,
) -> JsonResult<super::super::wire::SupervisorList> {
    nodes::heartbeat(&context, &caller).map(Json)
}

async fn worker(
    State(context): ContextState,
    Extension(caller): Extension<Caller>,
    bytes: Bytes,
) -> JsonResult<super::super::kubernetes::WorkerCertificates> {
    kubernetes::issue_worker_certificates(&context, &caller, &parse_body(&bytes)?).await.map(Json)
}

async fn snapshot(
    State(context): ContextState,
    Extension(caller): Extension<Caller>,
    Extension(origin): Extension<RequestOrigin>,
    bytes: Bytes,
) -> JsonResult<serde_json::Value> {
    authorize(caller.can_administer())?;
    let Some(manager) = &context.snapshots else {
        let message = "snapshots are not available on this server";
        return Err(SupervisorError::new(StatusCode::NOT_IMPLEMENTED, message));
    };
    let _long = origin.long_requests.register();
    let status = context.consensus.status().borrow().clone();
    let result = snapshots::api::handle_request(manager, parse_body(&bytes)?, &status).await;
    result.map(Json).map_err(|error| {
        let status = match &error {
            SnapshotManagerError::Request(_) | SnapshotManagerError::Learner => {
                StatusCode::BAD_REQUEST
            }
            SnapshotManagerError::Busy => StatusCode::CONFLICT,
            SnapshotManagerError::NoRoom { .. } => StatusCode::INSUFFICIENT_STORAGE,
            SnapshotManagerError::Disk(_) | SnapshotManagerError::Wrong(_) => {
                StatusCode::INTERNAL_SERVER_ERROR
            }
        };
        SupervisorError::new(status, error.to_string())
    })
}

async fn member_remove(
    State(context): ContextState,
    Extension(caller): Extension<Caller>,
    bytes: Bytes,
) -> JsonResult<()> {
    authorize(caller.can_administer())?;
    nodes::remove_member(&context, parse_body(&bytes)?).await.map(Json)
}

async fn leader_hand_over(
    State(context): ContextState,
    Extension(caller): Extension<Caller>,
) -> JsonResult<()> {
    authorize(caller.can_administer())?;
    nodes::transfer_leadership(&context).await.map(Json)
}

async fn node_delete(
    State(context): ContextState,
    Extension(caller): Extension<Caller>,
    bytes: Bytes,
) -> JsonResult<()> {
    authorize(caller.can_administer())?;
    nodes::delete_node(&context, parse_body(&bytes)?).await.map(Json)
}

async fn certificate_rotate(
    State(context): ContextState,
    Extension(caller): Extension<Caller>,
) -> JsonResult<()> {
    authorize(caller.can_administer())?;
    rotation::rotate_certificates(&context).await.map(Json)
}

async fn token_rotate(
    State(context): ContextState,
    Extension(caller): Extension<Caller>,
    bytes: Bytes,
) -> JsonResult<()> {
    authorize(caller.can_administer())?;
    rotation::token(&context, parse_body(&bytes)?).await.map(Json)
}

async fn ca_status(
    State(context): ContextState,
    Extension(caller): Extension<Caller>,
) -> JsonResult<super::super::keys::CaRolloverStatus> {
    authorize(caller.can_read())?;
    rotation::rollover_status(&context).map(Json)
}

/// Returns the new CAs with their keys. No certificate suffices, because the CA that signed it may
/// be the stolen one that is being replaced.
async fn ca_next(
    State(context): ContextState,
    Extension(caller): Extension<Caller>,
) -> JsonResult<super::super::wire::WireAuthorities> {
    authorize(caller == Caller::ServerToken)?;
    rotation::next_authorities(&context).map(Json)
}

async fn ca_step(
    State(context): ContextState,
    Extension(caller): Extension<Caller>,
    bytes: Bytes,
) -> JsonResult<super::super::keys::CaRolloverStatus> {
    authorize(caller.can_administer())?;
    let step: rotation::CaStep = parse_body(&bytes)?;
    rotation::perform_stage(&context, step.stage).await.map(Json)
}

async fn keys_status(
    State(context): ContextState,
    Extension(caller): Extension<Caller>,
) -> JsonResult<KubernetesKeysStatus> {
    authorize(caller.can_administer())?;
    kubernetes_keys::status(&context).await.map(Json)
}

async fn loaded_keys(
    State(context): ContextState,
    Extension(caller): Extension<Caller>,
) -> JsonResult<ServerKeyStatus> {
    authorize(caller == Caller::Server)?;
    kubernetes_keys::own_status(&context).map(Json)
}

async fn encryption_key_step(
    State(context): ContextState,
    Extension(caller): Extension<Caller>,
    bytes: Bytes,
) -> JsonResult<()> {
    authorize(caller.can_administer())?;
    let step: rotation::CaStep = parse_body(&bytes)?;
    kubernetes_keys::rotate_encryption_key(&context, step.stage).await.map(Json)
}

async fn add_service_account_key(
    State(context): ContextState,
    Extension(caller): Extension<Caller>,
) -> JsonResult<()> {
    authorize(caller.can_administer())?;
    kubernetes_keys::add_service_account_key(&context).await.map(Json)
}

async fn look_up_service(
    State(context): ContextState,
    Extension(caller): Extension<Caller>,
    Query(lookup): Query<ServiceLookup>,
) -> JsonResult<Option<bool>> {
    authorize(caller.can_administer())?;
    Ok(Json(kubernetes_keys::components(&context)?.resolves(&lookup.service).await))
}
