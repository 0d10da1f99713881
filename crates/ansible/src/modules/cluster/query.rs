//! The `k3sup_query` module: runs a command that has no effects.
//!
//! Unlike `command`, it is a read. It travels with the other reads, takes no lock, and leaves the
//! observations of the host valid.

use k3sup_rs_protocol::Read;
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use crate::modules::host_commands::{query_command_in, text};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec,
};

pub(crate) static QUERY: ModuleSpec =
    module_spec("k3sup_query", &["argv"], &["argv"], observe, plan);

#[derive(Deserialize)]
struct Args {
    argv: Vec<String>,
}

impl Args {
    fn read(&self, environment: &[(String, String)]) -> Read {
        query_command_in(&self.argv.iter().map(String::as_str).collect::<Vec<_>>(), environment)
    }
}

fn observe(args: &Map<String, Json>) -> Vec<Read> {
    Args::deserialize(args).iter().map(|args| args.read(&[])).collect()
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let output = host_state.output(&input.decode::<Args>()?.read(&input.environment))?;
    if output.status != 0 {
        let (status, reason) = (output.status, text(&output.stderr));
        return Err(PlanError::failed(format!("the command ended with {status}: {reason}")));
    }
    let mut plan = ModulePlan::default();
    plan.set_result("stdout_lines", text(&output.stdout).lines().collect::<Vec<_>>());
    Ok(plan)
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::{Output, ReadResult};
    use serde_json::json;

    use super::*;
    use crate::modules::tests::{input, plan_with};

    #[test]
    fn the_command_gets_the_environment_of_the_task() {
        let environment = vec![("PATH".to_owned(), "/opt/bin".to_owned())];
        let input = ModuleInput { environment, ..input(json!({ "argv": ["env"] })) };
        let plan = plan_with("k3sup_query", &input, |read| {
            let Read::Command(command) = read else { panic!("unexpected read: {read:?}") };
            let lines = command.env.iter().map(|(name, value)| [name, "=", value, "\n"].concat());
            let stdout = lines.collect::<String>().into();
            ReadResult::Output(Output { stdout, ..Output::default() })
        });
        let expected = json!(["LC_ALL=C.UTF-8", "PATH=/opt/bin"]);
        assert_eq!(plan.unwrap().result["stdout_lines"], expected);
    }
}
