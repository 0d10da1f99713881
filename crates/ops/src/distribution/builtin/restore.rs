//! Restores a cluster of built-in nodes, which read the fence file themselves.
//!
//! The fence file keeps a server from starting while the restore runs. Its `stamp` is the timestamp
//! in the names of backup directories, and `aside` is set for a server whose old data this restore
//! has moved to such a directory.

use async_trait::async_trait;
use k3sup_rs_cluster::fence::{FENCE_PATH, Fence, FenceOperation, backup_dir_name};
use k3sup_rs_cluster::restore::{RestoreIntent, RestoreServerState};
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::pki::TlsDirectory;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_inventory::has_extra;
use k3sup_rs_protocol::{ApiAction, Change, CommandSpec, Read};

use super::{Builtin, new_ca};
use crate::distribution::restore::{RestoreChecks, RestoreState, RestoreSteps};
use crate::kubernetes;
use crate::playbook_run::PlaybookOutcome;
use crate::restore::check::UNTOUCHED;
use crate::restore::execution::{Execution, RESET_TIMEOUT_MS};
use crate::restore::job::RestoreJob;
use crate::restore::server::RestoreServer;
use crate::restore::servers::RestoreServers;

#[async_trait(?Send)]
impl RestoreChecks for Builtin {
    async fn check_servers(
        &self,
        _job: &RestoreJob<'_>,
        servers: &mut RestoreServers<'_>,
        first: &str,
        _is_recovery: bool,
    ) -> Result<(), Failure> {
        match servers.connected.iter_mut().find(|server| server.name == first) {
            Some(server) => check_authorities(server).await,
            None => Ok(()),
        }
    }

    fn left_out_note(&self, name: &str) -> String {
        format!(
            "{name} is left out of the restore: if it comes back with old data, it fences \
                 itself (refuses to run) on contact with any restored server"
        )
    }
}

#[async_trait(?Send)]
impl RestoreState for Builtin {
    fn restored_cluster_id(&self, _intent: &RestoreIntent, server: &RestoreServer) -> String {
        server.view.as_ref().map_or_default(|view| view.cluster_id.clone())
    }

    fn store_hash_read(&self, server: &RestoreServer, revision: i64) -> Result<Read, Failure> {
        let endpoint = server.view.as_ref().and_then(|view| {
            let member = view.members.iter().find(|member| member.id == view.member_id)?;
            member.client_urls.first().cloned()
        });
        let endpoint = endpoint.ok_or_else(|| {
            let message = format!("{}: its store member reports no client URL", server.name);
            Failure::new(ExitCode::HostFailed, message)
        })?;
        Ok(Read::StoreHash {
            data_dir: server.location.layout.data_dir.clone(),
            endpoint,
            revision,
        })
    }
}

#[async_trait(?Send)]
impl RestoreSteps for Builtin {
    async fn prepare_restore(
        &self,
        execution: &Execution<'_>,
        _servers: &mut RestoreServers<'_>,
        _states: &[RestoreServerState],
        has_snapshot: bool,
    ) -> Result<(), Failure> {
        // Only then does a restore change the version of Kubernetes.
        if has_extra(&execution.job.inventory, "kubernetes_version") {
            execution.validate_installation(None).await?;
        }
        if has_snapshot {
            execution.prepare_hosts(None).await?;
        }
        Ok(())
    }

    async fn close_fence(&self, server: &mut RestoreServer, fence: &Fence) -> Result<(), Failure> {
        server.write_fence(fence, FENCE_PATH).await
    }

    async fn reset_store(
        &self,
        execution: &Execution<'_>,
        servers: &mut RestoreServers<'_>,
        _states: &[RestoreServerState],
        name: &str,
    ) -> Result<(), Failure> {
        let is_recovery = execution.intent.operation == FenceOperation::Recover;
        let is_damaged = servers.get(name)?.has_damaged_identity;
        if is_damaged && !is_recovery {
            self.set_aside(servers.get(name)?, &execution.fence).await?;
        }
        // A server that recovers from its own data is installed already, unless it has moved.
        // Earlier releases cannot reset a store without its identity.
        if !is_recovery
            || is_damaged
            || servers.get(name)?.addresses(execution.job).await?.outdated_address().is_some()
        {
            execution.install(servers, name, None).await?;
        }
        let server = servers.get(name)?;
        Ok(server.client.run(reset_command(execution, server)).await?)
    }

    async fn set_aside(&self, server: &mut RestoreServer, fence: &Fence) -> Result<(), Failure> {
        // A rollback must not bring back data with which the node cannot start.
        if server.has_damaged_identity {
            return server.move_store(&format!("etcd-damaged-{}", fence.stamp())).await;
        }
        server.move_store(&backup_dir_name(fence.stamp())).await
    }

    async fn bring_back(
        &self,
        execution: &Execution<'_>,
        server: &mut RestoreServer,
        states: &[RestoreServerState],
    ) -> Result<(), Failure> {
        let host = states.iter().find(|host| host.name == server.name);
        if host.is_some_and(|host| host.disk.is_some()) {
            let now = crate::journal::now_unix_s();
            server.move_store(&format!("etcd-undone-{}-{now}", execution.fence.stamp())).await?;
        }
        if host.is_some_and(|host| host.aside) {
            let from = server
                .data_path(&format!("server/db/{}", backup_dir_name(execution.fence.stamp())));
            let to = server.data_path("server/db/etcd");
            server.client.apply(vec![Change::Move { from, to }]).await?;
        }
        Ok(())
    }

    async fn open_fence(
        &self,
        execution: &Execution<'_>,
        server: &mut RestoreServer,
        _first_url: Option<&str>,
    ) -> Result<(), Failure> {
        server.write_fence(&execution.opened_fence(), FENCE_PATH).await
    }

    async fn join_nodes(
        &self,
        execution: &Execution<'_>,
        servers: &mut RestoreServers<'_>,
    ) -> Result<PlaybookOutcome, Failure> {
        if execution.intent.operation == FenceOperation::Rollback {
            start_members_first(execution, servers).await?;
        }
        let outcome = execution.bring_up(execution.participants_pattern(), None).await?;
        let intent = execution.intent;
        if intent.operation == FenceOperation::Restore && kubernetes::is_enabled(&outcome.inventory)
        {
            new_ca::announce(execution.job, servers.get(&intent.first)?, &outcome).await?;
        }
        Ok(outcome)
    }

    async fn forget_stale_node(
        &self,
        server: &mut RestoreServer,
        name: &str,
    ) -> Result<(), Failure> {
        let forget = Change::ForgetNode {
            data_dir: server.location.layout.data_dir.clone(),
            supervisor: server.location.supervisor.clone(),
            name: name.to_owned(),
        };
        let api = server.location.kubernetes.as_ref().and_then(|node| node.api.clone());
        let action = ApiAction::Delete(format!("/api/v1/nodes/{}", k3sup_rs_kube::escape(name)));
        let delete = api.map(|api| Change::Kubernetes { api, action });
        Ok(server.client.apply([forget].into_iter().chain(delete).collect()).await?)
    }
}

/// Starts the servers that have data if others have none: only a running cluster shows the stale
/// members that must be removed before those can join.
async fn start_members_first(
    execution: &Execution<'_>,
    servers: &mut RestoreServers<'_>,
) -> Result<(), Failure> {
    let mut states = servers.observe(Some(execution.intent)).await?;
    states.retain(|it| execution.intent.servers.contains(&it.name));
    let members: Vec<&str> =
        states.iter().filter(|it| it.disk.is_some()).map(|it| it.name.as_str()).collect();
    if !members.is_empty() && members.len() < states.len() {
        execution.bring_up(Some(members.join(",")), None).await?;
    }
    Ok(())
}

/// Refuses a server with an incomplete set of CAs, on which the reset would fail. Without any, the
/// reset generates them.
async fn check_authorities(server: &mut RestoreServer) -> Result<(), Failure> {
    let tls = TlsDirectory::new(server.location.layout.data_dir.as_ref());
    let (mut has_any, mut unusable) = (false, None);
    for path in tls.authority_paths() {
        let path = path.display().to_string();
        let file = server.client.stat(path.clone()).await?;
        has_any |= file.is_some();
        if file.is_none_or(|file| file.size == 0) {
            unusable.get_or_insert(path);
        }
    }
    let Some(path) = unusable.filter(|_| has_any) else { return Ok(()) };
    let directory = tls.root().display();
    let message = format!("{}: {path} is missing or empty", server.name);
    Err(Problem::new(message, Remedy::manual("copy it from another server").then_again())
        .or(Remedy::manual(format!("rename {directory}")).then_again().to("get new CAs"))
        .unchanged(UNTOUCHED)
        .into())
}

/// Returns the command that makes `server` the only member of a new cluster.
fn reset_command(execution: &Execution<'_>, server: &RestoreServer) -> CommandSpec {
    let layout = &server.location.layout;
    let mut argv = vec![layout.binary.clone(), "server".to_owned()];
    let mut add = |flag: &str, value: &str| argv.extend([flag.to_owned(), value.to_owned()]);
    add("--config", &layout.config_file);
    // Clear the join address: this server is now the first member.
    add("--server", "");
    if execution.intent.operation != FenceOperation::Recover {
        add("--token-file", &layout.token_file);
    }
    if !execution.fence.path.is_empty() {
        add("--cluster-reset-restore-path", &execution.fence.path);
    }
    argv.push("--cluster-reset".to_owned());
    CommandSpec { argv, timeout_ms: RESET_TIMEOUT_MS, ..CommandSpec::default() }
}
