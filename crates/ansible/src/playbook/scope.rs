//! The context that a play, role, block or task gives to everything that is parsed inside it.

use std::sync::Arc;

use k3sup_rs_core::yaml::{Entry, Node};
use k3sup_rs_template::{Engine, LookupContext, Var, Vars, plain_text};
use serde_json::{Value as Json, json};

use super::invocation::ModuleDefaults;
use super::location::{VarLayer, absolute};
use super::role_files::layer;
use super::task::TaskParser;
use super::value::has_template;

/// The modules that may create or rewrite a task file if they run on the control node.
const WRITING_MODULES: [&str; 9] = [
    "assemble",
    "blockinfile",
    "command",
    "copy",
    "get_url",
    "git",
    "shell",
    "template",
    "unarchive",
];

/// The settings of a run that affect how its playbook is parsed.
#[derive(Clone, Debug, Default)]
pub struct ParseSettings {
    /// The variables from the command line, for templates in the names of imports and roles.
    pub extra: Arc<VarLayer>,
    /// Access to the control node, for lookups and encrypted variable files.
    pub outside: Option<Arc<dyn LookupContext>>,
    /// Whether a host of the inventory is the control node.
    pub has_local_host: bool,
    /// Whether a role's variables are hidden from the rest of the play, unless its task sets
    /// `public`. If unset, only those of `include_role` are hidden.
    pub private_role_vars: Option<bool>,
    /// Whether notifying an unknown handler is only a warning.
    pub allows_missing_handlers: bool,
}

/// The part of the parser's state that applies until the end of the current node.
#[derive(Clone, Debug, Default)]
pub(super) struct ParseScope {
    pub(super) settings: ParseSettings,
    /// The defaults of the enclosing roles.
    pub(super) defaults: Vec<Arc<VarLayer>>,
    /// The variables of the play and its `vars_files`.
    pub(super) play_vars: Vec<Arc<VarLayer>>,
    /// The variables of the enclosing roles, blocks and task.
    pub(super) vars: Vec<Arc<VarLayer>>,
    /// Whether the tasks are handlers.
    pub(super) in_handlers: bool,
    /// Whether the tasks belong to a dynamic include.
    pub(super) in_include: bool,
    /// Whether the tasks may run on the control node.
    pub(super) may_be_local: bool,
}

impl TaskParser<'_> {
    /// Calls `parse` with those keywords of `node` in effect that matter while parsing.
    pub(super) fn within<T>(&mut self, node: &Node, parse: impl FnOnce(&mut Self) -> T) -> T {
        let (scope, collections) = (self.scope.clone(), self.collections.clone());
        let (defaults_count, was_conditional) = (self.module_defaults.len(), self.is_conditional);
        let has_any = |keys: &[&str]| keys.iter().any(|key| node.get(key).is_some());
        self.is_conditional |= has_any(&["when", "tags", "rescue", "ignore_errors"]);
        self.scope.may_be_local |= has_any(&["delegate_to", "connection", "local_action"]);
        if let Some(Json::Object(vars)) = node.get("vars").map(Node::to_json) {
            self.scope.vars.push(Arc::new(layer(&vars)));
        }
        if let Some(entry) = node.entry("module_defaults") {
            self.module_defaults.push(ModuleDefaults::read(&mut self.diagnostics, entry));
        }
        if let Some(entry) = node.entry("collections") {
            self.collections = self.diagnostics.names(entry);
        }
        let parsed = parse(self);
        self.module_defaults.truncate(defaults_count);
        (self.scope, self.collections, self.is_conditional) = (scope, collections, was_conditional);
        parsed
    }

    /// Records that the play may change files on the control node if it runs `module` here.
    pub(super) fn record_local_writes(&mut self, module: &str) {
        let is_local = self.scope.may_be_local || self.scope.settings.has_local_host;
        self.files_may_change |= matches!(module, "fetch" | "synchronize")
            || (is_local && WRITING_MODULES.contains(&module));
    }

    /// Evaluates `value` with the variables that do not depend on a host, as Ansible does for
    /// imports.
    pub(super) fn evaluate_statically(&self, value: &Json) -> Result<Json, String> {
        let scope = &self.scope;
        let public_roles = || self.roles.iter().filter(|role| role.is_public);
        let mut vars = Vars::new().with_outside(scope.settings.outside.clone());
        let layers = (public_roles().map(|role| &role.defaults).chain(&scope.defaults))
            .chain(&scope.play_vars)
            .chain(public_roles().map(|role| &role.vars))
            .chain(&scope.vars)
            .chain([&scope.settings.extra]);
        for layer in layers {
            vars.push(Arc::clone(layer));
        }
        vars.push(self.location.variables());
        if let Some(playbook) = self.location.chain().last() {
            vars.set("playbook_dir", Var::Plain(json!(absolute(&playbook.directory))));
        }
        let evaluated = Engine::new().evaluate(value, &vars);
        evaluated.map(|evaluated| evaluated.value).map_err(|error| error.to_string())
    }

    /// Renders `text` like [`Self::evaluate_statically`].
    pub(super) fn render_statically(&self, text: &str) -> Result<String, String> {
        if !has_template(text) {
            return Ok(text.to_owned());
        }
        self.evaluate_statically(&text.into()).map(|value| plain_text(&value))
    }

    /// Parses `tags`, which select tasks before any host variable is known. A template that needs the
    /// loop variables of an include is kept until a host reaches that include.
    pub(super) fn tags(&mut self, entry: &Entry) -> Vec<String> {
        let (mut tags, mut deferred) = (Vec::new(), Vec::new());
        for tag in self.diagnostics.texts(entry) {
            if !has_template(&tag.text) {
                tags.push(tag.text);
                continue;
            }
            match self.evaluate_statically(&tag.text.as_str().into()) {
                Ok(Json::Array(items)) => tags.extend(items.iter().map(plain_text)),
                Ok(value) => tags.push(plain_text(&value)),
                Err(_) if self.scope.in_include => deferred.push(tag.text),
                Err(reason) => self.warnings.push(
                    tag.mark.finding(format!("this tag is ignored: {reason}")).hint(
                        "tags cannot use the variables of a host or of their own task's loop",
                    ),
                ),
            }
        }
        let names = tags.iter().flat_map(|tag| tag.split(',')).map(str::trim);
        names.filter(|name| !name.is_empty()).map(str::to_owned).chain(deferred).collect()
    }
}
