//! The `pacman` module: manages packages on Arch Linux.

use serde::Deserialize;

use super::package::{PackageArgs, State, conclude};
use crate::modules::host_commands::{query_command, run, text};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, no_reads,
};

pub(crate) static PACMAN: ModuleSpec = ModuleSpec {
    conclude,
    ..module_spec(
        "pacman",
        &["name", "pkg", "package", "state", "force", "update_cache", "upgrade", "extra_args"],
        &["name|pkg|package|update_cache|upgrade"],
        no_reads,
        plan,
    )
};

#[derive(Deserialize)]
struct Args {
    #[serde(default)]
    force: bool,
    #[serde(default)]
    upgrade: bool,
    #[serde(default)]
    #[serde(rename = "extra_args")]
    more: String,
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let request: PackageArgs = input.decode()?;
    let names = request.names();
    let extra_args = shell_words::split(&args.more)
        .map_err(|error| PlanError::failed(format!("argument `extra_args`: {error}")))?;
    let mut plan = ModulePlan::default();
    let add_change = |plan: &mut ModulePlan, operation: &[&str], names: &[&str], reason: String| {
        // `extra_args` applies only to installing and removing packages.
        let extra_args: Vec<&str> =
            extra_args.iter().map(String::as_str).filter(|_| !names.is_empty()).collect();
        if !names.is_empty() {
            plan.set_result("packages", names.to_vec());
        }
        plan.change(
            run(&[&["pacman"], operation, &["--noconfirm"], &extra_args, names].concat()),
            reason,
        );
    };
    plan.set_result("cache_updated", request.update_cache);
    plan.set_result("packages", Vec::<String>::new());
    if request.update_cache {
        add_change(
            &mut plan,
            if args.force {
                &["--sync", "--refresh", "--refresh"]
            } else {
                &["--sync", "--refresh"]
            },
            &[],
            "the package lists may be outdated".to_owned(),
        );
    }
    if args.upgrade {
        add_change(
            &mut plan,
            &["--sync", "--sysupgrade"],
            &[],
            "packages may be outdated".to_owned(),
        );
    }
    if names.is_empty() {
        return Ok(plan);
    }
    let installed = text(
        &host_state
            .output(&query_command(&[&["pacman", "--query", "--quiet"], &names[..]].concat()))?
            .stdout,
    );
    let is_installed = |name: &&str| installed.lines().any(|line| line == *name);
    let is_absent = request.state == Some(State::Absent);
    let to_change: Vec<&str> =
        names.iter().copied().filter(|name| is_installed(name) == is_absent).collect();
    if is_absent && !to_change.is_empty() {
        let operation: &[&str] =
            if args.force { &["--remove", "--nodeps", "--nodeps"] } else { &["--remove"] };
        add_change(
            &mut plan,
            operation,
            &to_change,
            format!("{} is installed", to_change.join(", ")),
        );
    } else if request.state == Some(State::Latest) {
        add_change(
            &mut plan,
            &["--sync", "--needed"],
            &names,
            "a newer version of the packages may be available".to_owned(),
        );
    } else if !to_change.is_empty() {
        let reason = format!("{} is not installed", to_change.join(", "));
        add_change(&mut plan, &["--sync", "--needed"], &to_change, reason);
    }
    Ok(plan)
}
