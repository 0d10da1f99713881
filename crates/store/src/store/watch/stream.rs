//! The watchers of one client connection, pulled by one task.
//!
//! The hub is the member's registry of all watchers, and `published` is the latest revision that it
//! has announced. Events are read from the hub's `ring` of recent revisions, or from the store's
//! history if they are older.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::Notify;

use super::super::mvcc::contains;
use super::super::state::State;
use super::super::types::{Event, EventKind, KeyRange, Revision, StoreError};
use super::fanout::WatcherSlot;
use super::hub::{StreamId, Watcher};
use super::{SharedEvent, WatchError, WatchId, WatchRequest};

/// The number of events scanned in one step.
const EVENTS_STEP: usize = 4096;

/// The number of times a pull may scan [`EVENTS_STEP`] events without a match before it yields to
/// other tasks.
const ROUNDS_MAX: usize = 4;

/// A message from a watch stream for its client.
#[derive(Clone, Debug)]
pub enum Delivery {
    /// Whole revisions, in order.
    Events {
        /// The watcher that receives the events.
        watch_id: WatchId,
        /// The events. Never empty.
        events: Vec<Arc<SharedEvent>>,
        /// The revision up to which the watcher has received all its events, including this
        /// delivery.
        revision: Revision,
        /// Whether the watcher requested the previous pairs.
        prev_kv: bool,
    },
    /// The watcher was cancelled because its next revision is compacted.
    Compacted {
        /// The cancelled watcher.
        watch_id: WatchId,
        /// The revision of the compaction.
        compact_revision: Revision,
    },
}

/// A newly created watcher.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatchSubscription {
    /// The ID of the watcher within its stream.
    pub watch_id: WatchId,
    /// The store's revision at creation. Without a start revision, the watcher sees all later
    /// revisions.
    pub revision: Revision,
}

/// The watchers of one connection. One task subscribes, waits for [`WatchStream::ready`], and calls
/// [`WatchStream::next_batch`] until it returns `None`. Dropping the stream cancels its watchers.
#[derive(Debug)]
pub struct WatchStream {
    state: Arc<State>,
    id: StreamId,
    wake: Arc<Notify>,
    watchers: BTreeMap<WatchId, WatcherSlot>,
    next_id: WatchId,
    /// Whether the last pull ended early to yield to other tasks.
    should_yield: bool,
}

impl WatchStream {
    pub(crate) fn new(state: Arc<State>) -> Self {
        let (id, wake) = state.hub().lock().open();
        Self { state, id, wake, watchers: BTreeMap::new(), next_id: 0, should_yield: false }
    }

    /// Adds a watcher. Its first delivery comes from a later [`WatchStream::next_batch`], so the
    /// response to this call can be sent first. A watcher whose start revision is compacted is
    /// created and then reported as compacted.
    pub fn subscribe(&mut self, request: WatchRequest) -> Result<WatchSubscription, WatchError> {
        let mut request = request;
        if request.start_revision < 0 {
            return Err(WatchError::NegativeRevision);
        }
        if request.range.key.is_empty() {
            request.range.key = Bytes::from_static(&[0]);
        }
        if is_empty(&request.range) {
            return Err(WatchError::EmptyRange);
        }
        request.watch_id = self.choose_id(request.watch_id)?;
        let watch_id = request.watch_id;
        let state = self.state.clone();
        let (slot, revision) = state.with_revisions(|revision, compact_revision| {
            let hub = state.hub();
            let mut inner = hub.lock();
            let start =
                if request.start_revision == 0 { revision + 1 } else { request.start_revision };
            let slot = inner.insert(Watcher {
                stream: self.id,
                next: start,
                is_behind: start <= revision,
                compacted: (start < compact_revision).then_some(compact_revision),
                request,
            });
            hub.update_has_watchers(&mut inner);
            (slot, revision)
        });
        self.watchers.insert(watch_id, slot);
        Ok(WatchSubscription { watch_id, revision })
    }

    fn choose_id(&mut self, requested_id: WatchId) -> Result<WatchId, WatchError> {
        if requested_id != 0 {
            let is_taken = self.watchers.contains_key(&requested_id);
            return if is_taken { Err(WatchError::DuplicateId) } else { Ok(requested_id) };
        }
        while self.watchers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        Ok(self.next_id - 1)
    }

    /// Cancels a watcher and returns whether it existed.
    pub fn cancel(&mut self, watch_id: WatchId) -> bool {
        let Some(slot) = self.watchers.remove(&watch_id) else { return false };
        let hub = self.state.hub();
        let mut inner = hub.lock();
        inner.remove(slot);
        hub.update_has_watchers(&mut inner);
        true
    }

    /// Returns the IDs of the stream's watchers.
    pub fn watch_ids(&self) -> impl Iterator<Item = WatchId> {
        self.watchers.keys().copied()
    }

    /// Waits until [`WatchStream::next_batch`] may return a delivery. This method is cancel safe.
    pub async fn ready(&self) {
        if self.should_yield {
            tokio::task::yield_now().await;
        }
        while !self.has_pending() {
            self.wake.notified().await;
        }
    }

    fn has_pending(&self) -> bool {
        self.state.hub().lock().queues.get(&self.id).is_some_and(|queue| !queue.behind.is_empty())
    }

    /// Returns the next delivery for the longest-waiting watcher: at least one whole revision, up
    /// to about `bytes_max` bytes. Returns `None` if all watchers are up to date, or after scanning
    /// many events without a match, in which case [`WatchStream::ready`] yields to other tasks and
    /// then returns.
    pub fn next_batch(&mut self, bytes_max: usize) -> Option<Delivery> {
        for _ in 0..ROUNDS_MAX {
            self.should_yield = false;
            let pending = self.take_pending()?;
            let result = match &pending.recent {
                _ if pending.compacted.is_some() => Err(StoreError::Compacted),
                Some(recent) => {
                    let mut batch = DeliveryBatch::new(&pending, bytes_max);
                    for revision in recent {
                        if !batch.add(revision.revision, &revision.events) {
                            break;
                        }
                    }
                    Ok(batch)
                }
                None => self.read_history(&pending, bytes_max),
            };
            let watch_id = pending.request.watch_id;
            let Ok(batch) = result else {
                self.cancel(watch_id);
                let compact_revision =
                    pending.compacted.unwrap_or_else(|| self.state.compact_revision());
                return Some(Delivery::Compacted { watch_id, compact_revision });
            };
            self.record_progress(&pending, batch.scanned_to);
            if !batch.events.is_empty() {
                let (events, revision, prev_kv) =
                    (batch.events, batch.scanned_to, pending.request.prev_kv);
                return Some(Delivery::Events { watch_id, events, revision, prev_kv });
            }
        }
        self.should_yield = true;
        None
    }

    /// Removes the longest-waiting watcher from the queue.
    fn take_pending(&self) -> Option<PendingWatcher> {
        let mut inner = self.state.hub().lock();
        loop {
            let slot = inner.queues.get_mut(&self.id)?.behind.pop_front()?;
            let Some(watcher) = inner.watcher(slot) else { continue };
            let (request, next, compacted) =
                (watcher.request.clone(), watcher.next, watcher.compacted);
            let recent = inner.ring.since(next, EVENTS_STEP);
            return Some(PendingWatcher { slot, request, next, compacted, recent });
        }
    }

    /// Records a watcher's progress and requeues it if it is still behind.
    fn record_progress(&self, pending: &PendingWatcher, scanned_to: Revision) {
        let mut inner = self.state.hub().lock();
        let published = inner.published;
        let Some(watcher) = inner.watcher(pending.slot) else { return };
        watcher.next = scanned_to + 1;
        watcher.is_behind = watcher.next <= published;
        if watcher.is_behind {
            inner.queue(pending.slot);
        }
    }

    fn read_history<'w>(
        &self,
        pending: &'w PendingWatcher,
        bytes_max: usize,
    ) -> Result<DeliveryBatch<'w>, StoreError> {
        let mut batch = DeliveryBatch::new(pending, bytes_max);
        let collect = |revision, events: Vec<Event>| {
            let events: Vec<_> = events.into_iter().map(SharedEvent::new).map(Arc::new).collect();
            batch.add(revision, &events)
        };
        let scanned_to =
            self.state.history(&pending.request.range, pending.next, EVENTS_STEP, collect)?;
        batch.scanned_to = scanned_to;
        Ok(batch)
    }

    /// Returns the revision up to which **all** watchers of the stream have received their events.
    /// A progress response may carry it if sent after the pulled deliveries. Returns `None` if any
    /// watcher is behind or waits for a future revision.
    pub fn synced_revision(&self) -> Option<Revision> {
        self.synced(self.watchers.values())
    }

    /// Like `synced_revision`, for a single watcher.
    pub fn synced_revision_of(&self, watch_id: WatchId) -> Option<Revision> {
        self.synced([self.watchers.get(&watch_id)?])
    }

    fn synced<'a>(&self, slots: impl IntoIterator<Item = &'a WatcherSlot>) -> Option<Revision> {
        let mut inner = self.state.hub().lock();
        let published = inner.published;
        let all_synced = slots.into_iter().all(|slot| {
            inner.watcher(*slot).is_none_or(|watcher| {
                !watcher.is_behind && watcher.request.start_revision <= published
            })
        });
        all_synced.then_some(published)
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        let hub = self.state.hub();
        let mut inner = hub.lock();
        inner.queues.remove(&self.id);
        for slot in self.watchers.values() {
            inner.remove(*slot);
        }
        hub.update_has_watchers(&mut inner);
    }
}

/// A watcher to be served.
struct PendingWatcher {
    slot: WatcherSlot,
    request: WatchRequest,
    next: Revision,
    compacted: Option<Revision>,
    recent: Option<Vec<Arc<super::ring::RevisionEvents>>>,
}

/// The events being collected for one delivery.
struct DeliveryBatch<'w> {
    request: &'w WatchRequest,
    events: Vec<Arc<SharedEvent>>,
    scanned_to: Revision,
    bytes_left: usize,
}

impl<'w> DeliveryBatch<'w> {
    fn new(pending: &'w PendingWatcher, bytes_max: usize) -> Self {
        let scanned_to = pending.next - 1;
        Self {
            request: &pending.request,
            events: Vec::new(),
            scanned_to,
            bytes_left: bytes_max.max(1),
        }
    }

    /// Adds the matching events of a revision. Returns whether there is room for more.
    fn add(&mut self, revision: Revision, events: &[Arc<SharedEvent>]) -> bool {
        for event in events {
            if self.matches_event(event) {
                self.bytes_left = self.bytes_left.saturating_sub(event.size(self.request.prev_kv));
                self.events.push(event.clone());
            }
        }
        self.scanned_to = revision;
        self.bytes_left > 0
    }

    fn matches_event(&self, event: &SharedEvent) -> bool {
        let is_filtered = match event.event().kind {
            EventKind::Put => self.request.no_put,
            EventKind::Delete => self.request.no_delete,
        };
        !is_filtered && contains(&self.request.range, &event.event().kv.key)
    }
}

fn is_empty(range: &KeyRange) -> bool {
    !matches!(range.end.as_ref(), [] | [0]) && range.end <= range.key
}
