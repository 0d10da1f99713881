//! The `tempfile` module: creates a file or directory with a unique name.

use k3sup_rs_protocol::ChangeResult;
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use super::paths::join;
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
    #[serde(default)]
    suffix: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum State {
    File,
    Directory,
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let (prefix, suffix) = (args.prefix.as_deref().unwrap_or("ansible."), args.suffix.as_str());
    for (key, part) in [("prefix", prefix), ("suffix", suffix)] {
        if part.contains('/') {
            let reason = format!("{key} must be a valid file name component, got '{part}'");
            return Err(PlanError::failed(reason));
        }
    }
    if input.check && input.is_user_playbook() {
        let skipped = Some("tempfile does not run in check mode".to_owned());
        return Ok(ModulePlan { skipped, ..ModulePlan::default() });
    }
    let facts = host_state.facts()?;
    let mut variables = input.environment.iter().rev().chain(&facts.machine.env);
    let default = variables.find(|(name, value)| name == "TMPDIR" && !value.is_empty());
    let directory = args.path.as_ref().or(default.map(|(_, value)| value));
    let directory = host_state.expand_path(input, directory.map_or("/tmp", String::as_str))?;
    let is_directory = args.state == Some(State::Directory);
    let template = join(&directory, &format!("{prefix}XXXXXXXX"));
    let suffix_option = format!("--suffix={suffix}");
    let mut argv = vec!["mktemp"];
    argv.extend(is_directory.then_some("-d"));
    argv.extend((!suffix.is_empty()).then_some(suffix_option.as_str()));
    argv.push(&template);
    let mut plan = ModulePlan::default();
    plan.set_result("uid", facts.machine.uid);
    plan.set_result("gid", facts.machine.gid);
    plan.set_result("owner", facts.user.as_str());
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
