//! Evaluates expressions, texts and JSON values in a scope.

use std::borrow::Cow;
use std::sync::Arc;

use k3sup_rs_core::yaml::{UNSAFE_KEY, VAULT_KEY};
use minijinja::Error;
use minijinja::value::{Value, ValueKind};
use serde_json::Value as Json;

use super::decrypted::conceal;
use super::engine::OMIT;
use super::environment::{LimitedOutput, PRINTED_VALUES};
use super::error::{Cause, ErrorKind, RenderError};
use super::filters::{self, is_time};
use super::guards::{guard_expression, guard_template};
use super::header::{HEADER, Overrides, Syntax};
use super::json::{from_json, mapping, to_json_with_size};
use super::lenient::{NeededRewrites, double_backslashes, rewrite_lenient};
use super::limits::{self, OUTPUT_BYTES_MAX};
use super::missing_else::is_missing_else;
use super::python::printed_text;
use super::scope::TemplateScope;
use super::syntax_compat::with_ascii_spaces;

/// Returns whether `json` contains a string to render or a tagged value.
pub(super) fn is_template(json: &Json) -> bool {
    match json {
        Json::String(text) => has_template(text),
        Json::Array(items) => items.iter().any(is_template),
        Json::Object(map) => as_tagged_value(map).is_some() || map.values().any(is_template),
        _ => false,
    }
}

/// A value with a YAML tag.
enum TaggedValue<'a> {
    /// `!vault`: the encrypted text.
    Vault(&'a str),
    /// `!unsafe`: the value is never treated as a template.
    Unsafe(&'a Json),
}

fn as_tagged_value(map: &serde_json::Map<String, Json>) -> Option<TaggedValue<'_>> {
    let (key, value) = map.iter().next().filter(|_| map.len() == 1)?;
    match key.as_str() {
        VAULT_KEY => value.as_str().map(TaggedValue::Vault),
        UNSAFE_KEY => Some(TaggedValue::Unsafe(value)),
        _ => None,
    }
}

pub(super) fn has_template(text: &str) -> bool {
    text.contains("{{") || text.contains("{%") || text.contains("{#") || text.starts_with(HEADER)
}

/// Evaluates the templates in `json`. An undefined part is an error.
pub(super) fn evaluate_json(scope: &TemplateScope, json: &Json) -> Result<Value, RenderError> {
    match json {
        Json::String(text) if has_template(text) => {
            conceal(scope, text, evaluate_text(scope, text))
        }
        Json::Array(items) => {
            let mut escaped = Vec::with_capacity(items.len());
            for item in items {
                let item = evaluate_json(scope, item)?;
                if item.as_str() != Some(OMIT) {
                    escaped.push(item);
                }
            }
            Ok(Value::from(escaped))
        }
        Json::Object(map) => {
            match as_tagged_value(map) {
                Some(TaggedValue::Unsafe(value)) => {
                    scope.state.mark_untrusted();
                    return Ok(from_json(value));
                }
                Some(TaggedValue::Vault(encrypted)) => {
                    return evaluate_json(scope, &Json::String(scope.open_vault(encrypted)?));
                }
                None => {}
            }
            let mut pairs = Vec::with_capacity(map.len());
            for (key, item) in map {
                let item = evaluate_json(scope, item)?;
                if item.as_str() != Some(OMIT) {
                    pairs.push((key.as_str(), item));
                }
            }
            Ok(mapping(pairs))
        }
        _ => Ok(from_json(json)),
    }
}

/// Evaluates a string of a playbook or inventory.
fn evaluate_text(scope: &TemplateScope, text: &str) -> Result<Value, RenderError> {
    if text.starts_with(HEADER) {
        let (overrides, body) = Overrides::from_header(text, Syntax::default())?;
        let scope = overrides.apply(scope.clone())?;
        let body = &*with_ascii_spaces(body, false, scope.env.syntax());
        let escaped = double_backslashes(body, scope.env.syntax());
        return overrides.render(&scope, escaped.as_deref().unwrap_or(body)).map(Value::from);
    }
    let text = &*with_ascii_spaces(text, false, scope.env.syntax());
    let escaped = double_backslashes(text, scope.env.syntax());
    let text = escaped.as_deref().unwrap_or(text);
    let Some(value) = evaluate_single_expression(scope, text) else {
        return retry_with_rewrites(scope, text, false, render_value);
    };
    let value = value?;
    let value = if value.kind() == ValueKind::Seq {
        plain_list(scope, &value)?
    } else {
        plain_value(scope, &value)?
    };
    Ok(match value.as_str() {
        // As in Ansible, a string keeps its trailing newline. Other types drop it.
        Some(plain) if text.ends_with('\n') && !plain.ends_with('\n') => {
            Value::from(format!("{plain}\n"))
        }
        _ => value,
    })
}

/// Like [`plain_value`], for a list whose items may come from an `if` without `else`.
fn plain_list(scope: &TemplateScope, list: &Value) -> Result<Value, RenderError> {
    let items = || list.try_iter().into_iter().flatten();
    match plain_value(scope, list) {
        Err(error)
            if error.kind == ErrorKind::Undefined && items().any(|it| is_missing_else(&it)) =>
        {
            items().map(|item| plain_value(scope, &item)).collect()
        }
        result => result,
    }
}

/// Copies the result of a template into plain data, and counts it towards the render's total.
fn plain_value(scope: &TemplateScope, value: &Value) -> Result<Value, RenderError> {
    if is_time(value) || is_missing_else(value) {
        return Ok(value.clone());
    }
    let copy = to_json_with_size(value).and_then(|(json, size)| {
        limits::check_total(scope.state.add_bytes(size.bytes()))?;
        Ok(from_json(&json))
    });
    copy.map_err(|error| scope.state.explain(&error))
}

/// Evaluates `text` if it is a single expression in braces, ignoring a trailing newline.
pub(super) fn evaluate_single_expression(
    scope: &TemplateScope,
    text: &str,
) -> Option<Result<Value, RenderError>> {
    let text = text.trim_suffix('\n');
    let inner = text.strip_circumfix("{{", "}}")?;
    let inner = inner.trim_prefix('-');
    match evaluate_expression(scope, inner.trim_suffix('-').trim()) {
        // `{{ a }} > {{ b }}` also starts and ends like a single expression.
        Err(error) if error.kind == ErrorKind::Syntax && scope.state.failure().is_none() => None,
        result => Some(result),
    }
}

/// Evaluates `expression`. An undefined result is an error, except that of an `if` without `else`.
pub(super) fn evaluate_expression(
    scope: &TemplateScope,
    expression: &str,
) -> Result<Value, RenderError> {
    let value = retry_with_rewrites(scope, expression, true, |scope, text| {
        evaluate_once(scope, text, Value::from_object(scope.clone()))
    })?;
    if is_missing_else(&value) {
        let reason = format!("`{expression}` is undefined: an inline `if` has no `else`");
        scope.state.add_undefined_cause(RenderError::undefined(Some(expression), reason));
    } else if value.is_undefined() {
        // Printing the value makes the engine report which part of the expression is undefined.
        render_text(scope, &format!("{{{{ {expression} }}}}"))?;
        return Err(RenderError::undefined(
            Some(expression),
            format!("`{expression}` is undefined"),
        ));
    }
    Ok(value)
}

/// Evaluates `expression` with `names` overriding the variables of `scope`. Returns undefined if
/// any part of it is undefined.
pub(super) fn evaluate_or_undefined(
    scope: &TemplateScope,
    expression: &str,
    names: &Value,
) -> Result<Value, RenderError> {
    let result = retry_with_rewrites(scope, expression, true, |scope, text| {
        evaluate_once(scope, text, scope.with_names(names))
    });
    match result {
        Err(error) if error.kind == ErrorKind::Undefined && scope.state.failure().is_none() => {
            Ok(Value::UNDEFINED)
        }
        result => result,
    }
}

/// Runs `operation` on `text`, which is a bare expression if `is_expression` is set and a whole
/// template otherwise. If it fails because a project plugin is not loaded or a lenient rewrite is
/// needed, retries with the plugin or the rewrite. A lenient rewrite emulates Python behaviour that
/// the engine lacks, such as mutable lists.
fn retry_with_rewrites<T>(
    scope: &TemplateScope,
    text: &str,
    is_expression: bool,
    operation: impl Fn(&TemplateScope, &str) -> Result<T, RenderError>,
) -> Result<T, RenderError> {
    let text = &*with_ascii_spaces(text, is_expression, scope.env.syntax());
    let mut scope = Cow::Borrowed(scope);
    let mut undefined_error = None;
    let mut rewritten: Option<(NeededRewrites, String)> = None;
    loop {
        let error = match operation(&scope, rewritten.as_ref().map_or(text, |(_, text)| text)) {
            Err(error) if scope.state.failure().is_none() => error,
            result => return result,
        };
        if let Some(env) = filters::with_missing_plugin(&scope, &error) {
            scope.to_mut().env = Arc::new(env);
            continue;
        }
        let previous_rewrites = rewritten.map(|(rewrites, _)| rewrites);
        let mut rewrites = previous_rewrites.unwrap_or_default();
        rewrites.mutation |= matches!(error.cause, Some(Cause::Mutation));
        let is_undefined = error.kind == ErrorKind::Undefined;
        rewrites.passed_undefined |= is_undefined && previous_rewrites.is_some();
        if previous_rewrites == Some(rewrites)
            || (!is_undefined && rewrites == NeededRewrites::default())
        {
            // A propagated undefined value has lost its name, so prefer the earlier error.
            let is_unnamed = error
                .undefined_value()
                .is_some_and(|value| value.names.is_empty() && value.variable.is_none());
            return Err(undefined_error.filter(|_| is_undefined && is_unnamed).unwrap_or(error));
        }
        let new_text =
            rewrite_lenient(text, is_expression, rewrites, scope.env.syntax()).or_else(|| {
                rewrites.passed_undefined = is_undefined;
                rewrite_lenient(text, is_expression, rewrites, scope.env.syntax())
            });
        let Some(new_text) = new_text else { return Err(error) };
        undefined_error = is_undefined.then_some(error);
        rewritten = Some((rewrites, new_text));
        scope.state.clear_undefined_causes();
    }
}

/// Normalizes the line endings of `text` as Jinja does.
pub(super) fn normalize_newlines(text: &str) -> Cow<'_, str> {
    if text.contains('\r') {
        text.replace("\r\n", "\n").replace('\r', "\n").into()
    } else {
        text.into()
    }
}

fn evaluate_once(
    scope: &TemplateScope,
    expression: &str,
    context: Value,
) -> Result<Value, RenderError> {
    let expression = &*normalize_newlines(expression);
    let explain = |error: &Error| scope.state.explain(error);
    let guarded = guard_expression(expression).map_err(|error| explain(&error))?;
    let compiled = scope.env.compile_expression(&guarded).map_err(|error| explain(&error))?;
    let value = scope
        .with_current(expression, || compiled.eval(context))
        .map_err(|error| explain(&error))?;
    scope.state.failure().map_or(Ok(value), Err)
}

pub(super) fn render_text(scope: &TemplateScope, text: &str) -> Result<String, RenderError> {
    retry_with_rewrites(scope, text, false, render_once)
}

/// Renders `text` to a value. If the output is a single value, it keeps its type:
/// `{% if a %}{{ list }}{% endif %}`.
fn render_value(scope: &TemplateScope, text: &str) -> Result<Value, RenderError> {
    let outer = PRINTED_VALUES.take();
    let rendered = render_once(scope, strip_final_newline(text));
    let printed = PRINTED_VALUES.replace(outer);
    let rendered = restore_trailing_newlines(text, rendered?);
    if let [value] = printed.as_slice()
        && !matches!(value.kind(), ValueKind::String | ValueKind::None | ValueKind::Undefined)
        && printed_text(value).is_ok_and(|text| text == rendered.trim_suffix('\n'))
    {
        return plain_value(scope, value);
    }
    Ok(Value::from(rendered))
}

/// Strips the final newline of `text`, as Jinja does for Ansible. [`restore_trailing_newlines`] restores it after
/// rendering.
pub fn strip_final_newline(text: &str) -> &str {
    text.strip_suffix("\r\n").or(text.strip_suffix('\n')).unwrap_or(text)
}

/// Restores the trailing newlines of `text` that rendering removed, as Ansible does.
pub fn restore_trailing_newlines(text: &str, mut rendered: String) -> String {
    let count_newlines = |text: &str| text.len() - text.trim_end_matches('\n').len();
    let missing = count_newlines(text).saturating_sub(count_newlines(&rendered));
    rendered.extend(std::iter::repeat_n('\n', missing));
    rendered
}

fn render_once(scope: &TemplateScope, text: &str) -> Result<String, RenderError> {
    let text = &*normalize_newlines(text);
    let explain = |error: &Error| scope.state.explain(error);
    let syntax = scope.env.syntax();
    let guarded = guard_template(text, syntax, false).map_err(|error| explain(&error))?;
    let template = scope.env.template_from_str(&guarded).map_err(|error| explain(&error))?;
    let mut output = LimitedOutput::default();
    let context = Value::from_object(scope.clone());
    let result =
        scope.with_current(text, || template.render_captured_to(context, &mut output).map(drop));
    if let Err(error) = result {
        if output.is_full() {
            let message = format!("the output is longer than {OUTPUT_BYTES_MAX} bytes");
            return Err(RenderError::new(ErrorKind::Other, message));
        }
        return Err(explain(&error));
    }
    String::from_utf8(output.0)
        .map_err(|_| RenderError::new(ErrorKind::Other, "the output is not UTF-8"))
}
