//! Options that several commands share.

mod consent;
mod deadline;
mod drain;
mod inventory;
mod values;

pub(super) use consent::{ReviewArgs, SafetySnapshotArgs, StrandedDataArgs, VerificationArgs};
pub(super) use deadline::DeadlineArgs;
pub(super) use drain::{DrainArgs, DrainForceArgs};
pub(super) use inventory::InventoryArgs;
use k3sup_rs_ops::RunOptions;
pub(super) use values::{cluster_name, existing_directory, seconds};

/// A group of options that only some of the commands have.
pub(super) trait SharedOptions {
    fn apply(&self, options: &mut RunOptions);
}

/// Hides a shared option from the help of a command that refuses it. It is still parsed, so that the
/// refusal can give the reason.
pub(super) fn hide_refused(option: clap::Arg) -> clap::Arg {
    option.hide(true)
}
