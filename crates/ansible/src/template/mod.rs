//! Text with holes: Ansible's templates on `minijinja`.
//!
//! An undefined variable is an error, work and output are limited, and templates can not read
//! anything but what they are given. Variables whose text has templates are rendered when they are
//! used ([`Vars`]); what came from a host is never evaluated, and neither is anything made from it
//! ([`Trust`]). A render that looked a secret up says so.
//!
//! What a template may want of the machine that renders it (files, the environment, commands, vault
//! passwords, the time) it asks an [`Outside`], which its variables carry.
//!
//! A difference from Ansible: a condition that is a text that reads like a boolean is an error, where
//! Ansible says that it must be a boolean.
//!
//! Knows nothing of files, hosts and playbooks.

mod changeable;
mod condition;
mod engine;
mod error;
mod file;
mod filters;
mod forgiving;
mod growing;
mod header;
mod interpolate;
mod json;
mod lookups;
mod methods;
mod outside;
mod pieces;
mod python;
mod scope;
mod spelling;
mod trust;
mod vars;
mod version;

pub use engine::{
    Engine, Evaluated, OMIT, OUTPUT_BYTES_MAX, Rendered, is_safe_name, with_ends, without_end,
};
pub use error::{ErrorKind, TemplateError};
pub use file::TemplateFile;
pub use header::Syntax;
pub use outside::{Entry, Outside, Plugin, Request};
pub use python::{json_text, plain_text};
pub use trust::{Trust, tagged_unsafe, unsafe_content, with_templates_disabled};
pub use vars::{HostVars, OtherHosts, Var, Vars};

#[cfg(test)]
mod ansible_tests;
#[cfg(test)]
mod tests;
