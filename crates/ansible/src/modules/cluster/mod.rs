//! The project's own modules, which its playbooks use to manage cluster nodes.

pub(crate) mod authorities;
pub(crate) mod binary;
pub(crate) mod labels;
pub(crate) mod member;
pub(crate) mod pod_probe;
pub(crate) mod ready;
pub(crate) mod token;

use super::ModuleSpec;

/// Returns whether `module` needs the full program on the host, instead of the small executor.
pub fn needs_full_program(module: &ModuleSpec) -> bool {
    matches!(module.name, "authorities" | "binary" | "member" | "pod_probe" | "ready" | "token")
}
