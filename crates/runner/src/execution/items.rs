//! Expands a loop into items, each with its variables and its label in the report.

use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_ansible::playbook::{Loop, VarLayer};
use k3sup_rs_ansible::template::{EvaluatedValue, TemplateError, Trust, Var, Vars};
use k3sup_rs_core::secret::MASK;
use serde_json::{Map, Value as Json, json};

use super::job::ItemOutcome;
use crate::context::RunContext;

/// One iteration of a loop. A task without a loop has a single iteration that sets no variables.
#[derive(Clone, Debug, Default)]
pub(crate) struct LoopIteration {
    /// The variables of this iteration.
    pub(crate) vars: VarLayer,
    /// The fields that this iteration adds to its result.
    pub(crate) result_fields: Map<String, Json>,
    /// The item as it is displayed if there is no label.
    pub(crate) display_text: String,
}

/// Returns the iterations of `step`.
pub(crate) fn loop_iterations(
    context: &RunContext<'_>,
    step: &TaskStep,
    vars: &Vars,
) -> Result<Vec<LoopIteration>, Box<ItemOutcome>> {
    let Some(control) = &step.task.loop_ else { return Ok(vec![LoopIteration::default()]) };
    let to_outcome = |error| Box::new(ItemOutcome::from_template_error(&error, &step.task.mark));
    let (EvaluatedValue { value, secret }, trust) =
        evaluate_loop_items(context, control, step.task.module.name, vars).map_err(to_outcome)?;
    let Json::Array(items) = value else {
        return Err(Box::new(ItemOutcome::failed("the value of `loop` is not a list")));
    };
    let count = items.len();
    let to_iteration = |(index, item): (usize, &Json)| {
        let display_text = match item {
            _ if secret => MASK.to_owned(),
            Json::String(text) => text.clone(),
            other => other.to_string(),
        };
        let mut result_fields = Map::from_iter([
            (control.variable.clone(), item.clone()),
            ("ansible_loop_var".to_owned(), control.variable.as_str().into()),
        ]);
        if let Some(name) = &control.index_variable {
            result_fields.insert(name.clone(), index.into());
            result_fields.insert("ansible_index_var".to_owned(), name.as_str().into());
        }
        if control.extended {
            result_fields.insert("ansible_loop".to_owned(), loop_position(&items, index, count));
        }
        let var = |(name, value): (&String, &Json)| {
            (name.clone(), Var::derived(value.clone(), secret && *name == control.variable, trust))
        };
        LoopIteration { vars: result_fields.iter().map(var).collect(), result_fields, display_text }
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

/// Builds `ansible_loop`, which describes an item's position in the list.
fn loop_position(items: &[Json], index: usize, count: usize) -> Json {
    let mut position = json!({
        "index": index + 1,
        "index0": index,
        "first": index == 0,
        "last": index + 1 == count,
        "length": count,
        "revindex": count - index,
        "revindex0": count - index - 1,
        "allitems": items,
    });
    if let Some(map) = position.as_object_mut() {
        let mut neighbour = |name: &str, item: Option<&Json>| {
            map.extend(item.map(|item| (name.to_owned(), item.clone())));
        };
        neighbour("nextitem", items.get(index + 1));
        neighbour("previtem", index.checked_sub(1).and_then(|before| items.get(before)));
    }
    position
}
