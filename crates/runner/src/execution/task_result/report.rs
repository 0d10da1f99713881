//! Reports the finished items of a task: their results, fields and warnings.

use k3sup_rs_ansible::playbook::program::TaskStep;
use serde_json::Value as Json;

use super::FinishedItem;
use crate::event::{HIDDEN, Status, TaskResult};
use crate::execution::job::{ItemOutcome, ItemStage, Job, JobItem};
use crate::hooks::Hooks;
use crate::run::Run;

impl<'run, H: Hooks<'run>> Run<'run, H> {
    /// Emits a result for each item, or one for a loop without items.
    pub(super) fn report_results(
        &self,
        step: &TaskStep,
        name: &str,
        owner: usize,
        finished: &[FinishedItem],
        overall_status: Status,
        ignored: bool,
    ) {
        let Some(host) = self.hosts.get(owner) else { return };
        let host = host.name().to_owned();
        if step.task.loop_.is_some() && finished.is_empty() {
            self.context.emit_result(TaskResult {
                host,
                task: name.to_owned(),
                status: overall_status,
                message: Some("the loop has no items".to_owned()),
                ..TaskResult::default()
            });
            return;
        }
        for FinishedItem { item, outcome } in finished {
            let no_log = item.task_keywords.no_log;
            let hidden = || Some(HIDDEN.to_owned());
            if no_log {
                self.context.hide_lookup_warnings();
            }
            self.report_fields(step, item, outcome);
            self.context.emit_result(TaskResult {
                host: host.clone(),
                task: name.to_owned(),
                item: item.label.clone().filter(|_| !no_log),
                status: outcome.status,
                message: if no_log { hidden() } else { outcome.message.clone() },
                hint: outcome.hint.clone().filter(|_| !no_log),
                reasons: if no_log { Vec::new() } else { outcome.reasons.clone() },
                diff: outcome.diff.clone().filter(|_| !no_log),
                ignored: ignored && outcome.status == Status::Failed,
            });
        }
    }

    /// Shows the warnings of a built-in task before its changes, because they may explain a long wait.
    pub fn report_planned_warnings(&mut self, jobs: &[Job]) {
        for job in jobs.iter().filter(|_| self.context.conventions.reports_progress) {
            let Some(host) = self.hosts.get_mut(job.owner) else { continue };
            for item in job.items.iter().filter(|item| !item.task_keywords.no_log) {
                let ItemStage::Planned(_, planned) = &item.stage else { continue };
                let warnings = planned.plan.result.get("warnings").and_then(Json::as_array);
                for warning in warnings.into_iter().flatten().filter_map(Json::as_str) {
                    host.warn_once(&self.context, warning);
                }
            }
        }
    }

    /// Shows the warnings that the module returned, each once per host.
    pub(super) fn report_warnings(&mut self, owner: usize, finished: &[FinishedItem]) {
        let Some(host) = self.hosts.get_mut(owner) else { return };
        for FinishedItem { item, outcome } in finished {
            let warnings = outcome.result.get("warnings").and_then(Json::as_array);
            let warnings = warnings.filter(|_| !item.task_keywords.no_log && !outcome.is_displayed);
            for warning in warnings.into_iter().flatten().filter_map(Json::as_str) {
                host.warn_once(&self.context, warning);
            }
        }
    }

    /// Passes the fields of a result to the report, if Ansible would show them.
    fn report_fields(&self, step: &TaskStep, item: &JobItem, outcome: &ItemOutcome) {
        let context = &self.context;
        let is_message =
            outcome.is_displayed && matches!(outcome.status, Status::Ok | Status::Changed);
        let is_verbose = context.options.verbosity > 0 && !item.has_secret;
        if context.conventions.reports_progress
            || item.task_keywords.no_log
            || !(is_message || is_verbose)
        {
            return;
        }
        let is_debug = is_message && step.task.module.name == "debug";
        let mut fields = outcome.result.clone();
        fields.retain(|name, _| match name.as_str() {
            "failed" | "skipped" | "invocation" | "diff" => false,
            "changed" | "failed_when_result" => !is_debug,
            _ => true,
        });
        if !(item.iteration.is_secret || is_debug && fields.contains_key("msg")) {
            fields.extend(item.iteration.result_fields.clone());
        }
        let fields = context.masker.mask_data(Json::Object(fields));
        context.sinks.lock().report.result_fields(&fields, is_message);
    }
}
