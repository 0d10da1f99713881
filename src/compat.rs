//! Keeps the public paths of earlier releases working.

pub use k3sup_rs_ansible::{inventory, modules, plan, playbook, template};
pub use k3sup_rs_core::{error, limits, pki, secret, vault, version, yaml};
pub use k3sup_rs_lab as lab;
pub use k3sup_rs_node::{etcd, node};
pub use k3sup_rs_runner::control;
#[doc(hidden)]
pub use k3sup_rs_ssh as remote;
pub use k3sup_rs_store::{raft, rpc, store};

/// The high-availability policy.
pub mod cluster {
    pub use k3sup_rs_cluster::*;

    /// Facts about K3s.
    pub mod k3s {
        pub use k3sup_rs_cluster::k3s::*;
        #[doc(hidden)]
        pub use k3sup_rs_k3s::{adopted, kubeconfig, reset};
    }
}

#[doc(hidden)]
pub mod host {
    pub use k3sup_rs_cluster::protocol;
    pub use k3sup_rs_executor::Host;
    pub use k3sup_rs_node_admin::{certificates, serve};
}

#[doc(hidden)]
pub mod run {
    pub use k3sup_rs_distribution::settings::{configured_address, configured_vip, eval_host_var};
    pub use k3sup_rs_k3s::{PinnedK3s, k3s_named, k3s_newest};
    pub use k3sup_rs_runner::*;

    pub mod address {
        pub use k3sup_rs_distribution::settings::*;
        pub use k3sup_rs_k3s::duties;
        pub use k3sup_rs_runner::address::*;
    }
}
