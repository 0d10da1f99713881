//! Read-only file inspection.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Seek as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use k3sup_rs_core::digest::Sha256;
use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::{HostError, HostErrorKind, Inode, PathFacts, PathKind, ReadResult};
use rustix::fs::{Access, AtFlags, CWD, OFlags};
use rustix::io::Errno;

use super::{HashCache, MODE_BITS, absolute, io_error, lstat};
use crate::users;

/// The maximum number of entries in a recursive listing.
const TREE_ENTRIES_MAX: usize = 100_000;

/// Returns facts about `path`, or `None` if it does not exist. `follow` follows symbolic links, and
/// `hash` adds the SHA-256 of a regular file.
pub(crate) fn stat(path: &str, follow: bool, hash: bool) -> HostResult<Option<PathFacts>> {
    stat_with_cache(path, follow, hash.then_some(&HashCache::default()))
}

/// Returns facts about `path`, like `stat`. If `hashes` is given, a regular file is also hashed,
/// using that cache.
pub(crate) fn stat_with_cache(
    path: &str,
    follow: bool,
    hashes: Option<&HashCache>,
) -> HostResult<Option<PathFacts>> {
    let path = absolute(path)?;
    let metadata = if follow { stat_following_links(path)? } else { lstat(path)? };
    let Some(metadata) = metadata else { return Ok(None) };
    let kind = match metadata.file_type() {
        kind if kind.is_file() => PathKind::File,
        kind if kind.is_dir() => PathKind::Directory,
        kind if kind.is_symlink() => PathKind::Link,
        _ => PathKind::Other,
    };
    let sha256 = match (kind, hashes) {
        // A file that this user cannot read is still reported, without a hash.
        (PathKind::File, Some(hashes)) => {
            hashes.hash(path).map(Some).or_else(ignore_permission_error)?
        }
        _ => None,
    };
    let (target, real_path) = match kind {
        PathKind::Link => {
            let target = fs::read_link(path).map_err(io_error("read link", path))?;
            let real_path = fs::canonicalize(path).ok();
            (Some(target), real_path)
        }
        _ => (None, None),
    };
    let text = |path: PathBuf| path.to_string_lossy().into_owned();
    Ok(Some(PathFacts {
        kind,
        mode: metadata.mode() & MODE_BITS,
        owner: users::user_name(metadata.uid()),
        group: users::group_name(metadata.gid()),
        size: metadata.len(),
        sha256,
        target: target.map(text),
        real: real_path.map(text),
        inode: inode(path, &metadata),
    }))
}

fn ignore_permission_error(error: HostError) -> HostResult<Option<String>> {
    if error.kind == HostErrorKind::Permission { Ok(None) } else { Err(error) }
}

fn inode(path: &Path, metadata: &fs::Metadata) -> Inode {
    let ns = |seconds: i64, rest: i64| seconds.saturating_mul(1_000_000_000).saturating_add(rest);
    let permission_bit = |access, bit: u8| {
        let allowed = rustix::fs::accessat(CWD, path, access, AtFlags::EACCESS).is_ok();
        if allowed { bit } else { 0 }
    };
    Inode {
        mode: metadata.mode(),
        uid: metadata.uid(),
        gid: metadata.gid(),
        number: metadata.ino(),
        device: metadata.dev(),
        links: metadata.nlink(),
        accessed_ns: ns(metadata.atime(), metadata.atime_nsec()),
        modified_ns: ns(metadata.mtime(), metadata.mtime_nsec()),
        changed_ns: ns(metadata.ctime(), metadata.ctime_nsec()),
        allowed: permission_bit(Access::READ_OK, 4)
            | permission_bit(Access::WRITE_OK, 2)
            | permission_bit(Access::EXEC_OK, 1),
    }
}

/// Lists `root` and everything up to `depth` levels below it, by path. Returns `None` if `root`
/// does not exist.
pub(crate) fn tree(
    root: &str,
    depth: u32,
    follow: bool,
    hashes: Option<&HashCache>,
) -> HostResult<Option<Vec<(String, PathFacts)>>> {
    let Some(root_facts) = stat_with_cache(root, true, hashes)? else { return Ok(None) };
    let mut entries = vec![(root.to_owned(), root_facts)];
    walk_directory(root, depth, follow, hashes, &mut entries)?;
    Ok(Some(entries))
}

fn walk_directory(
    directory: &str,
    depth: u32,
    follow: bool,
    hashes: Option<&HashCache>,
    entries: &mut Vec<(String, PathFacts)>,
) -> HostResult<()> {
    let Some(depth) = depth.checked_sub(1) else { return Ok(()) };
    let entry_names = match list_names(directory) {
        // Treat an unreadable directory, or a path that is not a directory, as empty.
        Err(error) if matches!(error.kind, HostErrorKind::Permission | HostErrorKind::Other) => {
            None
        }
        entry_names => entry_names?,
    };
    for name in entry_names.unwrap_or_default() {
        if entries.len() >= TREE_ENTRIES_MAX {
            let message = format!("there are more than {TREE_ENTRIES_MAX} files in {directory}");
            return Err(HostError::new(HostErrorKind::TooLarge, message));
        }
        let path = format!("{}/{name}", directory.trim_end_matches('/'));
        let facts = match stat_with_cache(&path, follow, hashes) {
            Ok(Some(facts)) => Some(facts),
            // The directory can be listed but not entered.
            Err(error) if error.kind == HostErrorKind::Permission && !follow => None,
            // A dangling or circular link is listed as a link.
            _ => stat_with_cache(&path, false, hashes)?,
        };
        let Some(facts) = facts else { continue };
        let is_directory = facts.kind == PathKind::Directory;
        entries.push((path.clone(), facts));
        if is_directory {
            walk_directory(&path, depth, follow, hashes, entries)?;
        }
    }
    Ok(())
}

/// Returns the sorted paths that match `pattern`.
pub(crate) fn glob(pattern: &str) -> HostResult<Vec<String>> {
    absolute(pattern)?;
    let invalid_pattern = |error: ::glob::PatternError| {
        HostError::other(format!("invalid pattern {pattern}: {error}"))
    };
    // As in Python and the shell, `*` does not match a leading dot.
    let options = ::glob::MatchOptions {
        require_literal_leading_dot: true,
        require_literal_separator: true,
        case_sensitive: true,
    };
    let matches = ::glob::glob_with(pattern, options).map_err(invalid_pattern)?;
    let mut paths: Vec<String> =
        matches.flatten().map(|path| path.to_string_lossy().into_owned()).collect();
    // Also match a dangling symlink, or a name that contains literal brackets.
    if paths.is_empty() && lstat(Path::new(pattern))?.is_some() {
        paths.push(pattern.to_owned());
    }
    Ok(paths)
}

/// Returns a file's hex-encoded hash, or an empty string if the file does not exist.
pub(crate) fn digest(path: &str, algorithm: &str) -> HostResult<String> {
    let path = absolute(path)?;
    let mut hasher = Digester::for_algorithm(algorithm)?;
    // A device such as `/dev/zero` has no end.
    if fs::metadata(path).is_ok_and(|metadata| !metadata.is_file()) {
        return Err(HostError::other(format!("{} is not a regular file", path.display())));
    }
    let mut file = match open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(String::new()),
        Err(error) => return Err(HostError::io("read", path.display(), &error)),
    };
    let mut chunk = vec![0; 256 * 1024];
    loop {
        let length = file.read(&mut chunk).map_err(io_error("read", path))?;
        let Some(bytes @ [_, ..]) = chunk.get(..length) else { break };
        hasher.update(bytes);
    }
    Ok(hasher.finish())
}

/// A hasher for one of the checksum algorithms that playbooks can name.
pub(crate) struct Digester(Box<dyn sha2::digest::DynDigest + Send>);

impl Digester {
    pub(crate) fn for_algorithm(algorithm: &str) -> HostResult<Self> {
        Ok(Self(match algorithm {
            "md5" => Box::new(md5::Md5::default()),
            "sha1" => Box::new(sha1::Sha1::default()),
            "sha224" => Box::new(sha2::Sha224::default()),
            "sha256" => Box::new(sha2::Sha256::default()),
            "sha384" => Box::new(sha2::Sha384::default()),
            "sha512" => Box::new(sha2::Sha512::default()),
            other => {
                let message = format!("unknown checksum algorithm {other:?}");
                return Err(HostError::other(message)
                    .hint("use md5, sha1, sha224, sha256, sha384 or sha512"));
            }
        }))
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    pub(crate) fn finish(self) -> String {
        hex::encode(self.0.finalize())
    }
}

pub(super) fn stat_following_links(path: &Path) -> HostResult<Option<fs::Metadata>> {
    match fs::metadata(path) {
        Ok(metadata) => Ok(Some(metadata)),
        Err(error)
            if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) =>
        {
            Ok(None)
        }
        Err(error) => Err(HostError::io("stat", path.display(), &error)),
    }
}

/// Opens a regular file for reading. The open is non-blocking, so that a FIFO at the path cannot
/// hang the executor.
pub(super) fn open(path: &Path) -> io::Result<File> {
    let flags = i32::try_from(OFlags::NONBLOCK.bits()).unwrap_or(0);
    OpenOptions::new().read(true).custom_flags(flags).open(path)
}

/// Returns the hex-encoded SHA-256 of a file's content.
pub(crate) fn hash_file(path: &Path) -> HostResult<String> {
    open(path).and_then(Sha256::of_all).map(hex::encode).map_err(io_error("read", path))
}

/// Reads a regular file. Returns `None` if it does not exist.
pub(crate) fn read_file(path: &str, bytes_max: u64) -> HostResult<Option<Bytes>> {
    let path = absolute(path)?;
    let file = match open(path) {
        Ok(file) => file,
        Err(error)
            if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) =>
        {
            return Ok(None);
        }
        Err(error) => return Err(HostError::io("read", path.display(), &error)),
    };
    if !file.metadata().map_err(io_error("stat", path))?.is_file() {
        return Err(HostError::other(format!("{} is not a regular file", path.display())));
    }
    // Read one extra byte to detect an oversized file, even one that reports a length of 0 (as in
    // `/proc`).
    let mut bytes = Vec::new();
    file.take(bytes_max.saturating_add(1))
        .read_to_end(&mut bytes)
        .map_err(io_error("read", path))?;
    if u64::try_from(bytes.len()).unwrap_or(u64::MAX) > bytes_max {
        let message = format!("{} is longer than {bytes_max} bytes", path.display());
        return Err(HostError::new(HostErrorKind::TooLarge, message));
    }
    Ok(Some(Bytes::from(bytes)))
}

/// Reads up to `bytes_max` bytes of a regular file, starting at `offset`. Returns `None` if the
/// file does not exist.
pub(crate) fn part(path: &str, offset: u64, bytes_max: u32) -> HostResult<Option<Bytes>> {
    let path = absolute(path)?;
    let file = match open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(HostError::io("read", path.display(), &error)),
    };
    if !file.metadata().map_err(io_error("stat", path))?.is_file() {
        return Err(HostError::other(format!("{} is not a regular file", path.display())));
    }
    let mut file = file;
    file.seek(io::SeekFrom::Start(offset)).map_err(io_error("read", path))?;
    let mut bytes = Vec::new();
    file.take(u64::from(bytes_max)).read_to_end(&mut bytes).map_err(io_error("read", path))?;
    Ok(Some(Bytes::from(bytes)))
}

/// Reads up to `bytes_max` bytes from the end of a regular file, if it exists.
pub(crate) fn tail(path: &str, bytes_max: u32) -> HostResult<Option<Bytes>> {
    let Some(file) = stat(path, true, false)? else { return Ok(None) };
    part(path, file.size.saturating_sub(bytes_max.into()), bytes_max)
}

/// Returns the sorted names in a directory, or `None` if it does not exist.
pub(crate) fn list_names(path: &str) -> HostResult<Option<Vec<String>>> {
    let path = absolute(path)?;
    let entries = match fs::read_dir(path) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(HostError::io("list", path.display(), &error)),
    };
    let mut entry_names = Vec::new();
    for entry in entries {
        let entry = entry.map_err(io_error("list", path))?;
        entry_names.push(entry.file_name().to_string_lossy().into_owned());
    }
    entry_names.sort();
    Ok(Some(entry_names))
}

/// Writes to the file system of `path` without leaving a trace. One that has aborted after an error may
/// still be mounted for writing. Other failures, such as a full disk, have checks of their own.
fn create_unnamed_file(path: &Path) -> Result<(), Errno> {
    let directory = path.ancestors().find(|it| it.is_dir()).unwrap_or(path);
    let flags =
        rustix::fs::OFlags::TMPFILE | rustix::fs::OFlags::WRONLY | rustix::fs::OFlags::CLOEXEC;
    match rustix::fs::open(directory, flags, rustix::fs::Mode::empty()) {
        Err(error @ (Errno::ROFS | Errno::IO)) => Err(error),
        _ => Ok(()),
    }
}

/// Returns the free space of the file system that contains `path`, or would contain it once
/// created.
pub(crate) fn free_space(path: &str) -> HostResult<ReadResult> {
    let path = absolute(path)?;
    let existing = path.ancestors().find(|ancestor| ancestor.exists()).unwrap_or(Path::new("/"));
    let stats = rustix::fs::statvfs(existing)
        .map_err(|error| HostError::io("stat", existing.display(), &error.into()))?;
    let access = rustix::fs::access(existing, rustix::fs::Access::WRITE_OK);
    let writable =
        access.and_then(|()| create_unnamed_file(existing)).map_err(|error| match error {
            Errno::ROFS => format!("{} is on a read-only file system", existing.display()),
            Errno::IO => format!("the file system of {} reports I/O errors", existing.display()),
            other => {
                let reason = std::io::Error::from(other);
                format!("{} is not writable by this user: {reason}", existing.display())
            }
        });
    Ok(ReadResult::Space {
        writable,
        free_bytes: stats.f_bavail.saturating_mul(stats.f_frsize),
        total_bytes: stats.f_blocks.saturating_mul(stats.f_frsize),
    })
}
