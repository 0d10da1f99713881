//! The `package_facts` and `service_facts` modules: return all packages and services of a host as
//! facts.

use k3sup_rs_protocol::Read;
use serde::Deserialize;
use serde_json::{Map, Value as Json, json};

use crate::modules::host_commands::{query_command, text};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec,
};

/// A script that lists the installed packages of each package manager on the host, below a line
/// with `@` and the manager's name.
const LIST_PACKAGES_SCRIPT: &str = r"
set -e
if command -v dpkg-query >/dev/null && [ -s /var/lib/dpkg/status ]; then
  echo @apt
  dpkg-query --show --showformat='${db:Status-Status}\t${Package}\t${Version}\t${Architecture}\t${Section}\n'
fi
if command -v rpm >/dev/null; then
  echo @rpm
  rpm --query --all --queryformat '%{NAME}\t%{VERSION}\t%{RELEASE}\t%{EPOCH}\t%{ARCH}\n' || :
fi
if command -v pacman >/dev/null; then
  echo @pacman
  pacman --query || :
fi
if command -v apk >/dev/null; then
  echo @apk
  apk list --installed 2>/dev/null
fi
";

/// A script that lists services with systemd, OpenRC or `SysV` init. Each line starts with a word
/// that identifies its source.
const LIST_SERVICES_SCRIPT: &str = r"
if [ -d /run/systemd/system ]; then
  systemctl list-units --no-pager --no-legend --type service --all --plain | sed 's/^/unit /'
  systemctl list-unit-files --no-pager --no-legend --type service --all | sed 's/^/file /'
fi
if command -v rc-status >/dev/null; then
  rc-status --nocolor --all --servicelist 2>/dev/null | sed 's/^/openrc /'
elif command -v service >/dev/null && [ -d /etc/init.d ]; then
  service --status-all 2>/dev/null | sed 's/^/sysv /'
fi
exit 0
";

pub(crate) static PACKAGE_FACTS: ModuleSpec =
    module_spec("package_facts", &["manager", "strategy"], &[], observe_packages, packages);

pub(crate) static SERVICE_FACTS: ModuleSpec =
    module_spec("service_facts", &[], &[], observe_services, services);

fn observe_packages(_: &Map<String, Json>) -> Vec<Read> {
    vec![query_command(&["/bin/sh", "-c", LIST_PACKAGES_SCRIPT])]
}

fn observe_services(_: &Map<String, Json>) -> Vec<Read> {
    vec![query_command(&["/bin/sh", "-c", LIST_SERVICES_SCRIPT])]
}

#[derive(Deserialize)]
struct PackageFactsArgs {
    #[serde(default)]
    manager: Vec<String>,
    #[serde(default)]
    strategy: Strategy,
}

/// How many of the requested package managers are queried.
#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Strategy {
    #[default]
    First,
    All,
}

fn script_output(host_state: &HostState, script: &str) -> Result<String, PlanError> {
    let output = host_state.output(&query_command(&["/bin/sh", "-c", script]))?;
    if output.status == 0 {
        return Ok(text(&output.stdout));
    }
    Err(PlanError::Failed(text(&output.stderr)))
}

fn facts(name: &str, value: Map<String, Json>) -> ModulePlan {
    let facts = Map::from_iter([(name.to_owned(), Json::Object(value))]);
    let mut plan = ModulePlan::default();
    plan.set_result("ansible_facts", facts.clone());
    plan.facts = facts;
    plan
}

fn packages(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: PackageFactsArgs = input.decode()?;
    let output = script_output(host_state, LIST_PACKAGES_SCRIPT)?;
    let output = format!("\n{output}\n");
    let lists: Vec<(&str, &str)> = output
        .split("\n@")
        .skip(1)
        .map(|list| list.split_once('\n').unwrap_or((list, "")))
        .collect();
    let requested = if args.manager.is_empty() { vec!["auto".to_owned()] } else { args.manager };
    let mut selected: Vec<(&str, &str)> = Vec::new();
    for name in requested.iter().map(|name| name.to_lowercase()) {
        let is_rpm = matches!(name.as_str(), "dnf" | "dnf5" | "yum" | "zypper");
        for list in &lists {
            let is_match = name == "auto" || list.0 == if is_rpm { "rpm" } else { &name };
            if is_match && !list.1.trim().is_empty() && !selected.contains(list) {
                selected.push(*list);
            }
        }
    }
    if selected.is_empty() {
        return Err(PlanError::failed(format!(
            "Could not detect a supported package manager for `manager`: {}; the choices are apt, rpm, pacman and apk",
            requested.join(", ")
        )));
    }
    if args.strategy == Strategy::First {
        selected.truncate(1);
    }
    Ok(facts("packages", parse_packages(&selected)))
}

/// Parses the installed versions in each manager's list, keyed by package name.
fn parse_packages(lists: &[(&str, &str)]) -> Map<String, Json> {
    let mut packages: Map<String, Json> = Map::new();
    let lines =
        lists.iter().flat_map(|(manager, list)| list.lines().map(move |line| (*manager, line)));
    for (manager, line) in lines {
        let fields: Vec<&str> = line.split('\t').collect();
        let (name, package) = match (manager, fields.as_slice()) {
            ("apt", ["installed", name, version, arch, category]) => (
                *name,
                json!({ "name": name, "version": version, "arch": arch, "category": category,
                        "origin": "", "source": "apt" }),
            ),
            ("rpm", [name, version, release, epoch, arch]) => {
                let epoch = epoch.parse::<u32>().ok();
                (
                    *name,
                    json!({ "name": name, "version": version, "release": release,
                                "epoch": epoch, "arch": arch, "source": "rpm" }),
                )
            }
            ("pacman", [line]) => {
                let (name, version) = line.split_once(' ').unwrap_or((line, ""));
                (name, json!({ "name": name, "version": version, "source": "pacman" }))
            }
            // `musl-1.2.5-r0 x86_64 {musl} (MIT) [installed]`
            ("apk", [line]) => {
                let name_and_version = line.split(' ').next().unwrap_or_default();
                let mut parts = name_and_version.rsplitn(3, '-');
                let (release, version) = (parts.next(), parts.next());
                let (Some(release), Some(version), Some(name)) = (release, version, parts.next())
                else {
                    continue;
                };
                let version = format!("{version}-{release}");
                (name, json!({ "name": name, "version": version, "source": "apk" }))
            }
            _ => continue,
        };
        match packages.get_mut(name) {
            Some(Json::Array(versions)) => versions.push(package),
            _ => drop(packages.insert(name.to_owned(), Json::Array(vec![package]))),
        }
    }
    packages
}

fn services(_: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    Ok(facts("services", parse_services(&script_output(host_state, LIST_SERVICES_SCRIPT)?)))
}

/// Unit states that the unit file's status does not override.
const ERROR_STATES: &[&str] = &["not-found", "masked", "failed"];

fn parse_services(output: &str) -> Map<String, Json> {
    let mut services = Map::new();
    for line in output.lines() {
        let (kind, rest) = line.split_once(' ').unwrap_or_default();
        let words: Vec<&str> = rest.split_whitespace().collect();
        match (kind, words.as_slice()) {
            ("sysv", ["[", sign, "]", name]) => {
                let state = if *sign == "+" { "running" } else { "stopped" };
                let service = json!({ "name": name, "state": state, "source": "sysv" });
                services.insert((*name).to_owned(), service);
            }
            ("openrc", [name, .., state]) => {
                let state = state.trim_matches(['[', ']']);
                let service = json!({ "name": name, "state": state, "source": "openrc" });
                services.insert((*name).to_owned(), service);
            }
            // The columns are name, load state, active state and sub-state.
            ("unit", [name, load, active, sub, ..]) => {
                let error_state =
                    [load, active, sub].into_iter().find(|word| ERROR_STATES.contains(word));
                let state = if *sub == "running" { "running" } else { "stopped" };
                let service = json!({ "name": name, "state": state, "status": error_state.unwrap_or(active),
                                      "source": "systemd" });
                services.insert((*name).to_owned(), service);
            }
            ("file", [name, status, ..]) => {
                let service = services.entry(*name).or_insert_with(|| {
                    json!({ "name": name, "state": "inactive", "status": "", "source": "systemd" })
                });
                let current_status = service.get_mut("status");
                if let Some(current_status) = current_status.filter(|current_status| {
                    !current_status
                        .as_str()
                        .is_some_and(|current_status| ERROR_STATES.contains(&current_status))
                }) {
                    *current_status = (*status).into();
                }
            }
            _ => {}
        }
    }
    services
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn services_have_a_state_and_a_status() {
        let output = "unit ssh.service loaded active running OpenBSD Secure Shell server\n\
                    unit old.service not-found inactive dead old.service\n\
                    file ssh.service enabled enabled\n\
                    file k3s.service disabled enabled\n\
                    sysv  [ + ]  ufw\n";
        let services = parse_services(output);
        assert_eq!(services["ssh.service"]["state"], "running");
        assert_eq!(services["ssh.service"]["status"], "enabled");
        assert_eq!(services["old.service"]["status"], "not-found");
        assert_eq!(services["k3s.service"]["state"], "inactive");
        assert_eq!(services["ufw"]["state"], "running");
    }

    #[test]
    fn packages_are_found_by_name() {
        let apt = "installed\tcurl\t7.88\tamd64\tweb\nconfig-files\tvim\t9\tamd64\teditors\n";
        let packages = parse_packages(&[("apt", apt)]);
        assert_eq!((packages.len(), &packages["curl"][0]["version"]), (1, &"7.88".into()));
        let apk = parse_packages(&[(
            "apk",
            "ca-certificates-20240226-r0 x86_64 {ca} (MIT) [installed]\n",
        )]);
        assert_eq!(apk["ca-certificates"][0]["version"], "20240226-r0");
    }
}
