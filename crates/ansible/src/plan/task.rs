//! Turns a playbook task and the observed state of a host into a planned task.

use k3sup_rs_protocol::Change;
use k3sup_rs_template::{
    Engine, ErrorKind, EvaluatedValue, TemplateError, Trust, Vars, plain_text, unsafe_content,
};
use serde::Serialize;
use serde_json::{Map, Value as Json, json};

use super::describe::describe;
use super::keywords;
use super::restricted::{check_untrusted_name, is_restricted_variable};
use crate::modules::{Diff, ModuleInput, ModulePlan, ModuleSpec, Wait};
use crate::playbook::{SpannedText, Task, is_variable_name};

/// The argument in which the parser passes module defaults that can be merged only once
/// templates are evaluated: a list of mappings and templates, the strongest first.
pub(crate) const MODULE_DEFAULTS: &str = "_module_defaults";

/// One task (or one loop item) on one host, ready to be executed or displayed.
#[derive(Clone, Debug, Serialize)]
pub struct PlannedTask {
    /// The target host.
    pub host: String,
    /// The task's name.
    pub task: String,
    /// The module.
    pub module: &'static str,
    /// The loop item, as shown in the report.
    pub item: Option<String>,
    /// The descriptions of the changes, in order.
    pub actions: Vec<String>,
    /// The reasons for the changes.
    pub reasons: Vec<String>,
    /// The diffs of changed files.
    pub diffs: Vec<Diff>,
    /// The condition to wait for after the changes.
    pub wait: Option<Wait>,
    /// The module's full plan, including the changes to send to the host.
    #[serde(skip)]
    pub plan: ModulePlan,
}

impl PlannedTask {
    /// Wraps a module's plan for a host.
    pub fn new(
        host: &str,
        task: &str,
        module: &'static str,
        item: Option<String>,
        plan: ModulePlan,
    ) -> Self {
        Self {
            host: host.to_owned(),
            task: task.to_owned(),
            module,
            item,
            actions: plan.changes.iter().map(describe).collect(),
            reasons: plan.reasons.clone(),
            diffs: plan.diffs.clone(),
            wait: plan.wait.clone(),
            plan,
        }
    }

    /// Returns whether anything would change.
    pub fn changes(&self) -> bool {
        !self.plan.changes.is_empty()
    }

    /// Returns whether the task is reported as changed once its changes are applied. As in Ansible,
    /// a daemon reload does not count, because it runs whenever it is requested.
    pub fn is_reported_as_changed(&self) -> bool {
        self.plan.changed.unwrap_or_else(|| !self.plan.changes.iter().all(Change::is_routine))
    }
}

/// Renders all arguments of `task`, including those that a template supplies as a mapping
/// (`more_args`). Fails if any of them cannot be rendered.
pub fn prepare_task(
    engine: &Engine,
    task: &Task,
    environment: &[Json],
    vars: &Vars,
) -> Result<ModuleInput, TemplateError> {
    let mut args = keywords::merge_arguments(engine, &task.args, task.more_args.as_ref(), vars)?;
    args.shift_remove(MODULE_DEFAULTS);
    for layer in task.args.get(MODULE_DEFAULTS).and_then(Json::as_array).into_iter().flatten() {
        let to_template =
            |text: &str| SpannedText { text: text.to_owned(), mark: task.mark.clone() };
        let (mapping, template) = (layer.as_object().cloned(), layer.as_str().map(to_template));
        let mapping = mapping.unwrap_or_default();
        for (name, value) in keywords::merge_arguments(engine, &mapping, template.as_ref(), vars)? {
            args.entry(name).or_insert(value);
        }
    }
    for (name, value) in &args {
        if !task.args.contains_key(name) && unsafe_content(value).is_some() {
            check_untrusted_name(task.module, name)?;
        }
    }
    prepare(engine, task.module, &args, environment, vars, false)
}

/// Renders `name`, which a keyword gives to a variable. Returns `None` if it is omitted.
pub fn variable_name(
    engine: &Engine,
    name: &str,
    vars: &Vars,
) -> Result<Option<String>, TemplateError> {
    if is_variable_name(name) {
        return Ok(Some(name.to_owned()));
    }
    let (rendered, trust) = engine.evaluate_with_trust(&name.into(), vars)?;
    let rendered = plain_text(&rendered.value);
    if rendered == k3sup_rs_template::OMIT {
        return Ok(None);
    }
    if !is_variable_name(&rendered)
        || (trust == Trust::Untrusted && is_restricted_variable(&rendered))
    {
        return Err(invalid(format!("`{name}` does not evaluate to a valid variable name")));
    }
    Ok(Some(rendered))
}

fn invalid(message: impl Into<String>) -> TemplateError {
    TemplateError { kind: ErrorKind::Other, line: None, message: message.into() }
}

/// Renders a module's arguments. With `partial`, arguments that cannot be rendered yet are omitted,
/// which is enough to determine the reads.
pub fn prepare(
    engine: &Engine,
    spec: &ModuleSpec,
    args: &Map<String, Json>,
    environment: &[Json],
    vars: &Vars,
    partial: bool,
) -> Result<ModuleInput, TemplateError> {
    let mut input = ModuleInput::default();
    for (key, value) in args {
        let name = argument_name(engine, spec, key, vars);
        let rendered = if name.as_deref().is_ok_and(|name| spec.expressions.contains(&name)) {
            evaluate_expressions(engine, spec, value, vars)
                .map(|results| (results, Trust::Untrusted))
        } else {
            engine.evaluate_with_trust(value, vars)
        };
        match rendered.and_then(|(evaluated, trust)| Ok((name?, evaluated, trust))) {
            Ok((_, evaluated, _)) if evaluated.value == k3sup_rs_template::OMIT => {}
            Ok((name, EvaluatedValue { value, secret }, trust)) => {
                if secret {
                    input.secrets.insert(name.clone());
                }
                // Two keys may render to the same name. The trust follows the value that is kept.
                match trust {
                    Trust::Trusted => input.trusted.insert(name.clone()),
                    Trust::Untrusted => input.trusted.remove(&name),
                };
                input.args.insert(name, value);
            }
            Err(_) if partial => {}
            Err(error) => {
                return Err(TemplateError {
                    message: format!("argument `{key}`: {error}"),
                    ..error
                });
            }
        }
    }
    for layer in environment {
        let added = engine.evaluate(layer, vars).and_then(|EvaluatedValue { value, secret }| {
            if secret {
                input.secrets.insert("environment".to_owned());
            }
            add_environment(&mut input.environment, value)
        });
        if !partial {
            added?;
        }
    }
    Ok(input)
}

/// Adds the variables of an evaluated `environment` keyword. They override earlier ones.
fn add_environment(
    environment: &mut Vec<(String, String)>,
    value: Json,
) -> Result<(), TemplateError> {
    match value {
        Json::Object(map) => {
            environment.retain(|(name, _)| !map.contains_key(name));
            environment.extend(map.into_iter().map(|(name, value)| (name, plain_text(&value))));
            Ok(())
        }
        Json::Array(items) => {
            items.into_iter().try_for_each(|item| add_environment(environment, item))
        }
        Json::Null => Ok(()),
        Json::String(text) if text.is_empty() || text == k3sup_rs_template::OMIT => Ok(()),
        _ => Err(invalid("`environment` must evaluate to a mapping")),
    }
}

/// Returns the name of the argument `key`. It may be a template:
/// `"port_{{ item }}": 80`.
fn argument_name(
    engine: &Engine,
    spec: &ModuleSpec,
    key: &str,
    vars: &Vars,
) -> Result<String, TemplateError> {
    if !key.contains("{{") {
        return Ok(key.to_owned());
    }
    let (name, trust) = engine.evaluate_with_trust(&key.into(), vars)?;
    let name = plain_text(&name.value);
    if trust == Trust::Untrusted {
        if spec.name != "set_fact" {
            let message = "the name comes from untrusted data, such as a host's output; write it \
                           in the task";
            return Err(invalid(message));
        }
        check_untrusted_name(spec, &name)?;
    }
    Ok(name)
}

/// Evaluates expression arguments to a list of `{expression, truth}`, or `{expression, value}` for
/// modules that need the value.
fn evaluate_expressions(
    engine: &Engine,
    spec: &ModuleSpec,
    value: &Json,
    vars: &Vars,
) -> Result<EvaluatedValue, TemplateError> {
    // One template may supply all conditions.
    let is_template = spec.name != "debug" && value.as_str().is_some_and(|it| it.starts_with("{{"));
    let supplied = is_template.then(|| engine.evaluate_with_trust(value, vars).ok()).flatten();
    let value = match &supplied {
        Some((list, Trust::Trusted)) if list.value.is_array() => &list.value,
        _ => value,
    };
    let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    let text_of = |item: &Json| item.as_str().map_or_else(|| item.to_string(), str::to_owned);
    let mut secret = false;
    let mut results: Vec<Json> = Vec::new();
    for item in items {
        let text = text_of(item);
        results.push(match (unsafe_content(item), spec.name) {
            (Some(data), "debug") => json!({ "expression": "var", "value": data }),
            (None, "debug") => {
                let evaluated = evaluate_debug_var(engine, &text, vars)?;
                secret |= evaluated.secret;
                json!({ "expression": text, "value": evaluated.value })
            }
            (Some(data), _) => json!({ "expression": text_of(data), "truth": all_true(data)? }),
            (None, _) => json!({ "expression": text, "truth": engine.condition(&text, vars)? }),
        });
        // Later conditions may be valid only if this one holds.
        if results.last().and_then(|it| it.get("truth")) == Some(&Json::Bool(false)) {
            break;
        }
    }
    Ok(EvaluatedValue { value: Json::Array(results), secret })
}

/// Returns whether untrusted `data` used as conditions is true. Only booleans are accepted, since
/// they need no evaluation.
fn all_true(data: &Json) -> Result<bool, TemplateError> {
    match data {
        Json::Bool(truth) => Ok(*truth),
        Json::Array(items) => items.iter().try_fold(true, |all, item| Ok(all_true(item)? && all)),
        _ => Err(TemplateError {
            kind: ErrorKind::Other,
            line: None,
            message: "the value is untrusted data, such as a host's output, which is never \
                     evaluated as an expression; write the condition in the task"
                .to_owned(),
        }),
    }
}

/// Evaluates an expression. As in Ansible, an undefined variable yields a placeholder message.
fn evaluate_debug_var(
    engine: &Engine,
    text: &str,
    vars: &Vars,
) -> Result<EvaluatedValue, TemplateError> {
    if text.contains("{{") {
        // A trusted string that names a variable resolves to that variable. Anything else is shown
        // unchanged.
        let is_name =
            |name: &str| name.chars().all(|c| c.is_alphanumeric() || "_.[]'\"".contains(c));
        let (rendered, trust) = engine.evaluate_with_trust(&text.into(), vars)?;
        let name = rendered.value.as_str().filter(|name| is_name(name) && !rendered.secret);
        let variable_value = name.and_then(|name| match trust {
            Trust::Trusted => evaluate_debug_var(engine, name, vars).ok(),
            Trust::Untrusted => engine.interpolated(text, vars).ok(),
        });
        return Ok(variable_value.unwrap_or(rendered));
    }
    let evaluated = engine.evaluate(&Json::String(format!("{{{{ {text} }}}}")), vars);
    match evaluated {
        Err(error) if error.kind == ErrorKind::Undefined => {
            let value = format!("<< error 1 - '{text}' is undefined >>").into();
            Ok(EvaluatedValue { value, secret: false })
        }
        other => other,
    }
}

/// Evaluates `conditions` and returns the first that is false, if any.
pub fn conditions<'a>(
    engine: &Engine,
    conditions: &'a [SpannedText],
    vars: &Vars,
) -> Result<Option<&'a SpannedText>, TemplateError> {
    for condition in conditions {
        let holds = engine.condition(&condition.text, vars).map_err(|error| TemplateError {
            message: format!("{}: `{}`: {error}", condition.mark, condition.text),
            ..error
        })?;
        if !holds {
            return Ok(Some(condition));
        }
    }
    Ok(None)
}
