//! The background thread of the checkpoint.

use std::path::Path;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;

use super::manager::{BackendManager, Opener};
use super::tree::SledBackend;
use super::{CheckpointBatch, CheckpointError, CheckpointLoad, CheckpointSize};

/// Called on the checkpoint's thread when the request is done.
pub type CheckpointCallback<T = ()> = Box<dyn FnOnce(Result<T, CheckpointError>) + Send>;

/// A sequence of batches to write. An error ends it and leaves the checkpoint incomplete.
pub type Batches = Box<dyn Iterator<Item = Result<CheckpointBatch, CheckpointError>> + Send>;

/// The timeout for closing. sled can hang when its disk is full. Its unwritten data is in the log,
/// so exiting without it loses nothing.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The interval between checks for whether the thread has exited.
const CLOSE_POLL: Duration = Duration::from_millis(2);

/// The idle time after which unused memory is released.
const IDLE_DELAY: Duration = Duration::from_secs(1);

enum Request {
    Commit(Batches, CheckpointCallback),
    Defragment(CheckpointCallback),
    Size(CheckpointCallback<CheckpointSize>),
}

/// An open checkpoint. Requests are processed in order. Dropping it closes the checkpoint after the
/// queued requests.
pub struct Checkpointer {
    sender: Option<Sender<Request>>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Checkpointer {
    /// Opens or creates the checkpoint in `dir` and passes all its records (key, value) to
    /// `on_record` on the calling thread. If the result is [`CheckpointLoad::Nothing`], those
    /// records must be discarded.
    pub fn open(
        dir: &Path,
        mut on_record: impl FnMut(&[u8], Bytes),
    ) -> Result<(Self, CheckpointLoad), CheckpointError> {
        Self::open_with(dir, |dir| Ok(Box::new(SledBackend::open(dir)?)), &mut on_record)
    }

    pub(super) fn open_with(
        dir: &Path,
        open: Opener,
        on_record: &mut dyn FnMut(&[u8], Bytes),
    ) -> Result<(Self, CheckpointLoad), CheckpointError> {
        let (manager, loaded) = BackendManager::open(dir, open, on_record)?;
        let (sender, receiver) = mpsc::channel();
        let thread = std::thread::Builder::new()
            .name("checkpoint".to_owned())
            .spawn(move || run(manager, &receiver))?;
        Ok((Self { sender: Some(sender), thread: Mutex::new(Some(thread)) }, loaded))
    }

    /// Persists batches up to the last one with a mark (the log position at which the state is
    /// complete). The checkpoint thread pulls each batch after writing the previous one, and writes
    /// all of them even if the checkpoint is closed meanwhile. After an error the checkpoint is set
    /// aside or incomplete, and the next batch must be a reset with the full state; the member
    /// keeps running.
    pub fn commit(&self, batches: Batches, on_done: CheckpointCallback) {
        self.send(Request::Commit(batches, on_done));
    }

    /// Rewrites the checkpoint into a new directory to reclaim dead space.
    pub fn defragment(&self, on_done: CheckpointCallback) {
        self.send(Request::Defragment(on_done));
    }

    /// Passes the size of the checkpoint to `on_done`.
    pub fn size(&self, on_done: CheckpointCallback<CheckpointSize>) {
        self.send(Request::Size(on_done));
    }

    fn send(&self, request: Request) {
        let unsent = match &self.sender {
            Some(sender) => sender.send(request).err().map(|error| error.0),
            None => Some(request),
        };
        match unsent {
            Some(Request::Commit(_, on_done) | Request::Defragment(on_done)) => {
                on_done(Err(CheckpointError::Closed));
            }
            Some(Request::Size(on_done)) => on_done(Err(CheckpointError::Closed)),
            None => {}
        }
    }
}

impl Drop for Checkpointer {
    fn drop(&mut self) {
        self.sender = None;
        let Some(thread) = self.thread.lock().take() else { return };
        let started_at = Instant::now();
        while !thread.is_finished() {
            if started_at.elapsed() > CLOSE_TIMEOUT {
                tracing::warn!("timed out closing the checkpoint; leaving it as it is");
                return;
            }
            std::thread::sleep(CLOSE_POLL);
        }
        // If the thread panicked, the checkpoint is rebuilt at the next start.
        let _ = thread.join();
    }
}

fn run(mut manager: BackendManager, requests: &Receiver<Request>) {
    // Do this on the background thread, where it delays no caller.
    manager.drop_read_cache();
    let mut is_idle = false;
    loop {
        let request = match requests.recv_timeout(IDLE_DELAY) {
            Ok(request) => request,
            Err(RecvTimeoutError::Disconnected) => return,
            Err(RecvTimeoutError::Timeout) if is_idle => match requests.recv() {
                Ok(request) => request,
                Err(_) => return,
            },
            Err(RecvTimeoutError::Timeout) => {
                // The backend's threads keep freeing memory allocated by this thread for a short
                // while.
                k3sup_rs_allocator::release_unused();
                is_idle = true;
                continue;
            }
        };
        is_idle = false;
        match request {
            Request::Commit(batches, on_done) => {
                on_done(commit(&mut manager, batches));
                k3sup_rs_allocator::release_unused();
            }
            Request::Defragment(on_done) => {
                on_done(manager.defragment());
                k3sup_rs_allocator::release_unused();
            }
            Request::Size(on_done) => on_done(manager.size()),
        }
    }
}

fn commit(manager: &mut BackendManager, batches: Batches) -> Result<(), CheckpointError> {
    batches.into_iter().try_for_each(|batch| manager.commit(&batch?))
}
