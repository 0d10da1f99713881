//! Reads directories on the control node that are to be copied to a host.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use bytes::Bytes;
use k3sup_rs_ansible::modules::{LocalContent as Content, LocalTree, TreeFile};

use super::library::Library;
use super::local_files::LocalContent;

/// Returns the permission bits of `path`, if it exists.
pub(crate) fn mode_of(path: &Path) -> Option<u32> {
    fs::metadata(path).ok().map(|found| found.permissions().mode() & 0o7777)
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
    let show = |error| format!("cannot read {}: {error}", directory.display());
    let mut entries: Vec<fs::DirEntry> =
        fs::read_dir(directory).map_err(show)?.collect::<Result<_, _>>().map_err(show)?;
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        let path = entry.path();
        let own = entry.file_name().to_string_lossy().into_owned();
        let name = if name.is_empty() { own } else { format!("{name}/{own}") };
        if path.is_symlink() && !follow {
            let target = fs::read_link(&path).map_err(show)?;
            tree.links.push((name, target.to_string_lossy().into_owned()));
            continue;
        }
        let mode = mode_of(&path).unwrap_or(0o644);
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
