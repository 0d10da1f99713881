//! The registry of a member's watchers, with each one's position in history and a flag for pending
//! events. `ring` caches the events of the latest revisions, and `fanout` finds the watchers of a
//! key. The applier calls the hub while holding the state's lock, so the hub's lock is always taken
//! inside the state's lock.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::super::types::{Event, Revision};
use super::fanout::{Fanout, WatcherSlot};
use super::ring::{RevisionEvents, Ring};
use super::{SharedEvent, WatchRequest};

/// The ID of a stream in the hub.
pub(super) type StreamId = u64;

/// One watcher.
#[derive(Debug)]
pub(super) struct Watcher {
    pub(super) request: WatchRequest,
    pub(super) stream: StreamId,
    /// The next revision to deliver. All earlier ones were delivered or are irrelevant.
    pub(super) next: Revision,
    /// Whether the watcher is in its stream's queue, because it may have events from `next` on.
    pub(super) is_behind: bool,
    /// The compaction revision, if the watcher's start revision was already compacted.
    pub(super) compacted: Option<Revision>,
}

/// The queue of one stream.
#[derive(Debug, Default)]
pub(super) struct StreamQueue {
    /// The watchers that are behind, longest-waiting first.
    pub(super) behind: VecDeque<WatcherSlot>,
    pub(super) wake: Arc<Notify>,
}

/// The state protected by the hub's lock.
#[derive(Debug, Default)]
pub(super) struct HubState {
    /// The revision up to which all watchers' flags are current.
    pub(super) published: Revision,
    pub(super) ring: Ring,
    fanout: Fanout,
    watchers: Vec<Option<Watcher>>,
    free: Vec<WatcherSlot>,
    pub(super) queues: HashMap<StreamId, StreamQueue>,
    next_stream: StreamId,
}

impl HubState {
    pub(super) fn watcher(&mut self, slot: WatcherSlot) -> Option<&mut Watcher> {
        self.watchers.get_mut(slot).and_then(Option::as_mut)
    }

    /// Opens a stream.
    pub(super) fn open(&mut self) -> (StreamId, Arc<Notify>) {
        let id = self.next_stream;
        self.next_stream += 1;
        let queue = StreamQueue::default();
        let wake = queue.wake.clone();
        self.queues.insert(id, queue);
        (id, wake)
    }

    /// Adds a watcher.
    pub(super) fn insert(&mut self, watcher: Watcher) -> WatcherSlot {
        let slot = self.free.pop().unwrap_or(self.watchers.len());
        self.fanout.insert(&watcher.request.range, slot);
        let is_behind = watcher.is_behind;
        match self.watchers.get_mut(slot) {
            Some(entry) => *entry = Some(watcher),
            None => self.watchers.push(Some(watcher)),
        }
        if is_behind {
            self.queue(slot);
        }
        slot
    }

    /// Removes a watcher.
    pub(super) fn remove(&mut self, slot: WatcherSlot) {
        let Some(watcher) = self.watchers.get_mut(slot).and_then(Option::take) else { return };
        self.fanout.remove(&watcher.request.range, slot);
        if let Some(queue) = self.queues.get_mut(&watcher.stream) {
            queue.behind.retain(|other| *other != slot);
        }
        self.free.push(slot);
    }

    /// Appends a watcher to its stream's queue and wakes the stream.
    pub(super) fn queue(&mut self, slot: WatcherSlot) {
        let Some(watcher) = self.watchers.get(slot).and_then(Option::as_ref) else { return };
        if let Some(queue) = self.queues.get_mut(&watcher.stream) {
            queue.behind.push_back(slot);
            queue.wake.notify_one();
        }
    }

    /// Flags and queues the watchers that match any of the events.
    fn mark_behind(&mut self, revision: &RevisionEvents) {
        let mut newly_behind = Vec::new();
        for event in &revision.events {
            let watchers = &mut self.watchers;
            self.fanout.for_each_watcher(&event.event().kv.key, |slot| {
                if let Some(Some(watcher)) = watchers.get_mut(slot)
                    && !watcher.is_behind
                    && watcher.next <= revision.revision
                {
                    watcher.is_behind = true;
                    watcher.next = revision.revision;
                    newly_behind.push(slot);
                }
            });
        }
        for slot in newly_behind {
            self.queue(slot);
        }
    }
}

/// All watchers of a member.
#[derive(Debug, Default)]
pub(crate) struct WatchHub {
    inner: Mutex<HubState>,
    has_watchers: AtomicBool,
}

impl WatchHub {
    /// Returns whether any watcher exists. This becomes true only while the state's lock is held
    /// for reading, so no revision is missed between this check and a new watcher.
    pub(crate) fn has_watchers(&self) -> bool {
        self.has_watchers.load(Ordering::Acquire)
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, HubState> {
        self.inner.lock()
    }

    /// Returns the number of watchers with undelivered events.
    pub(crate) fn behind_count(&self) -> usize {
        self.inner.lock().queues.values().map(|queue| queue.behind.len()).sum()
    }

    /// Recomputes the result of [`WatchHub::has_watchers`].
    pub(super) fn update_has_watchers(&self, inner: &mut HubState) {
        let has_watchers = inner.watchers.len() > inner.free.len();
        self.has_watchers.store(has_watchers, Ordering::Release);
        if !has_watchers {
            inner.ring.clear();
        }
    }

    /// Publishes the events of all revisions up to `revision`, in order.
    pub(crate) fn publish(&self, revision: Revision, events: impl Iterator<Item = Event>) {
        let mut inner = self.inner.lock();
        let mut events = events.peekable();
        while let Some(first) = events.next() {
            let revision = first.kv.mod_revision;
            let mut shared_events = vec![Arc::new(SharedEvent::new(first))];
            while let Some(next_event) = events.next_if(|event| event.kv.mod_revision == revision) {
                shared_events.push(Arc::new(SharedEvent::new(next_event)));
            }
            let shared_events = Arc::new(RevisionEvents { revision, events: shared_events });
            inner.mark_behind(&shared_events);
            inner.ring.push(shared_events);
        }
        // Events are not recorded without watchers, and a ring that lacks the latest revision would
        // hide it.
        if inner.ring.last() != Some(revision) {
            inner.ring.clear();
        }
        inner.published = revision;
    }

    /// Handles replacement of the state by one at `revision`. Watchers read the skipped revisions
    /// from its history.
    pub(crate) fn reset(&self, revision: Revision) {
        let mut inner = self.inner.lock();
        inner.ring.clear();
        let first_unpublished = inner.published + 1;
        inner.published = revision;
        let mut behind = Vec::new();
        for (slot, watcher) in inner.watchers.iter_mut().enumerate() {
            if let Some(watcher) = watcher
                && !watcher.is_behind
            {
                watcher.next = watcher.next.max(first_unpublished);
                watcher.is_behind = watcher.next <= revision;
                if watcher.is_behind {
                    behind.push(slot);
                }
            }
        }
        for slot in behind {
            inner.queue(slot);
        }
    }
}
