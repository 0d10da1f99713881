//! Records the outcome of a task for its host: registered results, facts, handler notifications,
//! failures and the report.
//!
//! The two flags of `update_recap` say whether a failure is ignored, and whether the task changed
//! something before it failed.

mod report;

use k3sup_rs_ansible::plan::{is_restricted_variable, keywords};
use k3sup_rs_ansible::playbook::program::{FailureOutcome, PlayProgram, TaskStep};
use k3sup_rs_template::{ErrorKind, TemplateError, Var};
use serde_json::{Map, Value as Json, json};

use super::items::render_label;
use super::job::{ItemOutcome, ItemStage, Job, JobItem};
use super::play::PlayState;
use super::result_conditions::vars_with_result;
use crate::context::RunContext;
use crate::event::{Status, TaskResult};
use crate::hooks::Hooks;
use crate::hosts::host::HostRun;
use crate::hosts::initial_reads::mark_host_lost;
use crate::run::Run;

/// The modules whose facts become plain variables only.
const VARIABLE_MODULES: [&str; 2] = ["set_fact", "include_vars"];

/// A finished loop item and its outcome.
struct FinishedItem {
    item: JobItem,
    outcome: ItemOutcome,
}

impl<'run, H: Hooks<'run>> Run<'run, H> {
    /// Records the outcome of the `jobs` of the host at index `owner`, for all `hosts` on whose
    /// behalf it ran.
    pub fn record_task_result(
        &mut self,
        program: &PlayProgram,
        step: &TaskStep,
        name: &str,
        owner: usize,
        jobs: Vec<Job>,
        hosts: &[usize],
    ) {
        if let Some((target, error)) = jobs
            .iter()
            .find_map(|job| job.connection_error.clone().map(|error| (job.target, error)))
        {
            let ignored =
                |job: &Job| job.items.iter().any(|item| item.task_keywords.ignore_unreachable);
            if jobs.iter().any(ignored) {
                self.record_ignored_unreachable(step, name, owner, &error.to_string());
                return;
            }
            let Some(target_host) = self.hosts.get_mut(target) else { return };
            mark_host_lost(&self.context, target_host, name, &error);
            if owner != target {
                self.update_recap(owner, Status::Failed, false, false);
                self.record_failure(
                    program,
                    step,
                    &[owner],
                    &ItemOutcome::failed(error.to_string()),
                );
            }
            return;
        }
        let mut items: Vec<JobItem> = jobs.into_iter().flat_map(|job| job.items).collect();
        items.sort_by_key(|item| item.index);
        let mut finished: Vec<FinishedItem> =
            items.into_iter().map(|item| finish_item(&self.context, step, item)).collect();
        for FinishedItem { item, outcome } in &mut finished {
            self.apply_inventory_changes(step, owner, &item.vars, outcome);
        }
        let is_loop = step.task.loop_.is_some();
        let total = overall_status(&finished);
        let mut failures = finished.iter().filter(|it| it.outcome.status == Status::Failed);
        let ignored =
            total == Status::Failed && failures.all(|it| it.item.task_keywords.ignore_errors);
        self.report_warnings(owner, &finished);
        self.report_results(step, name, owner, &finished, total, ignored);
        let changed = finished.iter().any(|finished| finished.outcome.changed());
        self.update_recap(owner, total, ignored, changed);
        let unknown = finished.iter().any(|finished| finished.outcome.unknown);
        let result = registered_result(&finished, is_loop, total);
        let var = if unknown || (total == Status::Unknown && self.context.options.check) {
            Var::Unknown
        } else {
            Var::Plain(Json::Object(result.clone()))
        };
        for &host_index in hosts {
            if let Some(name) = &step.task.register
                && let Some(host) = self.hosts.get_mut(host_index)
            {
                host.set_var(name.as_str(), var.clone());
            }
            self.store_facts(step, host_index, &finished);
        }
        if total != Status::Skipped {
            self.update_hosts(&[owner], |host| host.flow.record_task_run(step));
        }
        if total == Status::Changed
            && let Some(host) = self.hosts.get_mut(owner)
        {
            for notify in finished.iter().flat_map(|finished| &finished.item.task_keywords.notify) {
                if !host.notified.contains(notify) {
                    host.notified.push(notify.clone());
                }
            }
            self.changed = true;
        }
        if total == Status::Failed && !ignored {
            self.record_failure(
                program,
                step,
                hosts,
                &ItemOutcome { result, ..ItemOutcome::default() },
            );
            // The task's own name may be a template.
            self.update_hosts(hosts, |host| {
                host.last_failure.iter_mut().for_each(|(task, _)| name.clone_into(task));
            });
            H::after_failure(self, step, hosts);
        }
    }

    /// Records an unreachable host for a task with `ignore_unreachable`.
    fn record_ignored_unreachable(
        &mut self,
        step: &TaskStep,
        name: &str,
        owner: usize,
        reason: &str,
    ) {
        let Some(host) = self.hosts.get_mut(owner) else { return };
        host.recap.ok += 1;
        host.recap.ignored += 1;
        if let Some(register) = &step.task.register {
            let result = json!({ "unreachable": true, "changed": false, "msg": reason });
            host.set_var(register.as_str(), Var::Plain(result));
        }
        let host = host.name().to_owned();
        self.context.emit_result(TaskResult {
            host,
            task: name.to_owned(),
            status: Status::Unreachable,
            message: Some(reason.to_owned()),
            ignored: true,
            ..TaskResult::default()
        });
    }

    /// Stores a task's facts on the host at `host_index`, or on the hosts to which the task was
    /// delegated.
    fn store_facts(&mut self, step: &TaskStep, host_index: usize, finished: &[FinishedItem]) {
        let delegates = step.inherited.delegate_facts.as_ref();
        for FinishedItem { item, outcome } in finished {
            let mut fact_owner = host_index;
            let delegates =
                keywords::eval_keyword(&self.context.engine, delegates, false, &item.vars);
            if delegates.unwrap_or(false) && step.inherited.delegate_to.is_some() {
                fact_owner = item.target;
            }
            let Some(host) = self.hosts.get_mut(fact_owner) else { continue };
            let sets_variables = VARIABLE_MODULES.contains(&step.task.module.name);
            if sets_variables {
                host.store_variables(step.task.module.name, outcome);
            }
            if outcome.unknown && step.task.module.name == "set_fact" {
                for name in step.task.args.keys().filter(|name| *name != "cacheable") {
                    host.set_var(name, Var::Unknown);
                }
            }
            if sets_variables || outcome.is_displayed {
                continue;
            }
            if let Some(Json::Object(facts)) = outcome.result.get("ansible_facts") {
                for name in facts.keys().filter(|name| is_restricted_variable(name)) {
                    let host = host.name();
                    self.context.warn(format!(
                        "{host}: ignored the fact `{name}`: a host must not set this variable"
                    ));
                }
                host.add_module_facts(facts.clone());
            }
        }
    }

    /// Records that the hosts at `host_indices` failed at `step`.
    pub(crate) fn record_failure(
        &mut self,
        program: &PlayProgram,
        step: &TaskStep,
        host_indices: &[usize],
        outcome: &ItemOutcome,
    ) {
        for &host_index in host_indices {
            let Some(host) = self.hosts.get_mut(host_index) else { continue };
            host.failed_current_step = true;
            let message = outcome.result.get("msg").and_then(Json::as_str);
            let message = outcome.message.as_deref().or(message).unwrap_or(&step.task.name);
            host.last_failure = Some((step.task.name.clone(), message.to_owned()));
            match host.flow.fail(program, step) {
                FailureOutcome::Rescued => {
                    // If one host ran the task for all, only that host's failure was counted.
                    host.recap.rescued += host.recap.failed.min(1);
                    host.recap.failed = host.recap.failed.saturating_sub(1);
                    let task_name = &step.task.name;
                    let task = json!({
                        "name": if task_name == step.task.module.name { "" } else { task_name },
                        "action": step.task.module.name,
                        "args": step.task.args,
                        "tags": step.inherited.tags,
                    });
                    let mut result = outcome.result.clone();
                    if let Some(message) = &outcome.message {
                        result.entry("msg").or_insert_with(|| message.as_str().into());
                    }
                    result.insert("failed".to_owned(), true.into());
                    let result = Var::Plain(Json::Object(result));
                    host.set_var("ansible_failed_task", Var::Plain(task));
                    host.set_var("ansible_failed_result", result);
                }
                FailureOutcome::Nobody => {}
            }
        }
    }

    /// Stops the other hosts of `wave` (the current `serial` batch) after `step` if any error is
    /// fatal or too many hosts have failed. An enclosing `rescue` then handles those hosts too;
    /// `FailureOutcome::Nobody` means that there is none.
    pub fn stop_other_hosts(
        &mut self,
        play_state: &PlayState<'_>,
        program: &PlayProgram,
        step: &TaskStep,
        wave: &[usize],
    ) {
        // In built-in playbooks, the other hosts continue if a rescue handles the failure on one.
        let isolates_failures = self.context.conventions.isolates_failures;
        let failed = |host: &HostRun| {
            host.failed_current_step && (!isolates_failures || host.flow.is_dead())
        };
        if !wave.iter().any(|host_index| self.hosts.get(*host_index).is_some_and(failed)) {
            return;
        }
        let fatal = self.shared_keyword(
            step.inherited.any_errors_fatal.as_ref(),
            false,
            step,
            &play_state.vars,
            wave,
        );
        if !fatal && !self.too_many_failed(play_state, wave) {
            return;
        }
        for host_index in wave {
            let Some(host) = self.hosts.get_mut(*host_index) else { continue };
            if host.failed_current_step || host.is_out || host.flow.is_dead() {
                continue;
            }
            if isolates_failures {
                host.flow.leave();
                host.stopped = true;
            } else {
                host.stopped = host.flow.fail(program, step) == FailureOutcome::Nobody;
            }
        }
    }

    /// Counts a task in the recap of the host at index `owner`.
    pub fn update_recap(
        &mut self,
        owner: usize,
        overall_status: Status,
        ignored: bool,
        changed: bool,
    ) {
        let Some(host) = self.hosts.get_mut(owner) else { return };
        let recap = &mut host.recap;
        match overall_status {
            Status::Ok => recap.ok += 1,
            Status::Changed => {
                recap.ok += 1;
                recap.changed += 1;
            }
            Status::Failed if ignored => {
                recap.ok += 1;
                recap.ignored += 1;
                recap.changed += u32::from(changed);
            }
            Status::Failed => recap.failed += 1,
            Status::Skipped | Status::Unknown => recap.skipped += 1,
            Status::Unreachable => recap.unreachable = 1,
        }
    }
}

/// Takes the outcome of `item`, and evaluates what depends on it: the label and `notify`.
fn finish_item(context: &RunContext<'_>, step: &TaskStep, mut item: JobItem) -> FinishedItem {
    let placeholder = ItemStage::Ended(Box::default());
    let mut outcome = match std::mem::replace(&mut item.stage, placeholder) {
        ItemStage::Ended(outcome) => *outcome,
        _ => ItemOutcome::failed("the task was not run"),
    };
    if let Some(error) = item.task_keywords.notify_error.as_ref().filter(|_| outcome.changed()) {
        let message = format!("{}: `notify`: {error}", step.task.mark);
        outcome.record_template_error(&TemplateError { message, ..error.clone() });
    }
    if let Some(control) = step.task.loop_.as_ref().filter(|control| control.label.is_some())
        && item.label.is_some()
    {
        let vars = vars_with_result(step, &item.vars, &outcome);
        match render_label(&context.engine, control, &item.iteration, &vars) {
            Ok(label) => item.label = Some(label),
            Err(error) if error.kind == ErrorKind::NotYetKnown => {}
            Err(error) => outcome.fail(format!("Failed to template loop_control.label: {error}")),
        }
    }
    fail_unknown_in_real_run(context, &mut outcome);
    FinishedItem { item, outcome }
}

/// Fails an `outcome` that is unknown, unless the run is a preview: a real run would otherwise leave
/// out a task and still succeed.
pub(super) fn fail_unknown_in_real_run(context: &RunContext<'_>, outcome: &mut ItemOutcome) {
    if context.options.check || outcome.status != Status::Unknown {
        return;
    }
    let detail = outcome.message.take().map_or_default(|text| format!(" ({text})"));
    outcome.fail(format!("the task needs a value that this run has not observed{detail}"));
    outcome.hint = Some(
        "make sure that the hosts whose variables it reads are reachable and within --limit".into(),
    );
    outcome.unknown = false;
}

/// Returns a task's overall status from the statuses of its items.
fn overall_status(finished: &[FinishedItem]) -> Status {
    let any = |status: Status| finished.iter().any(|finished| finished.outcome.status == status);
    let order = [Status::Failed, Status::Changed, Status::Unknown, Status::Ok];
    order.into_iter().find(|status| any(*status)).unwrap_or(Status::Skipped)
}

/// Returns the value for `register`.
fn registered_result(
    finished: &[FinishedItem],
    is_loop: bool,
    overall_status: Status,
) -> Map<String, Json> {
    let item_result = |FinishedItem { item, outcome }: &FinishedItem| {
        let mut map = outcome.result.clone();
        map.insert("changed".to_owned(), outcome.changed().into());
        // An item that ran out of retries is `failed` even if `failed_when` lets the host continue.
        let gave_up = map.contains_key("attempts") && map.get("failed") == Some(&Json::Bool(true));
        map.insert("failed".to_owned(), (outcome.status == Status::Failed || gave_up).into());
        if outcome.status == Status::Skipped {
            map.insert("skipped".to_owned(), true.into());
        } else if let Some(message) = &outcome.message
            && outcome.status == Status::Failed
        {
            map.entry("msg").or_insert_with(|| message.as_str().into());
        }
        map.extend(item.iteration.result_fields.clone());
        map
    };
    // A loop whose list could not be evaluated has no items.
    if let [only] = finished
        && (!is_loop || only.item.label.is_none())
    {
        return item_result(only);
    }
    let results: Vec<Json> =
        finished.iter().map(|finished| Json::Object(item_result(finished))).collect();
    let message = match overall_status {
        Status::Skipped => "All items skipped",
        Status::Failed => "One or more items failed",
        _ => "All items completed",
    };
    let changed = finished.iter().any(|finished| finished.outcome.changed());
    let mut result = Map::from_iter([
        ("results".to_owned(), Json::Array(results)),
        ("changed".to_owned(), changed.into()),
        ("failed".to_owned(), (overall_status == Status::Failed).into()),
        ("skipped".to_owned(), (overall_status == Status::Skipped).into()),
        ("msg".to_owned(), message.into()),
    ]);
    if finished.is_empty() {
        for key in ["skip_reason", "skipped_reason"] {
            result.insert(key.to_owned(), "No items in the list".into());
        }
    }
    result
}
