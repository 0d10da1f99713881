//! Refuses the commands that would take the empty mount point of a disk for that disk.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::ExitCode;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::layout::Layout;
use k3sup_rs_runner::hosts::host::HostRun;

use super::{Intent, Observation, Verdict, all};
use crate::node::settings_of;
use crate::survey::boot_disks::missing_above;
use crate::survey::inspection::store_directory;

/// Keeps `reset` from reporting data as erased that stays.
pub(super) fn store_is_mounted(_: &Intent, observation: &Observation<'_, '_>) -> Verdict {
    missing(
        observation,
        |_, layout| Some(store_directory(layout)),
        "the data on that disk would stay",
    )
}

/// Keeps the inventory from ending the snapshots. A repair must not wait for their disk, so only a new
/// directory does.
pub(super) fn snapshot_directory(intent: &Intent, observation: &Observation<'_, '_>) -> Verdict {
    let directory =
        |host: &HostRun| host.is_server().then(|| settings_of(host).etcd_snapshot_dir())?;
    if let Some(path) =
        observation.hosts().filter_map(directory).find(|path| !path.starts_with('/'))
    {
        let message = format!(
            "`etcd-snapshot-dir` is the relative path {path}, in which no command finds snapshots"
        );
        let problem = Problem::new(message, "use an absolute path").nothing_changed();
        return Ok(vec![problem.exits_with(ExitCode::BadInput)]);
    }
    if !intent.is_new
        && intent.settings.iter().all(|change| change.name != "config.etcd-snapshot-dir")
    {
        return Ok(Vec::new());
    }
    missing(observation, |host, _| directory(host), "no snapshot would be saved")
}

/// Finds the hosts on which the declared disk of their `directory` is not mounted.
fn missing(
    observation: &Observation<'_, '_>,
    directory: impl Fn(&HostRun, &Layout) -> Option<String>,
    effect: &str,
) -> Verdict {
    let real_hosts = observation.targets().filter(|(host, _)| host.lab_root().is_empty());
    let paths =
        real_hosts.filter_map(|(host, location)| Some((host, directory(host, &location.layout)?)));
    let problems = all(paths.map(|(host, path)| {
        let disk = observation.inspect(host, |reader| {
            let disk = missing_above(&path, reader);
            reader.noted(disk)
        })?;
        Ok(disk.map(|disk| {
            let ((program, arguments), point) = (disk.command(), disk.point.display());
            let mount =
                Remedy::manual(format!("mount it: `{program} {}`", shell_words::join(arguments)));
            let release = Remedy::manual("remove its entry from /etc/fstab, or its mount unit");
            Problem::new(format!("{point} is not mounted, so {effect}"), mount.then_again())
                .or(release.then_again().when("the disk is lost"))
                .on(host.name())
                .nothing_changed()
        }))
    }))?;
    Ok(problems.into_iter().flatten().collect())
}
