//! Creates, stores, sends and receives the snapshot files of one member.
//!
//! `<dir>/snap` holds one current file, named after the term and index of its last entry. A file
//! gets its final name only once it is complete, verified and durable, so the log can be purged up
//! to it. Files being written or received end in `.part` and are removed at startup.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use k3sup_rs_core::fs::create_private_dir;
use openraft::storage::RaftSnapshotBuilder;
use parking_lot::Mutex;

use super::config::{Observer, observe_duration};
use super::entry::log_id;
use super::snapfile;
use super::types::{LogId, SnapshotMeta, TypeConfig};
use crate::store::snapshot::{SnapshotReader, verify_file};
use crate::store::state::State;
use crate::store::types::ClusterId;

type Snapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotFile>;

/// An open snapshot file. It remains readable after being unlinked.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotFile {
    path: PathBuf,
    file: Arc<File>,
}

impl SnapshotFile {
    fn open(path: &Path) -> io::Result<Self> {
        Ok(Self { path: path.to_owned(), file: Arc::new(File::open(path)?) })
    }

    /// Returns the file size in bytes.
    pub(crate) fn length(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    /// Reads `length` bytes starting at `offset`.
    pub(crate) async fn read(&self, offset: u64, length: usize) -> io::Result<Bytes> {
        let file = self.file.clone();
        blocking(move || {
            let mut bytes = vec![0; length];
            file.read_exact_at(&mut bytes, offset)?;
            Ok(bytes.into())
        })
        .await
    }
}

/// The snapshot files of a member.
pub(crate) struct SnapshotStore {
    dir: PathBuf,
    cluster: ClusterId,
    current: Mutex<Option<Snapshot>>,
    observer: Option<Observer>,
    /// The log index that a requested snapshot must include.
    requested_index: AtomicU64,
}

/// A snapshot that is being received.
pub(crate) struct IncomingSnapshot {
    path: tempfile::TempPath,
    file: Arc<File>,
    length: u64,
    written: u64,
}

impl SnapshotStore {
    /// Opens the directory and finds the newest intact snapshot. Damaged snapshots are renamed.
    pub(crate) fn open(dir: &Path, cluster: ClusterId) -> io::Result<Self> {
        create_private_dir(dir)?;
        let store = Self {
            dir: dir.to_owned(),
            cluster,
            current: Mutex::default(),
            observer: None,
            requested_index: AtomicU64::new(0),
        };
        let mut names = Vec::new();
        for entry in fs::read_dir(dir)? {
            let path = entry?.path();
            match path.extension().and_then(|extension| extension.to_str()) {
                Some("part") => fs::remove_file(&path)?,
                Some("snap") => names.push(path),
                _ => {}
            }
        }
        names.sort_by_key(|path| std::cmp::Reverse(parse_file_name(path)));
        let mut newest = None;
        for path in names {
            match store.verify(&SnapshotFile::open(&path)?) {
                Ok(snapshot) if newest.is_none() => newest = Some(snapshot),
                Ok(_) => fs::remove_file(&path)?,
                Err(error) => {
                    tracing::error!(path = %path.display(), %error, "renaming a damaged snapshot to *.damaged");
                    fs::rename(&path, path.with_extension("damaged"))?;
                }
            }
        }
        store.current.lock().clone_from(&newest);
        Ok(store)
    }

    /// Sets the observer that receives the time taken to write each file.
    pub(crate) fn with_observer(self, observer: Option<Observer>) -> Self {
        Self { observer, ..self }
    }

    /// Returns the newest snapshot.
    pub(crate) fn current(&self) -> Option<Snapshot> {
        self.current.lock().clone()
    }

    /// Returns the path of the newest snapshot.
    pub(crate) fn newest_path(&self) -> Option<PathBuf> {
        self.current.lock().as_ref().map(|current| current.snapshot.path.clone())
    }

    /// Forces the next snapshot to be built regardless of cost, unless one already includes the
    /// entry at `index`.
    pub(crate) fn request_snapshot(&self, index: u64) {
        self.requested_index.fetch_max(index, Ordering::Relaxed);
    }

    /// Returns whether a snapshot newer than the current one was requested.
    pub(crate) fn is_requested(&self) -> bool {
        let current = self.current.lock().as_ref().and_then(|current| current.meta.last_log_id);
        current.map_or(0, |last| last.index) < self.requested_index.load(Ordering::Relaxed)
    }

    /// Reads a whole file, and fails unless it is intact and belongs to this cluster.
    fn verify(&self, file: &SnapshotFile) -> io::Result<Snapshot> {
        let info = verify_file(&file.file, &file.path)?;
        self.check_cluster(info.header.cluster_id)?;
        Ok(Snapshot { meta: snapfile::meta(&info.header)?, snapshot: file.clone() })
    }

    fn check_cluster(&self, cluster: ClusterId) -> io::Result<()> {
        if cluster == self.cluster {
            return Ok(());
        }
        let reason =
            format!("the snapshot belongs to cluster {cluster:x}, not to {:x}", self.cluster);
        Err(io::Error::new(io::ErrorKind::InvalidData, reason))
    }

    /// Writes the state into a new file and makes it the current one.
    fn write(&self, state: &Arc<State>) -> io::Result<Snapshot> {
        let export = state.export();
        let (index, term) = export.applied();
        let last = Some(log_id(term, index));
        if let Some(current) = self.current().filter(|current| current.meta.last_log_id >= last) {
            return Ok(current);
        }
        let path = self.dir.join(snapshot_file_name(last));
        let info = observe_duration(self.observer.as_ref(), || {
            snapfile::write(&path, self.cluster, export)
        })?;
        let snapshot = SnapshotFile::open(&path)?;
        let snapshot = Snapshot { meta: snapfile::meta(&info.header)?, snapshot };
        self.replace(snapshot.clone());
        Ok(snapshot)
    }

    /// Durably renames a received and verified file to its final name, and removes the older
    /// snapshot.
    fn adopt(&self, mut snapshot: Snapshot) -> io::Result<()> {
        snapshot.snapshot.file.sync_all()?;
        let final_path = self.dir.join(snapshot_file_name(snapshot.meta.last_log_id));
        fs::rename(&snapshot.snapshot.path, &final_path)?;
        File::open(&self.dir)?.sync_all()?;
        snapshot.snapshot.path = final_path;
        self.replace(snapshot);
        Ok(())
    }

    /// Makes `snapshot` the current one unless the current one is newer, and removes the other
    /// file.
    fn replace(&self, snapshot: Snapshot) {
        let mut current = self.current.lock();
        let obsolete = match current.take() {
            Some(newer) if newer.meta.last_log_id > snapshot.meta.last_log_id => {
                *current = Some(newer);
                Some(snapshot)
            }
            previous => {
                let path = snapshot.snapshot.path.clone();
                *current = Some(snapshot);
                previous.filter(|previous| previous.snapshot.path != path)
            }
        };
        if let Some(obsolete) = obsolete
            && let Err(error) = fs::remove_file(&obsolete.snapshot.path)
        {
            tracing::warn!(path = %obsolete.snapshot.path.display(), %error, "cannot remove a snapshot");
        }
    }

    /// Starts receiving a snapshot of `length` bytes.
    pub(crate) async fn receive(self: &Arc<Self>, length: u64) -> io::Result<IncomingSnapshot> {
        let store = self.clone();
        blocking(move || {
            let part = tempfile::Builder::new().suffix(".part").tempfile_in(&store.dir)?;
            let (file, path) = part.into_parts();
            Ok(IncomingSnapshot { path, file: Arc::new(file), length, written: 0 })
        })
        .await
    }

    /// Replaces the state with the contents of the verified `file`, which becomes the current
    /// snapshot.
    pub(crate) async fn install(
        self: &Arc<Self>,
        meta: &SnapshotMeta,
        file: SnapshotFile,
        state: Arc<State>,
    ) -> io::Result<()> {
        let (store, meta) = (self.clone(), meta.clone());
        blocking(move || {
            let is_current =
                store.current().is_some_and(|current| current.snapshot.path == file.path);
            if !is_current {
                store.adopt(Snapshot { meta, snapshot: file.clone() })?;
            }
            let reader = SnapshotReader::over(&*file.file, &file.path)?;
            store.check_cluster(reader.info().header.cluster_id)?;
            snapfile::read(reader, &state)
        })
        .await
    }
}

impl IncomingSnapshot {
    /// Appends the next chunk.
    pub(crate) async fn write(&mut self, bytes: &Bytes) -> io::Result<()> {
        let (file, bytes, offset) = (self.file.clone(), bytes.clone(), self.written);
        self.written += bytes.len() as u64;
        if self.written > self.length {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the received snapshot is longer than the sender announced",
            ));
        }
        blocking(move || file.write_all_at(&bytes, offset)).await
    }

    /// Completes the transfer: rereads the whole file and checks that it matches the announced
    /// metadata.
    pub(crate) async fn finish(
        self,
        store: &Arc<SnapshotStore>,
        announced: SnapshotMeta,
    ) -> io::Result<SnapshotFile> {
        let invalid = |reason: &str| io::Error::new(io::ErrorKind::InvalidData, reason);
        if self.written != self.length {
            return Err(invalid("the received snapshot is too short for its announced length"));
        }
        let store = store.clone();
        blocking(move || {
            let snapshot = store.verify(&SnapshotFile::open(&self.path)?)?;
            if snapshot.meta != announced {
                return Err(invalid(
                    "the received snapshot is not the one that the sender announced: the \
                     metadata differs",
                ));
            }
            self.path.keep()?;
            Ok(snapshot.snapshot)
        })
        .await
    }
}

/// Builds a snapshot of the state at the time of the request.
pub(crate) struct SnapshotMaker {
    store: Arc<SnapshotStore>,
    state: Arc<State>,
}

impl SnapshotMaker {
    pub(crate) fn new(store: Arc<SnapshotStore>, state: Arc<State>) -> Self {
        Self { store, state }
    }
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotMaker {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let (store, state) = (self.store.clone(), self.state.clone());
        blocking(move || store.write(&state)).await
    }
}

async fn blocking<T: Send + 'static>(
    operation: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(operation).await.map_err(io::Error::other)?
}

/// Returns the file name for a snapshot that ends with entry `last`.
pub(crate) fn snapshot_file_name(last: Option<LogId>) -> String {
    let (term, index) = last.map_or((0, 0), |last| (last.leader_id.term, last.index));
    format!("{term:016x}-{index:016x}.snap")
}

/// Parses the term and index from a file name.
fn parse_file_name(path: &Path) -> Option<(u64, u64)> {
    let (term, index) = path.file_stem()?.to_str()?.split_once('-')?;
    Some((u64::from_str_radix(term, 16).ok()?, u64::from_str_radix(index, 16).ok()?))
}
