//! Loads roles: directories of tasks, handlers, variables, files and templates, and their
//! dependencies.

use std::sync::Arc;

use k3sup_rs_core::yaml::{Entry, Node, SourcePosition};
use serde_json::{Map, Value as Json, json};

use super::inherited::Inherited;
use super::keys;
use super::location::{PlaybookRole, TaskLocation, VarLayer, join};
use super::role_files::layer;
use super::task::TaskParser;
use super::types::{Block, Task, TaskItem};
use super::value::{has_template, is_name};

/// A reference to a role and the files to load from it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RoleReference {
    name: String,
    tasks: Option<String>,
    vars: Option<String>,
    defaults: Option<String>,
    handlers: Option<String>,
    /// Whether the role's variables are visible to the whole play.
    public: bool,
    /// Whether to skip argument validation.
    unchecked: bool,
}

impl RoleReference {
    /// Builds the reference from the arguments of `import_role` or `include_role`.
    pub(super) fn from_args(args: &Map<String, Json>) -> Self {
        let text = |key: &str| args.get(key).and_then(Json::as_str).map(str::to_owned);
        let flag = |key: &str| match args.get(key) {
            Some(Json::Bool(value)) => Some(*value),
            Some(Json::String(text)) => Some(matches!(text.as_str(), "yes" | "true" | "True")),
            _ => None,
        };
        Self {
            name: text("name").or_else(|| text("role")).unwrap_or_default(),
            tasks: text("tasks_from"),
            vars: text("vars_from"),
            defaults: text("defaults_from"),
            handlers: text("handlers_from"),
            public: flag("public").unwrap_or(false),
            unchecked: flag("rolespec_validate") == Some(false),
        }
    }

    /// Returns whether no part of the reference is a template.
    pub(super) fn is_known(&self) -> bool {
        let files = [&self.tasks, &self.vars, &self.defaults, &self.handlers];
        !has_template(&self.name) && !files.into_iter().flatten().any(|name| has_template(name))
    }
}

impl std::fmt::Display for RoleReference {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "role {} {}", self.name, self.tasks.as_deref().unwrap_or("main"))
    }
}

impl TaskParser<'_> {
    /// Parses the roles of a play or the dependencies of a role.
    pub(super) fn roles(&mut self, nodes: &[Node]) -> Vec<TaskItem> {
        nodes.iter().filter_map(|node| self.role_entry(node)).collect()
    }

    /// Parses a role entry: `- name`, or a mapping with keywords and parameters.
    fn role_entry(&mut self, node: &Node) -> Option<TaskItem> {
        let mut reference = RoleReference { public: true, ..RoleReference::default() };
        let (mut inherited, mut params) = (Inherited::default(), Map::new());
        match node.as_str() {
            Some(name) => name.trim().clone_into(&mut reference.name),
            None => {
                for entry in self.notes.map(node, "a role") {
                    self.role_keyword(entry, &mut reference, &mut inherited, &mut params);
                }
            }
        }
        if reference.name.is_empty() {
            self.notes.add(node.finding("the role has no name"));
            return None;
        }
        // The entry's variables are role variables that override those in the role's files.
        let vars = std::mem::take(&mut inherited.vars);
        let given =
            format!("{reference} {params:?} {vars:?} {:?} {:?}", inherited.when, inherited.tags);
        if self.roles_run.contains(&given) && !self.allows_duplicates(&reference) {
            return None;
        }
        self.roles_run.push(given);
        let maybe = self.is_conditional;
        self.is_conditional |= !inherited.when.is_empty();
        let item = self.role(&reference, &node.mark);
        self.is_conditional = maybe;
        let TaskItem::Block(mut block) = item? else { return None };
        block.inherited = inherited;
        block.params = params;
        if !vars.is_empty()
            && let Some(role) = &block.role
        {
            let mut all = (*role.vars).clone();
            all.extend(layer(&vars));
            let role = PlaybookRole { vars: Arc::new(all), ..(**role).clone() };
            block.role = Some(Arc::new(role));
        }
        Some(TaskItem::Block(block))
    }

    fn role_keyword(
        &mut self,
        entry: &Entry,
        reference: &mut RoleReference,
        inherited: &mut Inherited,
        params: &mut Map<String, Json>,
    ) {
        match &*entry.key {
            "role" => reference.name = self.notes.text("role", &entry.value).text,
            "name" if reference.name.is_empty() => {
                reference.name = self.notes.text("name", &entry.value).text;
            }
            // The download source is irrelevant, because the role is already installed.
            "src" if reference.name.is_empty() => {
                reference.name = self.notes.text("src", &entry.value).text;
            }
            "name" | "src" | "scm" | "version" => {}
            key if keys::INHERITED.contains(&key) => self.inherited(inherited, entry),
            key if is_name(key) => {
                self.notes.templates(&entry.value);
                params.insert(key.to_owned(), entry.value.to_json());
            }
            _ => self.refuse(entry, "keyword of a role", &entry.key, keys::INHERITED),
        }
    }

    /// Expands `import_role` to the role's tasks with the import's keywords.
    pub(super) fn import_role(&mut self, task: Task) -> Option<TaskItem> {
        self.reject_import_loop(&task);
        let reference = RoleReference { public: true, ..RoleReference::from_args(&task.args) };
        let TaskItem::Block(mut block) = self.role(&reference, &task.mark)? else { return None };
        block.inherited = task.inherited;
        Some(TaskItem::Block(block))
    }

    /// Loads the tasks of a role as a block, and records its handlers and variables.
    pub(super) fn role(
        &mut self,
        reference: &RoleReference,
        mark: &SourcePosition,
    ) -> Option<TaskItem> {
        if !reference.is_known() {
            let message = "the name of a role must not be a template here";
            self.notes.add(mark.finding(message).hint("use include_role for a templated name"));
            return None;
        }
        let Some(path) = self.role_path(&reference.name) else {
            let message = format!("there is no role `{}`", reference.name);
            let hint = "roles are searched for in roles/ next to the playbook and in roles_path";
            self.notes.add(mark.finding(message).hint(hint));
            return None;
        };
        if self.within.contains(&reference.to_string()) {
            self.notes
                .add(mark.finding(format!("the role `{}` depends on itself", reference.name)));
            return None;
        }
        self.within.push(reference.to_string());
        let outer = Arc::clone(&self.place);
        let block = self.role_at(reference, &path, mark);
        self.place = outer;
        self.within.pop();
        Some(TaskItem::Block(Box::new(block)))
    }

    fn role_at(&mut self, reference: &RoleReference, path: &str, mark: &SourcePosition) -> Block {
        let from = |name: &Option<String>| name.clone().unwrap_or_else(|| "main".to_owned());
        let mut defaults = self.variables(path, "defaults", &from(&reference.defaults), mark);
        let mut vars = self.variables(path, "vars", "main", mark);
        if let Some(name) = reference.vars.as_ref().filter(|name| *name != "main") {
            vars = self.variables(path, "vars", name, mark);
        }
        let mut role = PlaybookRole {
            name: path.rsplit('/').next().unwrap_or_default().to_owned(),
            full_name: reference.name.clone(),
            path: path.to_owned(),
            defaults: Arc::new(defaults.clone()),
            vars: Arc::new(vars.clone()),
        };
        let meta = self.meta(path);
        let outer = Arc::clone(&self.place);
        self.place = role_location(&outer, &role);
        let known = self.roles.len();
        let mut body = self.roles(&meta.dependencies);
        // A role sees the variables of its dependencies, but its own take precedence.
        for needed in self.roles.get(known..).unwrap_or_default() {
            let below = |own: &mut VarLayer, theirs: &VarLayer| {
                let mut all = theirs.clone();
                all.append(own);
                *own = all;
            };
            below(&mut defaults, &needed.defaults);
            below(&mut vars, &needed.vars);
        }
        (role.defaults, role.vars) = (Arc::new(defaults), Arc::new(vars));
        if !reference.public {
            self.roles.truncate(known);
        }
        let role = Arc::new(role);
        self.place = role_location(&outer, &role);
        if reference.public {
            self.roles.push(Arc::clone(&role));
        }
        let handlers = self.tasks_of(path, "handlers", reference.handlers.as_deref(), mark);
        if !handlers.is_empty() {
            let block = Block::with_body(mark.clone(), Inherited::default(), handlers);
            let block = Block { role: Some(Arc::clone(&role)), ..block };
            self.handlers.push(TaskItem::Block(Box::new(block)));
        }
        if !reference.unchecked {
            body.extend(self.argument_validation_task(reference, meta.specs.as_ref(), mark));
        }
        body.extend(self.tasks_of(path, "tasks", reference.tasks.as_deref(), mark));
        Block { role: Some(role), ..Block::with_body(mark.clone(), Inherited::default(), body) }
    }

    /// Parses the tasks in a role's file. Only `main` is optional.
    fn tasks_of(
        &mut self,
        path: &str,
        kind: &str,
        name: Option<&str>,
        mark: &SourcePosition,
    ) -> Vec<TaskItem> {
        let location = join(path, kind);
        if let Some(file) = self.role_file(&location, name.unwrap_or("main")) {
            return self.items_of(&file);
        }
        if let Some(name) = name {
            self.notes.add(mark.finding(format!("the role has no file `{kind}/{name}`")));
        }
        Vec::new()
    }

    /// Returns whether the role sets `allow_duplicates`.
    fn allows_duplicates(&mut self, reference: &RoleReference) -> bool {
        self.role_path(&reference.name).is_some_and(|path| self.meta(&path).allow_duplicates)
    }

    /// Returns a task that validates the role's arguments, if the role has an argument spec.
    fn argument_validation_task(
        &mut self,
        reference: &RoleReference,
        specs: Option<&Node>,
        mark: &SourcePosition,
    ) -> Option<TaskItem> {
        let entry = reference.tasks.as_deref().unwrap_or("main");
        let entry = entry.trim_end_matches(".yml").trim_end_matches(".yaml");
        let spec = specs?.get(entry)?.to_json();
        let options = spec.get("options").cloned().unwrap_or_else(|| json!({}));
        let given =
            |name: &String| (name.clone(), json!(format!("{{{{ {name} | default(omit) }}}}")));
        let given: Map<String, Json> =
            options.as_object().into_iter().flat_map(Map::keys).map(given).collect();
        let about = spec.get("short_description").and_then(Json::as_str);
        let about = about.map(|text| format!(" - {text}")).unwrap_or_default();
        let name = format!("Validating arguments against arg spec '{entry}'{about}");
        let module = crate::modules::find("validate_argument_spec")?;
        let args = Map::from_iter([
            ("argument_spec".to_owned(), options),
            ("provided_arguments".to_owned(), Json::Object(given)),
        ]);
        let tags = vec!["always".to_owned()];
        let inherited = Inherited { tags, ..Inherited::default() };
        let location = Arc::clone(&self.place);
        Some(TaskItem::Task(Box::new(Task::plain(
            mark.clone(),
            name,
            module,
            args,
            inherited,
            location,
        ))))
    }
}

/// Returns the location of the tasks of `role`, which is referenced from `outer`.
fn role_location(outer: &Arc<TaskLocation>, role: &PlaybookRole) -> Arc<TaskLocation> {
    Arc::new(TaskLocation {
        directory: join(&role.path, "tasks"),
        role: Some(Arc::new(role.clone())),
        from: Some(Arc::clone(outer)),
    })
}
