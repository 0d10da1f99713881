//! The template engine, which renders text, evaluates values and tests conditions.

use std::borrow::Cow;
use std::cell::RefCell;
use std::io;
use std::sync::Arc;

use k3sup_rs_core::yaml::{UNSAFE_KEY, VAULT_KEY};
use minijinja::syntax::SyntaxConfig;
use minijinja::value::{Value, ValueKind};
use minijinja::{AutoEscape, Environment, Error, UndefinedBehavior};
use serde_json::Value as Json;

use super::condition::is_truthy;
use super::error::{ErrorKind, TemplateError};
use super::file::{self, TemplateFile};
use super::header::{self, Syntax};
use super::json::{from_json, mapping, to_json};
use super::lenient::{NeededRewrites, double_backslashes, rewrite_lenient};
use super::scope::{RenderState, TemplateScope};
use super::syntax_compat::rewrite_jinja_syntax;
use super::trust::Trust;
use super::vars::Vars;
use super::{filters, interpolate, lookups, methods};

/// The maximum number of instructions for rendering one template.
const FUEL: u64 = 1_000_000;

/// The maximum output size of one rendering, in bytes.
pub const OUTPUT_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The value of `omit`. A key whose value evaluates to this string is dropped.
pub const OMIT: &str = "__omit_place_holder__7c1d1f6e";

/// A rendered text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RenderedText {
    /// The text.
    pub text: String,
    /// Whether a secret was read during rendering, so that the text may contain it.
    pub secret: bool,
}

/// An evaluated value.
#[derive(Clone, Debug, PartialEq)]
pub struct EvaluatedValue {
    /// The value, with the types that the expressions produced.
    pub value: Json,
    /// Whether a secret was read during evaluation, so that the value may contain it.
    pub secret: bool,
}

/// Renders templates. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Engine {
    env: Arc<Environment<'static>>,
}

impl Default for Engine {
    fn default() -> Self {
        Self::new()
    }
}

impl Engine {
    /// Creates an engine whose templates cannot include others.
    pub fn new() -> Self {
        Self { env: Arc::new(build_environment()) }
    }

    /// Creates an engine that loads included templates with `load`. The loader returns `None` for a
    /// missing template and an error message for an unreadable one. Names that could escape a
    /// directory never reach `load`.
    pub fn with_loader<F>(load: F) -> Self
    where
        F: Fn(&str) -> Result<Option<String>, String> + Send + Sync + 'static,
    {
        let mut env = build_environment();
        let syntax = env.syntax().clone();
        env.set_loader(move |name| {
            if !is_safe_name(name) {
                return Err(Error::new(
                    minijinja::ErrorKind::InvalidOperation,
                    format!("the template name {name:?} points outside the template directory"),
                ));
            }
            let source = load(name)
                .map_err(|message| Error::new(minijinja::ErrorKind::InvalidOperation, message))?;
            Ok(source.map(|text| rewrite_for_include(&text, &syntax)))
        });
        Self { env: Arc::new(env) }
    }

    /// Renders `text`, a whole file or a fragment. A first line `#jinja2: …` overrides the syntax.
    pub fn render(&self, text: &str, vars: &Vars) -> Result<RenderedText, TemplateError> {
        self.render_as(text, vars, Syntax::default())
    }

    /// Like [`Engine::render`], with a custom syntax.
    pub fn render_as(
        &self,
        text: &str,
        vars: &Vars,
        mut syntax: Syntax,
    ) -> Result<RenderedText, TemplateError> {
        let text = header::strip_header(text, &mut syntax)?;
        let mut scope = self.scope(vars);
        if !syntax.is_default() {
            let mut env = Environment::clone(&scope.env);
            env.set_syntax(syntax.config(scope.env.syntax())?);
            scope.env = Arc::new(env);
        }
        let mut text = render_text(&scope, text)?;
        if let Some(newline) = &syntax.newline {
            text = text.replace('\n', newline);
        }
        finish(&scope, RenderedText { text, secret: scope.state.is_secret() })
    }

    /// Renders a file of a playbook or role as Ansible does.
    pub fn render_file(
        &self,
        file: TemplateFile<'_>,
        vars: &Vars,
        syntax: Syntax,
    ) -> Result<RenderedText, TemplateError> {
        let scope = self.scope(vars);
        let text = file::render(scope.clone(), file, syntax)?;
        finish(&scope, RenderedText { text, secret: scope.state.is_secret() })
    }

    /// Evaluates the templates in `terms` and runs the lookup `name`, which yields the items of a
    /// `with_NAME` loop.
    pub fn lookup(
        &self,
        name: &str,
        terms: &Json,
        vars: &Vars,
    ) -> Result<EvaluatedValue, TemplateError> {
        self.lookup_with_trust(name, terms, vars).map(|(evaluated, _)| evaluated)
    }

    /// Like [`Engine::lookup`], but also returns whether the items are trusted.
    pub fn lookup_with_trust(
        &self,
        name: &str,
        terms: &Json,
        vars: &Vars,
    ) -> Result<(EvaluatedValue, Trust), TemplateError> {
        let scope = self.scope(vars);
        let items = scope.with_current("", || lookups::loop_items(&scope, name, terms))?;
        let evaluated =
            EvaluatedValue { value: Json::Array(items), secret: scope.state.is_secret() };
        finish(&scope, (evaluated, scope.state.trust()))
    }

    /// Evaluates every template string in `value`. A string that is a single expression (`{{ x }}`)
    /// keeps the type of its result, also inside lists and mappings. A key whose value becomes
    /// [`OMIT`] is dropped. Keys are not templated.
    pub fn evaluate(&self, value: &Json, vars: &Vars) -> Result<EvaluatedValue, TemplateError> {
        self.evaluate_with_trust(value, vars).map(|(evaluated, _)| evaluated)
    }

    /// Like [`Engine::evaluate`], but also returns whether the result is trusted. A caller that
    /// evaluates the result again, or stores it in a variable, must use this method.
    pub fn evaluate_with_trust(
        &self,
        value: &Json,
        vars: &Vars,
    ) -> Result<(EvaluatedValue, Trust), TemplateError> {
        let scope = self.scope(vars);
        let value = evaluate_json(&scope, value)?;
        Ok((evaluated(&scope, &value)?, scope.state.trust()))
    }

    /// Evaluates the expression that the template `text` produces, such as
    /// `hostvars['{{ name }}'].port`. Untrusted values appear in it only as literals.
    pub(crate) fn interpolated(
        &self,
        text: &str,
        vars: &Vars,
    ) -> Result<EvaluatedValue, TemplateError> {
        let scope = self.scope(vars);
        evaluated(&scope, &interpolate::evaluate(&scope, text)?)
    }

    /// Returns whether `expression` is true, as in `when:`. It is normally written without braces.
    /// If it has braces, untrusted values inside them appear only as literals.
    pub fn condition(&self, expression: &str, vars: &Vars) -> Result<bool, TemplateError> {
        let scope = self.scope(vars);
        // `{{ a }} > {{ b }}` also starts and ends like a single expression.
        let single = single_expression(expression.trim())
            .filter(|inner| scope.env.compile_expression(inner).is_ok());
        let value = match single {
            Some(inner) => evaluate_expression(&scope, inner)?,
            None if expression.contains("{{") || expression.contains("{%") => {
                interpolate::evaluate(&scope, expression)?
            }
            None => evaluate_expression(&scope, expression)?,
        };
        let truth = is_truthy(&value)?;
        finish(&scope, truth)
    }

    /// Checks the syntax of the template `text`, without evaluating it. Plain text is always valid.
    pub fn check_text(&self, text: &str) -> Result<(), TemplateError> {
        if !has_template(text) {
            return Ok(());
        }
        let check = |text: &str| self.env.template_from_str(text).map(drop);
        let checked = check(text)
            .or_else(|error| check(&rewrite_jinja_syntax(text, self.env.syntax()).ok_or(error)?));
        checked.map_err(|error| TemplateError::from_jinja(&error, false))
    }

    /// Checks the syntax of the condition `expression`, without evaluating it.
    pub fn check_condition(&self, expression: &str) -> Result<(), TemplateError> {
        if has_template(expression) {
            return self.check_text(expression);
        }
        let checked = self.env.compile_expression(expression).map(drop);
        checked.map_err(|error| TemplateError::from_jinja(&error, false))
    }

    fn scope(&self, vars: &Vars) -> TemplateScope {
        TemplateScope {
            env: Arc::clone(&self.env),
            vars: vars.clone(),
            state: Arc::new(RenderState::default()),
        }
    }
}

/// Rewrites `text` for inclusion. An included template cannot be retried on its own, so the lenient
/// rewrites are applied up front.
pub(super) fn rewrite_for_include(text: &str, syntax: &SyntaxConfig) -> String {
    let rewrites =
        NeededRewrites { mutation: true, passed_undefined: true, ..NeededRewrites::default() };
    let text = rewrite_jinja_syntax(text, syntax).unwrap_or_else(|| text.to_owned());
    rewrite_lenient(&text, false, rewrites, syntax).unwrap_or(text)
}

/// Returns whether `name` lexically stays inside its lookup directory. The caller must check
/// symbolic links.
pub fn is_safe_name(name: &str) -> bool {
    !name.is_empty()
        && !name.contains(['\\', '\0'])
        && name.split('/').all(|part| !part.is_empty() && part != "." && part != "..")
}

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

fn has_template(text: &str) -> bool {
    text.contains("{{") || text.contains("{%") || text.contains("{#")
}

/// Evaluates the templates in `json`. An undefined part is an error.
pub(super) fn evaluate_json(scope: &TemplateScope, json: &Json) -> Result<Value, TemplateError> {
    match json {
        Json::String(text) if has_template(text) => {
            let escaped = double_backslashes(text, scope.env.syntax());
            let text = escaped.as_deref().unwrap_or(text);
            match single_expression(text) {
                Some(inner) if scope.env.compile_expression(inner).is_ok() => {
                    let value = evaluate_expression(scope, inner)?;
                    let plain = to_json(&value).map_err(|error| scope.state.explain(&error))?;
                    Ok(match plain {
                        // As in Ansible, a string keeps its trailing newline. Other types drop it.
                        Json::String(plain) if text.ends_with('\n') && !plain.ends_with('\n') => {
                            Value::from(plain + "\n")
                        }
                        plain => from_json(&plain),
                    })
                }
                _ => retry_with_rewrites(scope, text, false, render_value),
            }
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

/// Returns the expression inside the braces if `text` is a single expression, ignoring a trailing
/// newline.
fn single_expression(text: &str) -> Option<&str> {
    let text = text.strip_suffix('\n').unwrap_or(text);
    let inner = text.strip_prefix("{{")?.strip_suffix("}}")?;
    let inner = inner.strip_prefix('-').unwrap_or(inner);
    Some(inner.strip_suffix('-').unwrap_or(inner).trim())
}

/// Evaluates `expression`. An undefined result is an error.
pub(super) fn evaluate_expression(
    scope: &TemplateScope,
    expression: &str,
) -> Result<Value, TemplateError> {
    let value = retry_with_rewrites(scope, expression, true, |scope, text| {
        evaluate_once(scope, text, Value::from_object(scope.clone()))
    })?;
    if value.kind() == ValueKind::Undefined {
        // Printing the value makes the engine report which part of the expression is undefined.
        render_text(scope, &format!("{{{{ {expression} }}}}"))?;
        return Err(TemplateError::new(
            ErrorKind::Undefined,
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
) -> Result<Value, TemplateError> {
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
/// the engine lacks, such as `%` formatting and mutable lists.
fn retry_with_rewrites<T>(
    scope: &TemplateScope,
    text: &str,
    is_expression: bool,
    operation: impl Fn(&TemplateScope, &str) -> Result<T, TemplateError>,
) -> Result<T, TemplateError> {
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
        let mentions = |phrase: &str| error.message.contains(phrase);
        let previous_rewrites = rewritten.map(|(rewrites, _)| rewrites);
        let mut rewrites = previous_rewrites.unwrap_or_default();
        rewrites.time_difference |= mentions("- operator");
        rewrites.mutation |= mentions(super::methods::IMMUTABLE_ERROR_MARKER);
        let is_undefined = error.kind == ErrorKind::Undefined;
        rewrites.passed_undefined |= is_undefined && previous_rewrites.is_some();
        let is_retryable = is_undefined || mentions("% operator");
        if previous_rewrites == Some(rewrites)
            || (!is_retryable && rewrites == NeededRewrites::default())
        {
            // A propagated undefined value has lost its name, so prefer the earlier error.
            return Err(undefined_error
                .filter(|_| is_undefined && !mentions("`"))
                .unwrap_or(error));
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
) -> Result<Value, TemplateError> {
    let expression = &*normalize_newlines(expression);
    let explain = |error: &Error| scope.state.explain(error);
    let compiled = scope.env.compile_expression(expression).map_err(|error| explain(&error))?;
    let value = scope
        .with_current(expression, || compiled.eval(context))
        .map_err(|error| explain(&error))?;
    scope.state.failure().map_or(Ok(value), Err)
}

pub(super) fn render_text(scope: &TemplateScope, text: &str) -> Result<String, TemplateError> {
    retry_with_rewrites(scope, text, false, render_once)
}

thread_local! {
    /// The first values that this thread's current template prints.
    static PRINTED_VALUES: RefCell<Vec<Value>> = const { RefCell::new(Vec::new()) };
}

/// Renders `text` to a value. If the output is a single value, it keeps its type:
/// `{% if a %}{{ list }}{% endif %}`.
fn render_value(scope: &TemplateScope, text: &str) -> Result<Value, TemplateError> {
    let outer = PRINTED_VALUES.take();
    let rendered = render_once(scope, strip_final_newline(text));
    let printed = PRINTED_VALUES.replace(outer);
    let rendered = restore_trailing_newlines(text, rendered?);
    if let [value] = printed.as_slice()
        && !matches!(value.kind(), ValueKind::String | ValueKind::None | ValueKind::Undefined)
        && value.to_string() == rendered.strip_suffix('\n').unwrap_or(&rendered)
    {
        let plain = to_json(value).map_err(|error| scope.state.explain(&error))?;
        return Ok(from_json(&plain));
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

fn render_once(scope: &TemplateScope, text: &str) -> Result<String, TemplateError> {
    let text = &*normalize_newlines(text);
    let explain = |error: &Error| scope.state.explain(error);
    let rewritten;
    let template = match scope.env.template_from_str(text) {
        Ok(template) => template,
        Err(error) => {
            rewritten =
                rewrite_jinja_syntax(text, scope.env.syntax()).ok_or_else(|| explain(&error))?;
            scope.env.template_from_str(&rewritten).map_err(|error| explain(&error))?
        }
    };
    let mut output = LimitedOutput(Vec::new());
    let context = Value::from_object(scope.clone());
    let result =
        scope.with_current(text, || template.render_captured_to(context, &mut output).map(drop));
    if let Err(error) = result {
        if output.is_full() {
            let message = format!("the output is longer than {OUTPUT_BYTES_MAX} bytes");
            return Err(TemplateError::new(ErrorKind::Other, message));
        }
        return Err(explain(&error));
    }
    String::from_utf8(output.0)
        .map_err(|_| TemplateError::new(ErrorKind::Other, "the output is not UTF-8"))
}

/// Converts `value` to JSON and records whether evaluating it read a secret.
fn evaluated(scope: &TemplateScope, value: &Value) -> Result<EvaluatedValue, TemplateError> {
    let value = to_json(value).map_err(|error| scope.state.explain(&error))?;
    finish(scope, EvaluatedValue { value, secret: scope.state.is_secret() })
}

/// Returns `result`, unless a failure occurred that the template tried to suppress.
fn finish<T>(scope: &TemplateScope, result: T) -> Result<T, TemplateError> {
    scope.state.failure().map_or(Ok(result), Err)
}

/// A writer that accepts at most [`OUTPUT_BYTES_MAX`] bytes.
struct LimitedOutput(Vec<u8>);

impl LimitedOutput {
    fn is_full(&self) -> bool {
        self.0.len() > OUTPUT_BYTES_MAX
    }
}

impl io::Write for LimitedOutput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let remaining = (OUTPUT_BYTES_MAX + 1).saturating_sub(self.0.len());
        let accepted = bytes.get(..remaining).unwrap_or(bytes);
        self.0.extend_from_slice(accepted);
        if self.is_full() { Err(io::ErrorKind::StorageFull.into()) } else { Ok(bytes.len()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn build_environment() -> Environment<'static> {
    let mut env = Environment::new();
    env.set_undefined_behavior(UndefinedBehavior::Strict);
    env.set_fuel(Some(FUEL));
    // By default the engine escapes by file name, so values in `x.yaml` would be rendered as JSON.
    env.set_auto_escape_callback(|_| AutoEscape::None);
    // Debug mode makes errors name the undefined value. The other data that it collects is never
    // printed.
    env.set_debug(true);
    let syntax = SyntaxConfig::builder().trim_blocks(true).keep_trailing_newline(true).build();
    if let Ok(syntax) = syntax {
        env.set_syntax(syntax);
    }
    env.set_unknown_method_callback(methods::call);
    // Ansible prints nothing for `None`.
    env.set_formatter(|out, state, value| {
        PRINTED_VALUES.with_borrow_mut(|printed| {
            if printed.len() < 2 && !value.is_none() {
                printed.push(value.clone());
            }
        });
        if value.is_none() {
            return Ok(());
        }
        // Ansible has no tuples either: they print as lists.
        let plain = matches!(value.kind(), ValueKind::Seq).then(|| to_json(value).ok()).flatten();
        let plain = plain.map(|plain| from_json(&plain));
        minijinja::escape_formatter(out, state, plain.as_ref().unwrap_or(value))
    });
    env.add_global("omit", OMIT);
    env.add_global("ansible_managed", "Ansible managed");
    filters::register(&mut env);
    env
}
