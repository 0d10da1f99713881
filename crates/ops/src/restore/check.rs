//! The checks that run before a restore stops anything. A server is "left out" if the user named it
//! in `--leave-out` to continue without it.

use k3sup_rs_cluster::restore::RestoreServerState;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::problem::Problem;

use super::job::RestoreJob;
use super::servers::RestoreServers;
use super::source::SelectedSnapshot;
use crate::units;

/// The free space that a server needs in addition to the data, because log segments are
/// preallocated.
const HEADROOM_BYTES: u64 = 128 * 1024 * 1024;

/// The factor by which restored data may exceed its snapshot's size: the snapshot is compressed,
/// and a checkpoint is written next to the data.
const SNAPSHOT_GROWTH_FACTOR: u64 = 6;

/// The last hint of a restore that is refused before anything was touched.
pub(crate) const UNTOUCHED: &str = "nothing was stopped or changed";

#[derive(Debug, PartialEq, thiserror::Error)]
#[error("not enough disk space: {} free, up to {} needed", units::bytes(*.free), units::bytes(*.needed))]
struct SpaceShortage {
    free: u64,
    needed: u64,
}

/// Checks that `free` bytes are enough to restore a snapshot of `snapshot_bytes`.
fn check_free_space(free: u64, snapshot_bytes: u64) -> Result<(), SpaceShortage> {
    let needed =
        snapshot_bytes.saturating_mul(SNAPSHOT_GROWTH_FACTOR).saturating_add(HEADROOM_BYTES);
    if free >= needed {
        return Ok(());
    }
    Err(SpaceShortage { free, needed })
}

/// Refuses `--leave-out` for a server that is reachable.
pub(super) fn refuse_reachable_left_out(
    job: &RestoreJob<'_>,
    states: &[RestoreServerState],
) -> Result<(), Failure> {
    let Some(host) = states.iter().find(|host| host.reachable && job.is_left_out(&host.name))
    else {
        return Ok(());
    };
    let message = format!(
        "{} is reachable and cannot be left out: it would keep running with its current data",
        host.name
    );
    let remedy = Remedy::manual("remove --leave-out, or power off the host").then_again();
    Err(Problem::new(message, remedy).unchanged(UNTOUCHED).into())
}

/// Runs all checks without changing anything, and returns notes for the user.
pub(super) async fn run_checks(
    job: &RestoreJob<'_>,
    servers: &mut RestoreServers<'_>,
    states: &[RestoreServerState],
    first_server: &str,
    snapshot: Option<&SelectedSnapshot>,
) -> Result<Vec<String>, Failure> {
    job.distribution.check_servers(job, servers, first_server, snapshot.is_none()).await?;
    refuse_reachable_left_out(job, states)?;
    let mut notes = Vec::new();
    for host in states.iter().filter(|host| !host.reachable) {
        if !job.is_left_out(&host.name) {
            let blocker =
                k3sup_rs_cluster::restore::RestoreBlocker::Unreachable(vec![host.name.clone()]);
            return Err(RestoreJob::blocked_error(&blocker, false));
        }
        notes.push(job.distribution.left_out_note(&host.name));
    }
    if let Some(snapshot) = snapshot {
        job.distribution.check_snapshot_version(job, servers, states, &snapshot.view).await?;
    }
    let bytes = if let Some(snapshot) = snapshot {
        snapshot.view.bytes
    } else {
        // A recovery copies the first server's store, and the other servers receive it.
        let server = servers.get(first_server)?;
        let database =
            server.client.stat(server.data_path("server/db/etcd/member/snap/db")).await?;
        database.map_or(0, |file| file.size)
    };
    for server in &mut servers.connected {
        if server.has_damaged_identity {
            notes.push(format!("{}: its identity.json is damaged; it gets a new one", server.name));
        }
        // The store may be on a separate disk.
        let path = server.data_path("server/db");
        let space = server.client.space(path.clone()).await?;
        let name = &server.name;
        let (reason, step) = match (space.write_problem, check_free_space(space.free_bytes, bytes))
        {
            (Some(reason), _) => (reason, format!("make {path} writable on {name}")),
            (None, Err(shortage)) => {
                (shortage.to_string(), format!("free up space under {path} on {name}"))
            }
            (None, Ok(())) => continue,
        };
        let refusal = Problem::new(format!("{name}: {reason}"), Remedy::manual(step).then_again());
        return Err(refusal.unchanged(UNTOUCHED).into());
    }
    let serving_view = servers.connected.iter().find_map(|server| {
        let view = server.view.as_ref()?;
        view.leader_id.as_ref().map(|_| view)
    });
    match serving_view {
        Some(view) => notes.push(format!(
            "the cluster is serving at revision {}: writes made until it stops remain \
                 only in the old data, which is kept aside",
            view.revision
        )),
        None => notes.push("the cluster is not serving".to_owned()),
    }
    Ok(notes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn insufficient_disk_space_is_refused() {
        assert_eq!(check_free_space(1 << 40, 1 << 30), Ok(()));
        let refusal_error = check_free_space(1 << 28, 1 << 30).unwrap_err().to_string();
        assert!(refusal_error.starts_with("not enough disk space: "), "{refusal_error}");
    }
}
