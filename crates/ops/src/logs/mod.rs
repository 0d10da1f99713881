//! Reads the logs of nodes and load balancers, merged by time and with secrets masked.
//!
//! It changes nothing and takes no lock, so it works during any other operation.

mod host_reader;
mod merge;
mod secrets;
mod selection;

use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use host_reader::HostReader;
use k3sup_rs_core::error::{ExitCode, Failure};
pub(crate) use secrets::KnownSecrets;
use serde::Serialize;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::{Context, failures};

/// The default of [`LogsRequest::lines`].
pub const LINES_DEFAULT: usize = 1000;

/// The interval at which hosts are asked for new lines. No host delays the others for longer.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);

/// The selection of lines.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LogsRequest {
    /// The host pattern.
    pub pattern: String,
    /// The components; all if empty.
    pub components: Vec<String>,
    /// The maximum age of a line, by its host's clock.
    pub since: Option<Duration>,
    /// The maximum number of existing lines, of all hosts together.
    pub lines: usize,
    /// Whether to continue with new lines until the future is dropped.
    pub follow: bool,
}

impl Default for LogsRequest {
    fn default() -> Self {
        let pattern = "all".to_owned();
        Self { pattern, components: Vec::new(), since: None, lines: LINES_DEFAULT, follow: false }
    }
}

/// A line of a host's log. Its text comes from the host, so escape it for a terminal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct LogEntry {
    /// The time by the host's clock, in RFC 3339 format and UTC.
    pub time: String,
    /// The host's name in the inventory.
    pub host: String,
    /// The component that the line is from or about.
    pub component: String,
    /// The text, with secrets masked.
    pub message: String,
}

/// Passes the selected lines to `output` in batches, oldest first. Omissions are reported to the
/// observer as warnings.
///
/// # Errors
/// Fails if the request is invalid or `output` fails. Hosts that cannot be read cause a failure
/// after the lines of the others. When following, they are tried again instead.
pub async fn logs(
    context: &Context,
    request: &LogsRequest,
    output: &mut dyn FnMut(&[LogEntry]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let inventory = context.inventory()?;
    let hosts = selection::select_hosts(context, &inventory, request)?;
    let connector = context.connector(&inventory)?;
    let secrets = KnownSecrets::on_control_node(&inventory);
    let job = LogsJob { context, request, inventory: &inventory, connector, secrets };
    let mut readers = join_all(hosts.into_iter().map(|it| HostReader::new(&job, it).read())).await;

    let mut entries = take_entries(&mut readers);
    let omitted = entries.drain(..entries.len().saturating_sub(request.lines)).count();
    job.secrets.mask(entries.iter_mut().map(|entry| &mut entry.message));
    output(&entries)?;
    if omitted > 0 && request.lines > 0 {
        context.warning(&format!(
            "note: only the last {} lines are shown; raise --lines to see earlier ones",
            request.lines
        ));
    }
    if request.follow && readers.iter().any(HostReader::can_continue) {
        readers.retain(HostReader::can_continue);
        return follow(&job, readers, output).await;
    }
    let errors: Vec<Failure> = readers.into_iter().filter_map(HostReader::into_failure).collect();
    if errors.is_empty() {
        if entries.is_empty() && omitted == 0 {
            context.warning("note: the logs have no matching lines");
        }
        return Ok(());
    }
    let is_unreachable = errors.iter().any(|error| error.code == ExitCode::Unreachable);
    let code = if is_unreachable { ExitCode::Unreachable } else { ExitCode::HostFailed };
    Err(failures::combined(code, "cannot read the logs of these hosts", &errors))
}

/// The state that the readers of all hosts share.
struct LogsJob<'a> {
    context: &'a Context,
    request: &'a LogsRequest,
    inventory: &'a k3sup_rs_inventory::Inventory,
    connector: k3sup_rs_runner::reach::InventoryConnector,
    secrets: KnownSecrets<'a>,
}

async fn follow(
    job: &LogsJob<'_>,
    mut idle: Vec<HostReader<'_>>,
    output: &mut dyn FnMut(&[LogEntry]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut reading = FuturesUnordered::new();
    loop {
        let deadline = Instant::now() + FOLLOW_INTERVAL;
        reading.extend(idle.drain(..).filter(HostReader::can_continue).map(HostReader::read));
        if reading.is_empty() {
            return Err(Failure::new(ExitCode::Unreachable, "no host is left to follow"));
        }
        while let Ok(Some(reader)) = timeout_at(deadline, reading.next()).await {
            idle.push(reader);
        }
        let mut entries = take_entries(&mut idle);
        job.secrets.mask(entries.iter_mut().map(|entry| &mut entry.message));
        output(&entries)?;
        sleep_until(deadline).await;
    }
}

fn take_entries(readers: &mut [HostReader<'_>]) -> Vec<LogEntry> {
    merge::merge(readers.iter_mut().flat_map(HostReader::take_logs).collect())
}
