//! The decisions of the built-in playbooks.
//!
//! A playbook passes what its tasks have observed to the filter `k3sup.NAME`, which calls the
//! function of that name here, and then acts on the result.

pub mod configuration;
pub mod credentials;
pub mod encryption;
pub mod membership;
pub mod timeouts;
pub mod versions;
