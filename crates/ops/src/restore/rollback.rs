//! Puts the data back that the last restore has moved aside.

use k3sup_rs_cluster::restore::{
    RestoreIntent, RestoreServerState, find_unfinished_intent, rollback_intent,
};
use k3sup_rs_core::__private::{Refusal, Remedy};
use k3sup_rs_core::error::{ExitCode, Failure};

use super::check::UNTOUCHED;
use super::job::RestoreJob;
use super::servers::RestoreServers;
use super::{RestoreOutcome, addresses, safety_snapshot};
use crate::journal::now_unix_s;

/// Rolls back the unfinished restore, or else the last one.
pub(super) async fn undo_last(
    job: &RestoreJob<'_>,
    mut servers: RestoreServers<'_>,
    states: &[RestoreServerState],
) -> Result<RestoreOutcome, Failure> {
    let unfinished_intent = find_unfinished_intent(states, &now_unix_s().to_string())
        .filter(|intent| !intent.only_rejoins());
    let is_finished = unfinished_intent.is_none();
    let intent = unfinished_intent
        .or_else(|| servers.last_restore())
        .ok_or_else(|| Failure::new(ExitCode::BadInput, "there is no restore to roll back"))?;
    let states = servers.observe(Some(&intent)).await?;
    if is_finished {
        check_old_cluster(job, &mut servers, &intent, &states).await?;
    }
    let intent = rollback_intent(job.without_left_out(intent), &states);
    let states = servers.observe(Some(&intent)).await?;
    job.distribution.check_rollback(job, &mut servers, &states).await?;
    addresses::check(&addresses::plan(job, &mut servers).await?)?;
    let notes = [format!("rolling back {}", intent.id)];
    let question =
        "Roll back to the old data? Everything written since the restore is moved aside.";
    job.confirm_and_execute(servers, &states, &intent, None, &notes, question).await
}

/// Refuses if the servers have changed since the finished `restore`, so that the old cluster could
/// not run again.
async fn check_old_cluster(
    job: &RestoreJob<'_>,
    servers: &mut RestoreServers<'_>,
    restore: &RestoreIntent,
    states: &[RestoreServerState],
) -> Result<(), Failure> {
    let reason = later_members(servers, restore, states)
        .or_else(|| missing_old_data(servers, restore, states));
    let Some(reason) = reason else { return Ok(()) };
    let remedy = match safety_snapshot::find(job, servers, restore).await? {
        Some(name) => Remedy::run(&format!("restore {}", shell_words::quote(&name)))
            .which("returns all servers to the state before the restore"),
        None => {
            Remedy::run("snapshot ls").which("lists the snapshots that you can restore instead")
        }
    };
    Err(Refusal::new(format!("cannot roll back: {reason}"), remedy).unchanged(UNTOUCHED).into())
}

/// Describes the servers that a rollback would leave behind in the restored cluster.
fn later_members(
    servers: &mut RestoreServers<'_>,
    restore: &RestoreIntent,
    states: &[RestoreServerState],
) -> Option<String> {
    let cluster = restore.cluster.as_deref()?;
    // The disk of a K3s server does not show its cluster, so the lists of members count too.
    let views = servers.participants(restore).filter_map(|server| server.view.as_ref());
    let members: Vec<&str> = views.flat_map(|it| &it.members).map(|it| it.name.as_str()).collect();
    let has_joined = |host: &&RestoreServerState| {
        let name = host.disk.as_ref().map(|disk| disk.member_name.as_str());
        !restore.servers.contains(&host.name)
            && (host.cluster() == Some(cluster)
                || name.is_some_and(|name| !name.is_empty() && members.contains(&name)))
    };
    let later: Vec<&str> = states.iter().filter(has_joined).map(|it| it.name.as_str()).collect();
    (!later.is_empty()).then(|| {
        format!("{} joined after the restore, and would remain a second cluster", later.join(", "))
    })
}

/// Describes why too little of the old data is left for a quorum.
fn missing_old_data(
    servers: &mut RestoreServers<'_>,
    restore: &RestoreIntent,
    states: &[RestoreServerState],
) -> Option<String> {
    let (mut unchanged, mut had_data) = (Vec::new(), false);
    for server in servers.participants(restore) {
        // A server that is erased loses the record together with the old data.
        let Some(record) = server.restored.as_ref().filter(|it| it.restore_id == restore.id) else {
            continue;
        };
        had_data |= !record.supersedes.is_empty();
        if server.db_removed_unix_s.is_none_or(|time| time < record.since_unix_s) {
            unchanged.push(&server.name);
        }
    }
    if !had_data {
        return None;
    }
    let state = |name: &str| states.iter().find(|host| host.name == name);
    let is_lost = |name: &&String| {
        !unchanged.contains(name) && state(name).is_none_or(|it| it.reachable && !it.aside)
    };
    let lost: Vec<&str> = restore.servers.iter().filter(is_lost).map(String::as_str).collect();
    if lost.len() * 2 >= restore.servers.len() {
        return Some(format!(
            "the old data of {} is gone, so the old cluster would have no quorum",
            lost.join(", ")
        ));
    }
    let mut participants = restore.servers.iter().filter_map(|name| state(name));
    participants
        .all(|host| host.reachable && !host.aside)
        .then(|| "no server still has the old data".to_owned())
}
