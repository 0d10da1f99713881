//! Keeps an edit from discarding what another process has written since the file was read.

use std::collections::HashMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::{EditBase, HostError, Read, TaskConditions};
use rustix::fs::OFlags;

use super::io_error;

/// What the files of a task must still be like when they are replaced, by path. An upload or a
/// validation may come between the task's conditions and that moment.
pub(crate) type ExpectedFiles = HashMap<String, ExpectedFile>;

pub(crate) struct ExpectedFile {
    attributes: Option<[u32; 3]>,
    base: Option<EditBase>,
}

impl ExpectedFile {
    /// Records the files in `conditions`, which must be verified afterwards.
    pub(crate) fn all_in(conditions: &TaskConditions) -> ExpectedFiles {
        let read = conditions.reads.iter().filter_map(|(read, _)| match read {
            Read::Path { path, .. } => Some((path, None)),
            _ => None,
        });
        read.chain(conditions.edits.iter().map(|base| (&base.path, Some(base.clone()))))
            .map(|(path, base)| {
                (path.clone(), Self { attributes: attributes(path.as_ref()), base })
            })
            .collect()
    }

    /// Fails if the file at `path` must not be replaced with `new`.
    pub(super) fn compare(self, path: &Path, new: &Path) -> HostResult<Option<ReplacedFile>> {
        if attributes(path) != self.attributes {
            return Err(HostError::conflict(&path.to_string_lossy()));
        }
        self.base.map_or(Ok(None), |base| ReplacedFile::compare(&base, new))
    }
}

fn attributes(path: &Path) -> Option<[u32; 3]> {
    fs::symlink_metadata(path).ok().map(|it| [it.mode(), it.uid(), it.gid()])
}

/// The file that an edit replaces. It stays open, because a process may write to it up to the rename.
pub(super) struct ReplacedFile {
    file: File,
    /// The content that the new file accounts for.
    content: Vec<u8>,
}

impl ReplacedFile {
    /// Compares the file with `base`, and adds what may be kept to the file `new`.
    fn compare(base: &EditBase, new: &Path) -> HostResult<Option<Self>> {
        let path = Path::new(&base.path);
        let mut old = match Self::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            opened => Some(opened.map_err(io_error("read", path))?),
        };
        let conflict = || HostError::conflict(&base.path);
        let addition = base.addition(old.as_ref().map(|it| &*it.content)).ok_or_else(conflict)?;
        if let Some(new_file) = append(new, addition).map_err(io_error("write", path))? {
            new_file.sync_all().map_err(io_error("write", path))?;
            // The sync may have taken long.
            let old = old.as_mut().filter(|old| old.is_at(path)).ok_or_else(conflict)?;
            let more = old.read_more().map_err(io_error("read", path))?.ok_or_else(conflict)?;
            append(new, &more).map_err(io_error("write", path))?;
        }
        Ok(old)
    }

    /// Adds what was appended between the comparison and the rename to the new file at `path`.
    pub(super) fn finish(mut self, path: &Path) -> io::Result<()> {
        // A file that was overwritten in place has no successor.
        let more = if self.is_at(path) { None } else { self.read_more()? };
        append(path, &more.unwrap_or_default()).map(drop)
    }

    fn open(path: &Path) -> io::Result<Self> {
        let flags = OFlags::NONBLOCK.bits().cast_signed();
        let file = OpenOptions::new().read(true).custom_flags(flags).open(path)?;
        let mut opened = Self { file, content: Vec::new() };
        opened.read_more()?;
        Ok(opened)
    }

    fn is_at(&self, path: &Path) -> bool {
        let identity = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
        self.file.metadata().map(identity).ok() == fs::metadata(path).map(identity).ok()
    }

    /// Returns what has been appended since the last call, or `None` if the file was rewritten.
    fn read_more(&mut self) -> io::Result<Option<Vec<u8>>> {
        let earlier = std::mem::take(&mut self.content);
        self.file.rewind()?;
        self.file.read_to_end(&mut self.content)?;
        Ok(self.content.strip_prefix(&*earlier).map(<[u8]>::to_vec))
    }
}

/// Returns the file if anything was written.
fn append(path: &Path, bytes: &[u8]) -> io::Result<Option<File>> {
    if bytes.is_empty() {
        return Ok(None);
    }
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
    let mut file = OpenOptions::new().append(true).custom_flags(flags).open(path)?;
    file.write_all(bytes).map(|()| Some(file))
}
