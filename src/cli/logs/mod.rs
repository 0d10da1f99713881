//! `k3sup-rs logs`: prints the logs of the nodes and load balancers, merged by time.

use std::time::Duration;

use k3sup_rs_core::error::Failure;
use k3sup_rs_node::node::host::stop_signal;
use k3sup_rs_ops::logs::{LINES_DEFAULT, LogEntry, LogsRequest, logs};
use k3sup_rs_terminal::escape::printable;

use super::output::{self, Format};
use super::target::Target;

/// Arguments of `logs`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs logs --since 10m                          all hosts, merged by time
  k3sup-rs logs servers --component kube-apiserver   one component of a group
  k3sup-rs logs agent1 -f                            keep printing, across restarts and reboots

Times are in UTC, and secrets are masked. Exits with 4 if a host is unreachable, after printing
the lines of the others.")]
pub(super) struct Args {
    /// Host pattern: names, groups or globs; `:` adds, `:!` excludes, `:&` intersects
    #[arg(default_value = "all")]
    pattern: String,
    /// Show only this component, such as node, kube-apiserver, kubelet, containerd or haproxy; may
    /// be repeated
    #[arg(long, short, value_name = "NAME", value_delimiter = ',')]
    component: Vec<String>,
    /// Show only lines newer than this, such as 90s, 10m or 2d
    #[arg(long, value_name = "DURATION", value_parser = age)]
    since: Option<Duration>,
    /// Show at most this many existing lines, of all hosts together
    #[arg(long, short = 'n', alias = "tail", value_name = "COUNT", default_value_t = LINES_DEFAULT)]
    lines: usize,
    /// Keep printing new lines until interrupted
    #[arg(long, short)]
    follow: bool,
    /// Output format; JSON has one object per line
    #[arg(long, short, value_enum, default_value_t)]
    output: Format,
    #[command(flatten)]
    target: Target,
}

fn age(text: &str) -> Result<Duration, &'static str> {
    humantime::parse_duration(text).map_err(|_| "expected a duration, such as 90s, 10m or 2d")
}

/// Prints the selected lines.
pub(super) async fn run(args: Args) -> Result<(), Failure> {
    let context = args.target.context(args.output);
    let mut request = LogsRequest::default();
    (request.pattern, request.components) = (args.pattern, args.component);
    (request.since, request.lines, request.follow) = (args.since, args.lines, args.follow);
    let mut width = 0;
    let mut print = |entries: &[LogEntry]| {
        width = entries.iter().map(|entry| entry.host.len()).fold(width, usize::max);
        entries.iter().try_for_each(|entry| output::line(&render(entry, args.output, width)))?;
        if request.follow { output::stop_if_unread() } else { Ok(()) }
    };
    tokio::select! {
        result = logs(&context, &request, &mut print) => result,
        () = stop_signal(), if request.follow => Ok(()),
    }
}

fn render(entry: &LogEntry, format: Format, host_width: usize) -> String {
    let LogEntry { time, host, component, message, .. } = entry;
    let line = match format {
        Format::Json => serde_json::to_string(entry).unwrap_or_default(),
        Format::Text => format!("{time} {host:host_width$} {component}: {message}"),
    };
    // A host may neither set colours nor begin a line that appears to come from another host.
    printable(&line, false).replace('\n', "\\n")
}
