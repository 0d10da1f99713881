//! An event that is shared by all its watchers.

use std::sync::OnceLock;

use bytes::Bytes;

use super::super::types::{Event, Revision};

/// An event and its lazily cached encodings.
#[derive(Debug)]
pub struct SharedEvent {
    event: Event,
    plain: OnceLock<Bytes>,
    with_prev: OnceLock<Bytes>,
}

impl SharedEvent {
    pub(super) fn new(event: Event) -> Self {
        Self { event, plain: OnceLock::new(), with_prev: OnceLock::new() }
    }

    /// Returns the event, including the previous pair if there is one.
    pub fn event(&self) -> &Event {
        &self.event
    }

    /// Returns the revision of the event.
    pub fn revision(&self) -> Revision {
        self.event.kv.mod_revision
    }

    /// Returns the encoded event. `encode` runs only once for each value of `prev_kv`, which it
    /// receives, and its result is shared by all watchers.
    pub fn encoded(&self, prev_kv: bool, encode: impl FnOnce(&Event, bool) -> Bytes) -> Bytes {
        let slot = if prev_kv { &self.with_prev } else { &self.plain };
        slot.get_or_init(|| encode(&self.event, prev_kv)).clone()
    }

    /// Returns the approximate size of the event on the wire, including the previous pair if
    /// `prev_kv` is set.
    pub(super) fn size(&self, prev_kv: bool) -> usize {
        const FIXED: usize = 48;
        let pair = self.event.kv.key.len() + self.event.kv.value.len();
        let prev = match &self.event.prev_kv {
            Some(prev) if prev_kv => prev.key.len() + prev.value.len() + FIXED,
            _ => 0,
        };
        FIXED + pair + prev
    }
}
