//! A bounded buffer with the events of the latest revisions, without a gap. Event sizes include the
//! previous pair (`size(true)`).

use std::collections::VecDeque;
use std::sync::Arc;

use super::super::types::Revision;
use super::SharedEvent;

/// The maximum number of revisions in the ring.
const REVISIONS_MAX: usize = 8192;

/// The maximum estimated size of the keys and values in the ring, most of which are shared with the
/// store.
const BYTES_MAX: usize = 16 * 1024 * 1024;

/// The events of one revision, in order.
#[derive(Debug)]
pub(super) struct RevisionEvents {
    pub(super) revision: Revision,
    pub(super) events: Vec<Arc<SharedEvent>>,
}

impl RevisionEvents {
    fn size(&self) -> usize {
        self.events.iter().map(|event| event.size(true)).sum()
    }
}

/// Consecutive revisions, oldest first.
#[derive(Debug, Default)]
pub(super) struct Ring {
    revisions: VecDeque<Arc<RevisionEvents>>,
    bytes: usize,
}

impl Ring {
    /// Appends the latest revision and evicts the oldest ones if necessary.
    pub(super) fn push(&mut self, revision: Arc<RevisionEvents>) {
        if self.revisions.back().is_some_and(|last| last.revision + 1 != revision.revision) {
            self.clear();
        }
        self.bytes += revision.size();
        self.revisions.push_back(revision);
        while self.revisions.len() > REVISIONS_MAX || self.bytes > BYTES_MAX {
            let Some(oldest) = self.revisions.pop_front() else { break };
            self.bytes -= oldest.size();
        }
    }

    /// Returns the latest revision in the ring.
    pub(super) fn last(&self) -> Option<Revision> {
        self.revisions.back().map(|last| last.revision)
    }

    /// Removes all revisions.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Returns the revisions from `from` on, up to about `events_max` events. Returns `None` if
    /// `from` is older than the ring.
    pub(super) fn since(
        &self,
        from: Revision,
        events_max: usize,
    ) -> Option<Vec<Arc<RevisionEvents>>> {
        let first = self.revisions.front()?.revision;
        let skip = usize::try_from(from.checked_sub(first)?).ok()?;
        let mut remaining = events_max;
        let mut revisions = Vec::new();
        for revision in self.revisions.range(skip.min(self.revisions.len())..) {
            if remaining == 0 {
                break;
            }
            remaining = remaining.saturating_sub(revision.events.len());
            revisions.push(revision.clone());
        }
        Some(revisions)
    }
}
