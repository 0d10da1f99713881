//! The `tempfile` module: creates a file or directory with a unique name.

use k3sup_rs_cluster::protocol::ChangeResult;
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use crate::modules::host_commands::{outputs, run, text};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, no_reads,
};

pub(crate) static TEMPFILE: ModuleSpec = ModuleSpec {
    conclude,
    ..module_spec("tempfile", &["state", "path", "prefix", "suffix"], &[], no_reads, plan)
};

#[derive(Deserialize)]
struct Args {
    state: Option<State>,
    path: Option<String>,
    prefix: Option<String>,
    suffix: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum State {
    File,
    Directory,
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let path = args.path.map(|path| host_state.expand_path(input, &path)).transpose()?;
    let prefix = args.prefix.as_deref().unwrap_or("ansible.");
    let template = format!("{prefix}XXXXXXXX{}", args.suffix.as_deref().unwrap_or_default());
    let is_directory = args.state == Some(State::Directory);
    let mut argv = vec!["mktemp"];
    argv.extend(is_directory.then_some("-d"));
    let template =
        format!("{}/{template}", path.as_deref().unwrap_or("/tmp").trim_end_matches('/'));
    argv.push(&template);
    let mut plan = ModulePlan::default();
    plan.change(run(&argv), "a new temporary path is always created");
    plan.set_result("state", if is_directory { "directory" } else { "file" });
    plan.set_result("mode", if is_directory { "0700" } else { "0600" });
    Ok(plan)
}

fn conclude(_: &ModuleInput, result: &mut Map<String, Json>, change_results: &[ChangeResult]) {
    if let Some(output) = outputs(change_results).next() {
        result.insert("path".to_owned(), text(&output.stdout).into());
    }
}
