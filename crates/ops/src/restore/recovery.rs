//! Decides whether a cluster needs a recovery, and from which server.

use k3sup_rs_cluster::fence::{Fence, FenceOperation, restore_stamp};
use k3sup_rs_cluster::restore::{LogEnd, RestoreServerState};
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_core::quorum::quorum;
use k3sup_rs_protocol::HostErrorKind;

use super::check::UNTOUCHED;
use super::job::RestoreJob;
use super::server::UNKNOWN_CLUSTER;
use super::servers::RestoreServers;

/// Refuses to recover a cluster that has a quorum.
pub(super) fn require_no_leader(servers: &RestoreServers<'_>) -> Result<(), Failure> {
    let views = servers.connected.iter().filter_map(|server| server.view.as_ref());
    let Some(leader) = views.filter(|view| view.ready).find_map(|view| view.leader_id.as_ref())
    else {
        return Ok(());
    };
    let message = format!("the cluster has quorum: its leader is {leader}");
    Err(Problem::new(message, Remedy::up().which("starts stopped servers"))
        .or(Remedy::run("restore latest").to("return to the newest snapshot"))
        .unchanged(UNTOUCHED)
        .into())
}

/// Returns whether a later operation may replace `fence`. That is the only way on if the source of a
/// recovery turns out to be unusable, or if a rollback has put back data that has no quorum.
pub(super) fn is_replaceable(fence: &Fence) -> bool {
    match fence.operation {
        FenceOperation::Recover => !fence.is_open(),
        FenceOperation::Rollback => fence.is_open(),
        FenceOperation::Restore | FenceOperation::Superseded => false,
    }
}

/// Returns `now_unix_s`, or a timestamp after that of the last restore if that is not earlier. The
/// timestamp names the directories with the old data, so two restores cannot share one.
pub(super) fn next_stamp(states: &[RestoreServerState], now_unix_s: u64) -> u64 {
    let ids = states.iter().filter_map(|host| host.disk.as_ref()?.restore_id.as_deref());
    let stamps = ids.filter_map(|id| restore_stamp(id).parse::<u64>().ok());
    stamps.map(|stamp| stamp.saturating_add(1)).fold(now_unix_s, u64::max)
}

/// Removes the fences from `states` if all are replaceable and no server has the data of their
/// reset. Returns the timestamp for a new operation, which is later than theirs.
pub(super) fn abandon_failed(states: &mut [RestoreServerState], now_unix_s: u64) -> u64 {
    let disks = || states.iter().filter_map(|host| host.disk.as_ref());
    let is_reset = |id: &String| disks().any(|disk| disk.restore_id.as_ref() == Some(id));
    let mut fences = states.iter().filter_map(|host| host.fence.as_ref());
    if fences.any(|fence| !is_replaceable(fence) || is_reset(&fence.restore_id)) {
        return now_unix_s;
    }
    let fences = states.iter_mut().filter_map(|host| host.fence.take());
    fences.map(|fence| fence.since_unix_s.saturating_add(1)).fold(now_unix_s, u64::max)
}

/// The Raft logs of the reachable servers.
#[derive(Default)]
pub(super) struct ServerLogs {
    /// The end of each sound log with its server, the most recent last.
    ends: Vec<(LogEnd, String)>,
    /// The error of each damaged log, which names its server.
    damage: Vec<String>,
}

impl ServerLogs {
    pub(super) async fn read(
        job: &RestoreJob<'_>,
        servers: &mut RestoreServers<'_>,
    ) -> Result<Self, Failure> {
        let mut logs = Self::default();
        for server in servers.connected.iter_mut().filter(|it| !job.is_left_out(&it.name)) {
            match server.client.log_end(&server.location).await {
                Ok(end) => logs.ends.extend(end.map(|end| (end, server.name.clone()))),
                Err(error) if error.kind() == Some(&HostErrorKind::Other) => {
                    logs.damage.push(error.to_string());
                }
                // A full disk or a lost connection may hide the most recent log.
                Err(error) => return Err(error.into()),
            }
        }
        let is_intact = |name: &str| {
            servers.connected.iter().any(|it| it.name == name && !it.has_damaged_identity)
        };
        logs.ends.sort_by_cached_key(|(end, name)| (*end, is_intact(name), name.clone()));
        // A server that returns fences itself only if the new cluster knows the ID of the old one.
        if job.inventory.servers().any(|it| job.is_left_out(&it.name))
            && !logs.ends.iter().any(|(_, name)| is_intact(name))
        {
            logs.damage.extend(logs.ends.drain(..).map(|(_, name)| {
                format!(
                    "{name}: its identity.json is damaged, so the servers that are left out could \
                     not be fenced; if they never return, delete them from the inventory"
                )
            }));
        }
        Ok(logs)
    }

    /// Refuses to recover a cluster that can regain its quorum.
    pub(super) fn require_lost_majority(
        &self,
        servers: &RestoreServers<'_>,
        states: &[RestoreServerState],
    ) -> Result<(), Failure> {
        let members =
            states.iter().filter(|host| host.cluster().is_some_and(|id| id != UNKNOWN_CLUSTER));
        let sound = members.filter(|host| self.ends.iter().any(|it| it.1 == host.name)).count();
        let views = servers.connected.iter().filter_map(|server| server.view.as_ref());
        let voters = views.map(|view| view.members.len()).max().unwrap_or(states.len());
        if states.iter().all(|host| host.reachable) && sound >= quorum(voters) {
            let message = format!(
                "{sound} of {voters} servers are reachable and have their data, which is a quorum"
            );
            let refusal = Problem::new(message, Remedy::up().which("starts them"));
            let force = self.recover_from_newest().map(|it| it.to("force a recovery"));
            return Err(force.into_iter().fold(refusal, Problem::or).unchanged(UNTOUCHED).into());
        }
        Ok(())
    }

    /// Selects the server to recover from, which is `from` or the one with the most recent sound
    /// log, and returns it with notes for the user.
    pub(super) fn select(&self, from: Option<&str>) -> Result<(String, Vec<String>), Failure> {
        let best = self.ends.iter().rfind(|(_, name)| from.is_none_or(|from| from == name));
        let (end, first) = best.ok_or_else(|| self.no_source_error(from))?;
        let ends = self.ends.iter().map(|(end, name)| {
            format!("{name}: its log ends with entry {} of term {}", end.index, end.term)
        });
        let damage = self.damage.iter().map(|it| format!("{it}; it rejoins without this data"));
        let kept = format!(
            "{first} is kept, up to entry {}. Later writes that a quorum acknowledged without \
             this server are lost",
            end.index
        );
        Ok((first.clone(), ends.chain(damage).chain([kept]).collect()))
    }

    fn no_source_error(&self, from: Option<&str>) -> Failure {
        let mut lines = vec![match from {
            Some(from) => format!("{from} is not a reachable server with a sound log"),
            None => "no reachable server has a log to recover from".to_owned(),
        }];
        lines.extend_from_slice(&self.damage);
        let restore = || Remedy::run("restore latest").which("restores the newest snapshot");
        let remedy = self.recover_from_newest().unwrap_or_else(restore);
        Problem::new(lines.join("\n"), remedy).unchanged(UNTOUCHED).into()
    }

    fn recover_from_newest(&self) -> Option<Remedy> {
        let (_, name) = self.ends.last()?;
        Some(Remedy::run(&format!("recover --from {name}")).which("uses the most recent log"))
    }
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::view::DiskView;

    use super::*;

    #[test]
    fn two_restores_in_one_second_get_different_stamps() {
        let disk =
            DiskView { restore_id: Some("1800000000-0a1b2c3d".to_owned()), ..DiskView::default() };
        let states = [RestoreServerState { disk: Some(disk), ..RestoreServerState::default() }];
        assert_eq!(next_stamp(&states, 1_800_000_000), 1_800_000_001);
        assert_eq!(next_stamp(&states, 1_800_000_060), 1_800_000_060);
    }
}
