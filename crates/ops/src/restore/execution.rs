//! Executes the remaining steps of a restore, and observes the servers again after each. Steps of
//! the same kind run on the servers in parallel.
//!
//! The intent identifies the restore, its servers, and the server that is restored `first`. A fence
//! is a marker file on a server that, while closed, keeps its node from starting with old data.

use k3sup_rs_cluster::fence::{FENCE_PATH, Fence, FenceOperation, FenceStage, LAST_RESTORE_PATH};
use k3sup_rs_cluster::restore;
use k3sup_rs_cluster::restore::{OLD_CLUSTER_PATH, RestoreIntent, RestoreServerState, RestoreStep};
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::pki::Token;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_inventory::has_extra;
use k3sup_rs_protocol::Change;
use k3sup_rs_runner::reach::fleet;
use k3sup_rs_runner::{RunSummary, inspect};

use super::job::RestoreJob;
use super::server::RestoreServer;
use super::servers::RestoreServers;
use super::source::SelectedSnapshot;
use super::validity::Validity;
use super::{RestoreEvent, finalize, node_names, old_cluster, token};
use crate::context::Context;
use crate::operation::OperationSpec;
use crate::playbook_run::{PlaybookOutcome, PlaybookRun, Purpose, ensure_success};
use crate::step_journal::StepJournal;
use crate::up;
use crate::volume::restore::{WITHOUT_FILES, includes_files};

/// The timeout of a reset, which reads and writes the entire state.
pub(crate) const RESET_TIMEOUT_MS: u64 = 30 * 60 * 1000;

/// Returns how often a run may execute `step`. Without a limit, a wrong observation would stop and
/// start the cluster forever.
fn attempts_max(step: &RestoreStep) -> usize {
    match step {
        // A node may be ready according to the snapshot, and then unready for a moment when its
        // kubelet first reports.
        RestoreStep::Start(_) => 5,
        // A node may start or fail by itself in between.
        RestoreStep::Stop(_) | RestoreStep::Join => 2,
        _ => 1,
    }
}

/// A restore in progress.
pub(crate) struct Execution<'a> {
    pub(crate) job: &'a RestoreJob<'a>,
    pub(crate) intent: &'a RestoreIntent,
    /// The fence for all servers, in the closed state.
    pub(crate) fence: Fence,
    /// The token that the cluster has after the restore.
    pub(crate) token: Token,
    /// The cluster's token before the restore, if a rotation is to bring it back.
    pub(super) displaced: Option<Token>,
    /// The hosts whose nodes need their inventory names, because they have these in the snapshot.
    pub(crate) kept_names: Vec<String>,
}

impl Execution<'_> {
    /// Executes the whole restore under the cluster's lock.
    pub(super) async fn execute(
        mut self,
        servers: &mut RestoreServers<'_>,
        journal: &mut StepJournal,
        states: &[RestoreServerState],
        snapshot: Option<&SelectedSnapshot>,
    ) -> Result<(), Failure> {
        let job = self.job;
        for server in &mut servers.connected {
            job.operation.share_lock(&mut server.client, &server.facts).await?;
        }
        let is_new = !states.iter().any(|host| host.fence.is_some());
        if is_new {
            let result = self.prepare(servers, states, snapshot).await;
            result.map_err(|failure| failure.hint("nothing was stopped"))?;
        }
        let mut leftovers = Vec::new();
        if let Some(snapshot) = snapshot {
            let result = Box::pin(super::volumes::restore(job, snapshot)).await;
            result.map_err(|failure| failure.hint("nothing was stopped"))?;
            leftovers = Box::pin(super::volumes::leftovers(job, snapshot)).await;
        }
        let is_rollback = self.intent.operation == FenceOperation::Rollback;
        let steps = restore::next(self.intent, states).unwrap_or_default();
        let removes_restored_data = steps.iter().any(|it| matches!(it, RestoreStep::BringBack(_)));
        let safety_snapshot = if snapshot.is_some() || removes_restored_data {
            super::safety_snapshot::take(job, servers, journal).await?
        } else {
            None
        };
        if is_new && !is_rollback && !self.intent.only_rejoins() {
            let result = old_cluster::save(servers, self.intent, states, safety_snapshot).await;
            result.map_err(|failure| failure.hint("nothing was stopped"))?;
        }
        let mut validity = None;
        if crate::kubernetes::is_enabled(&job.inventory) && !self.intent.only_rejoins() {
            // The servers of a resumed restore may serve the earlier data already.
            let is_current = is_new && servers.find_serving().is_some();
            validity = Some(Validity::read(job, is_current, snapshot.is_some(), is_rollback).await);
        }
        let result = self.run_and_finalize(servers, journal, validity.as_ref()).await;
        leftovers.iter().try_for_each(|it| job.report_notice("volume", it))?;
        result
    }

    /// Does everything that can fail and needs no stopped server: it copies the snapshot to the first server, checks
    /// the inventory's settings, and downloads the K3s that will be installed.
    async fn prepare(
        &mut self,
        servers: &mut RestoreServers<'_>,
        states: &[RestoreServerState],
        snapshot: Option<&SelectedSnapshot>,
    ) -> Result<(), Failure> {
        // The user's own playbooks may replace the one that brings the nodes up at the end.
        let hosts = fleet(&self.job.inventory, Secret::default());
        inspect(&self.job.context.library(Purpose::Up), up::PLAYBOOK, &hosts, None)?;
        let first = &self.intent.first;
        if let Some(snapshot) = snapshot {
            self.fence.path = servers.upload(self.job, first, snapshot).await?;
            node_names::save(servers, self.intent, &self.kept_names).await?;
        }
        self.job.distribution.prepare_restore(self, servers, states, snapshot.is_some()).await?;
        if self.fence.token_hash != self.fence.past_token_hash {
            let current = token::current(self.job, servers, first).await?;
            for token in current.iter().chain([&self.token]) {
                token::archive(self.job, servers, token).await?;
            }
        }
        Ok(())
    }

    /// Returns the host pattern that excludes the servers that are left out, if there are any.
    pub(crate) fn participants_pattern(&self) -> Option<String> {
        let left_out = self.job.leave_out;
        (!left_out.is_empty()).then(|| format!("all:!{}", left_out.join(":!")))
    }

    /// Runs a playbook. An unreachable agent or load balancer is not a failure:
    /// it must not prevent a restore, or keep the servers fenced.
    pub(crate) async fn run_playbook(
        &self,
        context: &Context,
        run: PlaybookRun<'_>,
    ) -> Result<PlaybookOutcome, Failure> {
        // Without a CA hash, because the restored cluster may have another CA.
        let token = self.token.password.clone();
        let outcome = run.with_token(token).run(context).await?;
        let mut unreachable = outcome.summary.unreachable.clone();
        unreachable.retain(|name| self.intent.servers.contains(name));
        ensure_success(&RunSummary { unreachable, ..outcome.summary.clone() }, false)?;
        Ok(outcome)
    }

    /// Returns the context for a playbook on the hosts in `limit`, with `variables` as further extra variables.
    pub(crate) fn playbook_context(
        &self,
        limit: Option<String>,
        variables: Option<String>,
    ) -> Context {
        let mut context = self.job.context.for_internal_step(limit);
        // Only an extra variable changes the release, and the loader drops one that it has to normalize.
        let inventory = &self.job.inventory;
        let version = crate::kubernetes::version(inventory)
            .filter(|_| has_extra(inventory, "kubernetes_version"));
        let version = version.map(|it| serde_json::json!({ "kubernetes_version": it }).to_string());
        context.options.extra_vars.extend(version.into_iter().chain(variables));
        if !self.kept_names.is_empty() {
            let names = serde_json::json!({ "k3sup_restored_nodes": self.kept_names });
            context.options.extra_vars.push(names.to_string());
        }
        context
    }

    /// Returns the request for the playbook that installs and configures a server without starting
    /// it. The servers are stopped, so there is no quorum to protect.
    pub(crate) fn install_playbook() -> PlaybookRun<'static> {
        PlaybookRun::of(OperationSpec::RESTORE, "restore.yml").without_quorum_check()
    }

    /// Validates the settings and downloads the release, with `variables` as extra variables.
    pub(crate) async fn validate_installation(
        &self,
        variables: Option<String>,
    ) -> Result<(), Failure> {
        let mut context = self.playbook_context(self.participants_pattern(), variables);
        // No task runs: starting the playbook does both.
        context.options.skip_tags = vec!["all".to_owned()];
        context.options.verbosity = 0;
        self.run_playbook(&context, Self::install_playbook().validation_only()).await.map(drop)
    }

    /// Gives the hosts their packages and kernel settings, and new ones the files and mounts with which they
    /// read their volumes' repositories.
    pub(crate) async fn prepare_hosts(&self, variables: Option<String>) -> Result<(), Failure> {
        let reads_repositories = includes_files(&self.job.inventory);
        let has_settings = ["kernel_modules", "node_packages", "sysctl"]
            .iter()
            .any(|name| self.job.inventory.hosts.iter().any(|host| host.vars.get(name).is_some()));
        if !reads_repositories && !has_settings {
            return Ok(());
        }
        let mut context = self.playbook_context(self.participants_pattern(), variables);
        if !reads_repositories {
            context.options.tags = vec!["host_settings".to_owned()];
        }
        let run = PlaybookRun::of(OperationSpec::RESTORE, "prepare-hosts.yml");
        self.run_playbook(&context, run.without_quorum_check()).await.map(drop).map_err(|failure| {
            if reads_repositories { failure.hint(WITHOUT_FILES) } else { failure }
        })
    }

    /// Executes all steps. The fences stay until the cluster is finalized, so that a later run
    /// continues an interrupted one.
    async fn run_and_finalize(
        &self,
        servers: &mut RestoreServers<'_>,
        journal: &mut StepJournal,
        validity: Option<&Validity<'_>>,
    ) -> Result<(), Failure> {
        self.run(servers, journal, validity, |step| matches!(step, RestoreStep::Finish(_))).await?;
        // A rollback may return to empty hosts.
        let revoked = match validity.filter(|_| servers.find_serving().is_some()) {
            Some(validity) => Box::pin(validity.conclude()).await,
            None => Ok(()),
        };
        match finalize::run(self.job, self.intent, servers, journal).await {
            Err(failure) if failure.code == ExitCode::Interrupted => {
                Err(self.with_recovery_hints(failure))
            }
            // The commands that repair such a failure refuse a fenced cluster.
            finalized => {
                self.run(servers, journal, None, |_| false).await.and(revoked).and(finalized)
            }
        }
    }

    /// Executes steps until none remain, or `stops_at` the next one.
    async fn run(
        &self,
        servers: &mut RestoreServers<'_>,
        journal: &mut StepJournal,
        validity: Option<&Validity<'_>>,
        stops_at: fn(&RestoreStep) -> bool,
    ) -> Result<(), Failure> {
        let mut executed: Vec<RestoreStep> = Vec::new();
        loop {
            let states = servers
                .observe(Some(self.intent))
                .await
                .map_err(|failure| self.with_recovery_hints(failure))?;
            let steps = restore::next(self.intent, &states).map_err(|blocker| {
                self.with_recovery_hints(RestoreJob::blocked_error(&blocker, true))
            })?;
            let Some(step) = steps.first().filter(|it| !stops_at(it)) else { return Ok(()) };
            if executed.iter().filter(|it| *it == step).count() >= attempts_max(step) {
                let message = format!(
                    "a restore step completed but had no effect: {}",
                    step.describe(self.intent)
                );
                return Err(self.with_recovery_hints(Failure::new(ExitCode::HostFailed, message)));
            }
            // Do not observe between two stops: a server that has lost quorum takes seconds to
            // report it.
            let batch = restore::next_batch(&steps);
            batch.iter().try_for_each(|step| {
                self.job.report(&RestoreEvent::Step { intent: self.intent, step })
            })?;
            let outcome = Box::pin(self.execute_batch(servers, &states, batch));
            let outcome = match (validity, step) {
                (Some(validity), RestoreStep::Start(_) | RestoreStep::Join) => {
                    validity.enforce_during(outcome).await
                }
                _ => outcome.await,
            };
            let recorded = batch
                .iter()
                .zip(outcome)
                .map(|(step, outcome)| self.record_step(journal, step, outcome));
            recorded.fold(Ok(()), Result::and)?;
            executed.extend_from_slice(batch);
        }
    }

    /// Records the result of a step in the journal, and adds the step and advice to a failure.
    fn record_step(
        &self,
        journal: &mut StepJournal,
        step: &RestoreStep,
        result: Result<(), Failure>,
    ) -> Result<(), Failure> {
        let description = step.describe(self.intent);
        let journal_result = result.as_ref().map(|()| None);
        journal.record_step(step.host().unwrap_or("all"), &description, journal_result);
        result.map_err(|mut failure| {
            if let (RestoreStep::Reset(name), FenceOperation::Recover) =
                (step, self.intent.operation)
            {
                let others = self.intent.servers.iter().filter(|it| *it != name);
                let commands = others
                    .map(|it| format!("`k3sup-rs recover --from {it}`"))
                    .chain(["`k3sup-rs restore latest`".to_owned()]);
                failure = failure.hint(format!(
                    "if the data of {name} is damaged, run {}",
                    commands.collect::<Vec<_>>().join(" or ")
                ));
            }
            if (step, self.intent.operation) == (&RestoreStep::Join, FenceOperation::Rollback) {
                let remedy = Remedy::run("recover").when("the old cluster has no quorum");
                failure = failure.hint(
                    remedy.or(Remedy::run("restore latest").to("restore a snapshot instead")),
                );
            }
            let message = format!("{}\nwhile: {description}", failure.message);
            self.with_recovery_hints(Failure { message, ..failure })
        })
    }

    /// Adds hints about the cluster's current state and how to proceed.
    fn with_recovery_hints(&self, failure: Failure) -> Failure {
        let failure = failure.hint(
            "no server can restart with old data in the meantime: all unfinished servers \
                 are fenced",
        );
        if self.intent.operation == FenceOperation::Rollback {
            return failure.hint("run `k3sup-rs restore --rollback` again to continue");
        }
        failure.hint(format!(
            "run `k3sup-rs {}` to continue, or `k3sup-rs restore --rollback` to roll back",
            if self.intent.operation == FenceOperation::Recover {
                "recover"
            } else {
                "restore --resume"
            }
        ))
    }

    /// Executes steps of one kind, and returns the result of each.
    async fn execute_batch(
        &self,
        servers: &mut RestoreServers<'_>,
        states: &[RestoreServerState],
        steps: &[RestoreStep],
    ) -> Vec<Result<(), Failure>> {
        let Some(first_step) = steps.first() else { return Vec::new() };
        let names: Vec<&str> = steps.iter().filter_map(RestoreStep::host).collect();
        let distribution = self.job.distribution;
        match first_step {
            RestoreStep::Fence(_) => {
                servers
                    .run_on_each(&names, async |one| {
                        distribution.close_fence(one, &self.fence).await
                    })
                    .await
            }
            RestoreStep::Stop(_) => servers.run_on_each(&names, RestoreServer::stop).await,
            RestoreStep::Reset(name) => {
                vec![distribution.reset_store(self, servers, states, name).await]
            }
            RestoreStep::SetAside(_) => {
                servers
                    .run_on_each(&names, async |one| distribution.set_aside(one, &self.fence).await)
                    .await
            }
            RestoreStep::BringBack(_) => {
                servers
                    .run_on_each(&names, async |one| {
                        distribution.bring_back(self, one, states).await
                    })
                    .await
            }
            RestoreStep::Open(_) => {
                let first =
                    servers.connected.iter().find(|server| server.name == self.intent.first);
                let url = first.map(|first| format!("https://{}", first.location.supervisor));
                servers
                    .run_on_each(&names, async |one| {
                        distribution.open_fence(self, one, url.as_deref()).await
                    })
                    .await
            }
            RestoreStep::Start(_) => servers.run_on_each(&names, RestoreServer::start).await,
            RestoreStep::Join => vec![self.join(servers, states).await],
            RestoreStep::Finish(_) => {
                servers.run_on_each(&names, async |one| self.finish(one).await).await
            }
        }
    }

    /// Returns the fence in the state that lets a server start.
    pub(crate) fn opened_fence(&self) -> Fence {
        Fence { stage: FenceStage::Open, ..self.fence.clone() }
    }

    /// Removes the fence, and records the finished restore on the server.
    async fn finish(&self, server: &mut RestoreServer) -> Result<(), Failure> {
        let cluster = self.job.distribution.restored_cluster_id(self.intent, server);
        let fence = Fence { cluster, ..self.opened_fence() };
        if self.intent.operation == FenceOperation::Rollback {
            let remove = |file| Change::Remove { path: server.data_path(file) };
            let changes = [LAST_RESTORE_PATH, OLD_CLUSTER_PATH].map(remove);
            server.client.apply(changes.into()).await?;
        } else {
            server.write_fence(&fence, LAST_RESTORE_PATH).await?;
        }
        let mut changes = self.job.distribution.cleanup(self, server);
        let files = [node_names::RECORD_PATH, FENCE_PATH];
        changes.extend(files.map(|file| Change::Remove { path: server.data_path(file) }));
        Ok(server.client.apply(changes).await?)
    }

    /// Installs the binary, configuration and token on the server `name`, with `variables` as extra variables.
    pub(crate) async fn install(
        &self,
        servers: &mut RestoreServers<'_>,
        name: &str,
        variables: Option<String>,
    ) -> Result<(), Failure> {
        let context = self.playbook_context(Some(name.to_owned()), variables);
        self.run_playbook(&context, Self::install_playbook()).await?;
        servers.get(name)?.refresh_facts().await
    }
}
