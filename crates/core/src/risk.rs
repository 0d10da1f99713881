//! Harm that a command foresees, and the only way past it: the user's consent to that one risk.
//!
//! A [`Harm`] has no text that a caller could print as a warning. It becomes a refusal, unless the
//! user has accepted its risk by name or at a terminal. Silence and `--yes` accept nothing.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::advice::{Refusal, Remedy};
use crate::error::{ExitCode, Failure};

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

/// A wrong result, a loss or a leak that would follow if the command went on.
#[derive(Debug)]
#[must_use = "a harm stops the command, unless the user consents"]
pub struct Harm {
    risk: Risk,
    refusal: Refusal,
}

impl Harm {
    /// `refusal` describes the harm, and the ways that avoid it.
    pub fn new(risk: Risk, refusal: Refusal) -> Self {
        Self { risk, refusal }
    }

    /// Returns the refusal, with the option that accepts the risk.
    pub fn into_failure(self) -> Failure {
        let Wording { option, condition, .. } = self.risk.wording();
        self.refusal.or(Remedy::again_with(option).when(condition)).into()
    }

    /// Fails unless the risk is among the `accepted` ones, or the user says yes. `ask` returns
    /// `None` if nobody can answer. `note` records what an option has accepted.
    pub fn require_consent(
        self,
        accepted: &BTreeSet<Risk>,
        ask: impl FnOnce(&str) -> Option<String>,
        note: impl FnOnce(String),
    ) -> Result<(), Failure> {
        let (risk, refusal) = (self.risk, self.into_failure());
        if accepted.contains(&risk) {
            note(format!("accepted: {}", refusal.message));
            return Ok(());
        }
        let answer = ask(&format!("{}\n{} [y/N]", refusal.message, risk.wording().question));
        match answer.map(|it| it.trim().to_ascii_lowercase()).as_deref() {
            None => Err(refusal),
            Some("y" | "yes") => Ok(()),
            Some(_) => Err(Failure {
                code: ExitCode::Declined,
                message: "not confirmed".into(),
                ..refusal
            }),
        }
    }
}
