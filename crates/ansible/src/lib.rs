//! The planning layer of k3sup-rs: [`inventory`] and [`playbook`] → [`template`] → [`modules`] →
//! [`plan`].
//!
//! This crate is internal to k3sup-rs. Programs use `k3sup_rs::ops` and `k3sup_rs::types`.
//!
//! This crate never connects to a host, reads a clock or generates random numbers.

mod compat;
pub mod config;
pub mod ini;
pub mod inventory;
pub mod modules;
pub mod pattern;
pub mod plan;
pub mod playbook;
pub mod template;

/// Items for the other crates of k3sup-rs. They may change in any release.
#[doc(hidden)]
pub mod __private {
    pub use crate::inventory::edit::has_extra;
    pub use crate::inventory::k3s_ansible::{
        GIVEN_NODE_NAME, can_name_node, has_two_names, is_named_by_hostname,
    };
    pub use crate::inventory::secret_texts::secret_texts;
    pub use crate::inventory::variables::facts::GIVEN_FACTS;
    pub use crate::inventory::variables::node_settings::intended_value;
    pub use crate::inventory::variables::stages::secret_items;
    pub use crate::modules::cluster::kube_maintenance::drain_timeout_ms;
    pub use crate::modules::diff::FORMER_VALUES;
    pub use crate::template::decrypted::file_error;

    /// Decrypts the files that SOPS has encrypted.
    pub mod sops {
        pub use crate::inventory::sops::{
            CIPHERTEXT_PREFIX, STRAY_VALUE, decrypt, has_stray_value, is_encrypted, prefetch,
        };
    }
}
