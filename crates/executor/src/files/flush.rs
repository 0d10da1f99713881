//! Gets many files onto the disk with few flushes of its cache.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// The most files that are synced one by one. Syncing a file system also writes what others have left unwritten.
const SINGLY_MAX: usize = 32;

/// The magic numbers of ext4, XFS, Btrfs, tmpfs and overlayfs. On some other file systems, `syncfs` does less than `fsync`.
const SYNCED_AS_A_WHOLE: [u32; 5] = [0xEF53, 0x5846_5342, 0x9123_683E, 0x0102_1994, 0x794C_7630];

/// The files and directories that [`Self::finish`] must get onto the disk.
#[derive(Default)]
pub struct Flush {
    files: Vec<File>,
    /// One file on each file system that is synced as a whole, by its device.
    file_systems: HashMap<u64, File>,
}

impl Flush {
    /// Adds a file that is completely written.
    pub fn add(&mut self, file: File) -> io::Result<()> {
        if self.files.len() < SINGLY_MAX {
            self.files.push(file);
            return Ok(());
        }
        let device = file.metadata()?.dev();
        if let Entry::Vacant(entry) = self.file_systems.entry(device) {
            let kind = i128::from(rustix::fs::fstatfs(&file)?.f_type);
            if !(cfg!(target_os = "linux") && SYNCED_AS_A_WHOLE.map(i128::from).contains(&kind)) {
                return sync(&file);
            }
            entry.insert(file);
        }
        Ok(())
    }

    /// Adds the entries of a directory.
    pub fn add_directory(&mut self, path: &Path) -> io::Result<()> {
        self.add(File::open(path)?)
    }

    /// Returns once all are on the disk.
    pub fn finish(self) -> io::Result<()> {
        #[cfg(target_os = "linux")]
        self.file_systems.values().try_for_each(rustix::fs::syncfs)?;
        self.files.iter().try_for_each(sync)
    }
}

pub(super) fn sync(file: &File) -> io::Result<()> {
    match file.sync_all() {
        // Some file systems do not support syncing directories.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput && file.metadata()?.is_dir() => {
            Ok(())
        }
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_files_take_a_bounded_number_of_descriptors_and_flushes() {
        let (directory, mut flush) = (tempfile::tempdir_in("/dev/shm").unwrap(), Flush::default());
        for index in 0..2000 {
            flush.add(File::create(directory.path().join(index.to_string())).unwrap()).unwrap();
        }
        assert_eq!((flush.files.len(), flush.file_systems.len()), (SINGLY_MAX, 1));
        flush.finish().unwrap();
    }
}
