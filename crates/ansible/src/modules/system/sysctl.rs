//! The `sysctl` module: sets a kernel parameter, now and at boot.

use k3sup_rs_protocol::{Read, ReadResult};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use crate::modules::args::{State, text};
use crate::modules::files::edit::{EditArgs, EditableFile, file_read, observe as observe_file};
use crate::modules::host_commands::{run, text as plain_text};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, unexpected_response,
};

/// The default file of parameters that are applied at boot.
const DEFAULT_SYSCTL_FILE: &str = "/etc/sysctl.conf";

pub(crate) static SYSCTL: ModuleSpec = module_spec(
    "sysctl",
    &[
        "name",
        "key",
        "value",
        "val",
        "state",
        "reload",
        "sysctl_set",
        "ignoreerrors",
        "sysctl_file",
    ],
    &["name|key"],
    observe,
    plan,
);

#[derive(Deserialize)]
struct Args {
    #[serde(alias = "key")]
    name: String,
    #[serde(alias = "val")]
    value: Option<String>,
    state: Option<State>,
    reload: Option<bool>,
    #[serde(default)]
    sysctl_set: bool,
    #[serde(default)]
    ignoreerrors: bool,
    sysctl_file: Option<String>,
}

/// Returns the `/proc/sys` path of a parameter. Dots become slashes, and slashes become dots for
/// components that contain dots (sysctl(8)).
pub(crate) fn proc_path(name: &str) -> String {
    let first = name.find(['.', '/']).and_then(|index| name.get(index..=index));
    let name = match first {
        Some("/") => name.to_owned(),
        _ => name.replace('/', "\0").replace('.', "/").replace('\0', "."),
    };
    format!("/proc/sys/{name}")
}

fn observe(args: &Map<String, Json>) -> Vec<Read> {
    let Some(name) = text(args, &["name", "key"]) else { return Vec::new() };
    let file = text(args, &["sysctl_file"]).unwrap_or(DEFAULT_SYSCTL_FILE);
    let mut reads = observe_file(&Map::from_iter([("path".to_owned(), file.into())]));
    reads.push(file_read(&proc_path(name.trim())));
    reads
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let name = args.name.trim();
    let absent = args.state == Some(State::Absent);
    let value = match args.value.as_deref().map(str::trim) {
        Some(value) => match value.to_lowercase().as_str() {
            "yes" | "on" | "true" | "y" | "t" => "1".to_owned(),
            "no" | "off" | "false" | "n" | "f" => "0".to_owned(),
            _ => value.to_owned(),
        },
        None => String::new(),
    };
    if !absent && value.is_empty() {
        return Err(PlanError::failed("argument `value` is missing"));
    }
    let file = host_state
        .expand_path(input, args.sysctl_file.as_deref().unwrap_or(DEFAULT_SYSCTL_FILE))?;
    let text = EditableFile::open(host_state, &file)?;
    let before = text.content.clone().unwrap_or_default();
    let after = with_parameter(&before, name, (!absent).then_some(&*value));
    // The kernel has the actual value. The file holds only the value for the next boot.
    let current = match host_state.get(&file_read(&proc_path(name)))? {
        ReadResult::File(current) => current.as_ref().map(|current| plain_text(current)),
        other => return Err(unexpected_response(other)),
    };
    let equals_desired = |current: &String| current.split_whitespace().eq(value.split_whitespace());
    let is_set = current.as_ref().is_some_and(equals_desired);
    let reload = args.reload.unwrap_or(true);
    let mut plan = ModulePlan::default();
    if configured_value(&before, name) != (!absent).then_some(value.clone()) {
        plan = text.plan_write(input, host_state, &EditArgs::for_path(&file), after)?;
    }
    let ignore = args.ignoreerrors.then_some("-e");
    if args.sysctl_set && !absent && !is_set {
        let pair = format!("{name}={value}");
        let argv: Vec<&str> = ["sysctl"].into_iter().chain(ignore).chain(["-w", &pair]).collect();
        plan.change(run(&argv), format!("{name} is {}", current.as_deref().unwrap_or("unknown")));
    }
    let changed = !plan.changes.is_empty();
    if reload && (changed || (!absent && !is_set)) {
        let argv: Vec<&str> = ["sysctl"].into_iter().chain(ignore).chain(["-p", &file]).collect();
        plan.change(run(&argv), format!("{name} is {}", current.as_deref().unwrap_or("unknown")));
    }
    Ok(plan)
}

/// Parses the name and value of a line that sets a parameter.
pub(crate) fn pair(line: &str) -> Option<(&str, &str)> {
    let line = line.trim();
    let (name, value) = line.split_once('=').filter(|_| !line.starts_with(['#', ';']))?;
    Some((name.trim(), value.trim()))
}

/// Returns the last value that the file sets for the parameter.
fn configured_value(text: &str, name: &str) -> Option<String> {
    let mut values = text.lines().rev().filter_map(pair).filter(|(key, _)| *key == name);
    values.next().map(|(_, value)| value.to_owned())
}

/// Returns `text` with the parameter set once, or removed. As in Ansible, other parameters are also
/// deduplicated and lose the spaces around `=`.
fn with_parameter(text: &str, name: &str, value: Option<&str>) -> String {
    let mut seen: Vec<&str> = Vec::new();
    let mut out = String::new();
    for line in text.lines() {
        let Some((key, _)) = pair(line) else {
            out.push_str(line.trim());
            out.push('\n');
            continue;
        };
        if seen.contains(&key) {
            continue;
        }
        seen.push(key);
        // Of several lines for one parameter, the last one is in effect.
        let existing_value = configured_value(text, key);
        if let Some(value) = if key == name { value } else { existing_value.as_deref() } {
            out.extend([key, "=", value, "\n"]);
        }
    }
    if let Some(value) = value.filter(|_| !seen.contains(&name)) {
        out.extend([name, "=", value, "\n"]);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_parameter_appears_once_in_the_file() {
        let text = "# forward\nnet.ipv4.ip_forward = 0\nvm.swappiness=10\nnet.ipv4.ip_forward=0\n";
        let name = "net.ipv4.ip_forward";
        assert_eq!(
            with_parameter(text, name, Some("1")),
            "# forward\nnet.ipv4.ip_forward=1\nvm.swappiness=10\n"
        );
        assert_eq!(with_parameter(text, name, None), "# forward\nvm.swappiness=10\n");
        assert_eq!(with_parameter("a=1\na=2\n", name, None), "a=2\n");
        assert_eq!(with_parameter("", name, Some("1")), "net.ipv4.ip_forward=1\n");
        assert_eq!(proc_path("net.ipv4.conf.eth0/1.x"), "/proc/sys/net/ipv4/conf/eth0.1/x");
        assert_eq!(proc_path("net/ipv4/conf/eth0.1/x"), "/proc/sys/net/ipv4/conf/eth0.1/x");
    }
}
