//! Revisions pinned by multi-step readers. Compaction frees no memory beyond the oldest pin.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::super::types::Revision;

/// The pinned revisions, each with the number of readers.
#[derive(Clone, Debug, Default)]
pub(super) struct RevisionPins(Arc<Mutex<BTreeMap<Revision, usize>>>);

impl RevisionPins {
    /// Keeps `revision` and all after it readable until the pin is dropped.
    pub(super) fn pin(&self, revision: Revision) -> RevisionPin {
        *self.0.lock().entry(revision).or_default() += 1;
        RevisionPin { pins: self.clone(), revision }
    }

    /// Returns the oldest pinned revision.
    pub(super) fn oldest(&self) -> Option<Revision> {
        self.0.lock().first_key_value().map(|(revision, _)| *revision)
    }
}

/// A guard that keeps a revision pinned until it is dropped.
#[derive(Debug)]
pub(super) struct RevisionPin {
    pins: RevisionPins,
    revision: Revision,
}

impl Drop for RevisionPin {
    fn drop(&mut self) {
        let mut pins = self.pins.0.lock();
        if let Some(readers) = pins.get_mut(&self.revision) {
            *readers -= 1;
            if *readers == 0 {
                pins.remove(&self.revision);
            }
        }
    }
}
