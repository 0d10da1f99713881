//! The executor binary on the control node: its hash, its target machine and the bytes to upload.

use std::fmt;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use k3sup_rs_core::digest::Sha256;
use k3sup_rs_executor::files::HashCache;
use tokio::sync::OnceCell;

use super::elf::{self, LibcRequirement};
use super::{RemoteError, compressed_cache};

/// The number of ELF header bytes needed to read the machine (elf(5), `e_machine`).
const ELF_HEADER_BYTES: usize = 20;

/// A binary that is pushed to hosts. It is read once, on first use.
pub struct Executor {
    path: PathBuf,
    sha256: OnceCell<String>,
    loaded: OnceCell<LoadedBinary>,
    compressed: OnceCell<Bytes>,
    /// The directory that caches the compressed binary for later runs, if any.
    cache_dir: Option<PathBuf>,
}

/// The content and properties of a binary that has been read.
#[derive(Clone, Debug)]
pub(crate) struct LoadedBinary {
    /// The hex-encoded SHA-256.
    pub(crate) sha256: String,
    /// The machine name as `uname -m` reports it, or `None` if this is not a recognized ELF binary.
    pub(crate) machine: Option<&'static str>,
    /// The required C library, or `None` if the file is not a binary.
    pub(super) required_libc: Option<LibcRequirement>,
    /// The complete file content.
    pub(crate) bytes: Bytes,
}

impl fmt::Debug for Executor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Executor").field("path", &self.path).finish_non_exhaustive()
    }
}

impl Executor {
    /// Returns the running program. On Linux, this works even if its file has been replaced since
    /// it started.
    pub fn current_program() -> Arc<Self> {
        static CURRENT_PROGRAM: OnceLock<Arc<Executor>> = OnceLock::new();
        let path = if cfg!(target_os = "linux") {
            PathBuf::from("/proc/self/exe")
        } else {
            std::env::current_exe().unwrap_or_default()
        };
        Arc::clone(
            CURRENT_PROGRAM.get_or_init(|| Self::with_cache(path, compressed_cache::directory())),
        )
    }

    /// Returns `k3sup-rs-executor` from this program's directory if it exists and uses the same
    /// protocol, otherwise this program.
    pub async fn small() -> Arc<Self> {
        static SMALL: OnceCell<Option<Arc<Executor>>> = OnceCell::const_new();
        let small = SMALL.get_or_init(|| async {
            let path = std::env::current_exe().ok()?.with_file_name("k3sup-rs-executor");
            let small = Self::with_cache(path, compressed_cache::directory());
            // Hash it now so that the hash is cached.
            small.sha256().await.ok()?;
            k3sup_rs_protocol::has_protocol_fingerprint(&small.load().await.ok()?.bytes)
                .then_some(small)
        });
        small.await.clone().unwrap_or_else(Self::current_program)
    }

    /// Returns the binary at `path`, for example one built for another architecture.
    pub fn from_path(path: impl Into<PathBuf>) -> Arc<Self> {
        Self::with_cache(path, None)
    }

    /// Returns the binary at `path`, whose compressed form is cached across runs in `cache_dir`.
    pub(super) fn with_cache(path: impl Into<PathBuf>, cache_dir: Option<PathBuf>) -> Arc<Self> {
        let (sha256, loaded, compressed) = Default::default();
        Arc::new(Self { path: path.into(), sha256, loaded, compressed, cache_dir })
    }

    /// Returns the binary's path on the control node.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the hex-encoded hash, possibly cached by an earlier run. The hash is all that is
    /// needed for a host that already has the binary.
    pub(crate) async fn sha256(&self) -> Result<&str, RemoteError> {
        if let Some(loaded) = self.loaded.get() {
            return Ok(&loaded.sha256);
        }
        let compute_hash =
            || self.with_file(|path, hashes| hashes.hash(path).map_err(io::Error::other));
        self.sha256.get_or_try_init(compute_hash).await.map(String::as_str)
    }

    /// Reads the binary on first use.
    pub(crate) async fn load(&self) -> Result<&LoadedBinary, RemoteError> {
        self.loaded.get_or_try_init(|| self.with_file(read)).await
    }

    /// Runs a blocking function on the binary's file.
    async fn with_file<T: Send + 'static>(
        &self,
        operation: fn(&Path, &HashCache) -> io::Result<T>,
    ) -> Result<T, RemoteError> {
        let path = self.path.clone();
        let hashes = hashes_beside(self.cache_dir.as_deref());
        let joined = tokio::task::spawn_blocking(move || operation(&path, &hashes)).await;
        joined.unwrap_or_else(|error| Err(io::Error::other(error))).map_err(|error| {
            let message = format!("cannot read {}: {error}", self.path.display());
            RemoteError::Executor { message, hint: None }
        })
    }

    /// Returns the gzip-compressed binary, compressing it on first use unless an earlier run cached
    /// it.
    pub(crate) async fn compressed(&self) -> Result<Bytes, RemoteError> {
        let loaded = self.load().await?;
        let compressed = self.compressed.get_or_try_init(|| async {
            let (loaded, cache_dir) = (loaded.clone(), self.cache_dir.clone());
            let packed = tokio::task::spawn_blocking(move || {
                compress_with_cache(&loaded, cache_dir.as_deref())
            })
            .await;
            packed.unwrap_or_else(|error| Err(io::Error::other(error))).map_err(|error| {
                RemoteError::Executor {
                    message: format!("cannot compress the executor: {error}"),
                    hint: None,
                }
            })
        });
        compressed.await.cloned()
    }
}

/// Returns the control node's cache of program hashes.
pub fn hashes() -> HashCache {
    hashes_beside(compressed_cache::directory().as_deref())
}

fn hashes_beside(cache_dir: Option<&Path>) -> HashCache {
    HashCache::in_directory(cache_dir.map(|cache_dir| cache_dir.with_file_name("hashes")))
}

fn read(path: &Path, hashes: &HashCache) -> io::Result<LoadedBinary> {
    let (mut file, mut bytes) = (File::open(path)?, Vec::new());
    file.read_to_end(&mut bytes)?;
    let cached_hash = hashes.cached(path, &file.metadata()?);
    let sha256 = cached_hash.unwrap_or_else(|| hex::encode(Sha256::digest(&bytes)));
    let (machine, required_libc) = (machine(&bytes), elf::required_libc(&bytes));
    Ok(LoadedBinary { sha256, machine, required_libc, bytes: Bytes::from(bytes) })
}

impl LoadedBinary {
    /// Returns whether the binary has exactly this program's version.
    pub(super) fn is_this_version(&self) -> bool {
        k3sup_rs_core::version::binary_version(&self.bytes).as_deref()
            == Some(k3sup_rs_core::version::current_version())
    }
}

fn compress_with_cache(loaded: &LoadedBinary, cache_dir: Option<&Path>) -> io::Result<Bytes> {
    if let Some(cached) =
        cache_dir.and_then(|cache_dir| compressed_cache::find(cache_dir, &loaded.sha256))
    {
        return Ok(cached);
    }
    let packed = compress(&loaded.bytes)?;
    if let Some(cache_dir) = cache_dir {
        compressed_cache::store(cache_dir, &loaded.sha256, &packed);
    }
    Ok(packed)
}

fn compress(bytes: &[u8]) -> io::Result<Bytes> {
    // On this kind of data, level 4 achieves most of level 6's compression in a third of the time.
    let mut encoder = GzEncoder::new(Vec::with_capacity(bytes.len() / 2), Compression::new(4));
    encoder.write_all(bytes)?;
    encoder.finish().map(Bytes::from)
}

/// Returns the target machine of an ELF binary as `uname -m` names it. The numbers are the `EM_…`
/// constants in `elf.h`.
fn machine(bytes: &[u8]) -> Option<&'static str> {
    let header: &[u8; ELF_HEADER_BYTES] = bytes.first_chunk()?;
    let [0x7f, b'E', b'L', b'F', class, byte_order, .., low, high] = *header else { return None };
    let pair = [low, high];
    let number = if byte_order == 1 { u16::from_le_bytes(pair) } else { u16::from_be_bytes(pair) };
    match (number, class) {
        (62, _) => Some("x86_64"),
        (183, _) => Some("aarch64"),
        (40, _) => Some("arm"),
        (3, _) => Some("i686"),
        (243, 2) => Some("riscv64"),
        (22, 2) => Some("s390x"),
        (21, 2) if byte_order == 1 => Some("ppc64le"),
        _ => None,
    }
}

/// Returns whether a host whose `uname -m` is `uname` can run binaries for `machine`.
pub(crate) fn can_run(uname: &str, machine: &str) -> bool {
    match machine {
        "arm" => uname.starts_with("armv") || uname == "aarch64",
        "i686" => matches!(uname, "i386" | "i486" | "i586" | "i686" | "x86_64"),
        _ => uname == machine,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn this_binary_is_for_this_machine() {
        let own = Executor::current_program();
        let loaded = own.load().await.unwrap();
        assert_eq!(loaded.machine, Some(std::env::consts::ARCH));
        assert!(loaded.is_this_version() && loaded.required_libc.is_some());
        assert_eq!(loaded.sha256, hex::encode(Sha256::digest(&loaded.bytes)));
    }

    #[test]
    fn machine_is_read_from_the_elf_header() {
        let mut header = [0_u8; ELF_HEADER_BYTES];
        header[..6].copy_from_slice(&[0x7f, b'E', b'L', b'F', 2, 1]);
        header[18] = 183;
        assert_eq!(machine(&header), Some("aarch64"));
        assert_eq!(machine(b"#!/bin/sh\nexit 0\n\n\n\n\n\n"), None);
        assert_eq!(machine(b"\x7fELF"), None);
        assert!(can_run("aarch64", "aarch64") && !can_run("x86_64", "aarch64"));
        assert!(
            can_run("armv7l", "arm") && can_run("x86_64", "i686") && !can_run("i686", "x86_64")
        );
    }

    #[tokio::test]
    async fn compression_round_trips() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("binary");
        std::fs::write(&path, b"some bytes ".repeat(10_000)).unwrap();
        let executor = Executor::from_path(&path);
        let packed = executor.compressed().await.unwrap();
        let mut back = Vec::new();
        flate2::read::GzDecoder::new(&packed[..]).read_to_end(&mut back).unwrap();
        assert_eq!(back, b"some bytes ".repeat(10_000));
        assert!(Executor::from_path("/no/such/file").load().await.is_err());
    }
}
