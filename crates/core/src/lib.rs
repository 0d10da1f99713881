//! What every part of k3sup-rs shares. Pure, but for files of keys that [`pki`] reads and writes.
//!
//! [`limits`], [`secret`], [`error`]: numbers, secrets and exit codes. [`yaml`]: text to values with
//! their places. [`pki`]: certificates and tokens. [`cluster`]: what high availability means.
//! [`protocol`]: the words between the control machine and a host. [`vault`]: what `ansible-vault` encrypts.
//! [`digest`]: SHA-256 of much data.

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
