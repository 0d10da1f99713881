//! The template engine, which renders text, evaluates values and tests conditions.

use std::sync::Arc;

use minijinja::syntax::SyntaxConfig;
use minijinja::value::Value;
use minijinja::{Environment, Error};
use serde_json::Value as Json;

use super::condition::is_truthy;
use super::environment::BASE;
use super::error::{RenderError, TemplateError};
use super::evaluate::{
    evaluate_expression, evaluate_json, evaluate_single_expression, has_template, render_text,
};
use super::file::{self, TemplateFile};
use super::guards::{guard_expression, guard_template};
use super::header::{Overrides, Syntax};
use super::json::to_json;
use super::lenient::{NeededRewrites, rewrite_lenient};
use super::scope::{RenderState, TemplateScope};
use super::syntax_compat::{rewrite_jinja_syntax, with_ascii_spaces};
use super::trust::Trust;
use super::vars::Vars;
use super::{interpolate, lookups};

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
        Self { env: Arc::clone(&BASE) }
    }

    /// Creates an engine that loads included templates with `load`. The loader returns `None` for a
    /// missing template and an error message for an unreadable one. Names that could escape a
    /// directory never reach `load`.
    pub fn with_loader<F>(load: F) -> Self
    where
        F: Fn(&str) -> Result<Option<String>, String> + Send + Sync + 'static,
    {
        let mut env = Environment::clone(&BASE);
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
            source.map(|text| rewrite_for_include(&text, &syntax)).transpose()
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
        syntax: Syntax,
    ) -> Result<RenderedText, TemplateError> {
        let (overrides, text) = Overrides::from_header(text, syntax)?;
        let scope = overrides.apply(self.scope(vars))?;
        let text = overrides.convert_newlines(render_text(&scope, text)?);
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
    /// `with_NAME` loop, and whether they are trusted. The loop's `module` determines whether
    /// `with_first_found` searches `templates/`, `vars/` or `files/`.
    pub fn loop_items(
        &self,
        name: &str,
        terms: &Json,
        module: &str,
        vars: &Vars,
    ) -> Result<(EvaluatedValue, Trust), TemplateError> {
        let scope = self.scope(vars);
        let items = scope.with_current("", || lookups::loop_items(&scope, name, terms, module))?;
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
        Ok(self.evaluate_with_cause(value, vars)?)
    }

    /// Like [`Engine::evaluate_with_trust`], for a caller that acts on the cause of an error.
    pub fn evaluate_with_cause(
        &self,
        value: &Json,
        vars: &Vars,
    ) -> Result<(EvaluatedValue, Trust), RenderError> {
        let scope = self.scope(vars);
        let value = evaluate_json(&scope, value)?;
        Ok((evaluated(&scope, &value)?, scope.state.trust()))
    }

    /// Evaluates the expression that the template `text` produces, such as
    /// `hostvars['{{ name }}'].port`. Untrusted values appear in it only as literals.
    pub fn interpolated(&self, text: &str, vars: &Vars) -> Result<EvaluatedValue, TemplateError> {
        let scope = self.scope(vars);
        Ok(evaluated(&scope, &interpolate::evaluate(&scope, text)?)?)
    }

    /// Returns whether `expression` is true, as in `when:`. It is normally written without braces.
    /// If it has braces, untrusted values inside them appear only as literals.
    pub fn condition(&self, expression: &str, vars: &Vars) -> Result<bool, TemplateError> {
        let scope = self.scope(vars);
        let value = match evaluate_single_expression(&scope, expression.trim()) {
            Some(value) => value?,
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
        let (overrides, text) = Overrides::from_header(text, Syntax::default())?;
        let syntax = overrides.config(self.env.syntax())?;
        let text = &*with_ascii_spaces(text, false, &syntax);
        let checked = guard_template(text, &syntax, true).map(drop);
        checked.map_err(|error| RenderError::from_jinja(&error, false).into())
    }

    /// Checks the syntax of the condition `expression`, without evaluating it.
    pub fn check_condition(&self, expression: &str) -> Result<(), TemplateError> {
        if has_template(expression) {
            return self.check_text(expression);
        }
        let expression = &*with_ascii_spaces(expression, true, self.env.syntax());
        let checked = guard_expression(expression)
            .and_then(|guarded| self.env.compile_expression(&guarded).map(drop));
        checked.map_err(|error| RenderError::from_jinja(&error, false).into())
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
pub(super) fn rewrite_for_include(text: &str, syntax: &SyntaxConfig) -> Result<String, Error> {
    let rewrites = NeededRewrites { mutation: true, passed_undefined: true };
    let text = &*with_ascii_spaces(text, false, syntax);
    let text = rewrite_jinja_syntax(text, syntax).unwrap_or_else(|| text.to_owned());
    let text = rewrite_lenient(&text, false, rewrites, syntax).unwrap_or(text);
    Ok(guard_template(&text, syntax, true)?.into_owned())
}

/// Returns whether `name` lexically stays inside its lookup directory. The caller must check
/// symbolic links.
pub fn is_safe_name(name: &str) -> bool {
    !name.is_empty()
        && !name.contains(['\\', '\0'])
        && name.split('/').all(|part| !part.is_empty() && part != "." && part != "..")
}

/// Converts `value` to JSON and records whether evaluating it read a secret.
fn evaluated(scope: &TemplateScope, value: &Value) -> Result<EvaluatedValue, RenderError> {
    let value = to_json(value).map_err(|error| scope.state.explain(&error))?;
    finish(scope, EvaluatedValue { value, secret: scope.state.is_secret() })
}

/// Returns `result`, unless a failure occurred that the template tried to suppress.
fn finish<T, E: From<RenderError>>(scope: &TemplateScope, result: T) -> Result<T, E> {
    scope.state.failure().map_or(Ok(result), |failure| Err(failure.into()))
}
