//! Tracks the applied index and the tasks that wait for it to advance.
//!
//! Waiters are queued by index, so each batch wakes only those whose entry was applied, regardless
//! of the queue length.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

/// Cancelled waiters are swept when the queue reaches this length, and again whenever it has
/// doubled.
const SWEEP_MIN: usize = 1024;

/// The member has stopped and will apply nothing more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ApplyStopped;

/// A read handle for the applied index. Clones share the same state.
#[derive(Clone)]
pub(crate) struct AppliedIndex {
    index: watch::Receiver<u64>,
    queue: Arc<Mutex<WaiterQueue>>,
}

/// The write handle for the applied index. Dropping it fails all waiters.
pub(crate) struct AppliedIndexWriter {
    index: watch::Sender<u64>,
    queue: Arc<Mutex<WaiterQueue>>,
}

struct WaiterQueue {
    waiters: BinaryHeap<Reverse<IndexWaiter>>,
    sweep_at: usize,
    stopped: bool,
}

struct IndexWaiter {
    index: u64,
    reached: oneshot::Sender<()>,
}

/// Creates both handles, starting at index 0.
pub(crate) fn applied_index_channel() -> (AppliedIndexWriter, AppliedIndex) {
    let (sender, index) = watch::channel(0);
    let queue = WaiterQueue { waiters: BinaryHeap::new(), sweep_at: SWEEP_MIN, stopped: false };
    let queue = Arc::new(Mutex::new(queue));
    (AppliedIndexWriter { index: sender, queue: queue.clone() }, AppliedIndex { index, queue })
}

impl AppliedIndexWriter {
    /// Marks all entries up to `index` as applied.
    pub(crate) fn advance_to(&self, index: u64) {
        // Publish before draining the queue, so that a waiter that arrives later sees the new
        // index.
        self.index.send_replace(index);
        let mut reached = Vec::new();
        {
            let mut queue = self.queue.lock();
            while queue.waiters.peek().is_some_and(|Reverse(next)| next.index <= index) {
                reached.extend(queue.waiters.pop());
            }
        }
        for Reverse(waiter) in reached {
            // The waiter may have been cancelled.
            let _ = waiter.reached.send(());
        }
    }
}

impl Drop for AppliedIndexWriter {
    fn drop(&mut self) {
        let mut queue = self.queue.lock();
        queue.stopped = true;
        queue.waiters.clear();
    }
}

impl AppliedIndex {
    /// Returns the last applied index.
    pub(crate) fn index(&self) -> u64 {
        *self.index.borrow()
    }

    /// Subscribes to changes of the applied index.
    pub(crate) fn subscribe(&self) -> watch::Receiver<u64> {
        self.index.clone()
    }

    /// Waits until the entry at `index` is applied.
    pub(crate) async fn wait_for(&self, index: u64) -> Result<(), ApplyStopped> {
        let reached = {
            if self.index() >= index {
                return Ok(());
            }
            let mut queue = self.queue.lock();
            if self.index() >= index {
                return Ok(());
            }
            if queue.stopped {
                return Err(ApplyStopped);
            }
            queue.sweep();
            let (sender, reached) = oneshot::channel();
            queue.waiters.push(Reverse(IndexWaiter { index, reached: sender }));
            reached
        };
        reached.await.map_err(|_| ApplyStopped)
    }
}

impl WaiterQueue {
    /// Drops cancelled waiters, so that they do not accumulate on a stalled member.
    fn sweep(&mut self) {
        if self.waiters.len() >= self.sweep_at {
            self.waiters.retain(|Reverse(waiter)| !waiter.reached.is_closed());
            self.sweep_at = SWEEP_MIN.max(2 * self.waiters.len());
        }
    }
}

impl Ord for IndexWaiter {
    fn cmp(&self, other: &Self) -> Ordering {
        self.index.cmp(&other.index)
    }
}

impl PartialOrd for IndexWaiter {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for IndexWaiter {
    fn eq(&self, other: &Self) -> bool {
        self.index == other.index
    }
}

impl Eq for IndexWaiter {}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::{ApplyStopped, SWEEP_MIN, applied_index_channel};

    #[test]
    fn each_waits_for_its_own_entry() {
        let (applying, applied) = applied_index_channel();
        applying.advance_to(2);
        assert_eq!(applied.wait_for(2).now_or_never(), Some(Ok(())));
        let mut fourth = Box::pin(applied.wait_for(4));
        let mut third = Box::pin(applied.wait_for(3));
        assert_eq!(third.as_mut().now_or_never(), None);
        assert_eq!(fourth.as_mut().now_or_never(), None);
        applying.advance_to(3);
        assert_eq!(third.as_mut().now_or_never(), Some(Ok(())));
        assert_eq!(fourth.as_mut().now_or_never(), None);
        applying.advance_to(9);
        assert_eq!(fourth.as_mut().now_or_never(), Some(Ok(())));
        assert_eq!(applied.index(), 9);
    }

    #[test]
    fn waiters_fail_when_the_member_stops() {
        let (applying, applied) = applied_index_channel();
        let mut waiting = Box::pin(applied.wait_for(1));
        assert_eq!(waiting.as_mut().now_or_never(), None);
        drop(applying);
        assert_eq!(waiting.as_mut().now_or_never(), Some(Err(ApplyStopped)));
        assert_eq!(applied.wait_for(1).now_or_never(), Some(Err(ApplyStopped)));
    }

    #[test]
    fn cancelled_waiters_are_swept() {
        let (_applying, applied) = applied_index_channel();
        for _ in 0..10 * SWEEP_MIN {
            assert_eq!(applied.wait_for(1).now_or_never(), None);
        }
        assert!(applied.queue.lock().waiters.len() <= SWEEP_MIN);
    }
}
