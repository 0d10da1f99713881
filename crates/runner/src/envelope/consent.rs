//! The only place at which a run asks its user to accept a risk. Silence is a refusal.

use k3sup_rs_core::advice::{Refusal, Remedy};
use k3sup_rs_core::error::{ExitCode, Failure};

use super::Envelope;
use crate::Run;

/// A risk that the user accepts with its own option, or at a terminal. `--yes` accepts none.
#[derive(Clone, Copy)]
pub(super) enum Risk {
    /// The inventory seems to have a mistake.
    Slip,
    /// The checkout would revert a commit that was applied.
    OlderCheckout,
    /// An empty cluster would take the place of an earlier one.
    EmptyCluster,
    /// A change that cannot be undone would have no snapshot before it.
    NoSnapshot,
    /// An application would start without the files that it has now.
    StrandedData,
}

impl Risk {
    fn is_accepted(self, envelope: &Envelope) -> bool {
        match self {
            Self::Slip => envelope.accepts_inventory,
            Self::OlderCheckout => envelope.allows_older_checkout,
            Self::EmptyCluster => envelope.allows_empty_cluster,
            Self::NoSnapshot => envelope.allows_no_snapshot,
            Self::StrandedData => envelope.allows_stranded_data,
        }
    }

    fn question(self) -> &'static str {
        match self {
            Self::Slip => "Apply it anyway?",
            Self::OlderCheckout => "Apply the older checkout?",
            Self::EmptyCluster => "Create an empty cluster?",
            Self::NoSnapshot => "Continue without a snapshot?",
            Self::StrandedData => "Start it without its files?",
        }
    }

    /// Completes `refusal` with the option that accepts this risk.
    pub(super) fn offer(self, refusal: Refusal) -> Failure {
        let (option, condition) = match self {
            Self::Slip => ("--accept-inventory", "this is what you want"),
            Self::OlderCheckout => ("--allow-older-checkout", "you want to revert that commit"),
            Self::EmptyCluster => ("--allow-empty-cluster", "you want to start without the data"),
            Self::NoSnapshot => ("--allow-no-snapshot", "this command is the repair"),
            Self::StrandedData => {
                ("--allow-stranded-data", "it does not need the files, or you have copied them")
            }
        };
        refusal.or(Remedy::again_with(option).when(condition)).nothing_changed().into()
    }
}

/// Fails with `refusal` unless the user accepts `risk`. A check, and a run that is not to ask, end
/// as an unattended run would.
pub(super) fn require(
    run: &Run<'_>,
    envelope: &Envelope,
    risk: Risk,
    refusal: Refusal,
) -> Result<(), Failure> {
    let refusal = risk.offer(refusal);
    if risk.is_accepted(envelope) {
        run.context.warn(format!("accepted: {}", refusal.message));
        return Ok(());
    }
    if run.context.options.check || envelope.assume_yes {
        return Err(refusal);
    }
    let question = format!("{}\n{} [y/N]", refusal.message, risk.question());
    let Some(answer) = run.context.prompt(&question, true) else { return Err(refusal) };
    match answer.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure { code: ExitCode::Declined, message: "not confirmed".into(), ..refusal }),
    }
}
