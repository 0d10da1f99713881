//! The types in the signatures of [`ops`](crate::ops) that it does not define itself.

#[doc(inline)]
pub use {
    k3sup_rs_ansible::inventory::{
        Connection, Host, HostKeys, HostMention, Inventory, ValidationLevel,
    },
    k3sup_rs_cluster::checks::{Check, Finding, Severity},
    k3sup_rs_cluster::drill::{DrillFailureKind, DrillRow},
    k3sup_rs_cluster::fence::FenceOperation,
    k3sup_rs_cluster::health::{Aspect, Assessment, ClusterHealth, HealthScope, NodeState},
    k3sup_rs_cluster::layout::{Distribution, Role},
    k3sup_rs_cluster::protocol::Vitals,
    k3sup_rs_cluster::restore::{RestoreIntent, RestoreStep},
    k3sup_rs_cluster::snapshots::{ServerSnapshotStatus, SnapshotFormat, SnapshotView},
    k3sup_rs_cluster::view::{ClusterView, ComponentView, KubernetesView, MemberView, NodeView},
    k3sup_rs_core::error::{ExitCode, Failure},
    k3sup_rs_core::pki::{Token, inspect::CertificateView},
    k3sup_rs_core::secret::Secret,
    k3sup_rs_core::vault::Vault,
    k3sup_rs_core::yaml::SourcePosition,
    k3sup_rs_k3s::adopted::{AdoptedInventory, AdoptedNode},
    k3sup_rs_node::node::config::S3Config,
    k3sup_rs_node::node::snapshots::bundle::BundleCryptoKey,
    k3sup_rs_node::node::supervisor::rotation::CaRolloverStage,
    k3sup_rs_runner::event::{Event, EventSink, HostRecap, Status, TaskResult},
    k3sup_rs_runner::history::{RunHistory, RunRecord, RunStatus},
    k3sup_rs_runner::reach::{InventoryConnector, LoginOptions},
    k3sup_rs_runner::{JournalHeader, Library, PlayDefaults, RunSummary, SharedSearchPaths},
};

/// The Kubernetes objects in a snapshot: summaries, differences, and plans to restore a namespace.
pub mod objects {
    #[doc(inline)]
    pub use k3sup_rs_backup::{
        Kind, Selector, StoredObject,
        diff::{Change, Diff, DiffOptions, FieldChange, KeyChange, ObjectChange},
        namespace::{Action, LeftOut, Plan, Scope, Step},
        summary::{Summary, Usage},
    };
}
