//! The Kubernetes objects in a snapshot or in a running store.
//!
//! This crate is internal to k3sup-rs. Programs use `k3sup_rs::ops` and `k3sup_rs::types`.
//!
//! [`Contents`] indexes the keys of a store, and decrypts and decodes an object on request. It needs
//! no API server: built-in kinds are decoded with a table that is generated from the published
//! schemas. [`summary`] and [`diff`] describe contents, and [`namespace`] recreates objects through
//! the API of a running cluster. Reading the snapshot file is left to the caller.

pub mod bootstrap;
mod contents;
pub mod diff;
mod encryption;
mod json;
pub mod namespace;
mod protobuf;
mod schema;
mod selector;
pub mod summary;
#[cfg(test)]
mod testing;

pub use contents::{Contents, DecodedObject, Kind, Pair, StoredObject};
pub use encryption::Keyring;
pub use selector::Selector;
