//! A server's background tasks: writing a new cluster's settings, publishing a new agent token,
//! registering its own node, and writing heartbeats.

use std::sync::Arc;
use std::time::Duration;

use k3sup_rs_core::secret::Secret;
use k3sup_rs_store::store::state::State;
use tokio_util::sync::CancellationToken;

use super::config::ServerConfig;
use super::context::{HEARTBEAT_INTERVAL, ServerContext};
use super::records::{ClusterSettingsRecord, NodeRecord, unix_now};
use super::{agent_token, host, secrets};

/// The delay before a write is retried.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The interval at which memory is released that no command has released.
const TRIM_INTERVAL: Duration = Duration::from_secs(1);

/// The number of changes trimmed per step. Commands can run between steps.
const TRIM_STEP: usize = 1000;

/// Maintains the server's own records until `stop` is cancelled.
pub async fn run_background_tasks(
    context: Arc<ServerContext>,
    config: ServerConfig,
    settings: Option<ClusterSettingsRecord>,
    password: Secret,
    stop: CancellationToken,
) {
    let startup_and_heartbeats = async {
        retry_until_ok("settings", || write_initial_settings(&context, settings.as_ref())).await;
        retry_until_ok("the agent token", || agent_token::sync_agent_token(&context, &config))
            .await;
        retry_until_ok("registration", || register(&context, &config, &password)).await;
        run_heartbeats(&context).await;
    };
    tokio::select! {
        () = startup_and_heartbeats => {}
        () = trim(&context.state) => {}
        () = stop.cancelled() => {}
    }
}

/// Retries a write until it succeeds, logging only every twentieth failure.
async fn retry_until_ok<F>(description: &str, mut attempt: impl FnMut() -> F)
where
    F: Future<Output = Result<(), String>>,
{
    let mut tries = 0_u32;
    while let Err(error) = attempt().await {
        if tries.is_multiple_of(20) {
            tracing::info!("cannot write {description} to the store yet: {error}");
        }
        tries = tries.wrapping_add(1);
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

async fn write_initial_settings(
    context: &ServerContext,
    settings: Option<&ClusterSettingsRecord>,
) -> Result<(), String> {
    match settings {
        Some(settings) => {
            context.records.init_settings(settings).await.map_err(|error| error.to_string())
        }
        None => Ok(()),
    }
}

/// Writes the node's current record.
async fn register(
    context: &ServerContext,
    config: &ServerConfig,
    password: &Secret,
) -> Result<(), String> {
    context.consensus.read_barrier().await.map_err(|error| error.to_string())?;
    let id = context.identity.member_id;
    let existing = context.records.node(&config.node.name);
    let matching = existing.clone().filter(|node| secrets::matches(&node.password, password));
    let password = match matching {
        Some(node) => node.password,
        None => secrets::hash(password).map_err(|error| error.to_string())?,
    };
    let info = host::node_info(&config.node);
    let node = NodeRecord {
        member_id: format!("{id:x}"),
        supervisor_url: config.supervisor_url(),
        password,
        version: info.version,
        internal_ip: info.internal_ip,
        created_unix_s: existing.as_ref().map_or_else(unix_now, |node| node.created_unix_s),
        os_image: info.os_image,
        kernel: info.kernel,
        labels: info.labels,
        taints: info.taints,
    };
    // Write the first heartbeat before the record, so that a visible node is always ready. The
    // write replaces this server's pre-restart heartbeats, so merge those first.
    context.load_heartbeats();
    context.write_heartbeats().await.map_err(|error| error.to_string())?;
    if existing.as_ref() == Some(&node) {
        return Ok(());
    }
    let written = context.records.put_node(&config.node.name, &node, existing.as_ref()).await;
    written.map_err(|error| error.to_string())
}

/// Incrementally releases the memory of compacted versions. Applying commands also does this, but
/// few commands may follow a compaction.
async fn trim(state: &State) {
    loop {
        tokio::time::sleep(TRIM_INTERVAL).await;
        while state.trim(TRIM_STEP) {
            tokio::task::yield_now().await;
        }
    }
}

async fn run_heartbeats(context: &ServerContext) {
    loop {
        tokio::time::sleep(HEARTBEAT_INTERVAL).await;
        if let Err(error) = context.write_heartbeats().await {
            tracing::debug!(%error, "cannot write heartbeats");
        }
    }
}
