//! The `hostname` and `timezone` modules: set the host name and the time zone.

use bytes::Bytes;
use k3sup_rs_protocol::{Change, FileContent, Read, ReadResult};
use serde::Deserialize;
use serde_json::{Map, Value as Json, json};

use crate::modules::files::edit::file_read;
use crate::modules::host_commands::{run, text};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, path_read,
    unexpected_response,
};

/// The file with the static host name, which is applied at boot.
const STATIC_HOSTNAME_PATH: &str = "/etc/hostname";

/// The file with the current host name.
const CURRENT_HOSTNAME_PATH: &str = "/proc/sys/kernel/hostname";

pub(crate) static HOSTNAME: ModuleSpec =
    module_spec("hostname", &["name", "use"], &["name"], observe_name, hostname);

pub(crate) static TIMEZONE: ModuleSpec = module_spec(
    "timezone",
    &["name", "hwclock", "rtc"],
    &["name|hwclock|rtc"],
    observe_zone,
    timezone,
);

#[derive(Deserialize)]
struct HostnameArgs {
    name: String,
    #[serde(rename = "use")]
    strategy: Option<Strategy>,
}

/// The way to set the host name.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Strategy {
    /// With `hostnamectl`.
    #[serde(alias = "debian")]
    Systemd,
    /// With [`STATIC_HOSTNAME_PATH`] and `hostname`.
    Alpine,
}

fn observe_name(_: &Map<String, Json>) -> Vec<Read> {
    vec![file_read(STATIC_HOSTNAME_PATH), file_read(CURRENT_HOSTNAME_PATH), Read::Facts]
}

fn read_trimmed(host_state: &HostState, path: &str) -> Result<String, PlanError> {
    match host_state.get(&file_read(path))? {
        ReadResult::File(bytes) => Ok(text(bytes.as_deref().unwrap_or_default())),
        other => Err(unexpected_response(other)),
    }
}

fn write_file_change(path: &str, text: String) -> Change {
    Change::PutFile {
        path: path.to_owned(),
        content: FileContent::Bytes(Bytes::from(text)),
        mode: 0o644,
        owner: None,
        group: None,
        backup: false,
        validate: Vec::new(),
    }
}

fn hostname(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let HostnameArgs { name, strategy } = input.decode()?;
    let (static_name, current_name) = (
        read_trimmed(host_state, STATIC_HOSTNAME_PATH)?,
        read_trimmed(host_state, CURRENT_HOSTNAME_PATH)?,
    );
    let mut plan = ModulePlan::default();
    plan.set_result("name", name.as_str());
    if static_name != name || current_name != name {
        let reason =
            format!("the host name is {current_name}, and the static host name is {static_name}");
        let has_systemd = host_state.facts()?.service_manager == "systemd";
        if strategy.map_or(has_systemd, |strategy| strategy == Strategy::Systemd) {
            plan.change(run(&["hostnamectl", "set-hostname", &name]), reason);
        } else {
            plan.change(
                write_file_change(STATIC_HOSTNAME_PATH, format!("{name}\n")),
                reason.clone(),
            );
            plan.change(run(&["hostname", &name]), reason);
        }
    }
    let short = name.split('.').next().unwrap_or_default();
    let domain = name.split_once('.').map_or("", |(_, domain)| domain);
    let facts = json!({
        "ansible_hostname": short,
        "ansible_nodename": name,
        "ansible_fqdn": name,
        "ansible_domain": domain,
    });
    if let Json::Object(facts) = facts {
        plan.set_result("ansible_facts", facts.clone());
        plan.facts = facts;
    }
    Ok(plan)
}

#[derive(Deserialize)]
struct TimezoneArgs {
    name: Option<String>,
    #[serde(alias = "rtc")]
    hwclock: Option<HardwareClock>,
}

/// The time standard of the hardware clock.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
enum HardwareClock {
    #[serde(rename = "UTC")]
    Utc,
    #[serde(rename = "local")]
    Local,
}

fn observe_zone(_: &Map<String, Json>) -> Vec<Read> {
    vec![path_read("/etc/localtime", false), file_read("/etc/timezone")]
}

fn timezone(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: TimezoneArgs = input.decode()?;
    let mut plan = ModulePlan::default();
    if let Some(name) = &args.name {
        let zone = format!("/usr/share/zoneinfo/{name}");
        if host_state.path(&zone, false)?.is_none() {
            return Err(PlanError::failed(format!(
                "the time zone {name} does not exist on the host"
            )));
        }
        let link =
            host_state.path("/etc/localtime", false)?.and_then(|facts| facts.target.as_deref());
        let current =
            link.and_then(|link| link.split_once("zoneinfo/")).map_or("", |(_, current)| current);
        if current != name {
            // Create the link as timedatectl(1) does. A regular file at that path is a copy of a
            // zone.
            let target = format!("../usr/share/zoneinfo/{name}");
            let path = "/etc/localtime".to_owned();
            if link.is_none() && host_state.path(&path, false)?.is_some() {
                plan.changes.push(Change::Remove { path: path.clone() });
            }
            let reason = format!("the time zone is {current}, should be {name}");
            plan.change(Change::Link { path, target }, reason);
        }
        let timezone_file = read_trimmed(host_state, "/etc/timezone")?;
        if !timezone_file.is_empty() && timezone_file != *name {
            plan.change(
                write_file_change("/etc/timezone", format!("{name}\n")),
                format!("/etc/timezone contains {timezone_file}"),
            );
        }
    }
    if let Some(clock) = args.hwclock {
        let current = read_trimmed(host_state, "/etc/adjtime")?.lines().nth(2) == Some("LOCAL");
        if current != (clock == HardwareClock::Local) {
            let local = if clock == HardwareClock::Local { "1" } else { "0" };
            plan.change(
                run(&["timedatectl", "set-local-rtc", local]),
                "the hardware clock uses a different time standard",
            );
        }
    }
    Ok(plan)
}
