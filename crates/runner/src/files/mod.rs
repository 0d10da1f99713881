//! Files on the control node: playbooks, templates, Python modules and files for hosts.

pub(crate) mod ansible_core;
mod checksums;
pub(crate) mod fetch_file;
mod kubernetes_core;
pub mod library;
pub mod local_files;
pub(crate) mod module_content;
pub(crate) mod python;
pub mod source_files;
pub(crate) mod tree;
