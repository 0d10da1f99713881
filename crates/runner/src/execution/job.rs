//! The work of one task on one host: its items, their stages and their outcomes.

mod conditions;
mod keywords;
mod merged_facts;
mod prepare;

use std::collections::BTreeMap;

pub(crate) use conditions::ItemConditions;
use k3sup_rs_ansible::modules::ModuleInput;
use k3sup_rs_ansible::plan::PlannedTask;
use k3sup_rs_ansible::playbook::{SpannedText, VarLayer};
use k3sup_rs_core::yaml::SourcePosition;
use k3sup_rs_protocol::Change;
use k3sup_rs_ssh::RemoteError;
use k3sup_rs_template::{ErrorKind, TemplateError, Var, Vars};
pub(crate) use keywords::EvaluatedKeywords;
use serde_json::{Map, Value as Json, json};

use super::items::LoopIteration;
use crate::context::RunContext;
use crate::event::Status;
use crate::hooks::Hooks;
use crate::hosts::host::HostRun;
use crate::hosts::invalidation::written_path;
use crate::run::Run;
use crate::variables::vars::VarScope;

/// A task for one host, or the subset of its items that run on the same host as the same user.
pub struct Job {
    /// The index of the host that the task belongs to.
    pub owner: usize,
    /// The index of the host that the job runs on.
    pub target: usize,
    /// The user that the job runs as.
    pub user: Option<String>,
    /// The connection variables of the target, if the playbook may set them.
    login: Option<VarLayer>,
    /// The items, in the order of the loop.
    pub items: Vec<JobItem>,
    /// The error, if the target was lost while the job ran.
    pub(crate) connection_error: Option<RemoteError>,
    /// Whether the connection was lost and restored after the planned changes were sent.
    pub(crate) was_in_flight: bool,
}

impl Job {
    /// Creates a job without items that runs on the host at index `owner`.
    fn new(owner: usize) -> Self {
        Self {
            owner,
            target: owner,
            user: None,
            login: None,
            items: Vec::new(),
            connection_error: None,
            was_in_flight: false,
        }
    }

    /// Returns the changes planned so far.
    pub fn changes(&self) -> impl Iterator<Item = &Change> {
        self.items.iter().flat_map(JobItem::changes)
    }

    /// Returns whether the job writes a file and runs no command. That excludes Python modules, which
    /// are uploaded and then run.
    pub(crate) fn only_edits_files(&self) -> bool {
        self.changes().any(|change| written_path(change).is_some())
            && !self.changes().any(|change| matches!(change, Change::Run(_)))
    }

    /// Returns whether the job's target is connected, and none of its plans may have been applied.
    pub(crate) fn can_be_planned_again(&self) -> bool {
        self.connection_error.is_none() && !self.was_in_flight
    }

    /// Returns the planned items to the stage before planning.
    pub(crate) fn discard_plans(&mut self) {
        self.items.iter_mut().for_each(JobItem::discard_plan);
    }

    fn shares_session_with(&self, other: &Self) -> bool {
        // A job without a login has ended before its login was known.
        other.login.is_none() && self.login.is_some() && other.target == other.owner
            || (self.target, &self.user, &self.login) == (other.target, &other.user, &other.login)
    }

    /// Returns whether the job needs no session but the one that last observed its own `host`.
    pub(crate) fn continues_session_of(&self, host: &HostRun) -> bool {
        let is_current = |login: &VarLayer| {
            *login == host.fleet.login && host.was_observed_as(self.user.as_deref())
        };
        self.target == self.owner
            && self.connection_error.is_none()
            && self.login.as_ref().map_or_else(|| self.changes().next().is_none(), is_current)
    }

    /// Switches `host`, the job's target, to the job's connection variables.
    pub(crate) fn log_in(&self, context: &RunContext<'_>, host: &mut HostRun) {
        let Some(login) = &self.login else { return };
        if let Some(item) = self.items.first().filter(|_| self.target == self.owner) {
            host.warn_about_ignored_variables(context, &item.vars);
        }
        host.log_in(login.clone());
    }

    /// Ends the job because its session failed. As in Ansible, a refused privilege escalation is an
    /// ordinary failure of the task, which a playbook can ignore or rescue.
    pub(crate) fn abort(&mut self, context: &RunContext<'_>, error: RemoteError) {
        match error {
            RemoteError::Become { message, hint } if !context.conventions.isolates_failures => {
                let outcome = ItemOutcome { hint, is_final: true, ..ItemOutcome::failed(message) };
                for item in self.items.iter_mut().filter(|item| item.stage.input().is_some()) {
                    item.stage = ItemStage::Ended(Box::new(outcome.clone()));
                }
            }
            error => self.connection_error = Some(error),
        }
    }
}

/// One item of a task. A task without a loop has exactly one.
pub struct JobItem {
    /// The item's position in the loop.
    pub index: usize,
    /// The index of the host that the item runs on.
    pub target: usize,
    pub(crate) label: Option<String>,
    pub(crate) vars: Vars,
    pub(crate) iteration: LoopIteration,
    pub(crate) task_keywords: EvaluatedKeywords,
    /// Whether an argument contains a secret, which the result may repeat.
    pub(crate) has_secret: bool,
    /// How far the item has got.
    pub stage: ItemStage,
    pub(crate) conditions: ItemConditions,
}

impl JobItem {
    /// Returns [`Self::changes`], preceded by their conditions.
    pub fn request(&self) -> Vec<Change> {
        self.conditions.request(self.changes())
    }

    /// Returns a planned item to the stage before planning.
    pub(crate) fn discard_plan(&mut self) {
        if let ItemStage::Planned(input, _) = &self.stage {
            self.stage = ItemStage::Ready(input.clone());
        }
    }

    /// Returns the planned changes that are to be sent, which excludes those of check mode.
    pub fn changes(&self) -> &[Change] {
        match &self.stage {
            ItemStage::Planned(input, planned) if !input.check => &planned.plan.changes,
            _ => &[],
        }
    }
}

/// The processing stage of an item.
pub enum ItemStage {
    /// The arguments have been rendered.
    Ready(Box<ModuleInput>),
    /// The item has been planned.
    Planned(Box<ModuleInput>, Box<PlannedTask>),
    /// The item has finished.
    Ended(Box<ItemOutcome>),
}

impl ItemStage {
    /// Returns the module's input, unless the item has finished.
    pub fn input(&self) -> Option<&ModuleInput> {
        match self {
            Self::Ready(input) | Self::Planned(input, _) => Some(input),
            Self::Ended(_) => None,
        }
    }
}

/// The outcome of an item.
#[derive(Clone, Debug, Default)]
pub struct ItemOutcome {
    /// The status.
    pub status: Status,
    /// The fields that `register` stores.
    pub result: Map<String, Json>,
    /// The text for the user.
    pub message: Option<String>,
    /// A suggested fix for a failure.
    pub hint: Option<String>,
    /// The differences that caused a change.
    pub reasons: Vec<String>,
    /// A unified diff.
    pub diff: Option<String>,
    /// The variables to set on the host.
    pub facts: BTreeMap<String, Var>,
    /// Whether these variables also become facts (`cacheable`).
    pub is_cacheable: bool,
    /// The `ssh` arguments that `add_host` sets, with their trust.
    pub ssh_arguments: BTreeMap<String, Var>,
    /// Whether, in check mode, the result would be known only after applying the change.
    pub unknown: bool,
    /// Whether the task was aborted, for example by a template error or its `timeout`. As in
    /// Ansible, `failed_when` and `until` do not apply then.
    pub is_final: bool,
    /// Whether the result is what the task shows to the user, as for `debug`.
    pub is_displayed: bool,
}

impl ItemOutcome {
    /// Creates an outcome with a message.
    pub fn new(status: Status, message: impl Into<String>) -> Self {
        Self { status, message: Some(message.into()), ..Self::default() }
    }

    /// Creates a failure.
    pub fn failed(message: impl Into<String>) -> Self {
        Self::new(Status::Failed, message)
    }

    /// Returns the outcome for the task at `mark` whose template cannot be rendered.
    pub(crate) fn from_template_error(error: &TemplateError, mark: &SourcePosition) -> Self {
        match error.kind {
            ErrorKind::NotYetKnown => Self {
                unknown: true,
                ..Self::new(Status::Unknown, format!("known after earlier changes: {error}"))
            },
            _ => Self { is_final: true, ..Self::failed(format!("{mark}: {error}")) },
        }
    }

    /// Turns the outcome into a failure with `message`.
    pub(crate) fn fail(&mut self, message: String) {
        self.result.insert("changed".to_owned(), self.changed().into());
        self.result.insert("msg".to_owned(), message.as_str().into());
        (self.status, self.message) = (Status::Failed, Some(message));
    }

    /// Records an error in a template that is evaluated after the module has run.
    pub(crate) fn record_template_error(&mut self, error: &TemplateError) {
        if error.kind == ErrorKind::NotYetKnown {
            (self.status, self.unknown) = (Status::Unknown, true);
            self.result.insert("changed".to_owned(), false.into());
            return;
        }
        // A condition is often invalid because the module failed and returned fewer fields.
        match self.message.take().filter(|_| self.status == Status::Failed) {
            Some(cause) => self.fail(format!("{cause}; {error}")),
            None => self.fail(error.to_string()),
        }
        self.result.insert("failed".to_owned(), true.into());
    }

    /// Returns whether something was changed, even if the item failed afterwards.
    pub fn changed(&self) -> bool {
        self.status == Status::Changed || self.result.get("changed") == Some(&Json::Bool(true))
    }

    pub(crate) fn skipped(condition: &SpannedText) -> Self {
        let mut outcome = Self::new(Status::Skipped, format!("`{}` is false", condition.text));
        outcome.result = Map::from_iter([
            ("changed".to_owned(), json!(false)),
            ("skipped".to_owned(), json!(true)),
            ("skip_reason".to_owned(), json!("Conditional result was False")),
            ("false_condition".to_owned(), condition_to_json(&condition.text)),
        ]);
        outcome
    }
}

/// Returns a condition as Ansible reports it, keeping a boolean as a boolean.
fn condition_to_json(text: &str) -> Json {
    text.parse::<bool>().map_or_else(|_| text.into(), Json::Bool)
}

/// The inputs needed to prepare a task.
pub(crate) struct TaskContext<'a, 'run, H: Hooks<'run>> {
    pub(crate) run: &'a Run<'run, H>,
    pub(crate) scope: &'a VarScope<'a>,
    /// Whether the task is prepared before its turn, and may never run.
    pub(crate) is_speculative: bool,
}
