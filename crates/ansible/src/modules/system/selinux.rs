//! The `selinux` and `seboolean` modules: set the SELinux mode and booleans.

use k3sup_rs_protocol::{Read, ReadResult};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use crate::modules::files::edit::{EditArgs, EditableFile, ensure_final_newline, file_read, lines};
use crate::modules::host_commands::{run, text};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, no_reads,
    unexpected_response,
};

/// The file that contains `1` in enforcing mode. It does not exist if SELinux is disabled.
const ENFORCE_PATH: &str = "/sys/fs/selinux/enforce";

pub(crate) static SELINUX: ModuleSpec = module_spec(
    "selinux",
    &["policy", "state", "configfile", "conf", "file"],
    &["state"],
    observe,
    selinux,
);

pub(crate) static SEBOOLEAN: ModuleSpec = module_spec(
    "seboolean",
    &["name", "state", "persistent", "ignore_selinux_state"],
    &["name", "state"],
    no_reads,
    seboolean,
);

#[derive(Deserialize)]
struct SelinuxArgs {
    policy: Option<String>,
    state: State,
    #[serde(alias = "conf", alias = "file")]
    configfile: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum State {
    Enforcing,
    Permissive,
    Disabled,
}

impl State {
    fn as_str(self) -> &'static str {
        match self {
            Self::Enforcing => "enforcing",
            Self::Permissive => "permissive",
            Self::Disabled => "disabled",
        }
    }
}

fn observe(_: &Map<String, Json>) -> Vec<Read> {
    vec![file_read(ENFORCE_PATH)]
}

fn selinux(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: SelinuxArgs = input.decode()?;
    let path = args.configfile.as_deref().unwrap_or("/etc/selinux/config");
    let file = EditableFile::open(host_state, path)?;
    let Some(before) = file.content.clone() else {
        return Err(PlanError::failed(format!(
            "{path} does not exist: SELinux is not installed on the host"
        )));
    };
    let mut after = with_setting(&before, "SELINUX", args.state.as_str());
    if let Some(policy) = &args.policy {
        after = with_setting(&after, "SELINUXTYPE", policy);
    }
    let enforcing = match host_state.get(&file_read(ENFORCE_PATH))? {
        ReadResult::File(enforcing) => enforcing.as_ref().map(|enforcing| text(enforcing) == "1"),
        other => return Err(unexpected_response(other)),
    };
    let mut plan = if after == before {
        ModulePlan::default()
    } else {
        file.plan_write(input, host_state, &EditArgs::for_path(path), after)?
    };
    // Enabling or disabling SELinux requires a reboot.
    let mut reboot_required = enforcing.is_some() == (args.state == State::Disabled);
    match (enforcing, args.state) {
        (Some(false), State::Enforcing) => {
            plan.change(run(&["setenforce", "1"]), "SELinux is permissive");
        }
        (Some(true), State::Permissive | State::Disabled) => {
            plan.change(run(&["setenforce", "0"]), "SELinux is enforcing");
        }
        (None, State::Disabled) => reboot_required = false,
        _ => {}
    }
    plan.set_result("state", args.state.as_str());
    plan.set_result("configfile", path);
    plan.set_result("policy", args.policy);
    plan.set_result("msg", plan.reasons.join(", "));
    plan.set_result("reboot_required", reboot_required);
    Ok(plan)
}

/// Returns `text` with the setting `name` set to `value`.
fn with_setting(text: &str, name: &str, value: &str) -> String {
    let mut lines = lines(text);
    ensure_final_newline(&mut lines);
    let new = format!("{name}={value}\n");
    let is_setting =
        |line: &String| line.strip_prefix(name).is_some_and(|rest| rest.starts_with('='));
    match lines.iter_mut().find(|line| is_setting(line)) {
        Some(line) => *line = new,
        None => lines.push(new),
    }
    lines.concat()
}

#[derive(Deserialize)]
struct SebooleanArgs {
    name: String,
    state: bool,
    #[serde(default)]
    persistent: bool,
    #[serde(default)]
    ignore_selinux_state: bool,
}

fn seboolean(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: SebooleanArgs = input.decode()?;
    let mut plan = ModulePlan::default();
    plan.set_result("name", args.name.as_str());
    plan.set_result("state", args.state);
    plan.set_result("persistent", args.persistent);
    let value = if args.state { "on" } else { "off" };
    let reason = format!("the SELinux boolean {} is not {value}", args.name);
    let differs_at_boot =
        args.persistent && persistent_value(host_state, &args.name)? == Some(!args.state);
    match host_state.command_stdout(&["getsebool", &args.name])? {
        Some(output) if output.ends_with("on") != args.state || differs_at_boot => {
            let persist_flag = args.persistent.then_some("-P");
            let argv: Vec<&str> =
                ["setsebool"].into_iter().chain(persist_flag).chain([&*args.name, value]).collect();
            plan.change(run(&argv), reason);
        }
        None if !args.ignore_selinux_state => {
            let reason =
                format!("SELinux is disabled on the host, or has no boolean {}", args.name);
            return Err(PlanError::Failed(reason));
        }
        // Without a loaded policy, as in a chroot, only the stored value can change.
        None if differs_at_boot => {
            let option = format!("--{value}");
            plan.change(
                run(&["semanage", "boolean", "--modify", "--noreload", &option, &args.name]),
                reason,
            );
        }
        _ => {}
    }
    Ok(plan)
}

/// Returns the value that the boolean `name` has at boot, if `semanage` is installed and knows it.
fn persistent_value(host_state: &HostState, name: &str) -> Result<Option<bool>, PlanError> {
    let listed =
        host_state.command_stdout(&["env", "semanage", "boolean", "--list", "--noheading"])?;
    let mut lines = listed.as_deref().unwrap_or_default().lines();
    // `name (on , off) …` shows the current and the persistent value.
    let line = lines.find(|line| line.split_whitespace().next() == Some(name));
    Ok(line.and_then(|line| line.split([',', ')']).nth(1)).map(|value| value.trim() == "on"))
}

#[cfg(test)]
mod tests {
    use super::with_setting;

    #[test]
    fn the_mode_is_replaced_in_place() {
        let text = "# SELINUX= can be\nSELINUX=enforcing\nSELINUXTYPE=targeted\n";
        let after = with_setting(text, "SELINUX", "permissive");
        assert_eq!(after, "# SELINUX= can be\nSELINUX=permissive\nSELINUXTYPE=targeted\n");
    }
}
