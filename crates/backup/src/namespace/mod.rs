//! Recreates the objects of one namespace through the API of a running cluster.
//!
//! [`select`] takes the objects from a snapshot, [`observe`] reads what the cluster has, [`plan()`]
//! computes the steps from both without I/O, and [`apply()`] carries out one step.
//!
//! Objects are created before their owners, so that an operator finds its Secrets and claims instead
//! of generating new ones. They get their owner references when all objects exist, because the
//! garbage collector deletes an object whose owner is missing. Until then they have the label
//! [`UNFINISHED`], by which a later run recognises them.

mod adaptation;
mod admission;
mod apply;
mod copies;
mod dependents;
mod helm;
mod live;
mod order;
pub(crate) mod plan;
mod selection;
mod settings;
#[cfg(test)]
mod tests;
mod volumes;

pub use apply::{apply, finish, missing_volume};
pub use live::{LiveState, observe};
pub use plan::{Action, Plan, Step, keeps_edits, plan};
pub use selection::{LeftOut, Selection, select};

use crate::Selector;

/// The label of an object that a restore has created and not yet finished.
pub const UNFINISHED: &str = "k3sup-rs/restore-unfinished";

/// The objects to restore, and their destination.
#[derive(Clone, Debug, Default)]
pub struct Scope {
    /// The namespace in the snapshot.
    pub namespace: String,
    /// The namespace in which the objects are created, if it is another one.
    pub into: Option<String>,
    /// Restores only the objects that match one of these, unless there is none.
    pub only: Vec<Selector>,
    /// Leaves out the objects that match one of these.
    pub exclude: Vec<Selector>,
    /// Replaces existing objects that differ from the snapshot.
    pub overwrite: bool,
    /// Restores objects without their fields that the schemas lack, instead of refusing.
    pub drop_unknown_fields: bool,
    /// Starts the workloads of a copy and keeps its routes, although it may take the original's work.
    pub live: bool,
}

impl Scope {
    /// Returns the namespace in which the objects are created.
    pub fn target(&self) -> &str {
        self.into.as_deref().unwrap_or(&self.namespace)
    }

    /// Returns whether the objects become copies, whose originals may exist or be restored later.
    fn is_copy(&self) -> bool {
        self.target() != self.namespace
    }

    /// Checks that the namespaces have valid names.
    pub fn validate(&self) -> Result<(), String> {
        let is_allowed = |it: char| it.is_ascii_lowercase() || it.is_ascii_digit() || it == '-';
        for name in [&self.namespace, self.target()] {
            let has_valid_ends = !name.starts_with('-') && !name.ends_with('-');
            if !((1..=63).contains(&name.len()) && name.chars().all(is_allowed) && has_valid_ends) {
                return Err(format!(
                    "`{name}` is not a namespace name: use up to 63 lowercase letters, digits and \
                     inner hyphens"
                ));
            }
        }
        Ok(())
    }
}
