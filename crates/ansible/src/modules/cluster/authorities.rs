//! The `authorities` module: generates the replacements for K3s's CAs in a directory on a server.
//! Nothing is generated if `path` already exists.
//!
//! The `false` passed to `HostState::path` means that no content hash is needed.

use k3sup_rs_protocol::Change;
use serde::Deserialize;

use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, no_reads,
};

const ARGUMENTS: &[&str] = &["path", "data_dir"];

pub(crate) static AUTHORITIES: ModuleSpec =
    module_spec("authorities", ARGUMENTS, ARGUMENTS, no_reads, plan);

#[derive(Deserialize)]
struct Args {
    path: String,
    data_dir: String,
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let Args { path, data_dir } = input.decode()?;
    let mut plan = ModulePlan::default();
    if host_state.path(&path, false)?.is_none() {
        plan.change(Change::MakeK3sAuthorities { data_dir, path }, "the new CAs do not exist yet");
    }
    Ok(plan)
}
