//! The types that several [operations](crate::ops) share.

pub use k3sup_rs_backup::Selector;
pub use k3sup_rs_backup::namespace::Scope;
pub use k3sup_rs_cluster::checks::Finding;
pub use k3sup_rs_core::error::{ExitCode, Failure};
pub use k3sup_rs_core::problem::Severity;
pub use k3sup_rs_core::secret::Secret;
pub use k3sup_rs_core::vault::Vault;
pub use k3sup_rs_inventory::Inventory;
pub use k3sup_rs_protocol::view::ClusterView;
pub use k3sup_rs_runner::event::{Event, EventSink, Status};
pub use k3sup_rs_runner::reach::LoginOptions;
