//! The options with which a user accepts what a safeguard would refuse.

use k3sup_rs_core::risk::Risk;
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
        options.accepted_risks.extend(self.accept_inventory.then_some(Risk::Slip));
        options.accepted_risks.extend(self.allow_older_checkout.then_some(Risk::OlderCheckout));
    }
}

/// The options of the commands that verify the applications after each node.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct VerificationArgs {
    /// Keep the change of a node, and continue, even if it harms the applications
    #[arg(long)]
    keep_changes: bool,
    /// Restart a K3s server although it then undoes an edit of one of its own objects
    #[arg(long)]
    allow_lost_edits: bool,
}

impl SharedOptions for VerificationArgs {
    fn apply(&self, options: &mut RunOptions) {
        options.keep_changes = self.keep_changes;
        options.accepted_risks.extend(self.allow_lost_edits.then_some(Risk::LostEdits));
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
        options.accepted_risks.extend(self.allow_no_snapshot.then_some(Risk::NoSnapshot));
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
        options.accepted_risks.extend(self.allow_stranded_data.then_some(Risk::StrandedData));
    }
}
