//! The options with which a user accepts what a safeguard would refuse.

use k3sup_rs_ops::RunOptions;

use super::SharedOptions;

/// The options of the commands that compare the inventory with what was last applied.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct ReviewArgs {
    /// Continue although the inventory seems to have a mistake: a misspelt setting, a missing file
    /// or an unset environment variable
    #[arg(long)]
    accept_inventory: bool,
    /// Continue although this Git checkout of the inventory reverts a commit that was applied
    #[arg(long)]
    allow_older_checkout: bool,
}

impl SharedOptions for ReviewArgs {
    fn apply(&self, options: &mut RunOptions) {
        options.accept_inventory = self.accept_inventory;
        options.allow_older_checkout = self.allow_older_checkout;
    }
}

/// The options of the commands that verify the applications after each node.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct VerificationArgs {
    /// Keep the change of a node, and continue, even if it harms the applications
    #[arg(long)]
    keep_changes: bool,
}

impl SharedOptions for VerificationArgs {
    fn apply(&self, options: &mut RunOptions) {
        options.keep_changes = self.keep_changes;
    }
}

/// The options of the commands that save a snapshot before a change that cannot be undone.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct SafetySnapshotArgs {
    /// Continue although the snapshot that precedes the change cannot be saved
    #[arg(long)]
    allow_no_snapshot: bool,
}

impl SharedOptions for SafetySnapshotArgs {
    fn apply(&self, options: &mut RunOptions) {
        options.allow_no_snapshot = self.allow_no_snapshot;
    }
}

/// The options of the commands that may separate an application from its files.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct StrandedDataArgs {
    /// Continue although an application is then left without the files that it has now
    #[arg(long)]
    allow_stranded_data: bool,
}

impl SharedOptions for StrandedDataArgs {
    fn apply(&self, options: &mut RunOptions) {
        options.allow_stranded_data = self.allow_stranded_data;
    }
}
