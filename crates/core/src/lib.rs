//! Types and logic shared by all parts of k3sup-rs. The only I/O is in [`fs`] and in the key files
//! that [`pki`] reads and writes.
//!
//! This crate is internal to k3sup-rs. Programs use `k3sup_rs::ops` and `k3sup_rs::types`.
//!
//! - [`limits`], [`secret`], [`error`]: constants, secrets and exit codes.
//! - [`observed`], [`problem`], [`advice`]: what was read, what is wrong with it, and what to do.
//! - [`yaml`]: YAML parsing with source positions.
//! - [`pki`]: certificates and tokens.
//! - [`member`], [`quorum`]: Raft member IDs and quorum arithmetic.
//! - [`address`]: hosts and ports in URLs.
//! - [`duration`]: Go's syntax for durations.
//! - [`fs`]: durable private files.
//! - [`vault`]: `ansible-vault` encryption.
//! - [`digest`]: SHA-256 for bulk data.

pub mod address;
pub mod address_range;
pub mod advice;
pub mod digest;
pub mod duration;
pub mod error;
pub mod fs;
pub mod limits;
pub mod member;
pub mod object_ref;
pub mod observed;
pub mod pki;
pub mod problem;
pub mod program;
pub mod quorum;
pub mod risk;
pub mod secret;
pub mod vault;
pub mod version;
pub mod yaml;
