//! The plain HTTP endpoints for health, readiness, version and metrics, with etcd's paths, bodies
//! and status codes (etcd `server/etcdserver/api/etcdhttp`).

use std::fmt::Write;
use std::time::Duration;

use axum::extract::{RawQuery, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, any, get};
use axum::{Json, Router};
use serde_json::json;

use super::ETCD_API_VERSION;
use super::downgrade::cluster_version;
use super::errors::ApiError;
use super::member::Member;
use crate::store::types::{AlarmKind, KeyRange, RangeQuery};

/// Returns the HTTP routes of a member.
pub(crate) fn router(member: Member) -> Router {
    monitoring_router(member)
}

/// Returns the monitoring routes, which expose no stored data.
pub(crate) fn monitoring_router(member: Member) -> Router {
    let router = Router::new()
        .route("/health", get_only(get(health)))
        .route("/version", get_only(get(version)))
        .route("/metrics", any(metrics))
        .fallback(async || (StatusCode::NOT_FOUND, "404 page not found\n"));
    add_probe_routes(add_probe_routes(router, "livez", &LIVEZ), "readyz", &READYZ)
        .with_state(member)
}

/// Rejects every method except GET, including HEAD, as etcd does.
fn get_only(get: MethodRouter<Member>) -> MethodRouter<Member> {
    let method_not_allowed = async || {
        let headers = [(header::ALLOW, "GET"), (header::X_CONTENT_TYPE_OPTIONS, "nosniff")];
        (StatusCode::METHOD_NOT_ALLOWED, headers, "Method Not Allowed\n")
    };
    get.head(method_not_allowed).fallback(method_not_allowed)
}

/// Adds a route that runs all checks, and one route below it for each check.
fn add_probe_routes(
    router: Router<Member>,
    endpoint: &'static str,
    available_checks: &'static [HealthCheck],
) -> Router<Member> {
    let combined_route = get(async move |State(member): State<Member>, RawQuery(query)| {
        checks(&member, endpoint, available_checks, query).await
    });
    available_checks.iter().fold(
        router.route(&format!("/{endpoint}"), get_only(combined_route)),
        |router, check| {
            let single_route =
                get(async move |State(member): State<Member>, RawQuery(query): RawQuery| {
                    run(&member, endpoint, &[*check], query.as_deref()).await
                });
            router.route(&format!("/{endpoint}/{}", check.name()), get_only(single_route))
        },
    )
}

/// An individual health check.
#[derive(Clone, Copy, PartialEq, Eq)]
enum HealthCheck {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

const LIVEZ: [HealthCheck; 1] = [HealthCheck::SerializableRead];
const READYZ: [HealthCheck; 4] = [
    HealthCheck::DataCorruption,
    HealthCheck::SerializableRead,
    HealthCheck::LinearizableRead,
    HealthCheck::NonLearner,
];

impl HealthCheck {
    fn name(self) -> &'static str {
        match self {
            Self::DataCorruption => "data_corruption",
            Self::SerializableRead => "serializable_read",
            Self::LinearizableRead => "linearizable_read",
            Self::NonLearner => "non_learner",
        }
    }

    async fn run(self, member: &Member) -> Result<(), String> {
        match self {
            Self::DataCorruption => {
                let alarms = member.state.alarms();
                if alarms.iter().any(|(_, kind)| *kind == AlarmKind::Corrupt) {
                    return Err("alarm activated: CORRUPT".to_owned());
                }
                Ok(())
            }
            Self::SerializableRead => read(member, true).await,
            Self::LinearizableRead => read(member, false).await,
            Self::NonLearner if member.status.borrow().is_learner() => {
                Err("not supported for learner".to_owned())
            }
            Self::NonLearner => Ok(()),
        }
    }
}

/// Reads a dummy key as a client would. If `serializable` is `true`, the read uses only local
/// state; otherwise it first waits for a linearizable read barrier, and gives up after etcd's
/// request timeout.
async fn read(member: &Member, serializable: bool) -> Result<(), String> {
    let error_text = |error: ApiError| error.text().to_owned();
    if !serializable {
        let request_timeout = Duration::from_secs(5) + 2 * member.settings.election_timeout;
        let barrier = tokio::time::timeout(request_timeout, member.barrier());
        barrier.await.map_err(|_| error_text(ApiError::TIMEOUT))?.map_err(error_text)?;
    }
    let range = KeyRange { key: "\0".into(), end: bytes::Bytes::new() };
    let query = RangeQuery { range, limit: 1, keys_only: true, ..RangeQuery::default() };
    member.state.range(&query).map_err(|error| error_text(error.into()))?;
    Ok(())
}

/// Returns the values of a query parameter. The names and values used here never need
/// percent-encoding.
fn parameter<'a>(query: Option<&'a str>, name: &'a str) -> impl Iterator<Item = &'a str> {
    let pairs = query.unwrap_or("").split('&');
    pairs.filter_map(move |pair| {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        (key == name).then_some(value)
    })
}

async fn health(State(member): State<Member>, RawQuery(query): RawQuery) -> Response {
    let query = query.as_deref();
    let serializable = parameter(query, "serializable").next() == Some("true");
    let excluded = |kind| match kind {
        AlarmKind::NoSpace => parameter(query, "exclude").any(|name| name == "NOSPACE"),
        AlarmKind::Corrupt => parameter(query, "exclude").any(|name| name == "CORRUPT"),
    };
    let alarms = member.state.alarms();
    let reason = match alarms.into_iter().find(|(_, kind)| !excluded(*kind)) {
        Some((_, AlarmKind::NoSpace)) => Err("ALARM NOSPACE".to_owned()),
        Some((_, AlarmKind::Corrupt)) => Err("ALARM CORRUPT".to_owned()),
        None if !serializable && member.status.borrow().leader.is_none() => {
            Err("RAFT NO LEADER".to_owned())
        }
        None => read(&member, serializable).await.map_err(|error| format!("RANGE ERROR:{error}")),
    };
    match reason {
        Ok(()) => {
            member.metrics.health_success.inc();
            // etcd sets no content type for this body, so Go reports plain text.
            let body = json!({ "health": "true", "reason": "" }).to_string();
            ([(header::CONTENT_TYPE, "text/plain; charset=utf-8")], body).into_response()
        }
        Err(reason) => {
            member.metrics.health_failures.inc();
            unavailable_response(json!({ "health": "false", "reason": reason }).to_string())
        }
    }
}

/// Builds a 503 response with one line of text, like Go's `http.Error`.
fn unavailable_response(body: String) -> Response {
    let headers = [
        (header::CONTENT_TYPE, "text/plain; charset=utf-8"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (StatusCode::SERVICE_UNAVAILABLE, headers, body + "\n").into_response()
}

/// Runs all checks except those named in `?exclude=`.
async fn checks(
    member: &Member,
    endpoint: &str,
    available_checks: &[HealthCheck],
    query: Option<String>,
) -> Response {
    let query = query.as_deref();
    let excluded =
        |check: &HealthCheck| parameter(query, "exclude").any(|name| name == check.name());
    let chosen: Vec<HealthCheck> =
        available_checks.iter().copied().filter(|check| !excluded(check)).collect();
    run(member, endpoint, &chosen, query).await
}

async fn run(
    member: &Member,
    endpoint: &str,
    checks: &[HealthCheck],
    query: Option<&str>,
) -> Response {
    let mut lines = String::new();
    let mut healthy = true;
    for check in checks {
        let result = check.run(member).await;
        member.metrics.checks.record(endpoint, check.name(), result.is_ok());
        // Writing to a string cannot fail.
        let _ = match result {
            Ok(()) => writeln!(lines, "[+]{} ok", check.name()),
            Err(reason) => {
                healthy = false;
                writeln!(lines, "[-]{} failed: {reason}", check.name())
            }
        };
    }
    if !healthy {
        return unavailable_response(lines);
    }
    if parameter(query, "verbose").next().is_none() {
        lines.clear();
    }
    lines.push_str("ok\n");
    let headers = [
        (header::CONTENT_TYPE, "text/plain; charset=utf-8"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (headers, lines).into_response()
}

async fn version() -> Response {
    Json(json!({ "etcdserver": ETCD_API_VERSION, "etcdcluster": cluster_version(), "storage": cluster_version() }))
        .into_response()
}

async fn metrics(State(member): State<Member>) -> Response {
    member.metrics_response()
}

impl Member {
    /// Returns the response to a request for `/metrics`.
    pub fn metrics_response(&self) -> Response {
        let content_type = (header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8");
        match self.metrics.render(self) {
            Ok(text) => ([content_type], text).into_response(),
            Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")).into_response(),
        }
    }
}
