//! The `pacman` module: manages packages on Arch Linux.

use serde::Deserialize;

use super::package::{Asked, State};
use super::tools::{ask, run, text};
use super::types::{Input, ModulePlan, PlanError, Spec, World, nothing_to_see, plain};

pub(super) static PACMAN: Spec = plain(
    "pacman",
    &["name", "pkg", "package", "state", "force", "update_cache", "upgrade", "extra_args"],
    &["name|pkg|package|update_cache|upgrade"],
    nothing_to_see,
    plan,
);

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

fn plan(input: &Input, world: &World) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let asked: Asked = input.decode()?;
    let names = asked.names();
    let more = shell_words::split(&args.more)
        .map_err(|error| PlanError::failed(format!("argument `extra_args`: {error}")))?;
    let mut plan = ModulePlan::default();
    let act = |plan: &mut ModulePlan, verb: &[&str], names: &[&str], reason: String| {
        let more: Vec<&str> = more.iter().map(String::as_str).collect();
        plan.change(run(&[&["pacman"], verb, &["--noconfirm"], &more, names].concat()), reason);
    };
    if asked.update_cache {
        act(
            &mut plan,
            &["--sync", "--refresh"],
            &[],
            "the package lists may be outdated".to_owned(),
        );
    }
    if args.upgrade {
        act(&mut plan, &["--sync", "--sysupgrade"], &[], "packages may be outdated".to_owned());
    }
    if names.is_empty() {
        return Ok(plan);
    }
    let said = text(
        &world.output(&ask(&[&["pacman", "--query", "--quiet"], &names[..]].concat()))?.stdout,
    );
    let is_there = |name: &&str| said.lines().any(|line| line == *name);
    let is_absent = asked.state == Some(State::Absent);
    let differ: Vec<&str> =
        names.iter().copied().filter(|name| is_there(name) == is_absent).collect();
    if is_absent && !differ.is_empty() {
        let verb: &[&str] =
            if args.force { &["--remove", "--nodeps", "--nodeps"] } else { &["--remove"] };
        act(&mut plan, verb, &differ, format!("{} is installed", differ.join(", ")));
    } else if asked.state == Some(State::Latest) {
        act(&mut plan, &["--sync", "--needed"], &names, "there may be a newer version".to_owned());
    } else if !differ.is_empty() {
        let reason = format!("{} is not installed", differ.join(", "));
        act(&mut plan, &["--sync", "--needed"], &differ, reason);
    }
    Ok(plan)
}
