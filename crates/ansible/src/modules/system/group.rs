//! The `group` module: manages a user group.

use k3sup_rs_protocol::{ChangeResult, Read};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use crate::modules::args::{State, text};
use crate::modules::host_commands::{outputs, query_command, run};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec,
};

pub(crate) static GROUP: ModuleSpec = ModuleSpec {
    conclude,
    ..module_spec(
        "group",
        &["name", "state", "gid", "system", "non_unique", "force"],
        &["name"],
        observe,
        plan,
    )
};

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
    text(args, &["name"])
        .map(|name| query_command(&["getent", "group", name]))
        .into_iter()
        .collect()
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let entry = host_state.getent_entry("group", &args.name)?;
    let name = args.name.as_str();
    let mut plan = ModulePlan::default();
    plan.set_result("name", name);
    plan.set_result("system", args.system);
    let current_gid = entry.as_ref().and_then(|fields| fields.get(2)).cloned();
    let desired_gid = args.gid.map(|gid| gid.to_string());
    let mut argv = Vec::new();
    match (&current_gid, args.state) {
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
            argv.extend(desired_gid.iter().flat_map(|gid| ["--gid", gid]));
            argv.extend(["--", name]);
            plan.change(run(&argv), format!("the group {name} does not exist"));
            // Read back the GID that the host chose.
            plan.changes.extend(args.gid.is_none().then(|| run(&["getent", "group", name])));
        }
        (Some(current_gid), _) => {
            if let Some(gid) = desired_gid.as_ref().filter(|gid| *gid != current_gid) {
                argv.extend(["groupmod", "--gid", gid]);
                argv.extend(args.non_unique.then_some("--non-unique"));
                argv.extend(["--", name]);
                plan.change(
                    run(&argv),
                    format!("the GID of {name} is {current_gid}, should be {gid}"),
                );
            }
        }
    }
    let absent = args.state == Some(State::Absent);
    plan.set_result("state", if absent { "absent" } else { "present" });
    if let Some(gid) = desired_gid.or(current_gid).and_then(|gid| gid.parse::<u32>().ok()) {
        plan.set_result("gid", gid);
    }
    Ok(plan)
}

fn conclude(_: &ModuleInput, result: &mut Map<String, Json>, change_results: &[ChangeResult]) {
    let entry =
        outputs(change_results).next_back().map(|output| String::from_utf8_lossy(&output.stdout));
    if let Some(gid) = entry.and_then(|entry| entry.split(':').nth(2)?.parse::<u32>().ok()) {
        result.insert("gid".to_owned(), gid.into());
    }
}
