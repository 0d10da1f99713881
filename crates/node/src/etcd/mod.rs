//! A stand-alone member of the store with etcd's command line: `k3sup-rs etcd`, or the binary
//! invoked as `etcd`.
//!
//! - [`flags`]: the table of etcd's flags.
//! - [`source`]: collects values from the command line, environment and file.
//! - [`config`]: validates and combines the values.
//! - `urls`, `ids`: etcd's rules for URLs and IDs.
//! - `security`, `restrictions`: build TLS configurations from files.
//! - [`tokens`]: authentication tokens.
//! - `data`: the data directory; `upstream`: one that etcd restored.
//! - `compactor`: automatic compaction.
//! - [`server`]: runs the member.
//!
//! This module is independent of K3s: it has no supervisor, nodes or join token.

pub(crate) mod compactor;
pub mod config;
pub(crate) mod data;
pub mod flags;
pub(crate) mod ids;
pub mod log;
pub mod restore;
mod restrictions;
pub(crate) mod security;
pub mod server;
pub mod source;
#[cfg(test)]
mod tests;
pub mod tokens;
mod upstream;
pub(crate) mod urls;
