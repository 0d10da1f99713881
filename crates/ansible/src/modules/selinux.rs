//! The `selinux` and `seboolean` modules: set the SELinux mode and booleans.

use k3sup_rs_cluster::protocol::{Observed, Read};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use super::edit::{Edited, Text, close, file_read, lines};
use super::tools::{run, text};
use super::types::{Input, ModulePlan, PlanError, Spec, World, nothing_to_see, odd, plain};

/// The file that contains `1` in enforcing mode. It does not exist if SELinux is disabled.
const ENFORCES: &str = "/sys/fs/selinux/enforce";

pub(super) static SELINUX: Spec = plain(
    "selinux",
    &["policy", "state", "configfile", "conf", "file"],
    &["state"],
    observe,
    selinux,
);

pub(super) static SEBOOLEAN: Spec = plain(
    "seboolean",
    &["name", "state", "persistent", "ignore_selinux_state"],
    &["name", "state"],
    nothing_to_see,
    seboolean,
);

#[derive(Deserialize)]
struct Selinux {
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
    fn word(self) -> &'static str {
        match self {
            Self::Enforcing => "enforcing",
            Self::Permissive => "permissive",
            Self::Disabled => "disabled",
        }
    }
}

fn observe(_: &Map<String, Json>) -> Vec<Read> {
    vec![file_read(ENFORCES)]
}

fn selinux(input: &Input, world: &World) -> Result<ModulePlan, PlanError> {
    let args: Selinux = input.decode()?;
    let path = args.configfile.as_deref().unwrap_or("/etc/selinux/config");
    let file = Text::open(world, path)?;
    let Some(before) = file.content.clone() else {
        return Err(PlanError::failed(format!(
            "{path} does not exist: SELinux is not installed on the host"
        )));
    };
    let mut after = with(&before, "SELINUX", args.state.word());
    if let Some(policy) = &args.policy {
        after = with(&after, "SELINUXTYPE", policy);
    }
    let now = match world.get(&file_read(ENFORCES))? {
        Observed::File(now) => now.as_ref().map(|now| text(now) == "1"),
        other => return Err(odd(other)),
    };
    let mut plan = if after == before {
        ModulePlan::default()
    } else {
        file.become_text(input, world, &Edited::at(path), after)?
    };
    // Enabling or disabling SELinux requires a reboot.
    let mut reboot = now.is_some() == (args.state == State::Disabled);
    match (now, args.state) {
        (Some(false), State::Enforcing) => {
            plan.change(run(&["setenforce", "1"]), "SELinux is permissive");
        }
        (Some(true), State::Permissive | State::Disabled) => {
            plan.change(run(&["setenforce", "0"]), "SELinux is enforcing");
        }
        (None, State::Disabled) => reboot = false,
        _ => {}
    }
    plan.say("state", args.state.word());
    plan.say("configfile", path);
    plan.say("policy", args.policy);
    plan.say("reboot_required", reboot);
    Ok(plan)
}

/// Returns `text` with the setting `name` set to `value`.
fn with(text: &str, name: &str, value: &str) -> String {
    let mut lines = lines(text);
    close(&mut lines);
    let new = format!("{name}={value}\n");
    let is = |line: &String| line.strip_prefix(name).is_some_and(|rest| rest.starts_with('='));
    match lines.iter_mut().find(|line| is(line)) {
        Some(line) => *line = new,
        None => lines.push(new),
    }
    lines.concat()
}

#[derive(Deserialize)]
struct Seboolean {
    name: String,
    state: bool,
    #[serde(default)]
    persistent: bool,
    #[serde(default)]
    ignore_selinux_state: bool,
}

fn seboolean(input: &Input, world: &World) -> Result<ModulePlan, PlanError> {
    let args: Seboolean = input.decode()?;
    let mut plan = ModulePlan::default();
    plan.say("name", args.name.as_str());
    plan.say("state", args.state);
    plan.say("persistent", args.persistent);
    let Some(said) = world.said(&["getsebool", &args.name])? else {
        if args.ignore_selinux_state {
            return Ok(plan);
        }
        let why = format!("SELinux is disabled on the host, or has no boolean {}", args.name);
        return Err(PlanError::Failed(why));
    };
    let now = said.trim_end().ends_with("on");
    let mut is = now == args.state;
    if args.persistent && is {
        // `name (on , off) …` shows the current and the persistent value.
        let listed = world.said(&["semanage", "boolean", "--list", "--noheading"])?;
        let line = listed
            .as_deref()
            .unwrap_or_default()
            .lines()
            .find(|line| line.split_whitespace().next() == Some(args.name.as_str()));
        let kept = line
            .and_then(|line| line.split(['(', ')']).nth(1))
            .map(|pair| pair.split(',').nth(1).is_some_and(|kept| kept.trim() == "on"));
        is = kept.is_none_or(|kept| kept == args.state);
    }
    if !is {
        let value = if args.state { "on" } else { "off" };
        let keep = args.persistent.then_some("-P");
        let argv: Vec<&str> =
            ["setsebool"].into_iter().chain(keep).chain([&*args.name, value]).collect();
        plan.change(run(&argv), format!("{} is not {value}", args.name));
    }
    Ok(plan)
}

#[cfg(test)]
mod tests {
    use super::with;

    #[test]
    fn the_mode_is_set_where_it_stands() {
        let text = "# SELINUX= can be\nSELINUX=enforcing\nSELINUXTYPE=targeted\n";
        let after = with(text, "SELINUX", "permissive");
        assert_eq!(after, "# SELINUX= can be\nSELINUX=permissive\nSELINUXTYPE=targeted\n");
    }
}
