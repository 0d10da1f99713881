//! Inspects and verifies snapshot files.
//!
//! The files are untrusted: memory and disk use are bounded regardless of what a file declares.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;

use bytes::Bytes;
use k3sup_rs_cluster::snapshots::SnapshotName;
use k3sup_rs_core::error::chain;
use k3sup_rs_core::fs::parent;
use k3sup_rs_protocol::snapshots::{SnapshotFormat, SnapshotView};
use k3sup_rs_store::raft::snapfile;
use k3sup_rs_store::store::snapshot::{SnapshotHeader, SnapshotReader, peek};
use rustix::fs::OFlags;
use zip::ZipArchive;

use super::super::database::{self, HashCheck};
use super::super::records::{ClusterSettingsRecord, SETTINGS, unix_now};

/// The first bytes of a zip archive.
const ZIP_MAGIC: [u8; 4] = *b"PK\x03\x04";

/// The disk space to leave free when an archive is unpacked for inspection.
const FREE_BYTES_KEPT: u64 = 64 * 1024 * 1024;

/// Reads the metadata in the header and name of `path`, without reading its content. An unreadable
/// or invalid file is reported in [`SnapshotView::problem`].
///
/// # Errors
/// Fails if the file does not exist or cannot be opened.
pub fn read_metadata(path: &Path) -> io::Result<SnapshotView> {
    let (file, mut view) = open(path)?;
    if !view.compressed
        && let Err(problem) = read_header(&file, path, &mut view)
    {
        view.problem = Some(problem);
    }
    Ok(view)
}

/// Like [`read_metadata`], but reads and verifies the whole file, as a restore would.
///
/// # Errors
/// Fails if the file does not exist or cannot be read.
pub fn inspect(path: &Path) -> io::Result<SnapshotView> {
    let (file, view) = open(path)?;
    verify(&file, path, view)
}

/// Like [`inspect`], for a file that may be a copy, whose modification time says nothing.
/// [`SnapshotView::created_unix_s`] is 0 unless the content or the name records the time.
///
/// # Errors
/// Fails if the file does not exist or cannot be read.
pub fn inspect_copy(path: &Path) -> io::Result<SnapshotView> {
    let (file, mut view) = open(path)?;
    view.created_unix_s = SnapshotName::parse(&view.name).map_or(0, |name| name.unix_s);
    verify(&file, path, view)
}

fn verify(file: &File, path: &Path, mut view: SnapshotView) -> io::Result<SnapshotView> {
    view.sha256 = Some(hex::encode(database::hash(file, view.bytes)?));
    let checked = if view.compressed {
        unpack(file, path).and_then(|content| check(&content, path, &mut view))
    } else {
        check(file, path, &mut view)
    };
    match checked {
        Ok(()) => view.verified_unix_s = Some(unix_now()),
        Err(problem) => view.problem = Some(problem),
    }
    Ok(view)
}

/// Returns the content of a snapshot: the file itself or, for a zip archive, its content unpacked
/// into an unnamed file next to it.
///
/// # Errors
/// Returns a message for the user.
pub fn content(path: &Path) -> Result<File, String> {
    let (file, view) = open(path).map_err(|error| format!("{}: {error}", path.display()))?;
    if view.compressed { unpack(&file, path) } else { Ok(file) }
}

/// Opens a regular file, without blocking on a FIFO or following a symbolic link.
fn open(path: &Path) -> io::Result<(File, SnapshotView)> {
    let flags = OFlags::NONBLOCK | OFlags::NOFOLLOW;
    let flags = i32::try_from(flags.bits()).unwrap_or(0);
    let file = std::fs::OpenOptions::new().read(true).custom_flags(flags).open(path)?;
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "it is not a regular file"));
    }
    let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let parsed = SnapshotName::parse(&name);
    let modified = metadata.modified().ok().and_then(|time| {
        time.duration_since(std::time::UNIX_EPOCH).map(|since| since.as_secs()).ok()
    });
    let mut magic = [0; ZIP_MAGIC.len()];
    let is_zip = metadata.len() >= 4 && file.read_exact_at(&mut magic, 0).is_ok();
    let view = SnapshotView {
        location: format!("file://{}", path.display()),
        bytes: metadata.len(),
        created_unix_s: parsed.map(|name| name.unix_s).or(modified).unwrap_or(0),
        compressed: is_zip && magic == ZIP_MAGIC,
        name,
        ..SnapshotView::default()
    };
    Ok((file, view))
}

/// Reads the header of an uncompressed file into `view`.
fn read_header(file: &File, path: &Path, view: &mut SnapshotView) -> Result<(), String> {
    if database::is_bolt_file(file) {
        view.format = SnapshotFormat::Etcd;
        return Ok(());
    }
    let header = peek(file, path).map_err(|error| chain(&error))?;
    apply_header(view, &header);
    Ok(())
}

fn apply_header(view: &mut SnapshotView, header: &SnapshotHeader) {
    view.format = SnapshotFormat::Embedded;
    view.cluster_id = format!("{:x}", header.cluster_id);
    view.revision = header.revision;
    let created_unix_s = u64::try_from(header.created_unix_ms / 1000).unwrap_or(0);
    if created_unix_s > 0 {
        view.created_unix_s = created_unix_s;
    }
}

/// Reads and verifies a whole uncompressed file.
fn check(file: &File, path: &Path, view: &mut SnapshotView) -> Result<(), String> {
    if database::is_bolt_file(file) {
        return check_etcd(file, view);
    }
    let reader = SnapshotReader::over(file, path).map_err(|error| chain(&error))?;
    apply_header(view, &reader.info().header);
    let checked = snapfile::check(reader, &[SETTINGS]);
    let (_, checked) = checked.map_err(|error| error.to_string())?;
    view.keys = Some(checked.keys);
    view.token_hash = token_hash(checked.system.get(SETTINGS));
    Ok(())
}

/// Reads and verifies a whole etcd database.
fn check_etcd(file: &File, view: &mut SnapshotView) -> Result<(), String> {
    view.format = SnapshotFormat::Etcd;
    let extent = database::find_extent(file, HashCheck::IfThere).map_err(|error| chain(&error))?;
    view.unhashed = !extent.is_hashed;
    let summary = database::summarize(file, extent, &[SETTINGS]).map_err(|error| chain(&error))?;
    view.revision = summary.revision;
    view.keys = Some(summary.keys);
    view.bootstrap_keys = summary.bootstrap;
    view.k3s = summary.k3s;
    view.cluster_id = summary.cluster.map_or_default(|id| format!("{id:x}"));
    if let Some(created) = summary.created_unix_ms {
        view.created_unix_s = created / 1000;
    }
    view.token_hash = token_hash(summary.system.get(SETTINGS));
    Ok(())
}

fn token_hash(settings: Option<&Bytes>) -> Option<String> {
    let settings: ClusterSettingsRecord = serde_json::from_slice(settings?).ok()?;
    Some(settings.server_secret)
}

/// Unpacks the single file of an archive, if the disk has enough space.
fn unpack(file: &File, path: &Path) -> Result<File, String> {
    let zip_error =
        |error: &dyn std::fmt::Display| format!("the snapshot is a damaged zip archive: {error}");
    let mut file = file;
    file.rewind().map_err(|error| error.to_string())?;
    let mut archive = ZipArchive::new(file).map_err(|error| zip_error(&error))?;
    if archive.len() != 1 {
        return Err(format!("the zip archive holds {} files instead of one", archive.len()));
    }
    let mut entry = archive.by_index(0).map_err(|error| zip_error(&error))?;
    let (directory, free_bytes) = unpack_dir(path);
    let size = entry.size();
    if size > free_bytes {
        return Err(format!(
            "the content of the zip archive declares {size} bytes, but {} has room for \
                 only {free_bytes}",
            directory.display()
        ));
    }
    let mut content = tempfile::tempfile_in(directory).map_err(|error| error.to_string())?;
    // Count the actual bytes instead of trusting the declared size.
    let copied = io::copy(&mut entry.by_ref().take(size.saturating_add(1)), &mut content);
    let copied = copied.map_err(|error| zip_error(&error))?;
    if copied != size {
        return Err(zip_error(&"its size differs from the declared size"));
    }
    content.flush().map_err(|error| error.to_string())?;
    Ok(content)
}

/// Returns a directory for unpacking `path`, and the number of bytes available there.
fn unpack_dir(path: &Path) -> (std::path::PathBuf, u64) {
    let parent_dir = parent(path);
    let writable = rustix::fs::access(parent_dir, rustix::fs::Access::WRITE_OK).is_ok();
    let directory = if writable { parent_dir.to_owned() } else { std::env::temp_dir() };
    let free = rustix::fs::statvfs(&directory)
        .map_or(0, |stats| stats.f_bavail.saturating_mul(stats.f_frsize));
    (directory, free.saturating_sub(FREE_BYTES_KEPT))
}
