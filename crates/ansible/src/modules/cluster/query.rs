//! The `k3sup_query` module: runs a command that has no effects.
//!
//! Unlike `command`, it is a read. It travels with the other reads, takes no lock, and leaves the
//! observations of the host valid.

use k3sup_rs_cluster::protocol::Read;
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use crate::modules::host_commands::{query_command, text};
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
    fn read(&self) -> Read {
        query_command(&self.argv.iter().map(String::as_str).collect::<Vec<_>>())
    }
}

fn observe(args: &Map<String, Json>) -> Vec<Read> {
    Args::deserialize(args).iter().map(Args::read).collect()
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let output = host_state.output(&input.decode::<Args>()?.read())?;
    if output.status != 0 {
        let (status, reason) = (output.status, text(&output.stderr));
        return Err(PlanError::failed(format!("the command ended with {status}: {reason}")));
    }
    let mut plan = ModulePlan::default();
    plan.set_result("stdout_lines", text(&output.stdout).lines().collect::<Vec<_>>());
    Ok(plan)
}
