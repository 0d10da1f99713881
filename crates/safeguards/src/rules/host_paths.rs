//! Keeps a drain from parting a workload from the files of its `hostPath`.
//!
//! A pod may move only to a node that is known to have the same files. Equal names are not enough,
//! because an earlier move leaves a stale copy.

use std::collections::BTreeMap;
use std::path::Path;

use k3sup_rs_core::fs::mounts::Mounts;
use k3sup_rs_core::observed::ReadError;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::{MovingHostPath, PathFacts, PathKind, Read, ReadResult};
use k3sup_rs_runner::hosts::host::HostRun;

use super::observation::Observation;
use crate::survey::reader::Reader;

/// The starts of the types of file systems that show the same files on several hosts.
const SHARED_TYPES: [&str; 12] = [
    "9p",
    "ceph",
    "cifs",
    "fuse.ceph",
    "fuse.glusterfs",
    "fuse.juicefs",
    "fuse.sshfs",
    "gfs",
    "nfs",
    "ocfs",
    "smb",
    "virtiofs",
];

/// The files at a path and below it.
type Files<'a> = BTreeMap<&'a str, &'a PathFacts>;

/// Describes `moving`, a path on `host`, if a node to which its pods could move may lack its files.
pub(super) fn files_left_behind(
    observation: &Observation<'_, '_>,
    host: &HostRun,
    moving: &MovingHostPath,
) -> Option<Problem> {
    let MovingHostPath { workload, path, places } = moving;
    let node = observation.cluster().node_name(host.name());
    let mut comparisons = places.iter().map(|place| {
        let other = observation
            .hosts()
            .find(|other| observation.cluster().node_name(other.name()) == place);
        (place, has_same_files(observation, host, other, path))
    });
    let (place, lacks) = comparisons.find_map(|(place, is_same)| match is_same {
        Ok(Some(true)) => None,
        Ok(Some(false)) => Some((place, "lacks")),
        Ok(None) | Err(_) => Some((place, "may lack")),
    })?;
    let obstacle = Problem::new(
        format!("{workload} could move to {place}, which {lacks} the files of its hostPath {path}"),
        format!(
            "give {workload} a `nodeSelector` for {node}, or, if its files never change, copy {path} to the other nodes"
        ),
    );
    Some(obstacle.or_force(format!("move {workload} without its files")))
}

/// Returns whether `other` has the files that `host` has at `path`, or `None` if the run lacks that host.
fn has_same_files(
    observation: &Observation<'_, '_>,
    host: &HostRun,
    other: Option<&HostRun>,
    path: &str,
) -> Result<Option<bool>, ReadError> {
    if is_shared(observation, host, path)? {
        // The inventory need not list a node that only shares the files.
        return other.map_or(Ok(true), |other| is_shared(observation, other, path)).map(Some);
    }
    let own = files(observation, host, path, false)?;
    let Some(other) = other.filter(|_| !own.is_empty()) else {
        return Ok(own.is_empty().then_some(true));
    };
    let there = files(observation, other, path, false)?;
    if !contains(&there, &own, |file| file.size) {
        return Ok(Some(false));
    }
    if contains(&there, &own, |file| file.inode.modified_ns) {
        return Ok(Some(true));
    }
    let [own, there] = [host, other].map(|host| files(observation, host, path, true));
    Ok(Some(contains(&there?, &own?, |file| file.sha256.clone())))
}

/// Returns whether `all` has each of `wanted`, with the same `property` if it is a regular file.
fn contains<T: PartialEq>(
    all: &Files<'_>,
    wanted: &Files<'_>,
    property: fn(&PathFacts) -> T,
) -> bool {
    wanted.iter().all(|(path, own)| {
        all.get(path)
            .is_some_and(|found| own.kind != PathKind::File || property(found) == property(own))
    })
}

/// Leaves out directories, and the empty file that the kubelet creates for `FileOrCreate`.
fn files<'r>(
    observation: &Observation<'r, '_>,
    host: &HostRun,
    path: &str,
    hash: bool,
) -> Result<Files<'r>, ReadError> {
    let tree = Read::Tree { path: path.to_owned(), depth: u32::MAX, follow: false, hash };
    let ReadResult::Tree(entries) = observation.read(host, tree)? else {
        return Err(observation.unexpected(host.name()));
    };
    let is_content = |(name, facts): &(&str, &PathFacts)| match facts.kind {
        PathKind::Directory => false,
        PathKind::File => facts.size > 0 || *name != path,
        _ => true,
    };
    let entries = entries.iter().flatten().map(|(name, facts)| (name.as_str(), facts));
    Ok(entries.filter(is_content).collect())
}

fn is_shared(
    observation: &Observation<'_, '_>,
    host: &HostRun,
    path: &str,
) -> Result<bool, ReadError> {
    let facts =
        observation.read(host, Read::Path { path: path.to_owned(), follow: true, hash: false });
    let mounts = observation.inspect(host, Reader::mounts)?.into_known()?;
    let ReadResult::Path(facts) = facts? else { return Err(observation.unexpected(host.name())) };
    let real = facts.as_ref().and_then(|facts| facts.real.as_deref());
    Ok(is_on_shared_mount(&mounts, Path::new(real.unwrap_or(path))))
}

fn is_on_shared_mount(mounts: &Mounts, path: &Path) -> bool {
    let holder = mounts.holding(path);
    holder.is_some_and(|mount| SHARED_TYPES.iter().any(|shared| mount.kind.starts_with(shared)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_innermost_mount_decides_whether_a_path_is_shared() {
        let table = "/dev/a / ext4 rw\nsystemd-1 /mnt/nas autofs rw\nnas:/x /mnt/nas nfs4 rw\n/dev/b /mnt/nas/ssd xfs rw";
        let mounts = Mounts::parse(table.as_bytes()).into_known().unwrap();
        let is_shared = |path| is_on_shared_mount(&mounts, Path::new(path));
        assert!(is_shared("/mnt/nas/db"));
        assert!(!is_shared("/mnt/nas/ssd/db") && !is_shared("/mnt/nas2"));
    }
}
