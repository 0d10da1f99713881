//! Detects changes to the files from which systemd builds its units. Playbooks request a reload on
//! every run, but a reload runs every generator and takes longer than everything else in a run that
//! changes nothing.

use std::collections::HashSet;
use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The locations of units and generators (systemd.unit(5), systemd.generator(7)), and of the
/// generators' inputs: `fstab`, init scripts, and netplan and Podman files.
pub(super) const SOURCES: [&str; 12] = [
    "/etc",
    "/lib/netplan",
    "/lib/systemd",
    "/run/containers/systemd",
    "/run/netplan",
    "/run/systemd/system",
    "/run/systemd/system-generators",
    "/run/systemd/system.attached",
    "/run/systemd/system.conf.d",
    "/usr/lib/systemd",
    "/usr/local/lib/systemd",
    "/usr/share/containers/systemd",
];

/// The maximum number of files to scan. Beyond this, a reload is faster than the scan.
const FILES_MAX: usize = 20_000;

/// Returns a fingerprint that changes whenever a file at or below `roots` changes, following
/// symlinks. Returns `None` if it cannot be computed. Blocks the thread.
pub(super) fn fingerprint(roots: &[impl AsRef<Path>]) -> Option<String> {
    let mut pending: Vec<PathBuf> = roots.iter().map(|root| root.as_ref().to_owned()).collect();
    let (mut seen, mut hasher) = (HashSet::new(), DefaultHasher::new());
    while let Some(path) = pending.pop() {
        // A removed file shows up in its directory's timestamp. Links into `/proc` and `/dev`
        // resolve to something different each time.
        let Ok(metadata) = fs::metadata(&path) else { continue };
        if (metadata.len() == 0 && !metadata.is_dir())
            || !seen.insert((metadata.dev(), metadata.ino()))
        {
            continue;
        }
        (&path, metadata.len(), metadata.ctime(), metadata.ctime_nsec()).hash(&mut hasher);
        if seen.len() > FILES_MAX {
            return None;
        }
        if metadata.is_dir() {
            for entry in fs::read_dir(path).ok()? {
                pending.push(entry.ok()?.path());
            }
        }
    }
    Some(format!("{:x}", hasher.finish()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn only_a_change_gives_another_fingerprint() {
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().join(name);
        fs::create_dir_all(at("etc/web.service.d")).unwrap();
        symlink(at("linked"), at("etc/web.service")).unwrap();
        symlink(at("etc"), at("etc/circle")).unwrap();
        let now = || fingerprint(&[at("etc"), at("missing")]).unwrap();
        for (name, text) in
            [("linked", "a"), ("linked", "ab"), ("linked", ""), ("etc/web.service.d/x", "a")]
        {
            let before = now();
            assert_eq!(now(), before);
            fs::write(at(name), text).unwrap();
            assert_ne!(now(), before, "{name}: {text:?}");
        }
    }
}
