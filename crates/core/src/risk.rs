//! The risks that a user can accept, each by its own option or at a terminal.

use serde::{Deserialize, Serialize};

use crate::advice::Remedy;

/// A risk that the user can accept. Each has an option of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Risk {
    /// The inventory seems to have a mistake: `--accept-inventory`.
    Slip,
    /// The checkout would revert a commit that was applied: `--allow-older-checkout`.
    OlderCheckout,
    /// An empty cluster would take the place of an earlier one: `--allow-empty-cluster`.
    EmptyCluster,
    /// A change that cannot be undone would have no snapshot before it: `--allow-no-snapshot`.
    NoSnapshot,
    /// A cluster's last good snapshot would be removed: `--allow-last-snapshot`.
    LastSnapshot,
    /// An application would be left without the files that it has now: `--allow-stranded-data`.
    StrandedData,
    /// A restart of K3s would undo what was edited by hand: `--allow-lost-edits`.
    LostEdits,
    /// A restore would make replaced CAs valid again: `--allow-old-cas`.
    OldCas,
    /// A restored cluster would prune the snapshots of the original: `--allow-shared-folder`.
    SharedFolder,
}

/// How a risk is put to the user.
struct Wording {
    option: &'static str,
    /// The situation in which the option is right.
    condition: &'static str,
    question: &'static str,
}

impl Risk {
    /// Returns the advice to pass the option.
    pub(crate) fn remedy(self) -> Remedy {
        let Wording { option, condition, .. } = self.wording();
        Remedy::again_with(option).when(condition)
    }

    pub(crate) fn question(self) -> &'static str {
        self.wording().question
    }

    fn wording(self) -> Wording {
        let (option, condition, question) = match self {
            Self::Slip => ("--accept-inventory", "this is what you want", "Apply it anyway?"),
            Self::OlderCheckout => (
                "--allow-older-checkout",
                "you want to revert that commit",
                "Apply the older checkout?",
            ),
            Self::EmptyCluster => (
                "--allow-empty-cluster",
                "you want to start without the data",
                "Create an empty cluster?",
            ),
            Self::NoSnapshot => (
                "--allow-no-snapshot",
                "this command is the repair, or you have another backup",
                "Continue without a snapshot?",
            ),
            Self::LastSnapshot => ("--allow-last-snapshot", "you need none", "Remove it anyway?"),
            Self::StrandedData => (
                "--allow-stranded-data",
                "the files are not needed, or you have copied them",
                "Leave the files behind?",
            ),
            Self::LostEdits => (
                "--allow-lost-edits",
                "you have done that, or do not need the edit",
                "Let K3s undo the edit?",
            ),
            Self::OldCas => (
                "--allow-old-cas",
                "they have not leaked, or you rotate them again afterwards",
                "Return to the old CAs?",
            ),
            Self::SharedFolder => (
                "--allow-shared-folder",
                "the original cluster no longer runs",
                "Has the original cluster stopped for good?",
            ),
        };
        Wording { option, condition, question }
    }
}
