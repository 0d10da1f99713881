//! Inventories in Ansible's formats: hosts, groups, variables and connection settings.
//!
//! [`load`](Inventory::load) reads files (`source`) and runs inventory programs (`program`), `tree`
//! builds groups and hosts from them, `resolve` merges the variables and parses those that this
//! program uses, and `check` and [`variables`] reject invalid settings.
//! Everything is pure except `load`, `program`
//! and `mentions`, which searches the files for a name. All diagnostics are reported together, each
//! with a "mark": its file, line and column.
//!
//! This crate is internal to k3sup-rs. Programs use `k3sup_rs::ops` and `k3sup_rs::types`.

mod check;
pub mod config;
mod connection;
mod edit;
mod extra;
mod ini;
mod k3s_ansible;
mod layers;
mod literal;
mod load;
mod mentions;
mod model;
mod names;
mod origin;
mod program;
mod range;
mod resolve;
mod roles;
mod secret_texts;
mod source;
mod ssh_args;
mod tree;
pub mod variables;

pub use connection::{
    BECOME_VARIABLES, Become, BecomeMethod, Connection, Container, HostKeys,
    KNOWN as CONNECTION_VARIABLES, Ssh, resolve_connection,
};
pub use edit::has_extra;
pub use extra::{ExtraVars, secret_variable, variable};
pub use k3s_ansible::{GIVEN_NODE_NAME, can_name_node, has_two_names, is_named_by_hostname};
pub use load::{InventoryRequest, UNKNOWN_VARIABLES, vars_text};
pub use mentions::HostMention;
pub use model::{Host, Inventory};
pub use origin::{InventoryAdditions, InventoryOrigin};
pub use resolve::ValidationLevel;
pub use secret_texts::secret_texts;
pub use source::{InventoryDocument, InventorySources, VarsFiles};
pub use variables::settings::NodeSettings;

#[cfg(test)]
mod hostile_tests;
#[cfg(test)]
mod tests;
