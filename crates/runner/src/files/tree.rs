//! Reads directories on the control node that are to be copied to a host.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use k3sup_rs_ansible::modules::{LocalContent as Content, LocalTree, TreeFile};

use super::library::Library;
use super::local_files::LocalContent;

/// Returns the permission bits of `path`, if it exists.
pub(crate) fn file_mode(path: &Path) -> Option<u32> {
    fs::metadata(path).ok().map(|metadata| metadata.permissions().mode() & 0o7777)
}

/// Reads the directory `root` recursively. With `follow`, symlinks are replaced by their targets,
/// except for dangling links and links to a directory that is being read.
pub(crate) fn read(library: &Library, root: &Path, follow: bool) -> Result<LocalTree, String> {
    let mut reader = TreeReader { library, follow, open: Vec::new(), tree: LocalTree::default() };
    reader.read_directory(root, "")?;
    Ok(reader.tree)
}

struct TreeReader<'a> {
    library: &'a Library,
    follow: bool,
    /// The resolved paths of the directories that are being read, outermost first.
    open: Vec<PathBuf>,
    tree: LocalTree,
}

impl TreeReader<'_> {
    /// Adds the contents of `directory`, whose path in the tree is `name`.
    fn read_directory(&mut self, directory: &Path, name: &str) -> Result<(), String> {
        let read_error = |error| format!("cannot read {}: {error}", directory.display());
        let resolved = directory.canonicalize().map_err(read_error)?;
        let mut entries: Vec<fs::DirEntry> = fs::read_dir(&resolved)
            .map_err(read_error)?
            .collect::<Result<_, _>>()
            .map_err(read_error)?;
        entries.sort_by_key(fs::DirEntry::file_name);
        self.open.push(resolved);
        for entry in entries {
            let path = entry.path();
            let file_name = entry.file_name().to_string_lossy().into_owned();
            let name = if name.is_empty() { file_name } else { format!("{name}/{file_name}") };
            let mode = file_mode(&path).unwrap_or(0o644);
            if path.is_symlink() && !self.follows(&path) {
                let target = fs::read_link(&path).map_err(read_error)?;
                self.tree.links.push((name, target.to_string_lossy().into_owned()));
            } else if path.is_dir() {
                self.tree.directories.push((name.clone(), mode));
                self.read_directory(&path, &name)?;
            } else if path.is_file() {
                let content = self.library.file(&path.to_string_lossy())?.into();
                self.tree.files.push(TreeFile { path: name, mode, content });
            }
        }
        self.open.pop();
        Ok(())
    }

    fn follows(&self, link: &Path) -> bool {
        self.follow && link.canonicalize().is_ok_and(|target| !self.open.contains(&target))
    }
}

impl From<LocalContent> for Content {
    fn from(content: LocalContent) -> Self {
        match content {
            LocalContent::Short(bytes) => Self::Short(Bytes::from(bytes)),
            LocalContent::Long(file) => Self::Long(file),
        }
    }
}
