//! Prepares a task for one host before anything is sent: conditions, loop items and rendered
//! arguments.

use std::collections::BTreeMap;

use k3sup_rs_ansible::modules::ModuleInput;
use k3sup_rs_ansible::plan;
use k3sup_rs_ansible::plan::{PlannedTask, keywords};
use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_ansible::playbook::{SpannedText, VarLayer};
use k3sup_rs_ansible::template::{ErrorKind, TemplateError, Var, Vars};
use k3sup_rs_cluster::protocol::Change;
use k3sup_rs_core::secret::MASK;
use k3sup_rs_core::yaml::SourcePosition;
use k3sup_rs_ssh::RemoteError;
use serde_json::{Map, Value as Json, json};

use super::items::{LoopIteration, loop_iterations};
use super::local_actions;
use super::result_conditions::apply_to_error;
use crate::cluster::ClusterState;
use crate::context::RunContext;
use crate::event::Status;
use crate::files::module_content;
use crate::hosts::host::HostRun;
use crate::variables::vars::VarScope;

/// A task for one host, or the subset of its items that run on the same host as the same user.
pub(crate) struct Job {
    /// The index of the host that the task belongs to.
    pub(crate) owner: usize,
    /// The index of the host that the job runs on.
    pub(crate) target: usize,
    /// The user that the job runs as.
    pub(crate) user: Option<String>,
    pub(crate) items: Vec<JobItem>,
    /// The error, if the target was lost while the job ran.
    pub(crate) connection_error: Option<RemoteError>,
}

impl Job {
    /// Returns the changes planned so far.
    pub(crate) fn changes(&self) -> impl Iterator<Item = &Change> {
        self.items.iter().flat_map(|item| match &item.stage {
            ItemStage::Planned(_, planned) => planned.plan.changes.as_slice(),
            _ => &[],
        })
    }
}

/// One item of a task. A task without a loop has exactly one.
pub(crate) struct JobItem {
    /// The item's position in the loop.
    pub(crate) index: usize,
    /// The index of the host that the item runs on.
    pub(crate) target: usize,
    pub(crate) label: Option<String>,
    pub(crate) vars: Vars,
    pub(crate) iteration: LoopIteration,
    pub(crate) task_keywords: EvaluatedKeywords,
    pub(crate) stage: ItemStage,
}

/// The evaluated task keywords for an item.
#[derive(Clone, Debug, Default)]
pub(crate) struct EvaluatedKeywords {
    pub(crate) ignore_errors: bool,
    pub(crate) ignore_unreachable: bool,
    pub(crate) no_log: bool,
    /// The number of attempts after the first.
    pub(crate) retries: u32,
    pub(crate) delay_seconds: u32,
    pub(crate) notify: Vec<String>,
    /// The time limit in seconds, if the task runs in the background without being polled.
    pub(crate) background: Option<u32>,
    /// The timeout for the task's commands, in seconds.
    pub(crate) timeout: Option<u32>,
    /// The pause between the previous item and this one, in seconds.
    pub(crate) pause: u32,
}

/// The processing stage of an item.
pub(crate) enum ItemStage {
    /// The arguments have been rendered.
    Ready(Box<ModuleInput>),
    /// The item has been planned.
    Planned(Box<ModuleInput>, Box<PlannedTask>),
    /// The item has finished.
    Ended(Box<ItemOutcome>),
}

/// The outcome of an item.
#[derive(Clone, Debug, Default)]
pub(crate) struct ItemOutcome {
    pub(crate) status: Status,
    pub(crate) result: Map<String, Json>,
    pub(crate) message: Option<String>,
    pub(crate) hint: Option<String>,
    pub(crate) reasons: Vec<String>,
    pub(crate) diff: Option<String>,
    /// The variables to set on the host.
    pub(crate) facts: BTreeMap<String, Var>,
    /// Whether these variables also become facts (`cacheable`).
    pub(crate) is_cacheable: bool,
    /// Whether, in check mode, the result would be known only after applying the change.
    pub(crate) unknown: bool,
    /// Whether a template could not be rendered. As in Ansible, `failed_when` does not apply then.
    pub(crate) is_template_error: bool,
}

impl ItemOutcome {
    pub(crate) fn new(status: Status, message: impl Into<String>) -> Self {
        Self { status, message: Some(message.into()), ..Self::default() }
    }

    pub(crate) fn failed(message: impl Into<String>) -> Self {
        Self::new(Status::Failed, message)
    }

    /// Returns the outcome for the task at `mark` whose template cannot be rendered.
    pub(crate) fn from_template_error(error: &TemplateError, mark: &SourcePosition) -> Self {
        match error.kind {
            ErrorKind::NotYetKnown => Self {
                unknown: true,
                ..Self::new(Status::Unknown, format!("known after earlier changes: {error}"))
            },
            _ => Self { is_template_error: true, ..Self::failed(format!("{mark}: {error}")) },
        }
    }

    /// Returns whether something was changed, even if the item failed afterwards.
    pub(crate) fn changed(&self) -> bool {
        self.status == Status::Changed || self.result.get("changed") == Some(&Json::Bool(true))
    }

    pub(crate) fn skipped(condition: &SpannedText) -> Self {
        let mut outcome = Self::new(Status::Skipped, format!("`{}` is false", condition.text));
        outcome.result = Map::from_iter([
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
pub(crate) struct TaskContext<'a, 'c> {
    pub(crate) context: &'a RunContext<'c>,
    pub(crate) cluster: &'a ClusterState,
    pub(crate) scope: &'a VarScope<'a>,
    pub(crate) hosts: &'a [HostRun],
}

impl TaskContext<'_, '_> {
    /// Evaluates `step` for the host at index `owner`, as far as possible without contacting a
    /// host. Items that run on a different host or as a different user become separate jobs.
    pub(crate) fn prepare(&self, owner: usize, step: &TaskStep) -> Vec<Job> {
        let Some(host) = self.hosts.get(owner) else { return Vec::new() };
        let mut new_facts = VarLayer::new();
        let vars = self.scope.step(host, step, &new_facts, VarLayer::new());
        let mut jobs: Vec<Job> = Vec::new();
        let iterations = match loop_iterations(self.context, step, &vars) {
            Ok(iterations) => iterations,
            Err(outcome) => {
                // An undefined list does not matter if the task is skipped anyway.
                let conditions = &step.inherited.when;
                let skipped = plan::conditions(&self.context.engine, conditions, &vars);
                let outcome = match skipped {
                    Ok(Some(condition)) => Box::new(ItemOutcome::skipped(condition)),
                    _ => outcome,
                };
                let (target, user) = (owner, None);
                let task_keywords = self.evaluate_keywords(step, &vars).unwrap_or_default();
                let iteration = LoopIteration::default();
                let stage = ItemStage::Ended(outcome);
                let number = 0;
                let items = vec![JobItem {
                    index: number,
                    target,
                    label: None,
                    vars,
                    iteration,
                    task_keywords,
                    stage,
                }];
                return vec![Job { owner, target, user, items, connection_error: None }];
            }
        };
        for (number, iteration) in iterations.into_iter().enumerate() {
            let vars = self.scope.step(host, step, &new_facts, iteration.vars.clone());
            let (target, user, item) = self.prepare_item(owner, step, number, vars, iteration);
            // Facts that one item sets are visible to later items.
            if let ItemStage::Ended(outcome) = &item.stage {
                new_facts.extend(outcome.facts.clone());
            }
            match jobs.last_mut().filter(|job| job.target == target && job.user == user) {
                Some(job) => job.items.push(item),
                None => jobs.push(Job {
                    owner,
                    target,
                    user,
                    items: vec![item],
                    connection_error: None,
                }),
            }
        }
        if jobs.is_empty() {
            jobs.push(Job {
                owner,
                target: owner,
                user: None,
                items: Vec::new(),
                connection_error: None,
            });
        }
        jobs
    }

    /// Prepares one item, and returns the host and user that it runs as.
    fn prepare_item(
        &self,
        owner: usize,
        step: &TaskStep,
        number: usize,
        vars: Vars,
        iteration: LoopIteration,
    ) -> (usize, Option<String>, JobItem) {
        let label = step.task.loop_.as_ref().map(|control| match &control.label {
            Some(label) => match self.context.engine.render(&label.text, &vars) {
                Ok(rendered) if rendered.secret => MASK.to_owned(),
                Ok(rendered) => rendered.text,
                Err(error) => format!("({error})"),
            },
            None => iteration.display_text.clone(),
        });
        let mark = &step.task.mark;
        let engine = &self.context.engine;
        let to_outcome =
            |error: &TemplateError| Box::new(ItemOutcome::from_template_error(error, mark));
        let (mut target, mut user) = (owner, None);
        let mut task_keywords = EvaluatedKeywords::default();
        let mut prepare_stage = || -> Result<ItemStage, Box<ItemOutcome>> {
            let condition = plan::conditions(engine, &step.inherited.when, &vars);
            if condition.is_err() {
                task_keywords = self.evaluate_keywords(step, &vars).unwrap_or_default();
            }
            if let Some(condition) = condition.map_err(|error| to_outcome(&error))? {
                return Err(Box::new(ItemOutcome::skipped(condition)));
            }
            task_keywords =
                self.evaluate_keywords(step, &vars).map_err(|error| to_outcome(&error))?;
            target = self
                .resolve_target(owner, step, &vars)
                .map_err(|reason| Box::new(ItemOutcome::failed(reason)))?;
            let target_host = self.hosts.get(target).or(self.hosts.get(owner));
            let Some(target_host) = target_host else {
                return Err(Box::new(ItemOutcome::failed(
                    "the task's target host is not part of the run",
                )));
            };
            user = crate::hosts::login::user(engine, &target_host.fleet, &step.inherited, &vars)
                .map_err(|error| to_outcome(&error))?;
            self.build_input(target_host, step, &vars, user.clone())
                .and_then(|input| local_actions::run_if_local(self.context, step, &vars, input))
                .map_err(|outcome| Box::new(apply_to_error(self.context, step, &vars, *outcome)))
        };
        let stage = prepare_stage().unwrap_or_else(ItemStage::Ended);
        (
            target,
            user,
            JobItem { index: number, target, label, vars, iteration, task_keywords, stage },
        )
    }

    fn evaluate_keywords(
        &self,
        step: &TaskStep,
        vars: &Vars,
    ) -> Result<EvaluatedKeywords, TemplateError> {
        let engine = &self.context.engine;
        let inherited = &step.inherited;
        let notify = |name: &String| engine.render(name, vars).map(|rendered| rendered.text);
        let count = |setting| keywords::eval_keyword(engine, setting, 0_u32, vars);
        let (seconds, poll) =
            step.task.background.as_ref().map(|(seconds, poll)| (seconds, poll)).unzip();
        let (seconds, is_polled) = (count(seconds)?, count(poll)? > 0);
        let limits = [seconds, count(inherited.timeout.as_ref())?];
        Ok(EvaluatedKeywords {
            background: (seconds > 0 && !is_polled).then_some(seconds),
            timeout: limits.into_iter().filter(|seconds| *seconds > 0).min(),
            pause: count(step.task.loop_.as_ref().and_then(|control| control.pause.as_ref()))?,
            ignore_errors: keywords::eval_keyword(
                engine,
                inherited.ignore_errors.as_ref(),
                false,
                vars,
            )?,
            ignore_unreachable: keywords::eval_keyword(
                engine,
                inherited.ignore_unreachable.as_ref(),
                false,
                vars,
            )?,
            no_log: keywords::eval_keyword(engine, inherited.no_log.as_ref(), false, vars)?,
            retries: keywords::eval_keyword(engine, step.task.retries.as_ref(), 0, vars)?,
            delay_seconds: keywords::eval_keyword(engine, Some(&step.task.delay), 0, vars)?,
            notify: step.task.notify.iter().map(notify).collect::<Result<_, _>>()?,
        })
    }

    /// Returns the index of the host on which `step` runs for the host at index `owner`.
    fn resolve_target(&self, owner: usize, step: &TaskStep, vars: &Vars) -> Result<usize, String> {
        let engine = &self.context.engine;
        let delegate = &step.inherited.delegate_to;
        let name = keywords::text(engine, delegate.as_ref(), vars).map_err(|e| e.to_string())?;
        if let Some(name) = name {
            let mark = delegate.as_ref().map(|text| &text.mark);
            let mark = mark.map(|mark| format!("{mark}: ")).unwrap_or_default();
            return self.host_index(&name).map_err(|reason| format!("{mark}{reason}"));
        }
        let connection = keywords::text(engine, step.inherited.connection.as_ref(), vars);
        let sets_connection =
            |host: &HostRun| host.fleet.connection_vars().get("ansible_connection").is_some();
        match connection.map_err(|error| error.to_string())?.as_deref() {
            // The host's own `ansible_connection` takes precedence, and most hosts have one.
            Some("local" | "ansible.builtin.local")
                if !self.hosts.get(owner).is_some_and(sets_connection) =>
            {
                self.host_index(crate::LOCALHOST)
            }
            _ => Ok(owner),
        }
    }

    /// Returns the index of the host named `name`.
    fn host_index(&self, name: &str) -> Result<usize, String> {
        let index_of = |name: &str| self.hosts.iter().position(|host| host.name() == name);
        let local = matches!(name, "127.0.0.1" | "::1").then_some(crate::LOCALHOST);
        let location = index_of(name).or_else(|| local.and_then(index_of));
        match location {
            Some(location)
                if self.hosts.get(location).is_some_and(|host| host.lost_reason.is_some()) =>
            {
                Err(format!("the connection to {name} was lost earlier in the run"))
            }
            Some(location) => Ok(location),
            None => Err(format!("{name} is not part of the run")),
        }
    }

    /// Builds the module's input.
    fn build_input(
        &self,
        target_host: &HostRun,
        step: &TaskStep,
        vars: &Vars,
        user: Option<String>,
    ) -> Result<ModuleInput, Box<ItemOutcome>> {
        let engine = &self.context.engine;
        let to_outcome = |error: TemplateError| {
            Box::new(ItemOutcome::from_template_error(&error, &step.task.mark))
        };
        let environment = &step.inherited.environment;
        let mut input =
            plan::prepare_task(engine, &step.task, environment, vars).map_err(to_outcome)?;
        plan::check_argument_names(step.task.module, &input.args).map_err(|reason| {
            let mut outcome = ItemOutcome::failed(format!("{}: {reason}", step.task.mark));
            outcome.result.insert("msg".to_owned(), reason.into());
            Box::new(outcome)
        })?;
        fill_node_defaults(self.cluster, target_host, step, &mut input);
        let diff = step.inherited.diff.as_ref();
        input.diff = keywords::eval_keyword(engine, diff, self.context.options.diff, vars)
            .map_err(to_outcome)?;
        input.verbosity = self.context.options.verbosity;
        let check = step.inherited.check_mode.as_ref();
        input.check = keywords::eval_keyword(engine, check, self.context.options.check, vars)
            .map_err(to_outcome)?;
        input.user = user;
        module_content::content(self.context, target_host, step, vars, &mut input)?;
        Ok(input)
    }
}

/// Makes `ready`, `member`, `token` and `pod_probe` default to the host's own node.
pub(crate) fn fill_node_defaults(
    cluster: &ClusterState,
    host: &HostRun,
    step: &TaskStep,
    input: &mut ModuleInput,
) {
    let Some(location) = cluster.locations.get(host.name()) else { return };
    if matches!(step.task.module.name, "ready" | "member" | "token" | "pod_probe") {
        let mut default = |key: &str, value: &str| {
            input.args.entry(key).or_insert_with(|| value.into());
        };
        default("data_dir", &location.layout.data_dir);
        default("supervisor", &location.supervisor);
        if let Some(host_name) = input.args.get("node").and_then(Json::as_str) {
            let name = cluster.node_name(host_name).to_owned();
            input.args.insert("node".to_owned(), name.into());
        }
        if let Some(node) = &location.k3s {
            let node = serde_json::to_value(node).unwrap_or_default();
            input.args.insert("k3s".to_owned(), node);
        }
    }
}
