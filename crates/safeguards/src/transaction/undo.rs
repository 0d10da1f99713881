//! The last step of the driver: undoes what it can on the nodes that have failed, and describes the result.

use std::fmt;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_runner::execution::job::ItemOutcome;
use k3sup_rs_runner::hosts::host::HostRun;
use k3sup_rs_template::Var;
use serde_json::{Value as Json, json};

use super::driver::Driver;
use super::drop_ins::EditedDropIn;
use super::node::{Kind, Node, Setback};
use super::stage::StepFailure;
use super::{judge, keep_remedy, rollout, steps};

/// The result of the steps of one host.
type Steps = Result<(), StepFailure>;

/// The return of the earlier nodes of a play to their previous settings.
#[derive(Default)]
struct Reversal {
    names: Vec<String>,
    /// The reason why it has stopped.
    obstacle: Option<String>,
}

/// Writes whole sentences, each after a space.
impl fmt::Display for Reversal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.names.is_empty() {
            write!(f, " The previous settings are also back on {}.", self.names.join(", "))?;
        }
        self.obstacle.iter().try_for_each(|text| write!(f, " {text}; run `k3sup-rs doctor`."))
    }
}

impl Driver<'_, '_, '_> {
    pub(super) async fn undo_failures(&mut self) -> Result<(), Failure> {
        let mut nodes = std::mem::take(&mut self.nodes);
        for node in &mut nodes {
            let is_lost = self.stage.run.hosts.get(node.index).is_none_or(|host| host.is_out);
            let Some(setback) = node.setback.take().filter(|_| !is_lost) else { continue };
            let hint = matches!(setback, Setback::Harmed(_)).then(|| keep_remedy().into());
            let note = self.undo_drop_ins(node, &setback).await?;
            let message = self.undo(node, setback).await?;
            let message =
                [Some(message), note].into_iter().flatten().collect::<Vec<_>>().join(". ");
            node.outcome = ItemOutcome { hint, ..ItemOutcome::failed(message) };
        }
        self.nodes = nodes;
        Ok(())
    }

    /// Returns the message with which the node's task fails.
    async fn undo(&mut self, node: &Node, setback: Setback) -> Result<String, Failure> {
        let name = &node.name;
        Ok(match setback {
            Setback::NotRestarted(failure) | Setback::NotStarted(failure)
                if node.kind == Kind::Repair =>
            {
                failure.message
            }
            Setback::NotRestarted(failure) => self.abandon(node, &failure).await?,
            Setback::NotStarted(failure) if node.kind == Kind::Release => {
                self.roll_back_release(node, &failure).await?
            }
            Setback::NotStarted(StepFailure { message, .. }) if node.has_previous_files => {
                let result = self.roll_back_settings(node).await?;
                let cause = message.trim_end_matches('.');
                format!("{name} did not start with the new settings: {cause}. {result}")
            }
            Setback::Harmed(judge::Rejection { message }) if node.has_previous_files => {
                let result = self.roll_back_settings(node).await?;
                format!("{name} was harmed by the new settings: {message}. {result}")
            }
            Setback::NotStarted(StepFailure { message, .. })
            | Setback::Harmed(judge::Rejection { message })
                if node.has_edited_drop_ins() =>
            {
                let result = self.resume_without_edits(node).await?;
                format!(
                    "{name} has failed after its restart: {}. {result}",
                    message.trim_end_matches('.')
                )
            }
            Setback::Harmed(rejection) => {
                self.return_failed_node(node).await?;
                rejection.message
            }
            Setback::NotStarted(failure) | Setback::NotReturned(failure) => {
                format!("the step \"{}\" failed on {name}", failure.task)
            }
        })
    }

    /// Returns the edited drop-ins of a restarted node to its former values, and describes the result.
    async fn undo_drop_ins(
        &mut self,
        node: &Node,
        setback: &Setback,
    ) -> Result<Option<String>, Failure> {
        let is_due = node.has_edited_drop_ins()
            && matches!(setback, Setback::NotStarted(_) | Setback::Harmed(_));
        let Some(host) = self.stage.run.hosts.get_mut(node.index).filter(|_| is_due) else {
            return Ok(None);
        };
        let files = &node.edited_drop_ins;
        host.set_var(
            "k3sup_drop_ins",
            Var::Plain(files.iter().map(EditedDropIn::to_json).collect()),
        );
        let join = |path: fn(&EditedDropIn) -> String| {
            files.iter().map(path).collect::<Vec<_>>().join(", ")
        };
        let (paths, rejected) = (join(|it| it.path.clone()), join(EditedDropIn::rejected_path));
        Ok(Some(match self.perform(node.index, [steps::undo_drop_ins()]).await? {
            Ok(()) => format!(
                "The edit of {paths} since the node's previous start was undone. Your version is in {rejected}: correct it, and move it back"
            ),
            Err(failure) => format!("The edit of {paths} could not be undone: {}", failure.message),
        }))
    }

    /// Restarts a node whose drop-ins are undone, returns it to service, and describes the result.
    async fn resume_without_edits(&mut self, node: &Node) -> Result<String, Failure> {
        if let Err(failure) = self.restart_with_previous_files(node.index).await? {
            return Ok(format!(
                "The rollback failed too, at the step \"{}\"; run `k3sup-rs doctor`",
                failure.task
            ));
        }
        self.return_failed_node(node).await?;
        judge::finish_rollback(self.stage.run, &[node.index]).await?;
        Ok("It is ready again".to_owned())
    }

    /// Runs the lists of `tasks` on one host, up to the first that fails.
    async fn perform(
        &mut self,
        index: usize,
        tasks: impl IntoIterator<Item = Json>,
    ) -> Result<Steps, Failure> {
        for tasks in tasks {
            if let Some(failure) = self.stage.run_tasks(tasks, &[index]).await?.pop() {
                return Ok(Err(failure));
            }
        }
        Ok(Ok(()))
    }

    async fn perform_file(
        &mut self,
        index: usize,
        name: &str,
        vars: Json,
    ) -> Result<Steps, Failure> {
        Ok(self.stage.run_file(name, vars, &[index]).await?.pop().map_or(Ok(()), Err))
    }

    /// Uncordons the node and runs its hook. A failure of either must not hide the first one.
    async fn return_failed_node(&mut self, node: &Node) -> Result<(), Failure> {
        let vars = json!({ "maintenance_failed": true });
        self.perform_file(node.index, "maintenance-finish.yml", vars).await.map(drop)
    }

    /// Returns a node to service that has failed before its restart.
    async fn abandon(&mut self, node: &Node, failure: &StepFailure) -> Result<String, Failure> {
        let (tasks, result) = match node.kind {
            // A copy replaces the binary atomically, so there is nothing to roll back.
            Kind::Release if node.is_k3s => {
                (vec![steps::abandon_release()], "its K3s was neither replaced nor restarted")
            }
            Kind::Release => {
                (vec![steps::abandon_release()], "its binary was neither replaced nor restarted")
            }
            Kind::Offline => (
                vec![steps::start(), steps::wait_until_ready(node.kind, false)],
                "the change was not applied",
            ),
            Kind::Reboot => (Vec::new(), "the host was not rebooted"),
            Kind::Reload => (Vec::new(), "its node was not stopped"),
            Kind::Settings | Kind::Restart | Kind::Repair | Kind::Rollback => {
                (Vec::new(), "its node was not restarted")
            }
        };
        if node.is_out_of_service && self.perform(node.index, tasks).await?.is_ok() {
            self.return_failed_node(node).await?;
        }
        Ok(format!("the step \"{}\" failed on {}; {result}", failure.task, node.name))
    }

    async fn roll_back_release(
        &mut self,
        node: &Node,
        failure: &StepFailure,
    ) -> Result<String, Failure> {
        let (name, program) = (&node.name, if node.is_k3s { "K3s" } else { "binary" });
        let cause = format!(
            "{name} did not start with the new {program} (the step \"{}\" failed)",
            failure.task
        );
        // The marker stays after a refusal or a failure, so that the next run tries again.
        let check = self.perform_file(node.index, "release/check-rollback.yml", json!({})).await?;
        if let Err(StepFailure { message, .. }) = check {
            let message = format!(
                "{cause} and cannot be rolled back: {message}. Fix the error in its log, or choose a \
                 newer release of the same minor version, and run `k3sup-rs up`. Alternatively, \
                 `k3sup-rs replace {name}` rejoins it with fresh data"
            );
            return self.end_failed_upgrade(node, message, true).await;
        }
        let mut result = self.perform_file(node.index, "release/restore.yml", json!({})).await?;
        if result.is_ok() {
            result = self.restart_with_previous_files(node.index).await?;
        }
        if result.is_ok() {
            result = self.perform(node.index, [steps::remove_upgrade_marker()]).await?;
        }
        let message = match &result {
            Ok(()) => format!("{cause}; it runs the previous one again"),
            Err(failure) => format!(
                "{cause}, and the rollback failed at the step \"{}\". Fix the cause and run the same \
                 command again",
                failure.task
            ),
        };
        self.end_failed_upgrade(node, message, result.is_err()).await
    }

    async fn end_failed_upgrade(
        &mut self,
        node: &Node,
        message: String,
        is_down: bool,
    ) -> Result<String, Failure> {
        let message = format!("{message}. No further node was upgraded");
        if is_down && self.stage.run.cluster.is_only_api_server(&node.name) {
            return Ok(format!(
                "{message}. No other API server is available, so the node stays in maintenance: \
                 once it runs, `k3sup-rs upgrade` uncordons it and runs the after hook"
            ));
        }
        self.return_failed_node(node).await?;
        Ok(message)
    }

    async fn restart_with_previous_files(&mut self, index: usize) -> Result<Steps, Failure> {
        let kind = Kind::Rollback;
        self.perform(index, [steps::restart(kind), steps::wait_until_ready(kind, false)]).await
    }

    async fn restore_files(&mut self, index: usize) -> Result<Steps, Failure> {
        self.perform_file(index, "rollback-files.yml", json!({})).await
    }

    /// Restarts a node whose files are restored, returns it to service, and discards the copies.
    async fn resume_with_previous_files(&mut self, index: usize) -> Result<Steps, Failure> {
        if let Err(failure) = self.restart_with_previous_files(index).await? {
            return Ok(Err(failure));
        }
        let vars = json!({ "drain_ready_timeout": 0, "maintenance_awaited": true });
        drop(self.perform_file(index, "maintenance-finish.yml", vars).await?);
        self.perform(index, [steps::discard_previous_files()]).await
    }

    /// Returns a node and the earlier ones of its play to their previous files, and describes the result.
    async fn roll_back_settings(&mut self, node: &Node) -> Result<String, Failure> {
        let index = node.index;
        let paths = rollout::previous_paths(self.stage.run, index).join(", ");
        self.stage.run.policy.transactions.moved.clear();
        let mut reversal = Reversal::default();
        let mut result = self.restore_files(index).await?;
        // These exit while the only etcd server restarts, and start again only with its settings.
        let dependents = rollout::dependent_servers(self.stage.run, index);
        for dependent in dependents.iter().filter(|it| **it != index) {
            rollout::reopen(self.stage.run, *dependent).await?;
            drop(self.restore_files(*dependent).await?);
        }
        if result.is_ok() && dependents.contains(&index) {
            self.revert(rollout::revertible(self.stage.run), &mut reversal).await?;
        }
        if result.is_ok() {
            result = self.resume_with_previous_files(index).await?;
        }
        let mut text = match result {
            Ok(()) => {
                let earlier = rollout::revertible(self.stage.run).into_iter().rev().collect();
                self.revert(earlier, &mut reversal).await?;
                let is_repaired = judge::finish_rollback(self.stage.run, &[index]).await?;
                let all = &mut self.stage.run.policy.transactions;
                all.is_undone = is_repaired && all.committed.is_empty() && all.open.is_empty();
                format!(
                    "It was rolled back ({paths}) and is ready again, and no further node was \
                     changed.{reversal} Correct the inventory and run `k3sup-rs up` again"
                )
            }
            Err(failure) => format!(
                "The rollback failed too, at the step \"{}\". No further node was changed. Run \
                 `k3sup-rs doctor` for advice",
                failure.task
            ),
        };
        let committed = rollout::committed_names(self.stage.run).join(", ");
        if !committed.is_empty() {
            text.push_str("; until then, the new settings stay on ");
            text.push_str(&committed);
        }
        Ok(text)
    }

    /// Returns `hosts`, which have passed, to their previous files, one at a time. Stops at the first
    /// that fails or cannot be spared.
    async fn revert(&mut self, hosts: Vec<usize>, reversal: &mut Reversal) -> Result<(), Failure> {
        for index in hosts {
            if reversal.obstacle.is_some() {
                break;
            }
            let name = self.stage.run.host_names(&[index]).concat();
            let reason = match self.revert_node(index).await {
                Ok(Ok(())) => {
                    rollout::forget(self.stage.run, index);
                    reversal.names.push(name);
                    continue;
                }
                Ok(Err(failure)) => format!("the step \"{}\" failed", failure.task),
                Err(refusal) if refusal.code == ExitCode::Refused => refusal.message,
                Err(failure) => return Err(failure),
            };
            reversal.obstacle = Some(format!("{name} could not be rolled back: {reason}"));
        }
        Ok(())
    }

    async fn revert_node(&mut self, index: usize) -> Result<Steps, Failure> {
        let is_server = self.stage.run.hosts.get(index).is_some_and(HostRun::is_server);
        let spare = is_server.then(|| steps::require_spare(Kind::Rollback));
        let mut result = self.perform(index, spare).await?;
        if result.is_ok() {
            rollout::reopen(self.stage.run, index).await?;
            result = self.perform_file(index, "maintenance-start.yml", json!({})).await?;
        }
        if result.is_ok() {
            result = self.restore_files(index).await?;
        }
        match result {
            Ok(()) => self.resume_with_previous_files(index).await,
            Err(failure) => Ok(Err(failure)),
        }
    }

    /// Rolls back the nodes whose repair has failed. The result says whether that worked, and how.
    pub(super) async fn roll_back_repairs(&mut self) -> Result<(), Failure> {
        let mut nodes = std::mem::take(&mut self.nodes);
        for node in &mut nodes {
            let text = self.roll_back_settings(node).await?;
            let is_done = rollout::previous_paths(self.stage.run, node.index).is_empty();
            node.outcome.result.insert("rolled_back".to_owned(), is_done.into());
            node.outcome.result.insert("summary".to_owned(), text.into());
        }
        self.nodes = nodes;
        Ok(())
    }
}
