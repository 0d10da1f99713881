//! Records the cluster that a restore replaces, and refuses a rollback that cannot return to it.

use k3sup_rs_cluster::restore::{OLD_CLUSTER_PATH, OldCluster, RestoreIntent, RestoreServerState};
use k3sup_rs_cluster::split_brain::best_view;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::FileContent;

use super::check::UNTOUCHED;
use super::job::RestoreJob;
use super::safety_snapshot;
use super::servers::RestoreServers;

/// Writes the record to each server of `intent`, because any of them may be replaced later.
pub(super) async fn save(
    servers: &mut RestoreServers<'_>,
    intent: &RestoreIntent,
    states: &[RestoreServerState],
    safety_snapshot: Option<String>,
) -> Result<(), Failure> {
    let view = best_view(servers.connected.iter().filter_map(|server| server.view.as_ref()));
    let record = OldCluster { safety_snapshot, ..OldCluster::of(intent, states, view) };
    let text = serde_json::to_vec(&record)
        .map_err(|error| Failure::new(ExitCode::Error, error.to_string()))?;
    let names: Vec<&str> = intent.servers.iter().map(String::as_str).collect();
    let results = servers.run_on_each(&names, async |server| {
        server.write_file(OLD_CLUSTER_PATH, FileContent::Bytes(text.clone().into())).await
    });
    results.await.into_iter().collect()
}

async fn load(
    servers: &mut RestoreServers<'_>,
    restore: &RestoreIntent,
) -> Result<OldCluster, Failure> {
    for server in servers.participants(restore) {
        let text = server.client.read_file(server.data_path(OLD_CLUSTER_PATH)).await?;
        let record = text.and_then(|text| serde_json::from_slice::<OldCluster>(&text).ok());
        if let Some(record) = record.filter(|it| it.restore_id == restore.id) {
            return Ok(record);
        }
    }
    let mut fences = servers.connected.iter().filter_map(|server| server.restored.as_ref());
    Ok(fences.find(|it| it.restore_id == restore.id).map_or_default(OldCluster::of_fence))
}

/// Refuses if the cluster from before `restore`, which has brought up all servers, could not run again.
pub(super) async fn check_rollback(
    job: &RestoreJob<'_>,
    servers: &mut RestoreServers<'_>,
    restore: &RestoreIntent,
    states: &[RestoreServerState],
) -> Result<(), Failure> {
    let old = load(servers, restore).await?;
    let holders = servers.participants(restore).filter(|server| server.has_store_backup);
    let holders = holders.map(|server| server.name.clone()).collect();
    let views = servers.participants(restore).filter_map(|server| server.view.as_ref());
    let members: Vec<_> = views.flat_map(|it| &it.members).map(|it| it.name.clone()).collect();
    let Err(obstacle) = old.check_rollback(restore, states, holders, &members) else {
        return Ok(());
    };
    let snapshot = match &old.safety_snapshot {
        Some(name) if safety_snapshot::exists(job, servers, name).await => Some(name),
        _ => None,
    };
    let run_restore = |argument: &str| {
        let left_out = job.leave_out.iter().flat_map(|server| ["--leave-out", server]);
        Remedy::run(&shell_words::join(["restore", argument].into_iter().chain(left_out)))
    };
    let mut remedy = match snapshot {
        Some(name) => {
            run_restore(name).which("returns all servers to the state before the restore")
        }
        None => {
            Remedy::run("snapshot ls").which("lists the snapshots that you can restore instead")
        }
    };
    // No other restore starts while this one has fences.
    if states.iter().any(|host| host.fence.is_some()) {
        remedy = run_restore("--resume").then(remedy);
    }
    Err(Problem::new(format!("cannot roll back: {obstacle}"), remedy).unchanged(UNTOUCHED).into())
}
