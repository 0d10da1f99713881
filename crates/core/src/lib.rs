//! Types and logic shared by all parts of k3sup-rs. Performs no I/O, except for the key files that
//! [`pki`] reads and writes.
//!
//! - [`limits`], [`secret`], [`error`]: constants, secrets and exit codes.
//! - [`yaml`]: YAML parsing with source positions.
//! - [`pki`]: certificates and tokens.
//! - [`cluster`]: high-availability logic.
//! - [`protocol`]: the messages between the control node and a host.
//! - [`vault`]: `ansible-vault` encryption.
//! - [`digest`]: SHA-256 for bulk data.

mod compat;
pub mod digest;
pub mod error;
pub mod fs;
pub mod limits;
pub mod member;
pub mod pki;
pub mod quorum;
pub mod secret;
pub mod vault;
pub mod version;
pub mod yaml;
