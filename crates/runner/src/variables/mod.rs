//! The variables that tasks see, their precedence, and the masking of secrets.

pub(crate) mod host_facts;
pub(crate) mod hostvars_cache;
pub(crate) mod mask;
pub(crate) mod precedence;
pub(crate) mod prompts;
pub mod references;
pub(crate) mod template_vars;
pub mod vars;
pub mod vars_files;
