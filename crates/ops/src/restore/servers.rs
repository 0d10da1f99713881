//! The servers of a restore as a group: connecting, observing, and steps in parallel.

use std::collections::HashMap;
use std::sync::Arc;

use futures::future::join_all;
use k3sup_rs_cluster::restore::{RestoreIntent, RestoreServerState};
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::problem::Problem;
use k3sup_rs_inventory::Host;
use k3sup_rs_protocol::FileContent;
use k3sup_rs_protocol::view::ClusterView;

use super::check::UNTOUCHED;
use super::job::RestoreJob;
use super::server::RestoreServer;
use super::source::SelectedSnapshot;
use crate::Context;
use crate::client::{make_directory, put_private_file};

/// All servers of the inventory.
pub(crate) struct RestoreServers<'a> {
    context: &'a Context,
    hosts: Vec<&'a Host>,
    pub(crate) connected: Vec<RestoreServer>,
}

impl<'a> RestoreServers<'a> {
    /// Connects to all reachable servers. Stopped lab hosts are started first, unless they are
    /// left out.
    pub(crate) async fn connect(job: &'a RestoreJob<'_>) -> Result<RestoreServers<'a>, Failure> {
        let connector = job.context.starting_connector(&job.inventory, Arc::new(|_, _| {}))?;
        let hosts: Vec<&Host> = job.inventory.servers().collect();
        let attempts = hosts.iter().map(|host| async {
            let server = RestoreServer::connect(job, &connector, host).await;
            // Whether a restore can continue without the server is decided later.
            if let Err(failure) = &server
                && !job.is_left_out(&host.name)
            {
                job.context.warning(&format!("warning: {}", failure.message));
                for hint in &failure.hints {
                    job.context.warning(&format!("hint: {hint}"));
                }
            }
            server.ok()
        });
        let connected: Vec<RestoreServer> =
            join_all(attempts).await.into_iter().flatten().collect();
        if let Some(server) = connected.iter().find(|server| !server.data_path("").starts_with('/'))
        {
            let (name, path) = (&server.name, &server.location.layout.data_dir);
            let message = format!("{name}: `data-dir` is the relative path {path}");
            let remedy = Remedy::manual("make it absolute").then_again();
            return Err(Problem::new(message, remedy).unchanged(UNTOUCHED).into());
        }
        Ok(Self { context: job.context, hosts, connected })
    }

    /// Observes all servers. With an intent, also detects the data that this restore has moved
    /// aside.
    pub(crate) async fn observe(
        &mut self,
        intent: Option<&RestoreIntent>,
    ) -> Result<Vec<RestoreServerState>, Failure> {
        let observations =
            self.connected.iter_mut().map(|server| server.observe(self.context, intent));
        let observed: Vec<RestoreServerState> =
            join_all(observations).await.into_iter().collect::<Result<_, _>>()?;
        let observation = self.hosts.iter().map(|host| {
            let observed_state =
                observed.iter().find(|observation| observation.name == host.name).cloned();
            observed_state.unwrap_or_else(|| RestoreServerState {
                name: host.name.clone(),
                ..RestoreServerState::default()
            })
        });
        Ok(observation.collect())
    }

    /// Returns the servers that take part in `intent`.
    pub(crate) fn participants(
        &mut self,
        intent: &RestoreIntent,
    ) -> impl Iterator<Item = &mut RestoreServer> {
        self.connected.iter_mut().filter(|server| intent.servers.contains(&server.name))
    }

    /// Returns the servers whose nodes served when they were last observed.
    pub(super) fn serving(&mut self) -> impl Iterator<Item = &mut RestoreServer> {
        let serves = |view: &ClusterView| view.ready && view.leader_id.is_some();
        self.connected.iter_mut().filter(move |server| server.view.as_ref().is_some_and(serves))
    }

    /// Returns one of the [`Self::serving`] servers, if possible one with the API.
    pub(super) fn find_serving(&mut self) -> Option<&mut RestoreServer> {
        self.serving().min_by_key(|server| !server.runs_api())
    }

    /// Returns the newest release on any server.
    pub(crate) async fn newest_release(&mut self) -> Option<String> {
        let releases = self.connected.iter_mut().map(|server| server.release(self.context));
        super::release::newest(join_all(releases).await)
    }

    /// Returns the server `name`.
    pub(crate) fn get(&mut self, name: &str) -> Result<&mut RestoreServer, Failure> {
        self.connected
            .iter_mut()
            .find(|server| server.name == name)
            .ok_or_else(|| unreachable_server(name))
    }

    /// Runs `action` on the named servers in parallel, and returns the result for each.
    pub(crate) async fn run_on_each(
        &mut self,
        names: &[&str],
        action: impl AsyncFn(&mut RestoreServer) -> Result<(), Failure>,
    ) -> Vec<Result<(), Failure>> {
        let mut by_name: HashMap<String, &mut RestoreServer> =
            self.connected.iter_mut().map(|server| (server.name.clone(), server)).collect();
        let tasks = names.iter().map(|name| {
            let (server, action) = (by_name.remove(*name), &action);
            async move { action(server.ok_or_else(|| unreachable_server(name))?).await }
        });
        join_all(tasks).await
    }

    /// Returns the intent of the last finished restore, from the record (`restored`) that it left
    /// on the servers. The later rejoin of a server leaves a record too, but is not a restore.
    pub(crate) fn last_restore(&self) -> Option<RestoreIntent> {
        let mut fences: Vec<_> =
            self.connected.iter().filter_map(|server| server.restored.as_ref()).collect();
        fences.sort_by_key(|fence| fence.since_unix_s);
        let mut intents = fences.into_iter().map(|fence| RestoreIntent {
            id: fence.restore_id.clone(),
            operation: fence.operation,
            first: fence.first.clone(),
            cluster: (!fence.cluster.is_empty()).then(|| fence.cluster.clone()),
            servers: fence.servers.clone(),
        });
        intents.rfind(|intent| !intent.only_rejoins())
    }

    /// Uploads the snapshot to the server that is restored first, and returns its path there.
    pub(super) async fn upload(
        &mut self,
        job: &RestoreJob<'_>,
        first: &str,
        snapshot: &SelectedSnapshot,
    ) -> Result<String, Failure> {
        let Some(local) = &snapshot.local else { return Ok(snapshot.path.clone()) };
        let server = self.get(first)?;
        let dir = job.snapshot_dir(server);
        let path = format!("{dir}/{}", snapshot.view.name);
        let content = FileContent::Local {
            path: local.path.to_string_lossy().into_owned(),
            sha256: snapshot.view.sha256.clone().unwrap_or_default(),
            size: snapshot.view.bytes,
        };
        let mut changes = server.create_dir_changes();
        changes.push(make_directory(dir, 0o700));
        changes.push(put_private_file(path.clone(), content));
        server.client.apply(changes).await?;
        Ok(path)
    }
}

/// Returns the error for a server that was not reached.
fn unreachable_server(name: &str) -> Failure {
    Failure::new(ExitCode::Unreachable, format!("{name} cannot be reached"))
}
