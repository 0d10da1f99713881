//! Discards the files of the container runtime and the kubelet that a power cut has damaged. Both programs create
//! them again, but do not start, or start no pod, while they are unreadable.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use k3sup_rs_cluster::checks::is_bolt_error;
use serde::de::IgnoredAny;

use super::containerd::{self, STATE_DIR};
use super::health::Health;

/// The runtime writes these files without syncing them. An older containerd, such as Debian 12's, cannot remove a
/// sandbox whose file it cannot parse (containernetworking/cni#1055).
const CNI_RESULTS: &str = k3sup_rs_addons::policy::RESULTS;

/// The directory in containerd's root that takes the former contents. It is inside, because the root may be a disk.
const DISCARDED: &str = "damaged";

/// The directory in [`DISCARDED`] of a move that is under way. A finished one has a number.
const UNFINISHED: &str = "unfinished";

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|it| it.path())
}

/// Deletes the damaged results of CNI plugins. The node's runtime must not be running.
pub(super) fn remove_network_results() {
    remove_unless_json(entries(Path::new(CNI_RESULTS)));
}

/// Deletes the damaged checkpoints, such as `cpu_manager_state`, in the `root` of a kubelet that is not running.
pub(super) fn remove_checkpoints(root: &Path) {
    remove_unless_json(entries(root).filter(|it| it.to_string_lossy().ends_with("_state")));
}

fn remove_unless_json(paths: impl Iterator<Item = PathBuf>) {
    for path in paths {
        if fs::read(&path).is_ok_and(|it| serde_json::from_slice::<IgnoredAny>(&it).is_err()) {
            match fs::remove_file(&path) {
                Ok(()) => tracing::info!("deleted {}, which was damaged", path.display()),
                Err(error) => tracing::warn!("cannot delete {}: {error}", path.display()),
            }
        }
    }
}

/// Returns the file that limits [`discard_database`] to once per boot. A second time would mean a failing disk.
fn marker() -> PathBuf {
    Path::new(STATE_DIR).join("database-discarded")
}

/// Returns whether containerd keeps crashing on its database, and no container depends on that.
fn is_database_lost(health: &Health) -> bool {
    let tasks = Path::new(STATE_DIR).join("io.containerd.runtime.v2.task/k8s.io");
    health.repeated_crash(containerd::NAME).is_some_and(|error| is_bolt_error(&error))
        && entries(&tasks).next().is_none()
        && !marker().exists()
}

/// Warns while containerd's `root` has discarded files. Returns only if the worker must start over without its database.
pub(super) async fn watch_database(root: &Path, health: &Health) -> String {
    let discarded = root.join(DISCARDED);
    while !is_database_lost(health) {
        let warning = discarded.exists().then(|| {
            format!(
                "containerd's database was damaged, so it has started without its images; import again those that you \
                 had imported by hand, and delete {}",
                discarded.display()
            )
        });
        health.set_warnings(containerd::NAME, Vec::from_iter(warning));
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    "containerd's database is damaged; it is restarted with a new one".to_owned()
}

/// Moves the contents of containerd's `root` aside if its database is lost. containerd must not be running.
pub(super) fn discard_database(root: &Path, health: &Health) {
    if is_database_lost(health) {
        report(root, fs::write(marker(), "").and_then(|()| move_aside(root)));
    }
}

/// Finishes a [`discard_database`] that a power cut has interrupted. containerd must not be running.
pub(super) fn finish_discarding(root: &Path) {
    if root.join(DISCARDED).join(UNFINISHED).exists() {
        report(root, move_aside(root));
    }
}

fn report(root: &Path, result: io::Result<()>) {
    if let Err(error) = result {
        tracing::warn!("cannot move the contents of {} aside: {error}", root.display());
    }
}

/// Moves all of containerd's directories or none, because its databases and its snapshots refer to each other.
fn move_aside(root: &Path) -> io::Result<()> {
    let discarded = root.join(DISCARDED);
    let unfinished = discarded.join(UNFINISHED);
    fs::create_dir_all(&unfinished)?;
    if let Err(error) = move_directories(root, &unfinished) {
        move_directories(&unfinished, root)?;
        fs::remove_dir(&unfinished)?;
        // It stays if it has earlier contents.
        drop(fs::remove_dir(&discarded));
        return Err(error);
    }
    let mut numbers = (1..u32::MAX).map(|number| discarded.join(number.to_string()));
    fs::rename(unfinished, numbers.find(|it| !it.exists()).unwrap_or_default())
}

/// Fails at a link or a mount point, whose successor would be on another disk than the user has chosen.
fn move_directories(source: &Path, target: &Path) -> io::Result<()> {
    let mut paths: Vec<_> = entries(source).collect();
    paths.sort();
    for path in paths {
        let name = path.file_name().unwrap_or_default();
        if name.to_string_lossy().starts_with("io.containerd.") {
            if path.is_symlink() {
                return Err(io::Error::other(format!("{} is a link", path.display())));
            }
            fs::rename(&path, target.join(name))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_damaged_checkpoint_is_deleted() {
        let root = tempfile::tempdir().unwrap();
        let files = [
            ("whole_state", "{}"),
            ("config.yaml", "a: b"),
            ("empty_state", ""),
            ("cut_state", "{\"kind\""),
            ("zeros_state", "\0\0"),
        ];
        for (name, text) in files {
            fs::write(root.path().join(name), text).unwrap();
        }
        remove_checkpoints(root.path());
        let exist = files.map(|(name, _)| root.path().join(name).exists());
        assert_eq!(exist, [true, true, false, false, false]);
    }

    const BOLT: &str = "io.containerd.metadata.v1.bolt";
    const SNAPSHOTS: &str = "io.containerd.snapshotter.v1.overlayfs";

    #[test]
    fn all_discarded_files_are_kept_and_foreign_ones_stay() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("lost+found")).unwrap();
        for _ in 0..2 {
            fs::create_dir(root.path().join(BOLT)).unwrap();
            move_aside(root.path()).unwrap();
        }
        assert!(
            ["1", "2"].iter().all(|it| root.path().join(DISCARDED).join(it).join(BOLT).exists())
        );
        assert!(root.path().join("lost+found").exists());
    }

    #[test]
    fn an_interrupted_move_is_finished() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join(SNAPSHOTS)).unwrap();
        finish_discarding(root.path());
        assert!(root.path().join(SNAPSHOTS).exists());
        fs::create_dir_all(root.path().join(DISCARDED).join(UNFINISHED).join(BOLT)).unwrap();
        finish_discarding(root.path());
        assert_eq!(entries(&root.path().join(DISCARDED).join("1")).count(), 2);
    }

    #[test]
    fn nothing_is_moved_if_a_directory_is_on_another_disk() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join(BOLT)).unwrap();
        std::os::unix::fs::symlink("/mnt/disk", root.path().join(SNAPSHOTS)).unwrap();
        move_aside(root.path()).unwrap_err();
        assert!(root.path().join(BOLT).exists() && !root.path().join(DISCARDED).exists());
    }
}
