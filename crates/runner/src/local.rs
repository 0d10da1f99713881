//! Files of this machine on their way to hosts.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use parking_lot::Mutex;

use k3sup_rs_ansible::modules::LocalFile;

/// A long file, once it was hashed.
type Hashed = Arc<Mutex<Option<LocalFile>>>;

/// Longest file that is held in memory, in bytes.
const SHORT_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// What a file of the control machine holds.
#[derive(Clone, Debug)]
pub enum LocalContent {
    /// All of it.
    Short(Vec<u8>),
    /// Too long to be held for each host.
    Long(LocalFile),
}

/// Reads files; each long one is hashed once in a run.
#[derive(Clone, Debug, Default)]
pub(super) struct LocalFiles {
    long: Arc<Mutex<BTreeMap<PathBuf, Hashed>>>,
}

impl LocalFiles {
    /// A short file whole; of a long one what it takes to send it.
    pub(super) fn read(&self, path: &Path) -> io::Result<LocalContent> {
        let size = fs::File::open(path)?.metadata()?.len();
        if size <= SHORT_BYTES_MAX {
            return fs::read(path).map(LocalContent::Short);
        }
        let place = Arc::clone(self.long.lock().entry(path.to_owned()).or_default());
        // Who comes while it is hashed waits for that.
        let mut known = place.lock();
        if let Some(file) = known.as_ref().filter(|file| file.size == size) {
            return Ok(LocalContent::Long(file.clone()));
        }
        let sha256 = k3sup_rs_ssh::hashes().of(path).map_err(io::Error::other)?;
        let file =
            LocalFile { path: std::path::absolute(path)?.to_string_lossy().into(), sha256, size };
        *known = Some(file.clone());
        Ok(LocalContent::Long(file))
    }
}
