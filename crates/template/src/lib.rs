//! Ansible's Jinja templates, implemented on `minijinja`.
//!
//! An undefined variable is an error, work and output are limited, and templates can read only what
//! they are given. Variables that contain templates are rendered when they are used ([`Vars`]).
//! Data from a host is never evaluated, and neither is anything derived from it ([`Trust`]). A
//! result records whether rendering read a secret.
//!
//! Templates access the control node (files, the environment, commands, vault passwords, the time)
//! through a [`LookupContext`], which their variables carry.
//!
//! One difference from Ansible: a condition that is a string that reads as false is an error here,
//! where Ansible reports that it must be a boolean.
//!
//! This crate is internal to k3sup-rs. Programs use `k3sup_rs::ops` and `k3sup_rs::types`.

mod chains;
mod condition;
mod conversions;
pub mod decrypted;
pub mod detection;
mod encoding;
mod engine;
mod environment;
mod error;
mod evaluate;
mod file;
mod filters;
pub mod fnmatch;
mod guards;
mod header;
pub mod host_pattern;
pub mod ini;
pub mod inline_args;
mod interpolate;
mod json;
mod lenient;
mod limits;
mod lookup_context;
mod lookups;
mod macros;
mod methods;
mod missing_else;
mod mutable;
mod mutation_rewrite;
mod operators;
pub mod pattern;
mod printf;
mod python;
mod references;
mod scope;
pub mod sops;
mod syntax_compat;
mod tokens;
mod trace;
mod trust;
mod vars;
mod version;

pub use chains::check_chains;
pub use decrypted::file_error;
pub use encoding::Encoding;
pub use engine::{Engine, EvaluatedValue, OMIT, RenderedText, is_safe_name};
pub use error::{ErrorKind, RenderError, TemplateError, UndefinedValue};
pub use evaluate::{restore_trailing_newlines, strip_final_newline};
pub use file::TemplateFile;
pub use header::Syntax;
pub use limits::OUTPUT_BYTES_MAX;
pub use lookup_context::{LookupContext, PathMetadata, PluginKind, UrlLookupRequest, UrlTransport};
pub use lookups::lookup_options;
pub use python::{json_text, plain_text, python_text};
pub use references::Reference;
pub use trace::{InputTrace, LookupOutcome, TracedLookup};
pub use trust::{Trust, tagged_unsafe, unsafe_content, with_templates_disabled};
pub use vars::{Defaults, HostVars, OtherHosts, Var, Vars};

#[cfg(test)]
mod ansible_tests;
#[cfg(test)]
mod limit_tests;
#[cfg(test)]
mod tests;
