//! A reference to a role, from a list of roles or from a task.

use k3sup_rs_template::{OMIT, plain_text};
use serde_json::{Map, Value as Json, json};

use super::location::absolute;
use super::types::Task;
use super::value::has_template;
use crate::plan::keywords::KeywordValue as _;

/// The way in which a play comes to run a role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum RoleUse {
    /// The play's `roles`.
    #[default]
    Listed,
    /// Another role's `dependencies`.
    Dependency,
    /// `import_role`.
    Imported,
    /// `include_role`.
    Included,
}

/// A reference to a role, with the files to load from it and the variables to give to it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RoleReference {
    pub(super) name: String,
    pub(super) usage: RoleUse,
    pub(super) tasks: Option<String>,
    pub(super) vars: Option<String>,
    pub(super) defaults: Option<String>,
    pub(super) handlers: Option<String>,
    /// Whether the role's variables are visible to the whole play.
    pub(super) public: Option<bool>,
    /// Overrides the role's own `allow_duplicates`.
    pub(super) allow_duplicates: Option<bool>,
    /// Whether to skip argument validation.
    pub(super) skip_validation: bool,
    pub(super) params: Map<String, Json>,
    /// The `vars` of the entry or task.
    pub(super) entry_vars: Map<String, Json>,
    /// The conditions and tags of the entry, which make it a different role for a host.
    pub(super) selectors: Vec<String>,
}

impl RoleReference {
    /// Builds the reference of an `import_role` or `include_role` task with these `args`. Fails if
    /// one of them is invalid or still a template.
    pub(super) fn from_task(task: &Task, args: &Map<String, Json>) -> Result<Self, String> {
        let get = |key: &str| args.get(key).filter(|value| !value.is_null() && **value != OMIT);
        let text = |key: &str| match get(key) {
            Some(Json::Array(_) | Json::Object(_)) => {
                Err(format!("Expected a string for {key} but got a list or a mapping"))
            }
            Some(Json::String(text)) if has_template(text) => {
                Err(format!("`{key}` must not evaluate to a template"))
            }
            value => Ok(value.map(plain_text)),
        };
        let flag = |key: &str| {
            let parse = |value| bool::of(value).ok_or_else(|| format!("`{key}` must be yes or no"));
            get(key).map(parse).transpose()
        };
        let is_import = task.module.name == "import_role";
        Ok(Self {
            name: text("name")?.or(text("role")?).unwrap_or_default(),
            usage: if is_import { RoleUse::Imported } else { RoleUse::Included },
            tasks: text("tasks_from")?,
            vars: text("vars_from")?,
            defaults: text("defaults_from")?,
            handlers: text("handlers_from")?,
            public: flag("public")?,
            allow_duplicates: Some(flag("allow_duplicates")?.unwrap_or(true)),
            skip_validation: flag("rolespec_validate")? == Some(false),
            entry_vars: task.inherited.vars.clone(),
            ..Self::default()
        })
    }

    /// Returns what distinguishes this use of the role at `path` from others.
    pub(super) fn key(&self, path: &str) -> String {
        let is_task = matches!(self.usage, RoleUse::Imported | RoleUse::Included);
        let files = [&self.tasks, &self.vars, &self.defaults, &self.handlers];
        let mut key =
            json!([absolute(path), is_task, files, self.params, self.entry_vars, self.selectors]);
        key.sort_all_objects();
        key.to_string()
    }
}

impl std::fmt::Display for RoleReference {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "role {} {}", self.name, self.tasks.as_deref().unwrap_or("main"))
    }
}
