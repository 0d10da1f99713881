//! Keeps a fence, a record or a marker that cannot be read from counting as absent.

use super::{Intent, Observation, Verdict};

#[expect(clippy::unnecessary_wraps, reason = "the signature of a rule")]
pub(super) fn is_known(_: &Intent, observation: &Observation<'_, '_>) -> Verdict {
    for host in observation.hosts().filter(|host| !host.is_out) {
        observation.note_unread_state(host);
    }
    Ok(Vec::new())
}
