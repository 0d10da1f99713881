//! Keeps `reset` from reporting data as erased that is on a disk which is not mounted.

use k3sup_rs_core::advice::{Refusal, Remedy};
use k3sup_rs_core::error::Failure;

use crate::Run;
use crate::survey::inspection::find_missing_disks;

pub(super) async fn refuse(run: &mut Run<'_>) -> Result<(), Failure> {
    let Some((host, disk)) = find_missing_disks(run).await.pop_first() else { return Ok(()) };
    let ((program, arguments), point) = (disk.command(), disk.point.display());
    let message = format!("{host}: {point} is not mounted, so the data on that disk would stay");
    let mount = format!("mount it: `{program} {}`", shell_words::join(arguments));
    let release = Remedy::manual("remove its entry from /etc/fstab, or its mount unit");
    Err(Refusal::new(message, Remedy::manual(mount).then_again())
        .or(release.then_again().when("the disk is lost"))
        .nothing_changed()
        .into())
}
