//! Updates the checkpoint, an incrementally written on-disk copy of the state, in the background
//! and loads the state from it at startup.
//!
//! The checkpoint is only an optimization. If it is unusable for any reason, the member starts from
//! its newest snapshot and the log, and writes a new checkpoint with a full export.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::config::Observer;
use crate::store::checkpoint::{
    Batches, Change, CheckpointBatch, CheckpointError, CheckpointLoad, CheckpointMark, Checkpointer,
};
use crate::store::state::{Import, Record, State, StateChanges, StateReplaced};
use crate::store::types::ClusterId;

/// The name of the checkpoint directory within the member directory.
pub const CHECKPOINT: &str = "checkpoint";
/// The interval between batches of changes, which bounds the log replay at startup.
const INTERVAL: Duration = Duration::from_secs(5);
/// The size of pending changes at which the next batch is written early.
const CHANGES_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// The maximum number of records in one transaction and, below, their approximate maximum size. The
/// records stay in memory during the transaction, and sled retains everything it replaces until the
/// end, 3 to 10 KB per entry. Larger change sets are split into several transactions; a process
/// killed between them restarts from the snapshot and the log.
const BATCH_RECORDS: usize = 2048;
const BATCH_BYTES: usize = 1024 * 1024;
/// The interval at which the size of pending changes is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Startup proceeds without the checkpoint if no record was read for about this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay before retrying after the checkpoint failed and was set aside.
const RETRY_PAUSE: Duration = Duration::from_secs(60);
/// The number of compacted versions freed before yielding to other tasks.
const TRIM_STEP: usize = 1000;

/// A request to bring the checkpoint up to date. Dropping the sender signals completion.
type CatchUp = oneshot::Sender<()>;

/// The background task that maintains a member's checkpoint.
pub(crate) struct CheckpointUpdater {
    checkpointer: Arc<Checkpointer>,
    observer: Option<Observer>,
    cluster: ClusterId,
    state: Arc<State>,
    /// Whether the checkpoint holds the full state up to some entry, so that only changes need to
    /// be added.
    complete: bool,
    catch_up: (mpsc::UnboundedSender<CatchUp>, mpsc::UnboundedReceiver<CatchUp>),
}

/// A handle to the checkpoint of a running member. It has no effect if the member has stopped or
/// runs without a checkpoint.
#[derive(Clone, Default)]
pub struct CheckpointHandle {
    checkpointer: Weak<Checkpointer>,
    catch_up: Option<mpsc::UnboundedSender<CatchUp>>,
}

impl CheckpointHandle {
    /// Rewrites the checkpoint into new files without dead data. Succeeds immediately if the
    /// checkpoint is missing or incomplete, since it will be rewritten anyway. On any other error
    /// the checkpoint is set aside, and the member writes a new one.
    pub async fn defragment(&self) -> Result<(), CheckpointError> {
        // Recently compacted versions become dead data only after the checkpoint has caught up.
        if let Some(requests) = &self.catch_up {
            let (request, caught_up) = oneshot::channel();
            drop(requests.send(request));
            let _ = caught_up.await;
        }
        let (result_sender, rewritten) = oneshot::channel();
        match self.checkpointer.upgrade() {
            Some(checkpointer) => checkpointer.defragment(Box::new(move |result| {
                let _ = result_sender.send(result);
            })),
            None => return Ok(()),
        }
        match rewritten.await.unwrap_or(Err(CheckpointError::Closed)) {
            Err(CheckpointError::NeedsReset) => Ok(()),
            result => result,
        }
    }
}

/// A failure to persist a batch.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CheckpointUpdateError {
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    #[error("the checkpoint thread exited")]
    ThreadExited,
}

/// A failure to open the checkpoint.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    #[error("cannot read the checkpoint: {0}")]
    Thread(#[from] std::io::Error),
    #[error("the checkpoint reader panicked")]
    ReaderPanicked,
    #[error("reading the checkpoint made no progress for {} s; stop the member and remove the \
         checkpoint directory", STALL_TIMEOUT.as_secs())]
    Stalled,
}

/// An opened checkpoint and the records read from it.
struct OpenedCheckpoint {
    checkpointer: Checkpointer,
    loaded: CheckpointLoad,
    import: Import,
}

impl OpenedCheckpoint {
    /// Reads the checkpoint, counting its records in `progress`.
    fn read(dir: &Path, progress: &AtomicU64) -> Result<Self, CheckpointError> {
        // Import records one by one: buffering them all would hold the state in memory twice.
        let mut import = Import::new();
        let (checkpointer, loaded) = Checkpointer::open(dir, |key, value| {
            progress.fetch_add(1, Ordering::Relaxed);
            import.add(key, &value);
        })?;
        Ok(Self { checkpointer, loaded, import })
    }
}

/// Returns the output of `future`, or `None` if `progress` does not change for `stall`.
async fn unless_stalled<W: Future>(
    future: W,
    stall: Duration,
    progress: &AtomicU64,
) -> Option<W::Output> {
    let mut future = std::pin::pin!(future);
    let mut last = None;
    loop {
        if let Ok(output) = timeout(stall, future.as_mut()).await {
            return Some(output);
        }
        let current = progress.load(Ordering::Relaxed);
        if last.replace(current) == Some(current) {
            return None;
        }
    }
}

impl CheckpointUpdater {
    /// Opens the checkpoint in `dir` and, if it is complete and belongs to this cluster, loads it
    /// into `state`, which must be new. Blocks on disk I/O.
    #[cfg(test)]
    pub(crate) fn open(
        dir: &Path,
        cluster: ClusterId,
        state: Arc<State>,
    ) -> Result<Self, CheckpointError> {
        Ok(Self::from_opened(OpenedCheckpoint::read(dir, &AtomicU64::new(0))?, cluster, state))
    }

    /// Opens and loads the checkpoint without blocking. Gives up if reading stalls, because the
    /// backend can deadlock.
    pub(crate) async fn open_unless_stalled(
        dir: PathBuf,
        cluster: ClusterId,
        state: Arc<State>,
    ) -> Result<Self, OpenError> {
        let progress = Arc::new(AtomicU64::new(0));
        let (sender, opened) = oneshot::channel();
        let reader_progress = progress.clone();
        // Use a detached thread, so that shutdown does not wait for it.
        std::thread::Builder::new()
            .name("checkpoint-read".to_owned())
            .spawn(move || drop(sender.send(OpenedCheckpoint::read(&dir, &reader_progress))))?;
        let opened =
            unless_stalled(opened, STALL_TIMEOUT, &progress).await.ok_or(OpenError::Stalled)?;
        let opened = opened.map_err(|_| OpenError::ReaderPanicked)??;
        let load_task =
            tokio::task::spawn_blocking(move || Self::from_opened(opened, cluster, state));
        load_task.await.map_err(|_| OpenError::ReaderPanicked)
    }

    fn from_opened(opened: OpenedCheckpoint, cluster: ClusterId, state: Arc<State>) -> Self {
        let OpenedCheckpoint { checkpointer, loaded, import } = opened;
        let complete = match loaded {
            CheckpointLoad::Nothing { reason } => {
                if let Some(reason) = reason {
                    tracing::warn!(reason, "not starting from the checkpoint");
                }
                false
            }
            CheckpointLoad::State(mark) => load_into_state(&state, &mark, cluster, import),
        };
        k3sup_rs_allocator::release_unused();
        let checkpointer = Arc::new(checkpointer);
        Self {
            checkpointer,
            observer: None,
            cluster,
            state,
            complete,
            catch_up: mpsc::unbounded_channel(),
        }
    }

    /// Sets the observer that receives the duration of each batch.
    pub(crate) fn with_observer(self, observer: Option<Observer>) -> Self {
        Self { observer, ..self }
    }

    /// Returns a handle for maintenance of the checkpoint, such as defragmentation.
    pub(crate) fn handle(&self) -> CheckpointHandle {
        CheckpointHandle {
            checkpointer: Arc::downgrade(&self.checkpointer),
            catch_up: Some(self.catch_up.0.clone()),
        }
    }

    /// Writes changes to the checkpoint in a loop.
    pub(crate) async fn run(mut self) {
        let mut request: Option<CatchUp> = None;
        loop {
            let result =
                if request.is_some() { self.catch_up().await } else { self.write_changes().await };
            drop(request);
            request = match result {
                Ok(()) => self.wait_for_next_batch().await,
                Err(error) => {
                    tracing::warn!(%error, "checkpoint update failed; rebuilding the checkpoint");
                    self.complete = false;
                    timeout(RETRY_PAUSE, self.catch_up.1.recv()).await.ok().flatten()
                }
            };
        }
    }

    /// Waits until a batch is due or a catch-up request arrives.
    async fn wait_for_next_batch(&mut self) -> Option<CatchUp> {
        let end = tokio::time::Instant::now() + INTERVAL;
        while tokio::time::Instant::now() < end && self.state.unsaved_bytes() < CHANGES_BYTES_MAX {
            tokio::select! {
                request = self.catch_up.1.recv() => return request,
                () = crate::timer::aligned_sleep(POLL_INTERVAL) => {}
            }
        }
        None
    }

    /// Writes pending changes and removes all compacted versions.
    async fn catch_up(&mut self) -> Result<(), CheckpointUpdateError> {
        // The state retains a compacted version until the checkpoint contains its successor.
        self.write_changes().await?;
        while self.state.trim(TRIM_STEP) {
            tokio::task::yield_now().await;
        }
        self.write_changes().await
    }

    /// Writes the changes since the last call, or the full state if the checkpoint is incomplete.
    /// Only a full write clears the checkpoint first (the `reset` argument of `batches`).
    pub(crate) async fn write_changes(&mut self) -> Result<(), CheckpointUpdateError> {
        let changes = if self.complete { self.state.take_dirty() } else { None };
        match changes {
            Some(changes) if changes.is_empty() => Ok(()),
            Some(changes) => self.commit(Box::new(self.batches(changes, false))).await,
            None => self.write_full_state().await,
        }
    }

    /// Writes the full state and starts tracking changes from that point. Batches are committed one
    /// by one, so that shutdown need not wait for all of them.
    async fn write_full_state(&mut self) -> Result<(), CheckpointUpdateError> {
        self.complete = false;
        // A large state was just loaded from a snapshot, which the next start can also use. Give
        // priority to joining the cluster.
        if self.state.size_bytes().total > CHANGES_BYTES_MAX {
            sleep(INTERVAL).await;
        }
        for batch in self.batches(self.state.take_all(), true) {
            self.commit(Box::new(std::iter::once(batch))).await?;
        }
        self.complete = true;
        Ok(())
    }

    fn batches(&self, changes: StateChanges, reset: bool) -> BatchSplitter<StateChanges> {
        let mark = self.mark(changes.applied_index, changes.applied_term);
        BatchSplitter { records: changes, reset, mark: Some(mark) }
    }

    fn mark(&self, index: u64, term: u64) -> CheckpointMark {
        CheckpointMark { index, term, beside: Bytes::copy_from_slice(&self.cluster.to_le_bytes()) }
    }

    /// Persists batches. They are submitted together, so a member that is stopped meanwhile still
    /// writes all of them.
    async fn commit(&self, batches: Batches) -> Result<(), CheckpointUpdateError> {
        let started = Instant::now();
        let (result_sender, durable) = oneshot::channel();
        self.checkpointer.commit(batches, Box::new(move |result| drop(result_sender.send(result))));
        durable.await.map_err(|_| CheckpointUpdateError::ThreadExited)??;
        if let Some(observer) = &self.observer {
            observer(started.elapsed());
        }
        Ok(())
    }
}

/// Loads a checkpoint's records into `state`. Returns whether that succeeded.
fn load_into_state(
    state: &State,
    mark: &CheckpointMark,
    cluster: ClusterId,
    import: Import,
) -> bool {
    if *mark.beside != cluster.to_le_bytes() {
        tracing::warn!("the checkpoint belongs to another cluster");
        return false;
    }
    if let Err(error) = state.install(import) {
        tracing::warn!(%error, "the checkpoint cannot be used");
        return false;
    }
    state.track();
    tracing::info!(index = mark.index, "started from the checkpoint");
    true
}

/// Splits records into transactions of bounded size. The last transaction carries the mark (the
/// applied index, its term and, in the `beside` field, the cluster ID), which makes the checkpoint
/// complete.
struct BatchSplitter<R> {
    records: R,
    /// Whether the first transaction clears the checkpoint.
    reset: bool,
    /// `None` after the last transaction has been yielded.
    mark: Option<CheckpointMark>,
}

impl<R: Iterator<Item = Result<Record, StateReplaced>>> BatchSplitter<R> {
    /// Returns the next records and whether they are the last.
    fn take(&mut self) -> Result<(Vec<Change>, bool), StateReplaced> {
        let (mut changes, mut bytes) = (Vec::new(), 0);
        while changes.len() < BATCH_RECORDS && bytes < BATCH_BYTES {
            let Some(Record { key, value }) = self.records.next().transpose()? else {
                return Ok((changes, true));
            };
            bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
            changes.push((key, value));
        }
        Ok((changes, false))
    }
}

impl<R: Iterator<Item = Result<Record, StateReplaced>>> Iterator for BatchSplitter<R> {
    type Item = Result<CheckpointBatch, CheckpointError>;

    fn next(&mut self) -> Option<Self::Item> {
        let mark = self.mark.take()?;
        let reset = std::mem::take(&mut self.reset);
        Some(match self.take() {
            Ok((changes, true)) => Ok(CheckpointBatch { reset, changes, mark: Some(mark) }),
            Ok((changes, false)) => {
                self.mark = Some(mark);
                Ok(CheckpointBatch { reset, changes, mark: None })
            }
            Err(replaced) => Err(CheckpointError::Interrupted(replaced.to_string())),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn records(count: usize, bytes: usize) -> Vec<Record> {
        let value = Bytes::from(vec![0; bytes]);
        (0..count)
            .map(|at| Record { key: at.to_be_bytes().to_vec(), value: Some(value.clone()) })
            .collect()
    }

    fn sizes(records: Vec<Record>) -> Vec<(usize, bool)> {
        let all: Vec<_> =
            records.iter().cloned().map(|record| (record.key, record.value)).collect();
        let mark = Some(CheckpointMark { index: 7, ..CheckpointMark::default() });
        let portions = BatchSplitter { records: records.into_iter().map(Ok), reset: true, mark };
        let batches: Vec<CheckpointBatch> = portions.map(Result::unwrap).collect();
        assert!(batches.iter().enumerate().all(|(at, batch)| batch.reset == (at == 0)));
        let sizes = batches.iter().map(|batch| (batch.changes.len(), batch.mark.is_some()));
        let sizes = sizes.collect();
        let changes: Vec<_> = batches.into_iter().flat_map(|batch| batch.changes).collect();
        assert_eq!(changes, all);
        sizes
    }

    #[test]
    fn many_changes_are_several_transactions_the_last_with_the_mark() {
        assert_eq!(sizes(records(3, 10)), [(3, true)]);
        assert_eq!(sizes(records(BATCH_RECORDS, 10)), [(BATCH_RECORDS, false), (0, true)]);
        assert_eq!(sizes(records(BATCH_RECORDS + 1, 10)), [(BATCH_RECORDS, false), (1, true)]);
        let large = sizes(records(3, BATCH_BYTES));
        assert_eq!(large, [(1, false), (1, false), (1, false), (0, true)]);
    }

    #[tokio::test]
    async fn stalled_work_is_abandoned() {
        let (progress, stall) = (AtomicU64::new(0), Duration::from_millis(20));
        assert_eq!(unless_stalled(async { 7 }, stall, &progress).await, Some(7));
        let stuck = std::future::pending::<()>();
        assert_eq!(unless_stalled(stuck, stall, &progress).await, None);
        let slow = async {
            for _ in 0..10 {
                sleep(stall / 4).await;
                progress.fetch_add(1, Ordering::Relaxed);
            }
        };
        assert_eq!(unless_stalled(slow, stall, &progress).await, Some(()));
    }

    #[test]
    fn replaced_state_gets_no_mark() {
        let records = [Ok(records(1, 1).remove(0)), Err(StateReplaced)].into_iter();
        let mut portions =
            BatchSplitter { records, reset: false, mark: Some(CheckpointMark::default()) };
        assert_matches!(portions.next(), Some(Err(CheckpointError::Interrupted(_))));
        assert!(portions.next().is_none());
    }
}
