//! High-availability logic: quorum arithmetic, the bootstrap-or-join decision, names and paths, and
//! health checks for hosts and clusters.
//!
//! This crate is internal to k3sup-rs. Programs use `k3sup_rs::ops` and `k3sup_rs::types`.
//!
//! Pure: no I/O, no clock, no randomness.

#[doc(hidden)]
pub mod addresses;
pub mod bootstrap;
pub mod checks;
mod compat;
#[doc(hidden)]
pub mod decisions;
pub mod drill;
pub mod fence;
pub mod health;
pub mod k3s;
pub mod layout;
#[doc(hidden)]
pub mod logs;
pub mod members;
mod profile;
pub mod protocol;
pub mod restore;
pub mod rolling;
pub mod safety;
pub mod snapshots;
pub mod split_brain;
pub mod view;
pub mod virtual_ip;

pub use k3sup_rs_core::member::MemberId;
pub use k3sup_rs_core::quorum;

/// Items for the other crates of k3sup-rs. They may change in any release.
#[doc(hidden)]
pub mod __private {
    pub use crate::bootstrap::split::decide_keeping_sqlite;
    pub use crate::checks::acknowledgement::{ACKNOWLEDGED, acknowledge, acknowledgement_problem};
    pub use crate::checks::disks::{check_awaited_mounts, explain_hand_mount};
    pub use crate::checks::installation::is_shared_credential;
    pub use crate::checks::link::{LINK_SCRIPT, LinkInspection};
    pub use crate::checks::nodes::is_bolt_error;
    pub use crate::checks::secrets::check_secrets;
    pub use crate::checks::workloads::with_data::check_applications_with;
    pub use crate::health::claims::{DeletedClaim, TakenVolume};
    pub use crate::health::nodes::lacks_kubelet;
    pub use crate::health::rollouts::{Applications, Rollout, RolloutState, StalePod};
    pub use crate::health::shares::RefusedShare;
    pub use crate::k3s::causes::{LogCause, classify};
    pub use crate::k3s::components::ComponentSettings;
    pub use crate::k3s::exclusive_flags::K3S_ONLY;
    pub use crate::k3s::flags::table::{AgentSetting, Hazard};
    pub use crate::protocol::answers::provided_package;
    pub use crate::protocol::kubernetes::{DrainObstacle, DrainObstacles, MovingHostPath};
    pub use crate::protocol::maintenance::{
        ConditionProblem, ConditionRequest, ConditionState, ObjectCondition,
    };
    pub use crate::protocol::pods::{KubeletRestart, PodRejection};
    pub use crate::protocol::store::StoredSecrets;
    pub use crate::restore::old_cluster::{OLD_CLUSTER_PATH, OldCluster, RollbackObstacle};
    pub use crate::rolling::server_order::ServerCondition;
    use crate::rolling::skew::{self, NodeVersion, SkewDatastore};
    use crate::safety::SafetyFinding;

    /// The number of snapshots named [`crate::snapshots::CHANGE_SAFETY_BASE`] that each server keeps.
    pub const CHANGE_SAFETY_RETENTION: usize = 3;

    /// The packaged components that K3s's `disable` can name, besides the user's own manifests.
    pub const PACKAGED_COMPONENTS: [&str; 6] =
        ["coredns", "local-storage", "metrics-server", "runtimes", "servicelb", "traefik"];

    /// The file in the data directory that has the settings with which a built-in node has started.
    pub const NODE_ARGUMENTS_FILE: &str = "node-args.json";

    /// The value of a secret in that file, and in K3s's annotation `k3s.io/node-args`.
    pub const OMITTED_ARGUMENT: &str = "********";

    /// Like [`skew::check_version_skew`], for the Kubernetes programs of built-in nodes.
    ///
    /// # Errors
    /// Fails if a change is not allowed.
    pub fn check_kubernetes_skew(nodes: &[NodeVersion]) -> Result<(), SafetyFinding> {
        skew::check(SkewDatastore::Own, Some(crate::layout::Distribution::Embedded), nodes)
    }

    /// The start of a [`crate::checks::workloads::NetworkResult::problem`] if the node gave the pod no sandbox.
    pub const NO_SANDBOX: &str = "the test pod got no sandbox: ";

    /// Returns the timestamp that starts the ID of a restore, and ends the names of its backup directories.
    pub fn restore_stamp(restore_id: &str) -> &str {
        restore_id.split('-').next().unwrap_or_default()
    }

    /// Returns whether the built-in node skips the drop-in `name`. K3s reads the metadata that macOS copies beside a file
    /// and the lock of Emacs, and then stays down after its next boot.
    pub fn is_skipped_drop_in(name: &str) -> bool {
        name.starts_with("._") || name.starts_with(".#")
    }

    /// Returns the key in [`crate::protocol::MachineFacts::files`] for the `node-ip` of the built-in node of `layout`.
    /// The rest of its configuration is left out, because it may have secrets.
    pub fn address_fact(layout: &crate::layout::Layout) -> String {
        format!("{}#node-ip", layout.config_file)
    }
}
