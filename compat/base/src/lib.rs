//! Keeps programs that depend on the former package `k3sup-rs-base` compiling.
//!
//! New code should depend on `k3sup-rs`.

pub use k3sup_rs::{cluster, digest, error, limits, pki, protocol, secret, vault, version, yaml};
