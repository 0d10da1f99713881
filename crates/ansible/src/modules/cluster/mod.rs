//! The project's own modules, which its playbooks use to manage cluster nodes.

pub(crate) mod authorities;
pub(crate) mod binary;
mod infrastructure;
pub(crate) mod kernel;
mod kube_api;
pub(crate) mod kube_maintenance;
pub(crate) mod kube_manifests;
pub(crate) mod kube_nodes;
pub(crate) mod kube_object;
pub(crate) mod labels;
pub(crate) mod member;
pub(crate) mod node_disruption;
pub(crate) mod pod_probe;
pub(crate) mod query;
pub(crate) mod ready;
pub(crate) mod token;

use super::ModuleSpec;

/// Returns whether `module` needs the full program on the host, instead of the small executor.
pub fn needs_full_program(module: &ModuleSpec) -> bool {
    matches!(
        module.name,
        "authorities" | "binary" | "member" | "node_disruption" | "pod_probe" | "ready" | "token"
    ) || module.name.starts_with("kube_")
}
