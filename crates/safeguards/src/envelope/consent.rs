//! The only place at which a run asks its user to accept a risk.

use k3sup_rs_core::error::Failure;
use k3sup_rs_core::risk::Harm;

use super::Envelope;
use crate::Run;

/// Fails unless the user accepts `harm`. A check, and a run that is not to ask, end as an unattended run would.
pub(super) fn require(run: &Run<'_>, envelope: &Envelope, harm: Harm) -> Result<(), Failure> {
    let may_ask = !run.context.options.check && !envelope.assume_yes;
    let ask = |question: &str| may_ask.then(|| run.context.prompt(question, true)).flatten();
    harm.require_consent(&envelope.accepted_risks, ask, |note| run.context.warn(note))
}
