//! Writes consecutive files together: all are filled and synced, and then all are renamed. After a power
//! failure, each has its old or its new content.

use std::collections::{BTreeSet, HashSet};
use std::path::Path;

use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::{Change, ChangeResult, FileContent, HostError};

use super::put::{StagedFile, label};
use super::{ExpectedFiles, Flush, HashCache, PartialFile, io_error};
use crate::serve::blocking;

/// Applies [`Change::PutFile`] or [`Change::PutFileOrOverwrite`]. Uses the file in `partial` if it
/// was uploaded for this destination.
pub(crate) async fn put(
    change: Change,
    partial: &mut Option<PartialFile>,
    hashes: &HashCache,
) -> HostResult<ChangeResult> {
    put_edit(change, partial, hashes, &mut ExpectedFiles::new()).await
}

/// Like [`put`], but first compares the file with its entry in `expected`, which it takes.
pub(crate) async fn put_edit(
    change: Change,
    partial: &mut Option<PartialFile>,
    hashes: &HashCache,
    expected: &mut ExpectedFiles,
) -> HostResult<ChangeResult> {
    let mut batch = FileBatch::default();
    batch.add(change, partial, hashes, expected).await?;
    batch.commit(hashes).await.pop().unwrap_or(Ok(ChangeResult::Ok))
}

/// The files that wait to be renamed. Dropping the batch removes them.
#[derive(Default)]
pub(crate) struct FileBatch {
    files: Vec<StagedFile>,
    paths: HashSet<String>,
    flush: Flush,
}

impl FileBatch {
    /// Returns whether `change` writes a file without looking at those in the batch.
    pub(crate) fn accepts(&self, change: &Change) -> bool {
        matches!(
            change,
            Change::PutFile { path, content: FileContent::Bytes(_) | FileContent::Secret(_), validate, .. }
                if validate.is_empty() && !self.paths.contains(path)
        )
    }

    /// Returns whether `change` has the same effect before the commit as after it.
    pub(crate) fn may_precede_commit(&self, change: &Change) -> bool {
        let Change::MakeDirectory { path, .. } = change else { return false };
        let is_staged = |path: &Path| path.to_str().is_some_and(|path| self.paths.contains(path));
        !Path::new(path).exists() && !Path::new(path).ancestors().any(is_staged)
    }

    /// Writes the content of `change` beside its destination, whose entry it takes from `expected`.
    pub(crate) async fn add(
        &mut self,
        change: Change,
        partial: &mut Option<PartialFile>,
        hashes: &HashCache,
        expected: &mut ExpectedFiles,
    ) -> HostResult<()> {
        let (staged, file) = StagedFile::write(change, partial, hashes, expected).await?;
        if let Some(file) = file {
            self.flush.add(file).map_err(io_error("write", staged.path.as_ref()))?;
        }
        self.paths.insert(staged.path.clone());
        self.files.push(staged);
        Ok(())
    }

    /// Moves the files into place, and returns their results up to the first failure.
    pub(crate) async fn commit(self, hashes: &HashCache) -> Vec<HostResult<ChangeResult>> {
        if self.files.is_empty() {
            return Vec::new();
        }
        let (new_paths, hashes) = (self.new_paths(), hashes.clone());
        let results = blocking(move || self.rename_all(&hashes)).await;
        label(new_paths).await;
        results.unwrap_or_else(|error| vec![Err(error)])
    }

    fn new_paths(&self) -> Vec<String> {
        self.files.iter().filter(|file| file.is_new()).map(|file| file.path.clone()).collect()
    }

    fn rename_all(self, hashes: &HashCache) -> HostResult<Vec<HostResult<ChangeResult>>> {
        let first = self.files.first().map_or_default(|file| file.path.clone());
        self.flush.finish().map_err(|error| HostError::io("write", &first, &error))?;
        let (mut results, mut directories) = (Vec::new(), BTreeSet::new());
        for file in self.files {
            let result = file.commit(hashes, &mut directories);
            let has_failed = result.is_err();
            results.push(result);
            if has_failed {
                break;
            }
        }
        let mut flush = Flush::default();
        for directory in &directories {
            flush.add_directory(directory).map_err(io_error("sync", directory))?;
        }
        flush.finish().map_err(|error| HostError::io("sync the directory of", &first, &error))?;
        Ok(results)
    }
}
