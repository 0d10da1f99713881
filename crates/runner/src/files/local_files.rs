//! Reads files on the control node that are to be copied to hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use k3sup_rs_ansible::modules::{self, LocalFile};
use k3sup_rs_core::vault::is_encrypted;
use parking_lot::Mutex;
use sha1::Digest as _;

/// The cache slot for a large file, filled once it has been hashed.
type HashSlot = Arc<Mutex<Option<LocalFile>>>;

/// The maximum size of a file that is held in memory, in bytes.
const IN_MEMORY_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// The content of a file on the control node.
#[derive(Clone, Debug)]
pub enum LocalContent {
    /// The complete content.
    Short(Vec<u8>),
    /// A reference to a file that is too large to hold in memory for each host.
    Long(LocalFile),
}

/// Returns the text of `content` if it is encrypted with `ansible-vault`.
pub(crate) fn encrypted_text(content: &modules::LocalContent) -> io::Result<Option<String>> {
    match content {
        modules::LocalContent::Short(bytes) => {
            Ok(is_encrypted(bytes).then(|| String::from_utf8_lossy(bytes).into_owned()))
        }
        modules::LocalContent::Long(file) => {
            let mut header = [0; 64];
            fs::File::open(&file.path)?.read_exact(&mut header)?;
            is_encrypted(&header).then(|| fs::read_to_string(&file.path)).transpose()
        }
    }
}

/// Returns the SHA-1 hash of `file` in hex, which is Ansible's checksum.
pub(crate) fn sha1(file: &LocalFile) -> io::Result<String> {
    let (mut file, mut hasher) = (fs::File::open(&file.path)?, sha1::Sha1::new());
    let mut chunk = vec![0; 256 * 1024];
    loop {
        let length = file.read(&mut chunk)?;
        let Some(bytes @ [_, ..]) = chunk.get(..length) else { break };
        hasher.update(bytes);
    }
    Ok(hex::encode(hasher.finalize()))
}

/// Reads local files. Each large file is hashed once per run.
#[derive(Clone, Debug, Default)]
pub struct LocalFiles {
    large_files: Arc<Mutex<BTreeMap<PathBuf, HashSlot>>>,
}

impl LocalFiles {
    /// Starts to hash `paths` in the background. The task that needs a file reports any error.
    pub fn read_ahead(&self, paths: BTreeSet<PathBuf>) {
        if paths.is_empty() {
            return;
        }
        let files = self.clone();
        drop(std::thread::Builder::new().spawn(move || {
            for path in paths {
                drop(files.read(&path));
            }
        }));
    }

    /// Reads a small file completely. For a large file, returns only what is needed to upload it.
    pub fn read(&self, path: &Path) -> io::Result<LocalContent> {
        let size = fs::File::open(path)?.metadata()?.len();
        if size <= IN_MEMORY_BYTES_MAX {
            return fs::read(path).map(LocalContent::Short);
        }
        let slot = Arc::clone(self.large_files.lock().entry(path.to_owned()).or_default());
        // Concurrent callers wait here while the file is hashed.
        let mut cached = slot.lock();
        if let Some(file) = cached.as_ref().filter(|file| file.size == size) {
            return Ok(LocalContent::Long(file.clone()));
        }
        let sha256 = k3sup_rs_ssh::hashes().hash(path).map_err(io::Error::other)?;
        let file =
            LocalFile { path: std::path::absolute(path)?.to_string_lossy().into(), sha256, size };
        *cached = Some(file.clone());
        Ok(LocalContent::Long(file))
    }
}
