//! The `wait_for` and `wait_for_connection` modules: wait for a port, a path or the host to become
//! available or unavailable.
//!
//! `wait_for_connection` sets `through_cuts`, which lets the wait continue while the host is
//! unreachable.

use k3sup_rs_cluster::protocol::Read;
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use crate::modules::coerce::CoercingDeserializer;
use crate::modules::files::edit::file_read;
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, Wait, WaitCondition, module_spec,
    no_reads, path_read,
};
use crate::pattern::{Pattern, RegexFlags};

/// The default timeout of one connection attempt, in seconds.
const CONNECT_SECONDS: u64 = 5;

pub(crate) static WAIT_FOR: ModuleSpec = module_spec(
    "wait_for",
    &[
        "host",
        "port",
        "path",
        "state",
        "timeout",
        "connect_timeout",
        "delay",
        "sleep",
        "msg",
        "search_regex",
        "exclude_hosts",
        "active_connection_states",
    ],
    &[],
    observe,
    plan,
);

pub(crate) static WAIT_FOR_CONNECTION: ModuleSpec = module_spec(
    "wait_for_connection",
    &["timeout", "connect_timeout", "delay", "sleep"],
    &[],
    no_reads,
    plan_wait_for_connection,
);

#[derive(Deserialize)]
struct Args {
    host: Option<String>,
    port: Option<u16>,
    path: Option<String>,
    state: Option<State>,
    timeout: Option<u64>,
    connect_timeout: Option<u64>,
    delay: Option<u64>,
    sleep: Option<u64>,
    msg: Option<String>,
    search_regex: Option<String>,
    #[serde(default)]
    exclude_hosts: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum State {
    Started,
    Present,
    Stopped,
    Absent,
    Drained,
}

impl State {
    fn as_str(self) -> &'static str {
        match self {
            Self::Started => "started",
            Self::Present => "present",
            Self::Stopped => "stopped",
            Self::Absent => "absent",
            Self::Drained => "drained",
        }
    }
}

fn observe(args: &Map<String, Json>) -> Vec<Read> {
    let args = Args::deserialize(CoercingDeserializer(args.clone().into()));
    let has_absolute_path =
        |args: &Args| args.path.as_ref().is_none_or(|path| path.starts_with('/'));
    let wait = args.ok().filter(has_absolute_path).and_then(|args| {
        let path = args.path.clone();
        wait(args, path).ok()
    });
    wait.into_iter()
        .filter(|wait| wait.until != WaitCondition::Elapsed)
        .map(|wait| wait.read)
        .collect()
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let mut plan = ModulePlan::default();
    let path = args.path.as_deref().map(|path| host_state.expand_path(input, path)).transpose()?;
    plan.set_result("state", args.state.unwrap_or(State::Started).as_str());
    plan.set_result("port", args.port);
    plan.set_result("path", path.clone());
    plan.set_result("search_regex", args.search_regex.clone());
    plan.set_result("match_groups", Json::Array(Vec::new()));
    plan.set_result("match_groupdict", Map::new());
    plan.set_result("elapsed", 0);
    let wait = wait(args, path)?;
    // Do not poll if the condition already holds.
    match host_state.peek(&wait.read).filter(|_| wait.delay_ms == 0) {
        Some(observed) if wait.until.check(observed).is_ok() => {
            plan.result.extend(wait.until.result_fields(observed));
        }
        _ => plan.wait = Some(wait),
    }
    Ok(plan)
}

/// Builds the wait for `args`. `path` is the expanded `path` argument.
fn wait(args: Args, path: Option<String>) -> Result<Wait, PlanError> {
    let state = args.state.unwrap_or(State::Started);
    let wanted = matches!(state, State::Started | State::Present);
    let seconds = args.timeout.unwrap_or(300);
    let host = args.host.unwrap_or_else(|| "127.0.0.1".to_owned());
    let probe_ms = args.connect_timeout.unwrap_or(CONNECT_SECONDS).clamp(1, seconds.max(1)) * 1000;
    let pattern = args.search_regex.filter(|_| wanted);
    if let Some(pattern) = &pattern {
        Pattern::new(pattern, RegexFlags::default()).map_err(PlanError::Failed)?;
    }
    let (read, until, description) = match (path, args.port, pattern) {
        (Some(_), Some(_), _) => return Err(PlanError::failed("specify either `port` or `path`")),
        (Some(path), None, Some(pattern)) => {
            let description = format!("`{pattern}` in {path}");
            (file_read(&path), WaitCondition::Matches { pattern }, description)
        }
        (Some(path), None, None) => {
            let description = if wanted { "to exist" } else { "to be removed" };
            (
                path_read(&path, false),
                WaitCondition::Present(wanted),
                format!("{path} {description}"),
            )
        }
        (None, Some(port), _) if state == State::Drained => {
            let table = if host.contains(':') { "/proc/net/tcp6" } else { "/proc/net/tcp" };
            let until = WaitCondition::Drained { port, except: args.exclude_hosts };
            (file_read(table), until, format!("the connections to port {port} to end"))
        }
        (None, Some(port), Some(pattern)) => {
            let description = format!("`{pattern}` from {host}:{port}");
            let read = Read::TcpText { host, port, timeout_ms: probe_ms };
            (read, WaitCondition::Matches { pattern }, description)
        }
        (None, Some(port), None) => {
            let description = if wanted { "to accept connections" } else { "to be closed" };
            let description = format!("{host}:{port} {description}");
            let read = Read::TcpProbe { host, port, timeout_ms: probe_ms };
            (read, WaitCondition::Reachable(wanted), description)
        }
        (None, None, _) => {
            (Read::Facts, WaitCondition::Elapsed, format!("{seconds} seconds to pass"))
        }
    };
    let interval_ms = args.sleep.unwrap_or(1) * 1000;
    Ok(Wait {
        delay_ms: args.delay.unwrap_or(0) * 1000,
        message: args.msg,
        ..Wait::new(description, read, until, seconds * 1000, interval_ms)
    })
}

#[derive(Deserialize)]
struct WaitForConnectionArgs {
    timeout: Option<u64>,
    delay: Option<u64>,
    sleep: Option<u64>,
}

fn plan_wait_for_connection(input: &ModuleInput, _: &HostState) -> Result<ModulePlan, PlanError> {
    let args: WaitForConnectionArgs = input.decode()?;
    let mut plan = ModulePlan::default();
    plan.set_result("elapsed", 0);
    let timeout_ms = args.timeout.unwrap_or(600) * 1000;
    let interval_ms = args.sleep.unwrap_or(1) * 1000;
    let read = Read::Space { path: "/".to_owned() };
    plan.wait = Some(Wait {
        delay_ms: args.delay.unwrap_or(0) * 1000,
        through_cuts: true,
        ..Wait::new("the host to respond", read, WaitCondition::Answered, timeout_ms, interval_ms)
    });
    Ok(plan)
}
