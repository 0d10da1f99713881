//! Endpoint commands: `endpoint health|status|hashkv`.

use std::time::{Duration, Instant};

use clap::Subcommand;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_store::rpc::errors::ApiError;
use k3sup_rs_store::rpc::pb::etcdserverpb::{
    HashKvRequest, HashKvResponse, MemberListRequest, RangeRequest, StatusRequest, StatusResponse,
};
use serde_json::{Value as Json, json};

use super::connection::Connection;
use super::printer::{Fields, PrintableResponse, ResponsePrinter, Table};
use super::responses::{header, omit_empty};
use crate::output;

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Check that each endpoint can serve a linearizable read
    Health {
        /// Use all endpoints from the cluster's member list
        #[arg(long)]
        cluster: bool,
    },
    /// Print the status of each endpoint
    Status {
        /// Use all endpoints from the cluster's member list
        #[arg(long)]
        cluster: bool,
    },
    /// Print the hash of the key-value store on each endpoint
    Hashkv {
        /// Use all endpoints from the cluster's member list
        #[arg(long)]
        cluster: bool,
        /// Compute the hash at this revision
        #[arg(long, default_value_t = 0, value_name = "N")]
        rev: i64,
    },
}

pub(super) async fn run(
    connection: &Connection,
    printer: ResponsePrinter,
    command: Command,
) -> Result<(), Failure> {
    match command {
        Command::Health { cluster } => {
            health(&per_endpoint(connection, cluster).await?, printer).await
        }
        Command::Status { cluster } => {
            status(&per_endpoint(connection, cluster).await?, printer).await
        }
        Command::Hashkv { cluster, rev } => {
            hash(&per_endpoint(connection, cluster).await?, printer, rev).await
        }
    }
}

/// Returns one connection per endpoint, or per cluster member if `cluster` is set.
async fn per_endpoint(connection: &Connection, cluster: bool) -> Result<Vec<Connection>, Failure> {
    let mut endpoints = connection.endpoints().to_vec();
    if cluster {
        let mut client = connection.client()?;
        let request = MemberListRequest { linearizable: false };
        let response = connection.request(client.cluster.member_list(request)).await?;
        endpoints = response.members.into_iter().flat_map(|member| member.client_ur_ls).collect();
    }
    Ok(endpoints.into_iter().map(|endpoint| connection.with_endpoints(vec![endpoint])).collect())
}

fn endpoint_name(connection: &Connection) -> &str {
    connection.endpoints().first().map_or("", String::as_str)
}

/// The result of one endpoint's health check.
struct Health<'a> {
    endpoint: &'a str,
    took: Duration,
    error: Option<String>,
}

impl PrintableResponse for Vec<Health<'_>> {
    fn json(&self) -> Json {
        let row = |health: &Health<'_>| {
            let took = format!("{:?}", health.took);
            let mut row = json!({ "endpoint": health.endpoint,
                "health": health.error.is_none(), "took": took });
            if let (Some(fields), Some(error)) = (row.as_object_mut(), &health.error) {
                fields.insert("error".to_owned(), error.clone().into());
            }
            row
        };
        Json::Array(self.iter().map(row).collect())
    }

    fn fields(&self, fields: &mut Fields) {
        for health in self {
            fields.quoted("Endpoint", health.endpoint);
            fields.plain("Health", health.error.is_none());
            fields.plain("Took", format_args!("{:?}", health.took));
            fields.plain("Error", health.error.as_deref().unwrap_or_default());
            fields.end();
        }
    }

    fn table(&self) -> Option<Table> {
        let row = |health: &Health<'_>| {
            vec![
                health.endpoint.to_owned(),
                health.error.is_none().to_string(),
                format!("{:?}", health.took),
                health.error.clone().unwrap_or_default(),
            ]
        };
        Some((vec!["ENDPOINT", "HEALTH", "TOOK", "ERROR"], self.iter().map(row).collect()))
    }
}

async fn health(connections: &[Connection], printer: ResponsePrinter) -> Result<(), Failure> {
    let checks = connections.iter().map(async |connection| {
        let started_at = Instant::now();
        let request = RangeRequest { key: "health".into(), ..RangeRequest::default() };
        let result = match connection.client() {
            Ok(mut client) => connection.request(client.kv.range(request)).await.map(drop),
            Err(failure) => Err(failure),
        };
        let error = result.err().map(|failure| failure.message);
        // "Permission denied" also requires consensus, so the endpoint is healthy.
        let error = error.filter(|error| error != ApiError::PERMISSION_DENIED.text());
        Health { endpoint: endpoint_name(connection), took: started_at.elapsed(), error }
    });
    let checks = futures::future::join_all(checks).await;
    if !printer.print_structured(&checks)? {
        for Health { endpoint, took, error } in &checks {
            output::line(&match error {
                None => format!(
                    "{endpoint} is healthy: successfully committed proposal: took = {took:?}"
                ),
                Some(error) => {
                    format!("{endpoint} is unhealthy: failed to commit proposal: {error}")
                }
            })?;
        }
    }
    if checks.iter().all(|health| health.error.is_none()) {
        return Ok(());
    }
    Err(Failure::new(ExitCode::Error, "unhealthy cluster"))
}

async fn status(connections: &[Connection], printer: ResponsePrinter) -> Result<(), Failure> {
    let requests = connections.iter().map(async |connection| {
        let mut client = connection.client()?;
        let response = connection.request(client.maintenance.status(StatusRequest {})).await;
        response.map(|status| (endpoint_name(connection), status))
    });
    let mut statuses = Vec::new();
    let mut failures = Vec::new();
    for (connection, response) in connections.iter().zip(futures::future::join_all(requests).await)
    {
        match response {
            Ok(status) => statuses.push(status),
            Err(failure) => {
                failures.push(format!("{}: {}", endpoint_name(connection), failure.message));
            }
        }
    }
    printer.print_rows(&Statuses(&statuses))?;
    if failures.is_empty() {
        Ok(())
    } else {
        Err(Failure::new(ExitCode::Error, failures.join("\n")))
    }
}

async fn hash(
    connections: &[Connection],
    printer: ResponsePrinter,
    revision: i64,
) -> Result<(), Failure> {
    for connection in connections {
        let mut client = connection.client()?;
        let request = HashKvRequest { revision };
        let response = connection.request(client.maintenance.hash_kv(request)).await?;
        printer.print_rows(&Hash { endpoint: endpoint_name(connection), response })?;
    }
    Ok(())
}

/// The status response of each endpoint.
struct Statuses<'a>(&'a [(&'a str, StatusResponse)]);

fn status_row((endpoint, status): &(&str, StatusResponse)) -> Vec<String> {
    let id = status.header.map_or(0, |header| header.member_id);
    vec![
        (*endpoint).to_owned(),
        format!("{id:x}"),
        status.version.clone(),
        format_size(status.db_size),
        (status.leader == id).to_string(),
        status.is_learner.to_string(),
        status.raft_term.to_string(),
        status.raft_index.to_string(),
        status.raft_applied_index.to_string(),
        status.errors.join(", "),
    ]
}

/// Formats a size in decimal units, as etcdctl does.
#[expect(clippy::cast_precision_loss, reason = "two digits are shown")]
pub(super) fn format_size(bytes: i64) -> String {
    let mut value = bytes as f64;
    for unit in ["B", "kB", "MB", "GB"] {
        if value < 1000.0 {
            return if value < 10.0 && unit != "B" {
                format!("{value:.1} {unit}")
            } else {
                format!("{value:.0} {unit}")
            };
        }
        value /= 1000.0;
    }
    format!("{value:.1} TB")
}

impl PrintableResponse for Statuses<'_> {
    fn json(&self) -> Json {
        let row = |(endpoint, status): &(&str, StatusResponse)| {
            json!({ "Endpoint": endpoint, "Status": omit_empty(json!({
                "header": header(status.header.as_ref()),
                "version": status.version,
                "dbSize": status.db_size,
                "leader": status.leader,
                "raftIndex": status.raft_index,
                "raftTerm": status.raft_term,
                "raftAppliedIndex": status.raft_applied_index,
                "errors": status.errors,
                "dbSizeInUse": status.db_size_in_use,
                "isLearner": status.is_learner,
            })) })
        };
        Json::Array(self.0.iter().map(row).collect())
    }

    fn fields(&self, fields: &mut Fields) {
        for (endpoint, status) in self.0 {
            fields.header(status.header.as_ref());
            fields.quoted("Version", &status.version);
            fields.plain("DBSize", status.db_size);
            fields.plain("Leader", status.leader);
            fields.plain("IsLearner", status.is_learner);
            fields.plain("RaftIndex", status.raft_index);
            fields.plain("RaftTerm", status.raft_term);
            fields.plain("RaftAppliedIndex", status.raft_applied_index);
            fields.plain("Errors", format_args!("[{}]", status.errors.join(" ")));
            fields.quoted("Endpoint", endpoint);
            fields.end();
        }
    }

    fn table(&self) -> Option<Table> {
        let head = vec![
            "ENDPOINT",
            "ID",
            "VERSION",
            "DB SIZE",
            "IS LEADER",
            "IS LEARNER",
            "RAFT TERM",
            "RAFT INDEX",
            "RAFT APPLIED INDEX",
            "ERRORS",
        ];
        Some((head, self.0.iter().map(status_row).collect()))
    }
}

/// The hash of one endpoint.
struct Hash<'a> {
    endpoint: &'a str,
    response: HashKvResponse,
}

impl PrintableResponse for Hash<'_> {
    fn json(&self) -> Json {
        json!([{ "Endpoint": self.endpoint, "HashKV": omit_empty(json!({
            "header": header(self.response.header.as_ref()),
            "hash": self.response.hash,
            "compact_revision": self.response.compact_revision,
        })) }])
    }

    fn fields(&self, fields: &mut Fields) {
        fields.header(self.response.header.as_ref());
        fields.quoted("Endpoint", self.endpoint);
        fields.plain("Hash", self.response.hash);
        fields.end();
    }

    fn table(&self) -> Option<Table> {
        let row = vec![self.endpoint.to_owned(), self.response.hash.to_string()];
        Some((vec!["ENDPOINT", "HASH"], vec![row]))
    }
}
