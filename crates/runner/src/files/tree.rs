//! Reads directories on the control node that are to be copied to a host.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use bytes::Bytes;
use k3sup_rs_ansible::modules::{LocalContent as Content, LocalTree, TreeFile};

use super::library::Library;
use super::local_files::LocalContent;

/// Returns the permission bits of `path`, if it exists.
pub(crate) fn file_mode(path: &Path) -> Option<u32> {
    fs::metadata(path).ok().map(|metadata| metadata.permissions().mode() & 0o7777)
}

/// Reads the directory `root` recursively. With `follow`, symlinks are replaced by their targets.
pub(crate) fn read(library: &Library, root: &Path, follow: bool) -> Result<LocalTree, String> {
    let mut tree = LocalTree::default();
    read_directory(library, root, "", follow, &mut tree)?;
    Ok(tree)
}

fn read_directory(
    library: &Library,
    directory: &Path,
    name: &str,
    follow: bool,
    tree: &mut LocalTree,
) -> Result<(), String> {
    let read_error = |error| format!("cannot read {}: {error}", directory.display());
    let mut entries: Vec<fs::DirEntry> = fs::read_dir(directory)
        .map_err(read_error)?
        .collect::<Result<_, _>>()
        .map_err(read_error)?;
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        let path = entry.path();
        let file_name = entry.file_name().to_string_lossy().into_owned();
        let name = if name.is_empty() { file_name } else { format!("{name}/{file_name}") };
        if path.is_symlink() && !follow {
            let target = fs::read_link(&path).map_err(read_error)?;
            tree.links.push((name, target.to_string_lossy().into_owned()));
            continue;
        }
        let mode = file_mode(&path).unwrap_or(0o644);
        if path.is_dir() {
            tree.directories.push((name.clone(), mode));
            read_directory(library, &path, &name, follow, tree)?;
        } else if path.is_file() {
            let content = match library.file(&path.to_string_lossy())? {
                LocalContent::Short(bytes) => Content::Short(Bytes::from(bytes)),
                LocalContent::Long(file) => Content::Long(file),
            };
            tree.files.push(TreeFile { path: name, mode, content });
        }
    }
    Ok(())
}
