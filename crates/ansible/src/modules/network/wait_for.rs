//! The `wait_for` and `wait_for_connection` modules: wait for a port, a path or the host to become
//! available or unavailable.
//!
//! `wait_for_connection` sets `through_cuts`, which lets the wait continue while the host is
//! unreachable.

use std::net::IpAddr;

use k3sup_rs_protocol::Read;
use k3sup_rs_template::pattern::{Pattern, RegexFlags};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use crate::modules::coerce::CoercingDeserializer;
use crate::modules::files::edit::file_read;
use crate::modules::host_commands::{probe_command, query_command};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, Wait, WaitCondition, module_spec,
    no_reads,
};
use crate::modules::wait_condition::kernel_addresses;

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
    active_connection_states: Option<Vec<TcpState>>,
}

/// The state of an active connection, with its number in the kernel's tables.
#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
enum TcpState {
    Established = 1,
    SynSent,
    SynRecv,
    FinWait1,
    FinWait2,
    TimeWait,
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
        wait(&args, path, &HostState::default()).ok()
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
    let mut wait = wait(&args, path.clone(), host_state)?;
    if input.is_user_playbook() && wait.message.is_none() {
        wait.message = Some(timeout_message(&args, path.as_deref()));
    }
    if !matches!(wait.until, WaitCondition::Matches { .. }) {
        plan.warn_unused(input, &["search_regex"], "it needs a `port` or `path` that is to appear");
    }
    // A wait invalidates the host's observations, and a read does not. In a user's playbook, the
    // process that opens the port may have changed anything, so the invalidation is wanted.
    if !input.is_user_playbook() && wait.delay_ms == 0 && wait.until != WaitCondition::Elapsed {
        host_state.require_reads([wait.read.clone()].into_iter())?;
    }
    // Do not poll if the condition already holds.
    match host_state.peek(&wait.read).filter(|_| wait.delay_ms == 0) {
        Some(observed) if wait.until.check(observed).is_ok() => {
            plan.result.extend(wait.until.result_fields(observed));
        }
        _ => plan.wait = Some(wait),
    }
    Ok(plan)
}

impl Args {
    fn host(&self) -> &str {
        self.host.as_deref().unwrap_or("127.0.0.1")
    }
}

/// Returns Ansible's message for a timeout, on which `failed_when` conditions rely.
fn timeout_message(args: &Args, path: Option<&str>) -> String {
    let address = format!("{}:{}", args.host(), args.port.unwrap_or_default());
    let subject = match (args.state, path, &args.search_regex) {
        (Some(State::Drained), ..) => format!("{address} to drain"),
        (Some(State::Stopped | State::Absent), Some(path), _) => format!("{path} to be absent."),
        (Some(State::Stopped | State::Absent), None, _) => format!("{address} to stop."),
        (_, _, Some(pattern)) => format!("search string {pattern} in {}", path.unwrap_or(&address)),
        (_, Some(path), None) => format!("file {path}"),
        (_, None, None) => address,
    };
    format!("Timeout when waiting for {subject}")
}

/// Builds the wait for `args`. `path` is the expanded `path` argument.
fn wait(args: &Args, path: Option<String>, host_state: &HostState) -> Result<Wait, PlanError> {
    let state = args.state.unwrap_or(State::Started);
    if state == State::Drained && args.port.is_none() {
        return Err(PlanError::failed("`state: drained` requires `port`"));
    }
    if state != State::Drained && !args.exclude_hosts.is_empty() {
        return Err(PlanError::failed("`exclude_hosts` requires `state: drained`"));
    }
    let wanted = matches!(state, State::Started | State::Present);
    let (seconds, delay) = (args.timeout.unwrap_or(300), args.delay.unwrap_or(0));
    let host = args.host().to_owned();
    let probe_ms = args.connect_timeout.unwrap_or(CONNECT_SECONDS).clamp(1, seconds.max(1)) * 1000;
    let pattern = args.search_regex.clone().filter(|_| wanted);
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
            let description =
                format!("{path} {}", if wanted { "to exist" } else { "to be removed" });
            let read = Read::Path { path, follow: true, hash: false };
            (read, WaitCondition::Present(wanted), description)
        }
        (None, Some(port), _) if state == State::Drained => {
            let mut except = Vec::new();
            for host in &args.exclude_hosts {
                except.extend(resolve(host_state, host)?.iter().map(IpAddr::to_string));
            }
            let until = WaitCondition::Drained { port, except };
            let description = format!("the connections to port {port} to end");
            (connections_read(host_state, args, port)?, until, description)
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
    // The delay counts towards the timeout, unless the task only sleeps.
    let seconds =
        if until == WaitCondition::Elapsed { seconds } else { seconds.saturating_sub(delay) };
    Ok(Wait {
        delay_ms: delay * 1000,
        message: args.msg.clone(),
        ..Wait::new(description, read, until, seconds * 1000, interval_ms(args.sleep))
    })
}

/// Returns the time between polls. It is never 0, which would mean a single poll.
fn interval_ms(sleep: Option<u64>) -> u64 {
    (sleep.unwrap_or(1) * 1000).max(50)
}

/// Returns the addresses of `name`, as the host resolves it.
fn resolve(host_state: &HostState, name: &str) -> Result<Vec<IpAddr>, PlanError> {
    if let Ok(address) = name.parse() {
        return Ok(vec![address]);
    }
    let Some(entries) = host_state.command_stdout(&["getent", "ahosts", name])? else {
        return Err(PlanError::failed(format!("cannot resolve `{name}`")));
    };
    Ok(entries.lines().filter_map(|line| line.split_whitespace().next()?.parse().ok()).collect())
}

/// Returns the read that lists the active connections to `port` of the local address `host`.
fn connections_read(host_state: &HostState, args: &Args, port: u16) -> Result<Read, PlanError> {
    let addresses = resolve(host_state, args.host())?;
    let addresses = if addresses.iter().any(IpAddr::is_unspecified) {
        "[0-9A-F]+".to_owned()
    } else {
        addresses.into_iter().flat_map(kernel_addresses).collect::<Vec<_>>().join("|")
    };
    let states = args.active_connection_states.as_ref().map_or_else(
        || "0[1-6]".to_owned(),
        |states| {
            states.iter().map(|state| format!("{:02}", *state as u8)).collect::<Vec<_>>().join("|")
        },
    );
    let pattern = format!(": ({addresses}):{port:04X} [0-9A-F:]+ ({states}) ");
    Ok(query_command(&["grep", "-hsE", &pattern, "/proc/net/tcp", "/proc/net/tcp6"]))
}

#[derive(Deserialize)]
struct WaitForConnectionArgs {
    connect_timeout: Option<u64>,
    timeout: Option<u64>,
    delay: Option<u64>,
    sleep: Option<u64>,
}

fn plan_wait_for_connection(input: &ModuleInput, _: &HostState) -> Result<ModulePlan, PlanError> {
    let args: WaitForConnectionArgs = input.decode()?;
    let mut plan = ModulePlan::default();
    plan.set_result("elapsed", 0);
    let timeout_ms = args.timeout.unwrap_or(600) * 1000;
    let interval_ms = interval_ms(args.sleep);
    let read = match args.connect_timeout {
        Some(seconds) => probe_command("true", Some(seconds)),
        None => Read::Space { path: "/".to_owned() },
    };
    plan.wait = Some(Wait {
        delay_ms: args.delay.unwrap_or(0) * 1000,
        through_cuts: true,
        ..Wait::new("the host to respond", read, WaitCondition::Answered, timeout_ms, interval_ms)
    });
    Ok(plan)
}
