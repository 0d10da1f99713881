//! Inspects, lists and copies the host's snapshot files.

use std::fs::File;
use std::io::{self, Seek as _};
use std::path::Path;

use k3sup_rs_cluster::snapshots::SnapshotName;
use k3sup_rs_core::error::chain;
use k3sup_rs_core::fs::local_mounts;
use k3sup_rs_executor::files::absolute;
use k3sup_rs_node::node::database::bump_revision;
use k3sup_rs_node::node::snapshots::inspect::{content, inspect, read_metadata};
use k3sup_rs_protocol::HostError;
use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::snapshots::SnapshotView;

/// The maximum number of snapshots listed per directory. The newest are listed.
const LISTED_MAX: usize = 1000;

/// Handles [`k3sup_rs_protocol::Read::Snapshot`]. Blocks the thread while the whole file is read.
pub(crate) fn read(path: &str) -> HostResult<Option<SnapshotView>> {
    let path = absolute(path)?;
    match inspect(path) {
        Ok(view) => Ok(Some(view)),
        Err(error) if is_absent(&error) => Ok(None),
        Err(error) => Err(HostError::io("read", path.display(), &error)),
    }
}

/// Applies [`k3sup_rs_protocol::Change::UnpackSnapshot`]. Blocks the thread.
pub(crate) fn unpack(path: &str, to: &str) -> HostResult<()> {
    write_copy(path, to, |mut from, mut copy| {
        from.rewind()?;
        io::copy(&mut from, &mut copy).map(drop)
    })
}

/// Applies [`k3sup_rs_protocol::Change::BumpSnapshot`]: copies the snapshot at `path` to
/// `to` with its revision raised. Blocks the thread.
pub(crate) fn bump(path: &str, to: &str, revision: i64) -> HostResult<()> {
    write_copy(path, to, |from, copy| {
        bump_revision(from, copy, revision)
            .map(drop)
            .map_err(|error| io::Error::other(chain(&error)))
    })
}

/// Creates the file `to` atomically and with mode 0600 from the content of the snapshot at `path`.
fn write_copy(
    path: &str,
    to: &str,
    write: impl FnOnce(&File, &File) -> io::Result<()>,
) -> HostResult<()> {
    let (path, to) = (absolute(path)?, absolute(to)?);
    let io_error = |error: io::Error| HostError::io("write", to.display(), &error);
    let from = content(path).map_err(HostError::other)?;
    let directory = to.parent().unwrap_or(Path::new("/"));
    let file = tempfile::NamedTempFile::new_in(directory).map_err(io_error)?;
    write(&from, file.as_file()).map_err(io_error)?;
    file.as_file().sync_all().map_err(io_error)?;
    file.persist(to).map_err(|error| io_error(error.error))?;
    File::open(directory).and_then(|dir| dir.sync_all()).map_err(io_error)
}

/// Handles [`k3sup_rs_protocol::Read::Snapshots`]. Blocks the thread.
pub(crate) fn list(dir: &str, metadata: &str) -> HostResult<Vec<SnapshotView>> {
    let (dir, metadata) = (absolute(dir)?, absolute(metadata)?);
    let io_error = |error: io::Error| HostError::io("list", dir.display(), &error);
    let entries = match std::fs::read_dir(dir) {
        Err(error) if is_absent(&error) => None,
        other => Some(other.map_err(io_error)?),
    };
    let mut snapshots = Vec::new();
    for entry in entries.into_iter().flatten() {
        let entry = entry.map_err(io_error)?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if let Some(parsed) = SnapshotName::parse(&name) {
            snapshots.push((parsed.unix_s, name, entry.path()));
        }
    }
    // An empty list would say that the snapshots are gone.
    if snapshots.is_empty()
        && let Some(mount) =
            local_mounts::missing_above(dir).map_err(io::Error::other).map_err(io_error)?
    {
        return Err(io_error(io::Error::other(format!("it is below {mount}"))));
    }
    snapshots.sort();
    let newest = snapshots.iter().rev().take(LISTED_MAX);
    let mut views: Vec<SnapshotView> =
        newest.filter_map(|(_, name, path)| view(path, &metadata.join(name))).collect();
    views.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(views)
}

/// Describes a snapshot file, including its recorded metadata. Returns `None` if the file has since
/// been removed.
fn view(path: &Path, recorded: &Path) -> Option<SnapshotView> {
    let mut view = match read_metadata(path) {
        Ok(view) => view,
        Err(error) if is_absent(&error) => return None,
        Err(error) => SnapshotView {
            name: path.file_name().unwrap_or_default().to_string_lossy().into_owned(),
            location: format!("file://{}", path.display()),
            problem: Some(error.to_string()),
            ..SnapshotView::default()
        },
    };
    if let Some(recorded) = k3sup_rs_node::node::snapshots::read_recorded_metadata(recorded)
        .filter(|recorded| view.matches_record(recorded))
    {
        view.complete(recorded);
    }
    Some(view)
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}
