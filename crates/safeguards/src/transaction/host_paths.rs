//! Keeps a drain from parting a workload from the files of its `hostPath`.
//!
//! A pod may move only to a node that is known to have the same files. Equal names are not enough,
//! because an earlier move leaves a stale copy.

use std::collections::BTreeMap;
use std::path::Path;

use k3sup_rs_core::fs::mounts::Mounts;
use k3sup_rs_core::observed::Observed;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::{MovingHostPath, PathFacts, PathKind, Read, ReadResult};

use super::drains::index_of;
use crate::Run;

const MOUNTS_BYTES_MAX: u64 = 16 << 20;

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
type Files = BTreeMap<String, PathFacts>;

/// Describes the `host_paths` of `node` whose files another node may lack.
pub(super) async fn files_left_behind(
    run: &mut Run<'_>,
    node: &str,
    host_paths: &[MovingHostPath],
) -> Vec<Problem> {
    let mut obstacles = Vec::new();
    for MovingHostPath { workload, path, places } in host_paths {
        for place in places {
            if has_same_files(run, [node, place], path).await != Some(true) {
                let obstacle = Problem::new(
                    format!(
                        "{workload} could move to {place}, which lacks the files of its hostPath {path}"
                    ),
                    format!(
                        "give {workload} a `nodeSelector` for {node}, or, if its files never change, copy {path} to the other nodes"
                    ),
                );
                obstacles.push(obstacle.or_force(format!("move {workload} without its files")));
                break;
            }
        }
    }
    obstacles
}

/// Returns whether the second node has the first one's files at `path`, or `None` if that is unknown.
async fn has_same_files(run: &mut Run<'_>, [node, place]: [&str; 2], path: &str) -> Option<bool> {
    if is_shared(run, node, path).await? {
        // The inventory need not list a node that only shares the files.
        return Some(index_of(run, place).is_none() || is_shared(run, place, path).await?);
    }
    let own = files(run, node, path, false).await?;
    if own.is_empty() {
        return Some(true);
    }
    let there = files(run, place, path, false).await?;
    if !contains(&there, &own, |it| it.size) {
        return Some(false);
    }
    if contains(&there, &own, |it| it.inode.modified_ns) {
        return Some(true);
    }
    let (own, there) = (files(run, node, path, true).await?, files(run, place, path, true).await?);
    Some(contains(&there, &own, |it| it.sha256.clone()))
}

/// Returns whether `all` has each of `wanted`, with the same `property` if it is a regular file.
fn contains<T: PartialEq>(all: &Files, wanted: &Files, property: fn(&PathFacts) -> T) -> bool {
    wanted.iter().all(|(path, own)| {
        all.get(path).is_some_and(|it| own.kind != PathKind::File || property(it) == property(own))
    })
}

/// Leaves out directories, and the empty file that the kubelet creates for `FileOrCreate`.
async fn files(run: &mut Run<'_>, node: &str, path: &str, hash: bool) -> Option<Files> {
    let tree = Read::Tree { path: path.to_owned(), depth: u32::MAX, follow: false, hash };
    let ReadResult::Tree(entries) = read(run, node, tree).await? else { return None };
    let is_content = |(name, facts): &(String, PathFacts)| match facts.kind {
        PathKind::Directory => false,
        PathKind::File => facts.size > 0 || name != path,
        _ => true,
    };
    Some(entries.into_iter().flatten().filter(is_content).collect())
}

async fn is_shared(run: &mut Run<'_>, node: &str, path: &str) -> Option<bool> {
    let facts = Read::Path { path: path.to_owned(), follow: true, hash: false };
    let ReadResult::Path(facts) = read(run, node, facts).await? else { return None };
    let table = Read::File { path: "/proc/mounts".to_owned(), bytes_max: MOUNTS_BYTES_MAX };
    let ReadResult::File(table) = read(run, node, table).await? else { return None };
    let path = facts.and_then(|it| it.real).unwrap_or_else(|| path.to_owned());
    let Observed::Known(mounts) = Mounts::parse(&table?) else { return None };
    Some(is_on_shared_mount(&mounts, Path::new(&path)))
}

fn is_on_shared_mount(mounts: &Mounts, path: &Path) -> bool {
    let holder = mounts.holding(path);
    holder.is_some_and(|mount| SHARED_TYPES.iter().any(|shared| mount.kind.starts_with(shared)))
}

async fn read(run: &mut Run<'_>, node: &str, read: Read) -> Option<ReadResult> {
    let index = index_of(run, node)?;
    let host = run.hosts.get_mut(index)?;
    let user = host.observing_user();
    host.read_uncached(&run.context, user.as_deref(), read).await.ok()?.ok()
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
