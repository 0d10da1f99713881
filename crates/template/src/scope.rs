//! The context of a template while it renders: lazy variables, `hostvars`, and the secrecy and
//! trust flags of the render.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use minijinja::machinery::Token;
use minijinja::value::{Enumerator, Object, Value};
use minijinja::{Environment, Error};
use parking_lot::Mutex;
use serde_json::Value as Json;

use super::conversions;
use super::engine::OMIT;
use super::error::{ErrorKind, RenderError};
use super::evaluate::{evaluate_json, is_template};
use super::json::from_json;
use super::lookup_context::LookupContext;
use super::tokens::{SpannedToken, spanned_tokens};
use super::trace::InputTrace;
use super::trust::Trust;
use super::vars::{Var, Vars};

/// The maximum nesting depth of variables that refer to each other.
const NESTING_MAX: usize = 24;

/// A host name and a variable name. The host name is empty outside a host context.
type HostVarKey = (Arc<str>, String);

/// The result of a lazy variable.
#[derive(Clone, Debug)]
struct Rendered {
    value: Option<Value>,
    /// Why the value, or a part of it, is undefined.
    undefined_cause: Option<RenderError>,
}

/// The state of one render, shared by all its scopes.
#[derive(Debug, Default)]
pub(super) struct RenderState {
    /// If a file overrides the syntax, the environment with the default syntax, which variables
    /// still use.
    pub(super) default_env: std::sync::OnceLock<Arc<Environment<'static>>>,
    secret: AtomicBool,
    untrusted: AtomicBool,
    /// The total that [`super::limits::charge`] counts.
    bytes: AtomicUsize,
    rendered: Mutex<HashMap<HostVarKey, Rendered>>,
    active: Mutex<Vec<HostVarKey>>,
    failure: Mutex<Option<RenderError>>,
    undefined_cause: Mutex<Option<RenderError>>,
}

thread_local! {
    /// The scopes that are rendering on this thread, each with its source text, innermost last. A
    /// macro sees only the names that it uses, so functions and filters reach the scope through
    /// this stack.
    static ACTIVE_SCOPES: RefCell<Vec<(TemplateScope, String)>> = const { RefCell::new(Vec::new()) };
}

/// Returns the scope in which the current function or filter is called.
pub(super) fn current_scope() -> Result<TemplateScope, Error> {
    ACTIVE_SCOPES.with_borrow(|scopes| scopes.last().map(|(scope, _)| scope.clone())).ok_or_else(
        || Error::new(minijinja::ErrorKind::InvalidOperation, "variables are not available here"),
    )
}

/// Runs `operation` on the state of the current render, if there is one.
pub(super) fn with_current_state<T>(operation: impl FnOnce(&RenderState) -> T) -> Option<T> {
    ACTIVE_SCOPES.with_borrow(|scopes| scopes.last().map(|(scope, _)| operation(&scope.state)))
}

/// Returns whether `value` is a mapping that evaluates its values on access.
pub(super) fn is_lazy(value: &Value) -> bool {
    value.downcast_object_ref::<TemplateScope>().is_some()
        || value.downcast_object_ref::<HostVarsObject>().is_some()
        || value.downcast_object_ref::<LazyMapping>().is_some()
}

/// Returns the current template's access to the control node.
pub(super) fn lookup_context() -> Result<Arc<dyn LookupContext>, Error> {
    current_scope()?.vars.outside().cloned().ok_or_else(|| {
        let reason = "files, commands and the network are not available here: this template has no \
             access to the control node";
        Error::new(minijinja::ErrorKind::InvalidOperation, reason)
    })
}

impl RenderState {
    /// Clears the recorded causes of undefined variables before the template is retried.
    pub(super) fn clear_undefined_causes(&self) {
        self.undefined_cause.lock().take();
    }

    /// Removes what the recorded errors quote from their templates.
    pub(super) fn conceal_errors(&self) {
        for recorded in [&self.failure, &self.undefined_cause] {
            let mut recorded = recorded.lock();
            *recorded = recorded.take().map(RenderError::concealed);
        }
    }

    /// Records why a value is undefined, for the error that its use causes.
    pub(super) fn add_undefined_cause(&self, cause: RenderError) {
        self.undefined_cause.lock().get_or_insert(cause);
    }

    /// Adds `bytes` to the total size of what the render has produced, and returns the total.
    pub(super) fn add_bytes(&self, bytes: usize) -> usize {
        self.bytes.fetch_add(bytes, Ordering::Relaxed).saturating_add(bytes)
    }

    /// Marks the result as secret.
    pub(super) fn mark_secret(&self) {
        self.secret.store(true, Ordering::Relaxed);
    }

    /// Returns whether a secret was read.
    pub(super) fn is_secret(&self) -> bool {
        self.secret.load(Ordering::Relaxed)
    }

    /// Records that untrusted data was read.
    pub(super) fn mark_untrusted(&self) {
        self.untrusted.store(true, Ordering::Relaxed);
    }

    /// Returns the trust of the result, which is that of the least trusted value read.
    pub(super) fn trust(&self) -> Trust {
        if self.untrusted.load(Ordering::Relaxed) { Trust::Untrusted } else { Trust::Trusted }
    }

    /// Converts `error`, preferring a recorded failure and adding the reason that a variable was
    /// undefined.
    pub(super) fn explain(&self, error: &Error) -> RenderError {
        if let Some(failure) = self.failure.lock().clone() {
            return failure;
        }
        let mut explained = RenderError::from_jinja(error, self.is_secret());
        if let Some(cause) = self.undefined_cause.lock().as_ref() {
            explained.add_origin(cause);
        }
        explained
    }

    /// Returns the recorded failure, which templates cannot suppress.
    pub(super) fn failure(&self) -> Option<RenderError> {
        self.failure.lock().clone()
    }

    /// Records the first failure and returns a value that propagates it through the engine.
    pub(super) fn fail(&self, error: RenderError) -> Value {
        let value =
            Value::from(Error::new(minijinja::ErrorKind::InvalidOperation, error.message.clone()));
        self.failure.lock().get_or_insert(error);
        value
    }
}

/// The variables of one host, as a template looks them up.
#[derive(Clone)]
pub(super) struct TemplateScope {
    pub(super) env: Arc<Environment<'static>>,
    pub(super) vars: Vars,
    pub(super) state: Arc<RenderState>,
}

/// Prints only names, because values may be secret.
impl std::fmt::Debug for TemplateScope {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.vars.names()).finish()
    }
}

impl TemplateScope {
    /// Runs `operation` with this scope as the current one for the functions and filters in
    /// `source`.
    pub(super) fn with_current<T>(&self, source: &str, operation: impl FnOnce() -> T) -> T {
        ACTIVE_SCOPES.with_borrow_mut(|scopes| scopes.push((self.clone(), source.to_owned())));
        let result = operation();
        ACTIVE_SCOPES.with_borrow_mut(Vec::pop);
        result
    }

    /// Runs `operation` with separate render state, to determine the trust of its result alone.
    pub(super) fn with_trust_tracking<T>(
        &self,
        operation: impl FnOnce(&Self) -> Result<T, RenderError>,
    ) -> Result<(T, Trust), RenderError> {
        let scope = Self { state: Arc::default(), ..self.clone() };
        let result = operation(&scope);
        if scope.state.is_secret() {
            self.state.mark_secret();
        }
        if scope.state.trust() == Trust::Untrusted {
            self.state.mark_untrusted();
        }
        scope.state.failure().map_or(result, Err).map(|value| (value, scope.state.trust()))
    }

    /// Returns whether `text` is a complete string literal, without escapes, in the source being
    /// rendered.
    pub(super) fn is_literal_in_source(text: &str) -> bool {
        let is_literal = |token: &SpannedToken<'_>| matches!(token.token, Token::Str(literal) if literal == text);
        ACTIVE_SCOPES.with_borrow(|scopes| {
            scopes.last().is_some_and(|(scope, source)| {
                let has_literal = |is_expression| {
                    spanned_tokens(source, is_expression, scope.env.syntax())
                        .is_some_and(|tokens| tokens.iter().any(is_literal))
                };
                has_literal(true) || has_literal(false)
            })
        })
    }

    /// Decrypts an `ansible-vault` value and marks the result as secret.
    pub(super) fn open_vault(&self, encrypted: &str) -> Result<String, RenderError> {
        self.state.mark_secret();
        let decrypted = match self.vars.outside() {
            Some(context) => context.open_vault(encrypted).or_else(|reason| {
                let skips = context.skips("the values that `ansible-vault` has encrypted");
                skips
                    .then(|| k3sup_rs_core::secret::Secret::new(k3sup_rs_core::vault::STAND_IN))
                    .ok_or(reason)
            }),
            None => Err(k3sup_rs_core::vault::VaultError::NoPassword.to_string()),
        };
        let decrypt_error = |reason| {
            RenderError::new(ErrorKind::Other, format!("cannot decrypt a value: {reason}"))
        };
        decrypted.map(|secret| secret.expose().to_owned()).map_err(decrypt_error)
    }

    /// Returns the trace, unless a connection variable is being evaluated: a login belongs to the
    /// operator, and is no input of the cluster.
    pub(super) fn trace(&self) -> Option<&InputTrace> {
        let trace = self.vars.outside()?.trace()?;
        let is_login =
            self.state.active.lock().iter().any(|(_, name)| name.starts_with("ansible_"));
        (!is_login).then_some(trace)
    }

    pub(super) fn look_up(&self, name: &str) -> Option<Value> {
        let var = self.vars.get(name);
        if var.is_some_and(|var| !matches!(var, Var::Plain(_)))
            && let Some(trace) = self.trace()
        {
            trace.add_variable(name);
        }
        if var.is_some_and(Var::is_secret) {
            self.state.mark_secret();
        }
        if var.is_some_and(|var| var.trust() == Trust::Untrusted) {
            self.state.mark_untrusted();
        }
        match (var, name) {
            (
                Some(
                    var @ (Var::Template(json)
                    | Var::Plain(json)
                    | Var::Sensitive { value: json, .. }),
                ),
                _,
            ) => {
                let is_data = || var.trust() == Trust::Untrusted || !is_template(json);
                let convert = || is_data().then(|| from_json(json));
                let data = match self.vars.layer_of(name) {
                    Some(layer) if json.is_array() || json.is_object() => {
                        conversions::cached(layer, name, convert)
                    }
                    _ => convert(),
                };
                data.or_else(|| self.render(name, json))
            }
            (Some(Var::Secret(secret)), _) => Some(Value::from(secret.expose())),
            (Some(Var::Unknown), _) => Some(self.state.fail(RenderError::new(
                ErrorKind::NotYetKnown,
                format!("`{name}` is not known yet"),
            ))),
            (None, "hostvars") => {
                self.vars.hosts().map(|_| Value::from_object(HostVarsObject(self.clone())))
            }
            (None, "vars") => Some(Value::from_object(self.clone())),
            (None, _) => None,
        }
    }

    /// Renders the lazy variable `name`, once per render. A variable that refers to itself is an
    /// error.
    ///
    /// A template that fails is evaluated several times, so a failure that is not remembered takes
    /// exponential time in a chain of variables.
    fn render(&self, name: &str, json: &Json) -> Option<Value> {
        if let Some(failure) = self.state.failure() {
            return Some(self.state.fail(failure));
        }
        let host: Arc<str> = self.vars.host().unwrap_or_default().into();
        let key = (host, name.to_owned());
        let known = self.state.rendered.lock().get(&key).cloned();
        let rendered = if let Some(rendered) = known {
            rendered
        } else if let Some(error) = self.enter(&key) {
            return self.render_by_key(name, json, &error).or_else(|| Some(self.state.fail(error)));
        } else {
            let outer_cause = self.state.undefined_cause.lock().take();
            let rendered = self.render_entered(name, json);
            *self.state.undefined_cause.lock() = outer_cause;
            self.state.rendered.lock().insert(key, rendered.clone());
            rendered
        };
        if let Some(cause) = rendered.undefined_cause {
            self.state.add_undefined_cause(cause);
        }
        rendered.value
    }

    /// Evaluates the variable that [`Self::enter`] has admitted, and leaves it.
    fn render_entered(&self, name: &str, json: &Json) -> Rendered {
        let default_scope =
            self.state.default_env.get().map(|env| Self { env: Arc::clone(env), ..self.clone() });
        let result = evaluate_json(default_scope.as_ref().unwrap_or(self), json);
        self.state.active.lock().pop();
        let value = match result {
            Ok(value) => Some(value),
            Err(error) if error.kind == ErrorKind::Undefined => {
                let error = error.in_variable(name);
                self.state.add_undefined_cause(error.clone());
                match json {
                    Json::Array(items) => Some(self.render_by_item(name, items)),
                    _ => self.render_by_key(name, json, &error),
                }
            }
            Err(error) if self.state.failure().is_some() => Some(self.state.fail(error)),
            Err(error) => Some(self.state.fail(error.in_variable(name))),
        };
        Rendered { value, undefined_cause: self.state.undefined_cause.lock().take() }
    }

    /// Renders a list that has an undefined item. As in Ansible, the list itself is defined, so
    /// `default` does not replace it, and only the use of that item is an error.
    fn render_by_item(&self, name: &str, items: &[Json]) -> Value {
        let render = |(index, item)| self.render(&format!("{name}[{index}]"), item);
        let items = items.iter().enumerate().map(render).map(Option::unwrap_or_default);
        items.filter(|item| item.as_str() != Some(OMIT)).collect()
    }

    /// Returns the mapping `name` for rendering key by key, because `error` prevents rendering it
    /// as a whole.
    fn render_by_key(&self, name: &str, json: &Json, error: &RenderError) -> Option<Value> {
        let map = json
            .as_object()
            .filter(|map| !map.contains_key(k3sup_rs_core::yaml::VAULT_KEY))?
            .clone();
        let (env, vars, run) =
            (Arc::clone(&self.env), self.vars.clone(), Arc::downgrade(&self.state));
        Some(Value::from_object(LazyMapping {
            name: name.to_owned(),
            map,
            error: error.clone(),
            env,
            vars,
            state: run,
        }))
    }

    fn enter(&self, key: &HostVarKey) -> Option<RenderError> {
        let mut active = self.state.active.lock();
        if let Some(start) = active.iter().position(|other| other == key) {
            let mut names: Vec<_> =
                active.iter().skip(start).map(|(_, name)| name.as_str()).collect();
            names.push(&key.1);
            let cycle = names.join(" → ");
            return Some(RenderError::new(
                ErrorKind::Other,
                format!("variable `{}` refers to itself: {cycle}", key.1),
            ));
        }
        if active.len() >= NESTING_MAX {
            return Some(RenderError::new(
                ErrorKind::Other,
                format!("variable `{}` is nested more than {NESTING_MAX} variables deep", key.1),
            ));
        }
        active.push(key.clone());
        None
    }
}

/// A mapping whose values are rendered individually, since one may refer to another, or be
/// undefined and unused.
struct LazyMapping {
    name: String,
    map: serde_json::Map<String, Json>,
    /// The error from rendering the whole mapping.
    error: RenderError,
    env: Arc<Environment<'static>>,
    vars: Vars,
    /// A weak reference, because the render state caches values.
    state: std::sync::Weak<RenderState>,
}

/// Prints only names, because values may be secret.
impl std::fmt::Debug for LazyMapping {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.map.keys()).finish()
    }
}

impl Object for LazyMapping {
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let scope = TemplateScope {
            env: Arc::clone(&self.env),
            vars: self.vars.clone(),
            state: self.state.upgrade()?,
        };
        scope.render(&format!("{}.{key}", self.name), self.map.get(&key.to_string())?)
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        if let Some(run) = self.state.upgrade() {
            run.fail(self.error.clone());
        }
        Enumerator::Empty
    }

    fn enumerator_len(self: &Arc<Self>) -> Option<usize> {
        Some(self.map.len())
    }
}

/// A scope overlaid with a template's local names from `{% for %}` and `{% set %}`.
#[derive(Debug)]
struct LocalsScope {
    names: Value,
    scope: Arc<TemplateScope>,
}

impl Object for LocalsScope {
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        // A local name shadows a variable even if it is undefined.
        let is_local = self.names.try_iter().ok()?.any(|name| name == *key);
        if is_local { self.names.get_item(key).ok() } else { self.scope.get_value(key) }
    }
}

impl TemplateScope {
    /// Returns a template context with `names` on top of this scope.
    pub(super) fn with_names(&self, names: &Value) -> Value {
        Value::from_object(LocalsScope { names: names.clone(), scope: Arc::new(self.clone()) })
    }
}

impl Object for TemplateScope {
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        self.look_up(key.as_str()?)
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        // Hosts choose the names of their facts.
        self.state.mark_untrusted();
        Enumerator::Values(self.vars.names().into_iter().map(Value::from).collect())
    }
}

/// `hostvars`: each host's variables, rendered in that host's own scope.
struct HostVarsObject(TemplateScope);

/// Prints only names, because values may be secret.
impl std::fmt::Debug for HostVarsObject {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.0.vars.host_names()).finish()
    }
}

impl Object for HostVarsObject {
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let TemplateScope { env, vars, state: run } = &self.0;
        let vars = vars.vars_of_host(key.as_str()?)?;
        Some(Value::from_object(TemplateScope {
            env: Arc::clone(env),
            vars,
            state: Arc::clone(run),
        }))
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        // `add_host` may have taken a name from a host.
        self.0.state.mark_untrusted();
        Enumerator::Values(self.0.vars.host_names().into_iter().map(Value::from).collect())
    }
}
