//! Records the outcome of a task for its host: registered results, facts, handler notifications,
//! failures and the report.

use k3sup_rs_ansible::plan::{is_restricted_variable, keywords};
use k3sup_rs_ansible::playbook::program::{Caught, Program, TaskStep};
use k3sup_rs_ansible::template::Var;
use serde_json::{Map, Value as Json, json};

use super::Run;
use super::event::{HIDDEN, Status, TaskResult};
use super::gather::lost;
use super::host::HostRun;
use super::job::{Item, Job, Outcome, Stage};
use super::play::Playing;

/// The modules whose facts become plain variables only.
const SET_VARIABLES: [&str; 2] = ["set_fact", "include_vars"];

/// Modules whose results add hosts and groups to the inventory.
const CHANGE_INVENTORY: [&str; 2] = ["add_host", "group_by"];

/// A finished loop item and its outcome.
struct Ended {
    item: Item,
    outcome: Outcome,
}

impl Run<'_> {
    /// Records the outcome of the `jobs` of the host at index `owner`, for all `hosts` on whose
    /// behalf it ran.
    pub(super) fn conclude(
        &mut self,
        program: &Program,
        step: &TaskStep,
        name: &str,
        owner: usize,
        jobs: Vec<Job>,
        hosts: &[usize],
    ) {
        if let Some((target, error)) =
            jobs.iter().find_map(|job| job.lost.clone().map(|error| (job.target, error)))
        {
            let ignored = |job: &Job| job.items.iter().any(|item| item.said.ignore_unreachable);
            if jobs.iter().any(ignored) {
                self.unreached(step, name, owner, &error.to_string());
                return;
            }
            let Some(target_host) = self.hosts.get_mut(target) else { return };
            lost(&self.context, target_host, name, &error);
            if owner != target {
                self.count(owner, Status::Failed, false, false);
                self.fail(program, step, &[owner], &Outcome::failed(error.to_string()));
            }
            return;
        }
        let mut items: Vec<Item> = jobs.into_iter().flat_map(|job| job.items).collect();
        items.sort_by_key(|item| item.number);
        let ended: Vec<Ended> = items.into_iter().map(end).collect();
        let is_loop = step.task.loop_.is_some();
        let total = total(&ended);
        let ignored =
            total == Status::Failed && ended.iter().any(|ended| ended.item.said.ignore_errors);
        self.report(step, name, owner, &ended, total, ignored);
        let changed = ended.iter().any(|ended| ended.outcome.changed());
        self.count(owner, total, ignored, changed);
        let unknown = ended.iter().any(|ended| ended.outcome.unknown);
        let result = combined(&ended, is_loop, total);
        let var = if unknown || (total == Status::Unknown && self.context.options.check) {
            Var::Unknown
        } else {
            Var::Plain(Json::Object(result.clone()))
        };
        for &place in hosts {
            if let Some(name) = &step.task.register
                && let Some(host) = self.hosts.get_mut(place)
            {
                host.learn(name.as_str(), var.clone());
            }
            self.learn(step, place, &ended);
        }
        // The keys of any other module's result are chosen by the host.
        if CHANGE_INVENTORY.contains(&step.task.module.name) {
            for ended in &ended {
                self.made(owner, &ended.outcome);
            }
        }
        if total == Status::Changed
            && let Some(host) = self.hosts.get_mut(owner)
        {
            for notify in ended.iter().flat_map(|ended| &ended.item.said.notify) {
                if !host.notified.contains(notify) {
                    host.notified.push(notify.clone());
                }
            }
            self.changed = true;
        }
        if total == Status::Failed && !ignored {
            self.fail(program, step, hosts, &Outcome { result, ..Outcome::default() });
        }
    }

    /// Records an unreachable host for a task with `ignore_unreachable`.
    fn unreached(&mut self, step: &TaskStep, name: &str, owner: usize, why: &str) {
        let Some(host) = self.hosts.get_mut(owner) else { return };
        host.recap.ok += 1;
        host.recap.ignored += 1;
        if let Some(register) = &step.task.register {
            let result = json!({ "unreachable": true, "changed": false, "msg": why });
            host.learn(register.as_str(), Var::Plain(result));
        }
        let host = host.name().to_owned();
        self.context.result(TaskResult {
            host,
            task: name.to_owned(),
            status: Status::Unreachable,
            message: Some(why.to_owned()),
            ignored: true,
            ..TaskResult::default()
        });
    }

    /// Stores a task's facts on the host at index `place`, or on the hosts to which the task was
    /// delegated.
    fn learn(&mut self, step: &TaskStep, place: usize, ended: &[Ended]) {
        let delegates = step.inherited.delegate_facts.as_ref();
        for Ended { item, outcome } in ended {
            let mut whose = place;
            let delegates = keywords::said(&self.context.engine, delegates, false, &item.vars);
            if delegates.unwrap_or(false) && step.inherited.delegate_to.is_some() {
                whose = item.target;
            }
            let Some(host) = self.hosts.get_mut(whose) else { continue };
            let sets_variables = SET_VARIABLES.contains(&step.task.module.name);
            if sets_variables {
                host.learn_all(outcome.facts.clone());
            }
            if outcome.unknown && step.task.module.name == "set_fact" {
                for name in step.task.args.keys().filter(|name| *name != "cacheable") {
                    host.learn(name, Var::Unknown);
                }
            }
            if sets_variables {
                continue;
            }
            if let Some(Json::Object(found)) = outcome.result.get("ansible_facts") {
                for name in found.keys().filter(|name| is_restricted_variable(name)) {
                    let host = host.name();
                    self.context.warn(format!(
                        "{host}: ignored the fact `{name}`: a host must not set this variable"
                    ));
                }
                host.find(found.clone());
            }
        }
    }

    /// Records that the hosts at the indices `places` failed at `step`.
    pub(super) fn fail(
        &mut self,
        program: &Program,
        step: &TaskStep,
        places: &[usize],
        outcome: &Outcome,
    ) {
        for &place in places {
            let Some(host) = self.hosts.get_mut(place) else { continue };
            host.failed_now = true;
            match host.flow.fail(program, step) {
                Caught::Rescued => {
                    // If one host ran the task for all, only that host's failure was counted.
                    host.recap.rescued += host.recap.failed.min(1);
                    host.recap.failed = host.recap.failed.saturating_sub(1);
                    let own = &step.task.name;
                    let task = json!({
                        "name": if own == step.task.module.name { "" } else { own },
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
                    host.learn("ansible_failed_task", Var::Plain(task));
                    host.learn("ansible_failed_result", result);
                }
                Caught::Nobody => {}
            }
        }
    }

    /// Stops the other hosts of `wave` after `step` if any error is fatal or too many hosts have
    /// failed. An enclosing `rescue` then handles those hosts too.
    pub(super) fn stop_others(
        &mut self,
        playing: &Playing<'_>,
        program: &Program,
        step: &TaskStep,
        wave: &[usize],
    ) {
        // In built-in playbooks, the other hosts continue if a rescue handles the failure on one.
        let own = self.context.library.is_ones_own();
        let failed = |host: &HostRun| host.failed_now && (own || host.flow.is_dead());
        if !wave.iter().any(|place| self.hosts.get(*place).is_some_and(failed)) {
            return;
        }
        let fatal =
            self.said(step.inherited.any_errors_fatal.as_ref(), false, step, &playing.vars, wave);
        if !fatal && !self.too_many(playing, wave) {
            return;
        }
        for place in wave {
            let Some(host) = self.hosts.get_mut(*place) else { continue };
            if host.failed_now || host.out || host.flow.is_dead() {
                continue;
            }
            if own {
                host.stopped = host.flow.fail(program, step) == Caught::Nobody;
            } else {
                host.flow.leave();
                host.stopped = true;
            }
        }
    }

    pub(super) fn count(&mut self, owner: usize, total: Status, ignored: bool, changed: bool) {
        let Some(host) = self.hosts.get_mut(owner) else { return };
        let recap = &mut host.recap;
        match total {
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

    fn report(
        &self,
        step: &TaskStep,
        name: &str,
        owner: usize,
        ended: &[Ended],
        total: Status,
        ignored: bool,
    ) {
        let Some(host) = self.hosts.get(owner) else { return };
        let host = host.name().to_owned();
        if step.task.loop_.is_some() && ended.is_empty() {
            self.context.result(TaskResult {
                host,
                task: name.to_owned(),
                status: total,
                message: Some("the loop has no items".to_owned()),
                ..TaskResult::default()
            });
            return;
        }
        for Ended { item, outcome } in ended {
            let silent = item.said.no_log;
            let hidden = || Some(HIDDEN.to_owned());
            self.context.result(TaskResult {
                host: host.clone(),
                task: name.to_owned(),
                item: item.label.clone().filter(|_| !silent),
                status: outcome.status,
                message: if silent { hidden() } else { outcome.message.clone() },
                hint: outcome.hint.clone().filter(|_| !silent),
                reasons: if silent { Vec::new() } else { outcome.reasons.clone() },
                diff: outcome.diff.clone().filter(|_| !silent),
                ignored: ignored && outcome.status == Status::Failed,
            });
        }
    }
}

fn end(mut item: Item) -> Ended {
    let nothing = Stage::Ended(Box::default());
    let outcome = match std::mem::replace(&mut item.stage, nothing) {
        Stage::Ended(outcome) => *outcome,
        _ => Outcome::failed("the task was not run"),
    };
    Ended { item, outcome }
}

/// Returns a task's overall status from the statuses of its items.
fn total(ended: &[Ended]) -> Status {
    let any = |status: Status| ended.iter().any(|ended| ended.outcome.status == status);
    let order = [Status::Failed, Status::Changed, Status::Unknown, Status::Ok];
    order.into_iter().find(|status| any(*status)).unwrap_or(Status::Skipped)
}

/// Returns the value for `register`.
fn combined(ended: &[Ended], is_loop: bool, total: Status) -> Map<String, Json> {
    let one = |Ended { item, outcome }: &Ended| {
        let mut map = outcome.result.clone();
        map.insert("changed".to_owned(), outcome.changed().into());
        map.insert("failed".to_owned(), (outcome.status == Status::Failed).into());
        if outcome.status == Status::Skipped {
            map.insert("skipped".to_owned(), true.into());
        } else if let Some(message) = &outcome.message
            && outcome.status == Status::Failed
        {
            map.entry("msg").or_insert_with(|| message.as_str().into());
        }
        map.extend(item.turn.said.clone());
        map
    };
    // A loop whose list could not be evaluated has no items.
    if let [only] = ended
        && (!is_loop || only.item.label.is_none())
    {
        return one(only);
    }
    let results: Vec<Json> = ended.iter().map(|ended| Json::Object(one(ended))).collect();
    let message = match total {
        Status::Skipped => "All items skipped",
        Status::Failed => "One or more items failed",
        _ => "All items completed",
    };
    let changed = ended.iter().any(|ended| ended.outcome.changed());
    Map::from_iter([
        ("results".to_owned(), Json::Array(results)),
        ("changed".to_owned(), changed.into()),
        ("failed".to_owned(), (total == Status::Failed).into()),
        ("skipped".to_owned(), (total == Status::Skipped).into()),
        ("msg".to_owned(), message.into()),
    ])
}
