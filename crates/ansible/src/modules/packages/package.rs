//! The `package` module: installs or removes packages with the host's package manager.
//!
//! In a user-supplied playbook, it delegates to the full `apt` or `dnf` module if the
//! host has that package manager.

use k3sup_rs_protocol::{Change, ChangeResult, PackageAction, Read, provided_package};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use super::{apt, dnf, pacman};
use crate::modules::args::text as argument;
use crate::modules::host_commands::{outputs, run, text};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec,
};

pub(crate) static PACKAGE: ModuleSpec = ModuleSpec {
    // Accept any argument of the host's package manager.
    any_key: true,
    conclude,
    ..module_spec("package", &["name", "state", "update_cache", "use"], &[], observe, plan)
};

/// The arguments common to all package managers. `S` is the type of the package state.
#[derive(Deserialize)]
pub(crate) struct PackageArgs<S = State> {
    #[serde(alias = "pkg", alias = "package", default)]
    name: Vec<String>,
    pub(crate) state: Option<S>,
    #[serde(alias = "update-cache", alias = "expire-cache", default)]
    pub(crate) update_cache: bool,
}

impl<S> PackageArgs<S> {
    /// Returns the package names, skipping empty strings.
    pub(crate) fn names(&self) -> Vec<&str> {
        self.name.iter().map(String::as_str).filter(|name| !name.is_empty()).collect()
    }
}

/// The desired state of a package.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum State {
    #[serde(alias = "installed")]
    Present,
    #[serde(alias = "removed")]
    Absent,
    Latest,
}

fn observe(args: &Map<String, Json>) -> Vec<Read> {
    let request = PackageArgs::<State>::deserialize(crate::modules::coerce::CoercingDeserializer(
        args.clone().into(),
    ));
    request.into_iter().map(|request| Read::Packages { names: request.name }).collect()
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let request: PackageArgs = input.decode()?;
    let names = request.name;
    let facts = host_state.packages(&names)?;
    if input.is_user_playbook() {
        let requested = argument(&input.args, &["use"]).and_then(|name| name.rsplit('.').next());
        let manager = requested.filter(|name| *name != "auto").or(facts.manager.as_deref());
        let spec = match manager {
            Some("apt") => Some(&apt::APT),
            Some("dnf" | "dnf5" | "yum") => Some(&dnf::DNF),
            Some("pacman") => Some(&pacman::PACMAN),
            Some(other) if manager != facts.manager.as_deref() => {
                let reason = format!(
                    "`use: {other}` is not supported on this host; call that module directly"
                );
                return Err(PlanError::Failed(reason));
            }
            _ => None,
        };
        let is_known = |key: &str| {
            PACKAGE.keys.contains(&key) || spec.is_some_and(|spec| spec.keys.contains(&key))
        };
        if let Some(key) = input.args.keys().find(|key| !is_known(key)) {
            let manager = manager.unwrap_or("package manager's");
            return Err(PlanError::failed(format!(
                "Unsupported parameters for (package) module: {key}. If the {manager} module has it, call that module directly"
            )));
        }
        if let Some(spec) = spec {
            return (spec.plan)(input, host_state);
        }
        if manager == Some("zypper") && request.state == Some(State::Latest) {
            return Err(PlanError::failed(
                "`state: latest` is not supported with zypper; call that module directly",
            ));
        }
        if manager == Some("apk") && request.state == Some(State::Latest) {
            let mut argv = vec!["apk", "add", "--upgrade"];
            argv.extend(request.update_cache.then_some("--update-cache"));
            argv.extend(names.iter().map(String::as_str));
            let mut plan = ModulePlan::default();
            plan.change(run(&argv), "a newer version of the packages may be available");
            return Ok(plan);
        }
    }
    if names.is_empty() {
        return Err(PlanError::failed("argument `name` is empty"));
    }
    let (action, want_installed, status) = match request.state {
        Some(State::Absent) => (PackageAction::Remove, false, "is installed"),
        Some(State::Present | State::Latest) | None => {
            (PackageAction::Install, true, "is not installed")
        }
    };
    // A virtual package needs no second provider, and its provider is never removed in its place.
    let is_installed = |name: &String| {
        facts.installed.contains(name)
            || (want_installed && facts.installed.contains(&provided_package(name)))
    };
    let names: Vec<String> =
        names.into_iter().filter(|name| is_installed(name) != want_installed).collect();
    let mut plan = ModulePlan::default();
    if names.is_empty() {
        return Ok(plan);
    }
    if facts.manager.is_none() {
        return Err(PlanError::failed(format!(
            "{} {status}, and the host has none of apt, dnf, apk and zypper",
            names.join(", ")
        )));
    }
    let reason = format!("{} {status}", names.join(", "));
    plan.change(Change::Packages { names, action, update_cache: request.update_cache }, reason);
    Ok(plan)
}

/// Sets `changed` from the summary that the package manager prints.
pub(crate) fn conclude(
    _: &ModuleInput,
    result: &mut Map<String, Json>,
    change_results: &[ChangeResult],
) {
    let mut changed = None;
    for output in outputs(change_results) {
        let stdout = text(&output.stdout);
        if let Some(output_changed) = is_changed(&stdout) {
            changed = Some(changed.unwrap_or(false) || output_changed);
        }
        if stdout.ends_with(super::apt_lists::UNCHANGED) {
            result.insert("cache_updated".to_owned(), false.into());
            changed = (change_results.len() == 1).then_some(false);
        }
        result.insert("stdout".to_owned(), stdout.into());
        result.insert("stderr".to_owned(), text(&output.stderr).into());
        result.insert("rc".to_owned(), output.status.into());
    }
    if let Some(changed) = changed {
        result.insert("changed".to_owned(), changed.into());
    }
}

/// Returns whether a package manager's output reports changes, if it has a summary.
pub(super) fn is_changed(stdout: &str) -> Option<bool> {
    // `1 upgraded, 2 newly installed, 0 to remove and 7 not upgraded.`
    let is_summary = |line: &&str| line.contains(" upgraded, ") && line.contains(" to remove");
    let summaries: Vec<&str> = stdout.lines().filter(is_summary).collect();
    if !summaries.is_empty() {
        let has_changes = |line: &&str| {
            let parts = line.split([',', '.']).flat_map(|part| part.split(" and "));
            let counts = parts.filter(|part| !part.contains("not "));
            let number = |part: &str| {
                part.split_whitespace().next().and_then(|word| word.parse::<u32>().ok())
            };
            counts.filter_map(number).any(|count| count > 0)
        };
        return Some(summaries.iter().any(has_changes));
    }
    // apk ends with `OK: 9 MiB in 20 packages`, after a line such as `(1/2) Upgrading musl`.
    if stdout.lines().last().is_some_and(|line| line.starts_with("OK: ")) {
        return Some(stdout.lines().any(|line| line.starts_with('(')));
    }
    if stdout.lines().any(|line| line.trim() == "there is nothing to do") {
        return Some(false);
    }
    if stdout.contains(":: Processing package changes") {
        return Some(true);
    }
    let no_op_count = stdout.lines().filter(|line| line.starts_with("Nothing to do")).count();
    let complete_count = stdout.lines().filter(|line| line.starts_with("Complete!")).count();
    (no_op_count + complete_count > 0)
        .then_some(stdout.contains("Transaction Summary") || complete_count > no_op_count)
}

#[cfg(test)]
mod tests {
    use super::is_changed;

    #[test]
    fn changes_are_detected_from_package_manager_output() {
        for (stdout, changed) in [
            ("x\n0 upgraded, 0 newly installed, 0 to remove and 7 not upgraded.", Some(false)),
            (
                "0 upgraded, 1 newly installed, 0 to remove and 7 not upgraded.\nSetting up",
                Some(true),
            ),
            ("Dependencies resolved.\nNothing to do.\nComplete!", Some(false)),
            ("Transaction Summary\nInstall 1 Package\nComplete!", Some(true)),
            ("(1/1) Upgrading musl (1.2.4-r0 -> 1.2.5-r0)\nOK: 9 MiB in 20 packages", Some(true)),
            ("OK: 9 MiB in 20 packages", Some(false)),
            (":: Starting full system upgrade...\n there is nothing to do", Some(false)),
            (":: Processing package changes...\ninstalling vim...", Some(true)),
            ("Hit:1 http://deb", None),
        ] {
            assert_eq!(is_changed(stdout), changed, "{stdout}");
        }
    }
}
