//! YAML with a line and column for every key and value. This is the only module that uses
//! `saphyr-parser` and `serde_yaml`.
//!
//! [`parse()`] turns text into a tree and rejects misleading or dangerous input: duplicate keys,
//! alias bombs, deep nesting, unknown tags and multiple documents. [`Node::decode`] deserializes
//! part of the tree into a typed value, with errors that point at the offending key.
//!
//! Plain scalars are resolved as in Ansible, which reads YAML 1.1: `yes`, `no`, `on` and `off` are
//! booleans, `0644` is octal, and `1_000` is a number. Unlike in Ansible, `12:30` stays a string
//! (not 750), as do dates and integers beyond 64 bits. `!vault` and `!unsafe` become single-key
//! mappings ([`VAULT_KEY`], [`UNSAFE_KEY`]), which templates understand.
//!
//! The module is independent of files, inventories and playbooks.

mod decode;
mod dump;
mod encoding;
mod finding;
mod indentation;
mod kubectl;
mod node;
mod parse;
mod scalar;
mod tags;

pub use dump::{YamlDumpOptions, dump, to_text};
pub use encoding::{decode, require_decoded};
pub use finding::{SourceDiagnostic, SourcePosition, did_you_mean, edit_distance, report};
pub use node::{Entry, Node, UNSAFE_KEY, VAULT_KEY, Value};
pub use parse::{DEPTH_MAX, Document, parse, parse_as_kubectl, parse_bytes, parse_partial};

#[cfg(test)]
mod tests;
