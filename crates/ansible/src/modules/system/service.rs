//! The `service`, `systemd` and `systemd_service` modules: manage the state of a service.

use k3sup_rs_cluster::protocol::{Change, Read, ServiceAction, ServiceFacts};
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

const KEYS: &[&str] = &[
    "name",
    "service",
    "unit",
    "state",
    "enabled",
    "daemon_reload",
    "daemon-reload",
    "daemon_reexec",
    "daemon-reexec",
    "masked",
    "force",
    "no_block",
    "scope",
    "timeout",
    "use",
    "sleep",
    "pattern",
    "runlevel",
    "arguments",
    "args",
];

const REQUIRED: &[&str] =
    &["name|service|unit|daemon_reload|daemon-reload|daemon_reexec|daemon-reexec"];

pub(crate) static SERVICE: ModuleSpec = module_spec("service", KEYS, REQUIRED, observe, plan);
pub(crate) static SYSTEMD: ModuleSpec = module_spec("systemd", KEYS, REQUIRED, observe, plan);
pub(crate) static SYSTEMD_SERVICE: ModuleSpec =
    module_spec("systemd_service", KEYS, REQUIRED, observe, plan);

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
    scope: Option<String>,
    timeout: Option<u64>,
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
    name.strip_suffix(".service").unwrap_or(name).to_owned()
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let mut plan = ModulePlan::default();
    if args.scope.as_deref().is_some_and(|scope| scope != "system") {
        return plan_user_service(host_state, &args);
    }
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
        // In the built-in playbooks, a missing service counts as stopped. `ones_own` is set for
        // user-supplied playbooks.
        if stopping && !input.ones_own && args.enabled.is_none_or(|enabled| !enabled) {
            return Ok(plan);
        }
        return Err(PlanError::failed(format!("there is no service `{name}` on the host")));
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

/// Plans a user service, for one user or all users: `systemctl --user` and `--global`.
fn plan_user_service(host_state: &HostState, args: &Args) -> Result<ModulePlan, PlanError> {
    let scope = format!("--{}", args.scope.as_deref().unwrap_or("user"));
    let mut plan = ModulePlan::default();
    if args.daemon_reload {
        let reload = run(&["systemctl", &scope, "daemon-reload"]);
        plan.change(reload, "a daemon reload was requested");
    }
    let Some(name) = args.name.as_deref() else { return Ok(plan) };
    let output_equals = |subcommand: &str, word: &str| -> Result<bool, PlanError> {
        let output =
            host_state.output(&query_command(&["systemctl", &scope, subcommand, "--", name]))?;
        Ok(text_of(&output.stdout) == word)
    };
    if let Some(enabled) = args.enabled
        && output_equals("is-enabled", "enabled")? != enabled
    {
        let subcommand = if enabled { "enable" } else { "disable" };
        plan.change(
            run(&["systemctl", &scope, subcommand, "--", name]),
            format!("{subcommand} {name}"),
        );
    }
    let subcommand = match args.state {
        None => None,
        Some(State::Restarted) => Some("restart"),
        Some(State::Reloaded) => Some("reload-or-restart"),
        Some(State::Started) => (!output_equals("is-active", "active")?).then_some("start"),
        Some(State::Stopped) => output_equals("is-active", "active")?.then_some("stop"),
    };
    if let Some(subcommand) = subcommand {
        plan.change(
            run(&["systemctl", &scope, subcommand, "--", name]),
            format!("{subcommand} {name}"),
        );
    }
    Ok(plan)
}
