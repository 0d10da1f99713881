//! Restores a K3s cluster with `k3s server --cluster-reset`.
//!
//! A fence keeps a server's K3s from starting during the restore, and records the restore's state:
//! `stamp` is the timestamp in the names of backups, `past` lists the member names from before the
//! restore, and `k3s` is the version that the servers ran then.

mod check;
mod credentials;
mod fence;
mod join;
mod nodes;
mod peer_url;
mod reset;
mod shell;
mod versions;

use async_trait::async_trait;
use credentials::backup_directory;
use futures::future::{Either, select};
use k3sup_rs_cluster::fence::{Fence, FenceOperation, backup_dir_name};
use k3sup_rs_cluster::restore::{RestoreIntent, RestoreServerState, cluster_of_k3s};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_protocol::snapshots::{SnapshotFormat, SnapshotView};
use k3sup_rs_protocol::{Change, Read};
use k3sup_rs_safeguards::NodeLocation;
use k3sup_rs_template::{Engine, Vars};
use peer_url::PeerUrlUpdate;
use versions::version_variables;

use super::K3s;
use crate::distribution::restore::{RestoreChecks, RestoreState, RestoreSteps};
use crate::playbook_run::PlaybookOutcome;
use crate::restore::execution::Execution;
use crate::restore::job::RestoreJob;
use crate::restore::server::RestoreServer;
use crate::restore::servers::RestoreServers;

#[async_trait(?Send)]
impl RestoreChecks for K3s {
    fn check_supported(
        &self,
        job: &RestoreJob<'_>,
        servers: &RestoreServers<'_>,
        states: &[RestoreServerState],
    ) -> Result<(), Failure> {
        check::check_supported(job, servers, states)
    }

    async fn check_servers(
        &self,
        job: &RestoreJob<'_>,
        servers: &mut RestoreServers<'_>,
        first: &str,
        is_recovery: bool,
    ) -> Result<(), Failure> {
        check::servers(job, servers).await?;
        check::check_first_server(servers.get(first)?, is_recovery)?;
        check::check_credentials(job, first).await
    }

    fn check_snapshot_format(&self, snapshot: &SnapshotView) -> Result<(), Failure> {
        let name = &snapshot.name;
        let message = match snapshot.format {
            SnapshotFormat::Embedded => {
                format!("snapshot {name} was made by the built-in node, but this cluster runs K3s")
            }
            SnapshotFormat::Etcd if snapshot.unhashed => format!(
                "snapshot {name} cannot be used: it has no hash at its end, which K3s \
                     requires; use a snapshot made by `etcd-snapshot save`"
            ),
            SnapshotFormat::Etcd => return Ok(()),
        };
        Err(Failure::new(ExitCode::BadInput, message))
    }

    async fn check_snapshot_version(
        &self,
        job: &RestoreJob<'_>,
        servers: &mut RestoreServers<'_>,
        states: &[RestoreServerState],
        snapshot: &SnapshotView,
    ) -> Result<(), Failure> {
        match &snapshot.k3s {
            Some(version) => versions::check_versions(job, servers, states, version).await,
            None => Ok(()),
        }
    }

    async fn check_rollback(
        &self,
        job: &RestoreJob<'_>,
        servers: &mut RestoreServers<'_>,
        states: &[RestoreServerState],
    ) -> Result<(), Failure> {
        peer_url::check_rollback(job, servers, states).await?;
        versions::check_rollback_versions(job, servers, states).await
    }

    fn left_out_note(&self, name: &str) -> String {
        check::left_out_warning(name)
    }
}

#[async_trait(?Send)]
impl RestoreState for K3s {
    fn apply_inventory(&self, location: &mut NodeLocation, vars: &Vars) {
        if let Some(node) = &mut location.k3s {
            node.has_kubelet = has_kubelet(vars);
        }
    }

    fn runs_store(&self, server: &RestoreServer) -> bool {
        server.runs_etcd()
    }

    fn adopted_node_name(&self, server: &RestoreServer) -> Option<String> {
        server.location.k3s.as_ref().map(|node| node.name.clone())
    }

    fn identify_cluster(&self, server: &RestoreServer, state: &mut RestoreServerState) {
        if let Some(disk) = &mut state.disk {
            disk.cluster_id =
                cluster_of_k3s(&server.name, disk, state.fence.as_ref(), server.restored.as_ref());
        }
    }

    async fn record_old_cluster(
        &self,
        servers: &mut RestoreServers<'_>,
        intent: &RestoreIntent,
        states: &[RestoreServerState],
        fence: &mut Fence,
    ) {
        fence.past = old_members(servers, intent, states);
        if states.iter().any(|host| host.disk.is_some()) {
            fence.k3s = servers.newest_release().await;
        }
    }

    fn restored_cluster_id(&self, intent: &RestoreIntent, _server: &RestoreServer) -> String {
        // K3s has no usable cluster ID, so the restore ID is used instead.
        intent.id.clone()
    }

    fn store_hash_read(&self, server: &RestoreServer, revision: i64) -> Result<Read, Failure> {
        Ok(Read::K3sStoreHash { data_dir: server.location.layout.data_dir.clone(), revision })
    }

    fn credentials_backup(&self, stamp: &str) -> Option<String> {
        Some(backup_directory(stamp))
    }

    fn bootstrap_keys<'a>(&self, snapshot: &'a SnapshotView) -> &'a [String] {
        &snapshot.bootstrap_keys
    }
}

#[async_trait(?Send)]
impl RestoreSteps for K3s {
    async fn prepare_restore(
        &self,
        execution: &Execution<'_>,
        servers: &mut RestoreServers<'_>,
        states: &[RestoreServerState],
        has_snapshot: bool,
    ) -> Result<(), Failure> {
        if execution.intent.operation == FenceOperation::Rollback {
            return Ok(());
        }
        let first = &execution.intent.first;
        let version = if has_snapshot {
            execution.version_for_empty_server(servers.get(first)?, states).await?
        } else {
            None
        };
        let variables = version.map(version_variables);
        execution.validate_installation(variables.clone()).await?;
        if has_snapshot {
            execution.prepare_hosts(variables).await?;
            execution.stage_snapshot(servers.get(first)?).await?;
        }
        Ok(())
    }

    fn stale_caches_notice(&self) -> Option<&'static str> {
        Some(
            "pods that watch the API, such as CoreDNS, ingress controllers and operators, may still \
             have the restored cluster's objects in their caches: restart them with \
             `kubectl rollout restart`",
        )
    }

    async fn close_fence(&self, server: &mut RestoreServer, fence: &Fence) -> Result<(), Failure> {
        server.close(fence).await
    }

    async fn reset_store(
        &self,
        execution: &Execution<'_>,
        servers: &mut RestoreServers<'_>,
        states: &[RestoreServerState],
        name: &str,
    ) -> Result<(), Failure> {
        let update = PeerUrlUpdate::prepare(execution, servers.get(name)?).await?;
        let reset = Box::pin(execution.reset_k3s(servers, states, name));
        let Some(update) = update else { return reset.await };
        match select(reset, Box::pin(update.apply())).await {
            Either::Left((result, _)) => result,
            Either::Right(((), reset)) => reset.await,
        }
    }

    async fn set_aside(&self, server: &mut RestoreServer, fence: &Fence) -> Result<(), Failure> {
        server.remove_marker_files().await?;
        server.move_store(&backup_dir_name(fence.stamp())).await
    }

    async fn bring_back(
        &self,
        execution: &Execution<'_>,
        server: &mut RestoreServer,
        states: &[RestoreServerState],
    ) -> Result<(), Failure> {
        execution.roll_back_k3s(server, states).await
    }

    async fn open_fence(
        &self,
        execution: &Execution<'_>,
        server: &mut RestoreServer,
        first_url: Option<&str>,
    ) -> Result<(), Failure> {
        let intent = execution.intent;
        let is_rollback = intent.operation == FenceOperation::Rollback;
        // A rollback has nothing to undo in the configuration unless the reset was completed.
        if !is_rollback || intent.cluster.is_some() {
            let join_url = first_url.filter(|_| !is_rollback && server.name != intent.first);
            server.configure_start(&execution.token.password, join_url).await?;
        }
        server.backdate_passwords().await?;
        server.open(&execution.opened_fence()).await
    }

    async fn join_nodes(
        &self,
        execution: &Execution<'_>,
        servers: &mut RestoreServers<'_>,
    ) -> Result<PlaybookOutcome, Failure> {
        execution.join_k3s(servers).await
    }

    fn cleanup(&self, execution: &Execution<'_>, server: &RestoreServer) -> Vec<Change> {
        execution.remove_temporary_files(server)
    }

    async fn forget_stale_node(
        &self,
        server: &mut RestoreServer,
        name: &str,
    ) -> Result<(), Failure> {
        server.forget_k3s_node(name).await
    }
}

/// Returns whether a K3s server runs a kubelet and is therefore a Kubernetes node.
fn has_kubelet(vars: &Vars) -> bool {
    let disable_agent =
        serde_json::json!("{{ (config | default({}))['disable-agent'] | default(false) }}");
    let evaluated = Engine::new().evaluate(&disable_agent, vars);
    evaluated.is_ok_and(|evaluated| evaluated.value != true)
}

/// Returns the names of the members before the restore: those on disk when it starts, or the recorded
/// ones when a finished restore is rolled back.
fn old_members(
    servers: &RestoreServers<'_>,
    intent: &RestoreIntent,
    states: &[RestoreServerState],
) -> Vec<String> {
    let restored = servers.connected.iter().filter_map(|server| server.restored.as_ref());
    let recorded = restored.filter(|fence| fence.restore_id == intent.id);
    let recorded: Vec<&Fence> = recorded.collect();
    let disks = states.iter().filter_map(|host| host.disk.as_ref());
    let names = disks.map(|disk| disk.member_name.clone()).filter(|name| !name.is_empty());
    let mut member_names: Vec<String> = if recorded.is_empty() {
        names.collect()
    } else {
        recorded.into_iter().flat_map(|fence| fence.past.clone()).collect()
    };
    member_names.sort();
    member_names.dedup();
    member_names
}
