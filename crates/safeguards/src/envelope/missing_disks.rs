//! Refuses the commands that would take the empty mount point of a disk for that disk.

use k3sup_rs_core::advice::{Refusal, Remedy};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::fs::local_mounts::DeclaredMount;
use k3sup_rs_core::observed::ReadError;

use crate::Run;
use crate::survey::inspection::{find_missing_disks, snapshot_directory, store_directory};

/// Keeps `reset` from reporting data as erased that stays.
pub(super) async fn before_erasing(run: &mut Run<'_>) -> Result<(), Failure> {
    let missing = find_missing_disks(run, |_, layout| Some(store_directory(layout))).await;
    missing
        .first_key_value()
        .map_or(Ok(()), |it| Err(refuse(it, "the data on that disk would stay")))
}

/// Keeps the inventory from ending the snapshots. A repair must not wait for their disk, so only a directory
/// that `is_new` does.
pub(super) async fn check_snapshot_directory(
    run: &mut Run<'_>,
    is_new: bool,
) -> Result<(), Failure> {
    let mut paths = run.hosts.iter().filter_map(snapshot_directory);
    if let Some(path) = paths.find(|path| !path.starts_with('/')) {
        let message = format!(
            "`etcd-snapshot-dir` is the relative path {path}, in which no command finds snapshots"
        );
        return Err(Failure::new(ExitCode::BadInput, message)
            .hint("use an absolute path; nothing was changed"));
    }
    if !is_new {
        return Ok(());
    }
    let missing = find_missing_disks(run, |host, _| snapshot_directory(host)).await;
    missing.first_key_value().map_or(Ok(()), |it| Err(refuse(it, "no snapshot would be saved")))
}

fn refuse((host, disk): (&String, &Result<DeclaredMount, ReadError>), effect: &str) -> Failure {
    let disk = match disk {
        Ok(disk) => disk,
        Err(error) => {
            let remedy = Remedy::manual("make /proc/mounts readable").then_again();
            return Refusal::new(format!("{host}: {error}"), remedy).nothing_changed().into();
        }
    };
    let ((program, arguments), point) = (disk.command(), disk.point.display());
    let mount = Remedy::manual(format!("mount it: `{program} {}`", shell_words::join(arguments)));
    let release = Remedy::manual("remove its entry from /etc/fstab, or its mount unit");
    Refusal::new(format!("{host}: {point} is not mounted, so {effect}"), mount.then_again())
        .or(release.then_again().when("the disk is lost"))
        .nothing_changed()
        .into()
}
