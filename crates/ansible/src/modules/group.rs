//! The `group` module: manages a user group.

use k3sup_rs_cluster::protocol::Read;
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use super::args::{State, text};
use super::tools::{ask, run};
use super::types::{Input, ModulePlan, PlanError, Spec, World, plain};

pub(super) static GROUP: Spec = plain(
    "group",
    &["name", "state", "gid", "system", "local", "non_unique", "force"],
    &["name"],
    observe,
    plan,
);

#[derive(Deserialize)]
struct Args {
    name: String,
    state: Option<State>,
    gid: Option<u32>,
    #[serde(default)]
    system: bool,
    #[serde(default)]
    non_unique: bool,
    #[serde(default)]
    force: bool,
}

fn observe(args: &Map<String, Json>) -> Vec<Read> {
    text(args, &["name"]).map(|name| ask(&["getent", "group", name])).into_iter().collect()
}

fn plan(input: &Input, world: &World) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let found = world.entry("group", &args.name)?;
    let name = args.name.as_str();
    let mut plan = ModulePlan::default();
    plan.say("name", name);
    plan.say("system", args.system);
    let is = found.as_ref().and_then(|fields| fields.get(2)).cloned();
    let wanted = args.gid.map(|gid| gid.to_string());
    let mut argv = Vec::new();
    match (&is, args.state) {
        (None, Some(State::Absent)) => {}
        (Some(_), Some(State::Absent)) => {
            argv.push("groupdel");
            argv.extend(args.force.then_some("--force"));
            argv.extend(["--", name]);
            plan.change(run(&argv), format!("the group {name} exists"));
        }
        (None, _) => {
            argv.push("groupadd");
            argv.extend(args.system.then_some("--system"));
            argv.extend(args.non_unique.then_some("--non-unique"));
            argv.extend(wanted.iter().flat_map(|gid| ["--gid", gid]));
            argv.extend(["--", name]);
            plan.change(run(&argv), format!("the group {name} does not exist"));
        }
        (Some(is), _) => {
            if let Some(gid) = wanted.as_ref().filter(|gid| *gid != is) {
                argv.extend(["groupmod", "--gid", gid]);
                argv.extend(args.non_unique.then_some("--non-unique"));
                argv.extend(["--", name]);
                plan.change(run(&argv), format!("the GID of {name} is {is}, should be {gid}"));
            }
        }
    }
    let absent = args.state == Some(State::Absent);
    plan.say("state", if absent { "absent" } else { "present" });
    if let Some(gid) = wanted.or(is).and_then(|gid| gid.parse::<u32>().ok()) {
        plan.say("gid", gid);
    }
    Ok(plan)
}
