//! The project's own modules, which its playbooks use to manage cluster nodes.

pub(crate) mod authorities;
pub(crate) mod binary;
pub(crate) mod labels;
pub(crate) mod member;
pub(crate) mod pod_probe;
pub(crate) mod ready;
pub(crate) mod token;
