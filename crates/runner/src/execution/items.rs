//! Expands a loop into items, each with its variables and its label in the report.

use std::time::Duration;

use k3sup_rs_ansible::plan::keywords::{eval_keyword, eval_seconds};
use k3sup_rs_ansible::plan::{conditions, variable_name};
use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_ansible::playbook::{Loop, Setting, VarLayer};
use k3sup_rs_core::secret::MASK;
use k3sup_rs_template::{Engine, EvaluatedValue, TemplateError, Trust, Var, Vars};
use serde_json::{Map, Value as Json, json};

use super::job::{ItemOutcome, ItemStage, Job};
use super::result_conditions::{result_vars, vars_with_result};
use crate::context::RunContext;

/// One iteration of a loop. A task without a loop has a single iteration that sets no variables.
#[derive(Clone, Debug, Default)]
pub struct LoopIteration {
    /// The variables of this iteration.
    pub vars: VarLayer,
    /// The fields that this iteration adds to its result.
    pub(crate) result_fields: Map<String, Json>,
    /// The item as it is displayed if there is no label.
    pub(crate) display_text: String,
    /// Whether the item contains a secret.
    pub is_secret: bool,
    /// The time to wait before this iteration.
    pause: Duration,
}

/// A host's position in the loop of a task.
pub(crate) struct LoopCursor {
    /// The index of the host.
    pub(crate) owner: usize,
    /// The facts and the registered result of the finished items, which later items see.
    pub(crate) earlier_results: VarLayer,
    /// The remaining iterations with their indexes, last first.
    remaining: Vec<(usize, LoopIteration)>,
}

impl LoopCursor {
    pub(crate) fn new(owner: usize, iterations: Vec<LoopIteration>) -> Self {
        let remaining = iterations.into_iter().enumerate().rev().collect();
        Self { owner, earlier_results: VarLayer::new(), remaining }
    }

    /// Returns the time to wait before the next iteration, or `None` if the loop has ended.
    pub(crate) fn next_pause(&self) -> Option<Duration> {
        self.remaining.last().map(|(_, iteration)| iteration.pause)
    }

    pub(crate) fn next_iteration(&mut self) -> Option<(usize, LoopIteration)> {
        self.remaining.pop()
    }

    /// Moves past the item of `job`: keeps its results, and applies `break_when`.
    pub(crate) fn advance(&mut self, context: &RunContext<'_>, step: &TaskStep, job: &mut Job) {
        let (Some(control), Some(item)) = (&step.task.loop_, job.items.last_mut()) else { return };
        let outcome = match &item.stage {
            ItemStage::Ended(outcome) => Some(&**outcome),
            _ => None,
        };
        self.earlier_results.extend(outcome.into_iter().flat_map(|it| result_vars(step, it)));
        if job.connection_error.is_some() {
            self.remaining.clear();
        } else if !control.break_when.is_empty() {
            let vars = outcome
                .map_or_else(|| item.vars.clone(), |it| vars_with_result(step, &item.vars, it));
            match conditions(&context.engine, &control.break_when, &vars) {
                Ok(Some(_)) => return,
                Ok(None) => {}
                Err(error) => {
                    let mut outcome = outcome.cloned().unwrap_or_default();
                    outcome.record_template_error(&error);
                    item.stage = ItemStage::Ended(Box::new(outcome));
                }
            }
            self.remaining.clear();
        }
    }
}

/// The evaluated keywords of `loop_control`.
struct LoopControl {
    variable: String,
    index_variable: Option<String>,
    is_extended: bool,
    has_all_items: bool,
    pause: Duration,
}

impl LoopControl {
    fn evaluate(engine: &Engine, control: &Loop, vars: &Vars) -> Result<Self, TemplateError> {
        let index_variable = control.index_variable.as_deref();
        let index_variable = index_variable.map(|name| variable_name(engine, name, vars));
        let flag = |setting: &Option<Setting<bool>>, default| {
            eval_keyword(engine, setting.as_ref(), default, vars)
        };
        Ok(Self {
            variable: variable_name(engine, &control.variable, vars)?
                .unwrap_or_else(|| "item".to_owned()),
            index_variable: index_variable.transpose()?.flatten(),
            is_extended: control.extended && flag(&control.extended_if, false)?,
            has_all_items: flag(&control.extended_allitems, true)?,
            pause: eval_seconds(engine, control.pause.as_ref(), Duration::ZERO, vars)?,
        })
    }

    /// Returns the variables that describe the item at `index` of `items`.
    fn fields(&self, items: &[Json], index: usize, item: &Json) -> Map<String, Json> {
        let mut fields = Map::from_iter([
            (self.variable.clone(), item.clone()),
            ("ansible_loop_var".to_owned(), self.variable.as_str().into()),
        ]);
        if let Some(name) = &self.index_variable {
            fields.insert(name.clone(), index.into());
            fields.insert("ansible_index_var".to_owned(), name.as_str().into());
        }
        if self.is_extended {
            fields.insert("ansible_loop".to_owned(), self.position(items, index));
        }
        fields
    }

    /// Builds `ansible_loop`, which describes an item's position in the list.
    fn position(&self, items: &[Json], index: usize) -> Json {
        let count = items.len();
        let mut position = json!({
            "index": index + 1,
            "index0": index,
            "first": index == 0,
            "last": index + 1 == count,
            "length": count,
            "revindex": count - index,
            "revindex0": count - index - 1,
        });
        if let Some(map) = position.as_object_mut() {
            let mut add = |name: &str, value: Option<Json>| {
                map.extend(value.map(|value| (name.to_owned(), value)));
            };
            add("allitems", self.has_all_items.then(|| items.into()));
            add("nextitem", items.get(index + 1).cloned());
            add("previtem", index.checked_sub(1).and_then(|before| items.get(before)).cloned());
        }
        position
    }
}

/// Returns the iterations of `step`.
pub fn loop_iterations(
    context: &RunContext<'_>,
    step: &TaskStep,
    vars: &Vars,
) -> Result<Vec<LoopIteration>, Box<ItemOutcome>> {
    let Some(control) = &step.task.loop_ else { return Ok(vec![LoopIteration::default()]) };
    let mark = &step.task.mark;
    let to_outcome = |error| Box::new(ItemOutcome::from_template_error(&error, mark));
    let (EvaluatedValue { value, secret }, trust) =
        evaluate_loop_items(context, control, step.task.module.name, vars).map_err(to_outcome)?;
    let Json::Array(items) = value else {
        let reason = format!("{mark}: The `loop` value must resolve to a 'list'");
        return Err(Box::new(ItemOutcome::failed(reason)));
    };
    let control = LoopControl::evaluate(&context.engine, control, vars).map_err(to_outcome)?;
    let to_iteration = |(index, item): (usize, &Json)| {
        let display_text = match item {
            _ if secret => MASK.to_owned(),
            Json::String(text) => text.clone(),
            other => other.to_string(),
        };
        let result_fields = control.fields(&items, index, item);
        let var = |(name, value): (&String, &Json)| {
            (name.clone(), Var::derived(value.clone(), secret && *name == control.variable, trust))
        };
        LoopIteration {
            vars: result_fields.iter().map(var).collect(),
            result_fields,
            display_text,
            is_secret: secret,
            pause: if index == 0 { Duration::ZERO } else { control.pause },
        }
    };
    Ok(items.iter().enumerate().map(to_iteration).collect())
}

/// Evaluates the loop's list: a `with_…` lookup applied to its terms, or `loop` as it is.
fn evaluate_loop_items(
    context: &RunContext<'_>,
    control: &Loop,
    module: &str,
    vars: &Vars,
) -> Result<(EvaluatedValue, Trust), TemplateError> {
    let engine = &context.engine;
    match control.with.as_deref() {
        None => engine.evaluate_with_trust(&control.items, vars),
        Some(name) => engine.loop_items(name, &control.items, module, vars),
    }
}

/// Returns the text that stands for `iteration` in the report.
pub(crate) fn render_label(
    engine: &Engine,
    control: &Loop,
    iteration: &LoopIteration,
    vars: &Vars,
) -> Result<String, TemplateError> {
    let Some(label) = &control.label else { return Ok(iteration.display_text.clone()) };
    let rendered = engine.render(&label.text, vars)?;
    Ok(if rendered.secret { MASK.to_owned() } else { rendered.text })
}
