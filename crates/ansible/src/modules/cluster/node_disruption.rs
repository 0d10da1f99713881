//! The `node_disruption` module, with which a built-in playbook or its override declares the restart of
//! a node. The runner carries it out, because it needs the whole cluster.

use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, no_reads,
};

pub(crate) static NODE_DISRUPTION: ModuleSpec = module_spec(
    "node_disruption",
    &["kind", "apply", "drain", "restart", "serving"],
    &["kind"],
    no_reads,
    plan,
);

fn plan(_: &ModuleInput, _: &HostState) -> Result<ModulePlan, PlanError> {
    Err(PlanError::failed(
        "`node_disruption` works only in overrides of the built-in playbooks; use `k3sup-rs restart`, \
         or the `service` module",
    ))
}
