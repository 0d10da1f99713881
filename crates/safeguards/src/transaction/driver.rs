//! The sequence of every disruption of a node. A playbook declares one with a `node_disruption` task.

use futures::future::LocalBoxFuture;
use k3sup_rs_ansible::playbook::Setting;
use k3sup_rs_ansible::playbook::program::{PlayProgram, TaskStep};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_protocol::ApiAction;
use k3sup_rs_runner::event::Event;
use k3sup_rs_runner::execution::job::{ItemStage, Job};
use k3sup_rs_runner::execution::play::PlayState;
use serde_json::{Value as Json, json};

use super::heartbeats::Heartbeats;
use super::judge::{self, Subject, Verified};
use super::node::{Kind, Node, Setback};
use super::stage::{Stage, StepFailure};
use super::{api, applies, batches, conditions, drains, drop_ins, metadata, rollout, steps};
use crate::Run;
use crate::envelope::{deadline, progress};

/// The disruption of the nodes of one wave.
pub(super) struct Driver<'a, 'c, 'p> {
    pub(super) stage: Stage<'a, 'c, 'p>,
    pub(super) kind: Kind,
    pub(super) nodes: Vec<Node>,
    /// Harm that cannot be undone. It ends the command once the failed nodes have been dealt with.
    stop: Option<Failure>,
}

impl Driver<'_, '_, '_> {
    /// A node skips the steps after the one at which it fails, until the last.
    async fn disrupt(&mut self) -> Result<(), Failure> {
        self.wait_for_conditions().await?;
        deadline::before_change(self.stage.run, &self.hosts(Node::restarts), true)?;
        self.observe_baseline().await?;
        self.refuse_impossible_drains().await?;
        self.require_spare_capacity().await?;
        self.prepare_next_start().await?;
        self.run_hook_and_drain().await?;
        self.confirm_lock().await?;
        self.apply().await?;
        self.withdraw_remaining_pods().await;
        self.restart().await?;
        self.wait().await?;
        self.return_to_service().await?;
        if let Some(verified) = self.verify().await? {
            self.commit(verified).await?;
        }
        self.undo_failures().await
    }

    async fn wait_for_conditions(&mut self) -> Result<(), Failure> {
        conditions::before_disruption(self.stage.run, &self.nodes).await
    }

    async fn observe_baseline(&mut self) -> Result<(), Failure> {
        let (judged, run) = (self.judged(Node::restarts), &mut *self.stage.run);
        for node in &mut self.nodes {
            if node.interrupts() && !matches!(node.kind, Kind::Reload | Kind::Repair) {
                node.edited_drop_ins = drop_ins::find(run, node.index).await;
            }
            if judged.contains(&node.index) {
                metadata::remove_taints(run).await?;
                judge::begin(run, node.index, node.kind == Kind::Restart && node.is_reversible())
                    .await?;
            }
        }
        Ok(())
    }

    /// A check goes on, so that it names the obstacles on all nodes.
    async fn refuse_impossible_drains(&mut self) -> Result<(), Failure> {
        let hosts = self.hosts(|node| node.interrupts() && node.request.drain);
        let run = &mut *self.stage.run;
        drains::find_obstacles(run, &hosts).await?;
        if run.context.options.check { Ok(()) } else { drains::refuse_obstacles(run) }
    }

    async fn require_spare_capacity(&mut self) -> Result<(), Failure> {
        let is_k3s_server = |node: &Node| node.interrupts_server() && node.is_k3s;
        self.attempt(is_k3s_server, steps::wait_for_reencryption(), Setback::NotRestarted).await?;
        let reloads_server = |node: &Node| node.interrupts_server() && node.kind == Kind::Reload;
        self.attempt(reloads_server, steps::require_spare_api(), Setback::NotRestarted).await?;
        self.attempt(Node::needs_spare, steps::require_spare(self.kind), Setback::NotRestarted)
            .await
    }

    /// Removes the causes for which a running K3s would not start again.
    async fn prepare_next_start(&mut self) -> Result<(), Failure> {
        let is_server = |node: &Node| node.interrupts_server() && node.is_k3s;
        self.attempt(is_server, steps::check_password_file(), Setback::NotRestarted).await?;
        let is_k3s = |node: &Node| node.interrupts() && node.is_k3s;
        self.attempt(is_k3s, steps::release_lost_node_password(), Setback::NotRestarted).await
    }

    async fn run_hook_and_drain(&mut self) -> Result<(), Failure> {
        for node in self.nodes.iter_mut().filter(|node| node.is_on_track() && node.interrupts()) {
            node.is_out_of_service = node.kind != Kind::Reload;
            judge::store_baseline(self.stage.run, node.index, node.request.drain).await?;
        }
        for drains in [false, true] {
            let selects = |node: &Node| node.is_out_of_service && node.request.drain == drains;
            let vars = json!({ "maintenance_drains": drains });
            self.attempt_file(selects, "maintenance-start.yml", vars, Setback::NotRestarted)
                .await?;
        }
        // A drain takes time, in which another server may have failed.
        let was_drained = |node: &Node| node.needs_spare() && node.request.drain;
        self.attempt(was_drained, steps::require_spare(self.kind), Setback::NotRestarted).await?;
        for index in self.judged(Node::restarts) {
            if let Err(rejection) = judge::move_endangered_pods(self.stage.run, index).await? {
                self.set_back(index, Setback::Harmed(rejection));
            }
        }
        Ok(())
    }

    /// `stop --break-lock` may have taken over during the waits and the drain.
    async fn confirm_lock(&mut self) -> Result<(), Failure> {
        if self.hosts(Node::interrupts).is_empty() {
            return Ok(());
        }
        let run = &mut *self.stage.run;
        run.lock.confirm(&run.context, &mut run.hosts).await
    }

    async fn apply(&mut self) -> Result<(), Failure> {
        self.attempt(Node::needs_spare, steps::transfer_leadership(), Setback::NotRestarted)
            .await?;
        match self.kind {
            Kind::Release => {
                let file = "release/keep-previous.yml";
                self.attempt_file(Node::restarts, file, json!({}), Setback::NotRestarted).await?;
            }
            Kind::Offline => {
                self.attempt(Node::restarts, steps::stop(), Setback::NotRestarted).await?;
            }
            Kind::Settings
            | Kind::Restart
            | Kind::Reboot
            | Kind::Reload
            | Kind::Repair
            | Kind::Rollback => {}
        }
        match self.nodes.iter().find_map(|node| node.request.apply.clone()) {
            Some(file) => {
                let tasks = steps::import(&file, &json!({}));
                self.attempt(Node::restarts, tasks, Setback::NotRestarted).await
            }
            None => Ok(()),
        }
    }

    /// The Services would otherwise send requests to a host that is down. A failure only loses that benefit.
    async fn withdraw_remaining_pods(&mut self) {
        let hosts = self.judged(|node| node.kind == Kind::Reboot && node.restarts());
        let run = &mut *self.stage.run;
        let hosts = run.host_names(&hosts).into_iter().filter(|it| run.cluster.has_kubelet(it));
        let nodes: Vec<String> = hosts.map(|it| run.cluster.node_name(&it).to_owned()).collect();
        if !nodes.is_empty() {
            drop(api::perform(run, ApiAction::WithdrawPods(nodes)).await);
        }
    }

    async fn restart(&mut self) -> Result<(), Failure> {
        self.attempt(Node::restarts, steps::restart(self.kind), Setback::NotStarted).await?;
        self.attempt(Node::has_only_to_be_judged, steps::start(), Setback::NotStarted).await
    }

    async fn wait(&mut self) -> Result<(), Failure> {
        let has_edits = self.nodes.iter().any(Node::has_edited_drop_ins);
        self.attempt(
            Node::is_awaited,
            steps::wait_until_ready(self.kind, has_edits),
            Setback::NotStarted,
        )
        .await?;
        self.attempt(Node::needs_spare, steps::wait_until_caught_up(), Setback::NotStarted).await?;
        if self.kind == Kind::Release {
            let file = "release/finish.yml";
            self.attempt_file(Node::restarts, file, json!({}), Setback::NotReturned).await?;
        }
        Ok(())
    }

    async fn return_to_service(&mut self) -> Result<(), Failure> {
        self.uncordon_batch().await;
        let awaited = self.await_reversible().await?;
        for is_awaited in [true, false] {
            let selects = |node: &Node| {
                node.returns_to_service() && awaited.contains(&node.index) == is_awaited
            };
            let vars = json!({ "maintenance_awaited": is_awaited });
            self.attempt_file(selects, "maintenance-finish.yml", vars, Setback::NotReturned)
                .await?;
        }
        if self.kind == Kind::Reboot {
            let file = "virtual-ip/check.yml";
            self.attempt_file(Node::is_restarted_server, file, json!({}), Setback::NotReturned)
                .await?;
            // The next run repeats this step and the verification. Another reboot would only interrupt again.
            let is_up = |node: &&Node| {
                node.restarts() && matches!(node.setback, Some(Setback::NotReturned(_)))
            };
            let rebooted: Vec<usize> = self.nodes.iter().filter(is_up).map(|it| it.index).collect();
            progress::record(self.stage.run, &rebooted).await;
        }
        Ok(())
    }

    /// Lets the judge wait for the workloads of the nodes that can be rolled back, because it knows when
    /// to give up. Returns those nodes.
    async fn await_reversible(&mut self) -> Result<Vec<usize>, Failure> {
        let mut hosts = self.judged(|node| node.returns_to_service() && node.is_reversible());
        hosts.retain(|index| self.stage.run.policy.transactions.open.contains_key(index));
        for index in &hosts {
            if let Err(rejection) = judge::await_workloads(self.stage.run, *index).await? {
                // The nodes of a batch are judged together.
                for index in &hosts {
                    self.set_back(*index, Setback::Harmed(rejection.clone()));
                }
                break;
            }
        }
        Ok(hosts)
    }

    /// The workloads of one node may need another node of its batch, so none waits beside a cordon.
    async fn uncordon_batch(&mut self) {
        let is_drained =
            |node: &&Node| node.is_on_track() && node.is_out_of_service && node.request.drain;
        let run = &mut *self.stage.run;
        let drained = self.nodes.iter().filter(is_drained);
        let drained = drained.filter(|node| run.cluster.has_kubelet(&node.name));
        let names: Vec<String> =
            drained.map(|node| run.cluster.node_name(&node.name).to_owned()).collect();
        if names.len() < 2 || run.context.options.check {
            return;
        }
        for node in names {
            let action = ApiAction::FinishMaintenance { node, uncordon: false, timeout_ms: None };
            // The next step repeats this, and reports a failure.
            drop(api::perform(run, action).await);
        }
    }

    /// Judges the nodes together. Returns `None` if they are harmed.
    async fn verify(&mut self) -> Result<Option<Verified>, Failure> {
        let (mut hosts, others) = (self.judged(Node::is_awaited), self.judged(|_| true));
        let run = &mut *self.stage.run;
        // Labels and taints are judged on all their nodes together, at the end of the wave.
        hosts.retain(|index| {
            self.kind == Kind::Settings || !run.policy.transactions.relabels(*index)
        });
        for index in others.into_iter().filter(|index| !hosts.contains(index)) {
            run.policy.transactions.judge_after_wave(index);
        }
        if !hosts.is_empty() {
            metadata::remove_taints(run).await?;
        }
        let is_reversible = |node: &Node| node.is_reversible() && hosts.contains(&node.index);
        let is_reversible = self.nodes.iter().any(is_reversible);
        let subject = match self.kind {
            _ if is_reversible => Subject::Settings,
            Kind::Restart | Kind::Offline if self.nodes.iter().all(Node::restarts) => {
                Subject::Restart
            }
            _ => Subject::Irreversible,
        };
        match judge::verify(run, &hosts, subject).await? {
            Ok(verified) => return Ok(Some(verified)),
            Err(rejection) if is_reversible => {
                for index in hosts {
                    self.set_back(index, Setback::Harmed(rejection.clone()));
                }
            }
            Err(rejection) => self.stop = Some(rejection.stop(run, &hosts)),
        }
        Ok(None)
    }

    async fn commit(&mut self, verified: Verified) -> Result<(), Failure> {
        judge::commit(self.stage.run, verified).await?;
        if self.stage.run.context.options.check {
            return Ok(());
        }
        for index in self.hosts(|node| node.has_previous_files) {
            rollout::commit_files(self.stage.run, index).await?;
        }
        if self.kind == Kind::Settings {
            // These are left by a run that was killed at the end of its rollout.
            let mut hosts = self.hosts(|node| !node.request.restart);
            hosts.retain(|index| rollout::may_have_obsolete_files(self.stage.run, *index));
            self.stage.run_tasks(steps::discard_previous_files(), &hosts).await?;
        }
        let finished = self.hosts(Node::restarts);
        progress::record(self.stage.run, &finished).await;
        Ok(())
    }

    /// Returns the indices of the hosts that have not failed, and whose nodes `selects` accepts.
    pub(super) fn hosts(&self, selects: impl Fn(&Node) -> bool) -> Vec<usize> {
        let nodes = self.nodes.iter().filter(|node| node.is_on_track() && selects(node));
        nodes.map(|node| node.index).collect()
    }

    /// Like [`Self::hosts`], if the run judges its changes.
    fn judged(&self, selects: impl Fn(&Node) -> bool) -> Vec<usize> {
        let is_judged = applies(self.stage.run) && !self.stage.run.context.options.check;
        self.hosts(|node| is_judged && node.kind != Kind::Repair && selects(node))
    }

    pub(super) fn set_back(&mut self, index: usize, setback: Setback) {
        if let Some(node) = self.nodes.iter_mut().find(|node| node.index == index) {
            node.setback = Some(setback);
        }
    }

    /// Runs `tasks` on the selected nodes, and gives `setback` to those on which a task fails.
    pub(super) async fn attempt(
        &mut self,
        selects: impl Fn(&Node) -> bool,
        tasks: Json,
        setback: fn(StepFailure) -> Setback,
    ) -> Result<(), Failure> {
        for failure in self.stage.run_tasks(tasks, &self.hosts(selects)).await? {
            self.set_back(failure.host, setback(failure));
        }
        Ok(())
    }

    /// Like [`Self::attempt`], for a built-in task file that no override can replace.
    async fn attempt_file(
        &mut self,
        selects: impl Fn(&Node) -> bool,
        name: &str,
        vars: Json,
        setback: fn(StepFailure) -> Setback,
    ) -> Result<(), Failure> {
        for failure in self.stage.run_file(name, vars, &self.hosts(selects)).await? {
            self.set_back(failure.host, setback(failure));
        }
        Ok(())
    }
}

/// Runs the `node_disruption` task `step` on those hosts of `wave` that reach it.
pub(crate) fn drive<'a>(
    run: &'a mut Run<'_>,
    play_state: &'a mut PlayState<'_>,
    program: &'a PlayProgram,
    step: &'a TaskStep,
    wave: &'a [usize],
    is_handler: bool,
) -> LocalBoxFuture<'a, Result<(), Failure>> {
    Box::pin(async move {
        let hosts = run.hosts_reaching(wave, step);
        if hosts.is_empty() {
            return Ok(());
        }
        let name = run.display_name(step, &play_state.vars, &hosts);
        let mut jobs = run.prepare(step, &play_state.vars, &hosts);
        let batch = jobs.iter_mut().filter_map(|job| Node::of(run, job)).collect();
        let (mut nodes, mut stop) = (Vec::<Node>::new(), None);
        for group in batches::divide(run, batch).await {
            if let Some(failed) = nodes.iter().find(|node| node.has_failed()) {
                let message =
                    format!("{} has failed, so the rest of its batch is unchanged", failed.name);
                let failure = Failure::new(ExitCode::HostFailed, message);
                stop = stop
                    .or(Some(failure.hint("fix the errors above and run the same command again")));
            }
            let Some(kind) = group.first().map(|node| node.kind).filter(|_| stop.is_none()) else {
                break;
            };
            let heartbeats = Heartbeats::of(run, &group);
            let stage = Stage { run, play_state, caller: step, is_handler };
            let mut driver = Driver { stage, kind, nodes: group, stop: None };
            if kind == Kind::Rollback {
                driver.roll_back_repairs().await?;
            } else {
                Heartbeats::accompany(heartbeats, Box::pin(driver.disrupt())).await?;
            }
            nodes.extend(driver.nodes);
            stop = driver.stop;
        }
        if stop.is_some() {
            jobs.retain(|job| nodes.iter().any(|it| it.index == job.owner && it.has_failed()));
        }
        run.context.emit(&Event::Task { name: name.clone(), handler: is_handler });
        run.context.sinks.lock().report.task_tags(&step.inherited.tags);
        for job in jobs {
            report(run, program, step, &name, job, &nodes);
        }
        if nodes.iter().any(Node::ends_rollout) {
            let mut fatal = step.clone();
            fatal.inherited.any_errors_fatal = Some(Setting::Is(true));
            run.stop_other_hosts(play_state, program, &fatal, wave);
        }
        stop.map_or(Ok(()), Err)
    })
}

/// Records the result of the task for the host of `job`.
fn report(
    run: &mut Run<'_>,
    program: &PlayProgram,
    step: &TaskStep,
    name: &str,
    mut job: Job,
    nodes: &[Node],
) {
    let owner = job.owner;
    // The loss of a host has been reported already.
    if run.hosts.get(owner).is_none_or(|host| host.is_out) {
        return;
    }
    if let Some((node, item)) = nodes.iter().find(|it| it.index == owner).zip(job.items.first_mut())
    {
        item.stage = ItemStage::Ended(Box::new(node.outcome.clone()));
    }
    run.record_task_result(program, step, name, owner, vec![job], &[owner]);
}
