//! K3s as a distribution: its settings, releases, playbooks and templates.
//!
//! [`K3sProvisioner`] serves the playbook runner on the control node. [`host`] runs inside the
//! executor on a host. The other modules are pure.

pub mod adopted;
mod files;
pub mod host;
pub mod kubeconfig;
mod node;
mod prepare;
mod provisioner;
pub mod reset;

pub use node::{K3sReads, duties};
pub use prepare::{PinnedK3s, k3s_named, k3s_newest, k3s_supervisor, planned_versions};
pub use provisioner::K3sProvisioner;
