//! The variables that tasks see, their precedence, and the masking of secrets.

pub(crate) mod host_facts;
pub(crate) mod hostvars_cache;
pub(crate) mod mask;
pub(crate) mod precedence;
pub(crate) mod prompts;
pub(crate) mod references;
pub(crate) mod template_vars;
pub(crate) mod vars;
pub(crate) mod vars_files;
