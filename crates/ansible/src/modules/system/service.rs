//! The `service`, `systemd` and `systemd_service` modules: manage the state of a service.

use k3sup_rs_protocol::{Change, Read, ServiceAction, ServiceFacts};
use serde::Deserialize;
use serde_json::{Map, Value as Json, json};

use crate::modules::args::text;
use crate::modules::host_commands::{query_command, run, text as text_of};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec,
};

/// The default `timeout` for starting a service, in seconds. Joining a cluster with a lot of data
/// takes minutes.
const TIMEOUT_SECONDS_DEFAULT: u64 = 300;

/// Runs `systemctl --user`. After `sudo`, no variable names the user's runtime directory.
const USER_SCRIPT: &str =
    r#"XDG_RUNTIME_DIR=${XDG_RUNTIME_DIR:-/run/user/$(id -u)} exec systemctl --user "$@""#;

/// Lists the arguments of `systemd`, and the given ones.
macro_rules! systemd_keys {
    ($($key:literal),*) => {
        &["name", "service", "unit", "state", "enabled", "daemon_reload", "daemon-reload",
          "daemon_reexec", "daemon-reexec", "masked", "force", "no_block", "scope", "timeout",
          $($key),*]
    };
}

/// The arguments of `service` that apply only to init scripts.
const INIT_SCRIPT_KEYS: [&str; 5] = ["sleep", "pattern", "runlevel", "arguments", "args"];

const REQUIRED: &[&str] =
    &["name|service|unit|daemon_reload|daemon-reload|daemon_reexec|daemon-reexec"];

pub(crate) static SERVICE: ModuleSpec = module_spec(
    "service",
    systemd_keys!["use", "sleep", "pattern", "runlevel", "arguments", "args"],
    REQUIRED,
    observe,
    plan_service,
);
pub(crate) static SYSTEMD: ModuleSpec =
    module_spec("systemd", systemd_keys![], REQUIRED, observe_unit, plan_systemd);
pub(crate) static SYSTEMD_SERVICE: ModuleSpec =
    module_spec("systemd_service", systemd_keys![], REQUIRED, observe_unit, plan_systemd);

#[derive(Deserialize)]
struct Args {
    #[serde(alias = "service", alias = "unit")]
    name: Option<String>,
    state: Option<State>,
    enabled: Option<bool>,
    #[serde(alias = "daemon-reload", default)]
    daemon_reload: bool,
    #[serde(alias = "daemon-reexec", default)]
    daemon_reexec: bool,
    masked: Option<bool>,
    #[serde(default)]
    force: bool,
    #[serde(default)]
    no_block: bool,
    #[serde(default)]
    scope: Scope,
    timeout: Option<u64>,
}

/// The service manager that a unit belongs to.
#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Scope {
    #[default]
    System,
    User,
    Global,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum State {
    Started,
    Stopped,
    Restarted,
    Reloaded,
}

fn observe(args: &Map<String, Json>) -> Vec<Read> {
    let name = text(args, &["name", "service", "unit"]);
    name.map(|name| Read::Service { name: unit_name(name) }).into_iter().collect()
}

fn unit_name(name: &str) -> String {
    name.trim_suffix(".service").to_owned()
}

fn observe_unit(args: &Map<String, Json>) -> Vec<Read> {
    let properties = text(args, &["name", "service", "unit"]).map(properties_read);
    observe(args).into_iter().chain(properties).collect()
}

fn properties_read(name: &str) -> Read {
    query_command(&["systemctl", "show", "--no-pager", "--", name])
}

/// Parses the output of `systemctl show`.
fn parse_properties(output: &[u8]) -> Map<String, Json> {
    let output = text_of(output);
    let pairs = output.lines().filter_map(|line| line.split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), value.into())).collect()
}

fn plan_service(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let requested = text(&input.args, &["use"]).and_then(|name| name.rsplit('.').next());
    if let Some(requested) = requested.filter(|name| !matches!(*name, "auto" | "service")) {
        let manager = &host_state.facts()?.service_manager;
        if requested.trim_end_matches("_service") != manager {
            let reason = format!("`use: {requested}` is not supported: the host uses {manager}");
            return Err(PlanError::Failed(reason));
        }
    }
    if let Some(key) = INIT_SCRIPT_KEYS.iter().find(|key| input.is_set(key))
        && host_state.facts()?.service_manager == "openrc"
        && (*key, text(&input.args, &[*key])) != ("runlevel", Some("default"))
    {
        let reason =
            format!("`{key}` is not supported with OpenRC; run `rc-service` with `command`");
        return Err(PlanError::Failed(reason));
    }
    let mut plan = plan(input, host_state)?;
    plan.warn_unused(input, &INIT_SCRIPT_KEYS, "the host's service manager does not use it");
    Ok(plan)
}

fn plan_systemd(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let mut plan = plan(input, host_state)?;
    let args: Args = input.decode()?;
    // Reading all properties again after a change costs a round trip.
    let is_result_used = input.is_registered || input.verbosity > 0 || !input.is_user_playbook();
    if let Some(name) = args.name.filter(|_| is_result_used && args.scope == Scope::System)
        && host_state.facts()?.service_manager == "systemd"
    {
        let output = host_state.output(&properties_read(&name))?;
        plan.set_result("status", parse_properties(&output.stdout));
    }
    Ok(plan)
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let mut plan = if args.scope != Scope::System || args.force || args.no_block {
        plan_with_systemctl(input, host_state, &args)?
    } else {
        plan_with_executor(input, host_state, &args)?
    };
    // Reloading the service manager is not reported as a change.
    let is_reload = |change: &Change| match change {
        Change::Run(command) => command
            .argv
            .last()
            .is_some_and(|word| matches!(word.as_str(), "daemon-reload" | "daemon-reexec")),
        other => matches!(other, Change::ReloadUnits),
    };
    if !plan.changes.is_empty() && plan.changes.iter().all(is_reload) {
        plan.changed = Some(false);
    }
    if let Some(state) = args.state {
        plan.set_result("state", if state == State::Stopped { "stopped" } else { "started" });
    }
    Ok(plan)
}

/// Plans a system service through the executor, which supports all service managers.
fn plan_with_executor(
    input: &ModuleInput,
    host_state: &HostState,
    args: &Args,
) -> Result<ModulePlan, PlanError> {
    let mut plan = ModulePlan::default();
    if args.daemon_reload {
        plan.change(Change::ReloadUnits, "a daemon reload was requested");
    }
    if args.daemon_reexec {
        let reason = "a daemon re-execution was requested";
        plan.change(run(&["systemctl", "daemon-reexec"]), reason);
    }
    let Some(name) = args.name.as_deref().map(unit_name) else { return Ok(plan) };
    let facts = host_state.service(&name)?;
    plan.set_result("name", name.as_str());
    plan.set_result("status", status_properties(facts));
    plan.set_result("enabled", args.enabled);
    let needs_service = args.state.is_some() || args.enabled.is_some();
    if let Some(masked) = args.masked {
        let state = ["systemctl", "is-enabled", &name];
        let output = text_of(&host_state.output(&query_command(&state))?.stdout);
        if output.starts_with("masked") != masked {
            let subcommand = if masked { "mask" } else { "unmask" };
            let reason = format!("{name} is {}masked", if masked { "not " } else { "" });
            plan.change(run(&["systemctl", subcommand, "--", &name]), reason);
        }
    }
    let stopping = args.state == Some(State::Stopped);
    if !facts.exists && needs_service {
        // In the built-in playbooks, a missing service counts as stopped.
        if stopping && !input.is_user_playbook() && args.enabled.is_none_or(|enabled| !enabled) {
            return Ok(plan);
        }
        return Err(PlanError::failed(format!(
            "Could not find the requested service {name}: there is no service `{name}` on the host"
        )));
    }
    let timeout_ms = args.timeout.unwrap_or(TIMEOUT_SECONDS_DEFAULT) * 1000;
    let mut add_change = |action, reason: String| {
        let name = name.clone();
        plan.change(Change::Service { name, action, timeout_ms }, reason);
    };
    if let Some(enabled) = args.enabled
        && enabled != facts.enabled
    {
        let (action, condition) = if enabled {
            (ServiceAction::Enable, "does not start at boot")
        } else {
            (ServiceAction::Disable, "starts at boot")
        };
        add_change(action, format!("{name} {condition}"));
    }
    let running = facts.active || facts.starting;
    match args.state {
        Some(State::Started) if !facts.active => {
            let condition = if facts.failed { "has failed" } else { "is not running" };
            add_change(ServiceAction::Start, format!("{name} {condition}"));
        }
        Some(State::Restarted | State::Reloaded) if !running => {
            add_change(ServiceAction::Start, format!("{name} is not running"));
        }
        Some(State::Stopped) if running => {
            add_change(ServiceAction::Stop, format!("{name} is running"));
        }
        Some(State::Restarted) => {
            add_change(ServiceAction::Restart, "a restart was requested".to_owned());
        }
        Some(State::Reloaded) => {
            add_change(ServiceAction::Reload, "a reload was requested".to_owned());
        }
        Some(State::Started | State::Stopped) | None => {}
    }
    // Enabling a service already reloads the units.
    if let [Change::ReloadUnits, Change::Service { action: ServiceAction::Enable, .. }, ..] =
        plan.changes.as_slice()
    {
        plan.changes.remove(0);
    }
    Ok(plan)
}

/// Returns the service's state as systemd properties.
fn status_properties(facts: &ServiceFacts) -> Json {
    let active = match () {
        () if facts.active => "active",
        () if facts.starting => "activating",
        () if facts.failed => "failed",
        () => "inactive",
    };
    json!({
        "ActiveState": active,
        "LoadState": if facts.exists { "loaded" } else { "not-found" },
        "UnitFileState": if facts.enabled { "enabled" } else { "disabled" },
        "MainPID": facts.pid.unwrap_or_default().to_string(),
    })
}

/// Plans a unit with the options that only `systemctl` has: `scope`, `force` and `no_block`.
fn plan_with_systemctl(
    input: &ModuleInput,
    host_state: &HostState,
    args: &Args,
) -> Result<ModulePlan, PlanError> {
    let mut program = match args.scope {
        Scope::System => vec!["systemctl"],
        Scope::User => vec!["/bin/sh", "-c", USER_SCRIPT, "systemctl"],
        Scope::Global => vec!["systemctl", "--global"],
    };
    program.extend(args.no_block.then_some("--no-block"));
    program.extend(args.force.then_some("--force"));
    let mut plan = ModulePlan::default();
    for (is_requested, subcommand) in
        [(args.daemon_reload, "daemon-reload"), (args.daemon_reexec, "daemon-reexec")]
    {
        if is_requested {
            plan.change(
                run(&[&program[..], &[subcommand]].concat()),
                format!("a {subcommand} was requested"),
            );
        }
    }
    let Some(name) = args.name.as_deref() else { return Ok(plan) };
    let argv = |subcommand| [&program[..], &[subcommand, "--", name]].concat();
    let query = |subcommand| {
        let mut read = query_command(&argv(subcommand));
        // The environment may name the bus of the user's service manager.
        if let Read::Command(command) = &mut read {
            command.env.extend(input.environment.iter().cloned());
        }
        read
    };
    host_state.require_reads(["show", "is-enabled"].map(query).into_iter())?;
    let status = parse_properties(&host_state.output(&query("show"))?.stdout);
    let file_state = text_of(&host_state.output(&query("is-enabled"))?.stdout);
    let is_running =
        matches!(text(&status, &["ActiveState"]), Some("active" | "activating" | "reloading"));
    let is_enabled = matches!(file_state.as_str(), "enabled" | "static" | "generated");
    let mask = args.masked.filter(|masked| *masked != file_state.starts_with("masked"));
    let enable = args.enabled.filter(|enabled| *enabled != is_enabled);
    let action = match (args.state, is_running) {
        (None, _) | (Some(State::Started), true) | (Some(State::Stopped), false) => None,
        (Some(State::Stopped), true) => Some("stop"),
        (Some(State::Restarted), true) => Some("restart"),
        (Some(State::Reloaded), true) => Some("reload"),
        (Some(_), false) => Some("start"),
    };
    let subcommands = [
        mask.map(|masked| if masked { "mask" } else { "unmask" }),
        enable.map(|enabled| if enabled { "enable" } else { "disable" }),
        action,
    ];
    for subcommand in subcommands.into_iter().flatten() {
        plan.change(run(&argv(subcommand)), format!("{subcommand} {name}"));
    }
    plan.set_result("name", name);
    plan.set_result("enabled", args.enabled);
    plan.set_result("status", status);
    Ok(plan)
}
