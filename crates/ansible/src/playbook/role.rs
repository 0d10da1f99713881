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
use super::value::{has_template, is_variable_name};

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
    skip_validation: bool,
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
            skip_validation: flag("rolespec_validate") == Some(false),
        }
    }

    /// Returns whether no part of the reference is a template.
    pub(super) fn is_literal(&self) -> bool {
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
                for entry in self.diagnostics.map(node, "a role") {
                    self.role_keyword(entry, &mut reference, &mut inherited, &mut params);
                }
            }
        }
        if reference.name.is_empty() {
            self.diagnostics.add(node.finding("the role has no name"));
            return None;
        }
        // The entry's variables are role variables that override those in the role's files.
        let vars = std::mem::take(&mut inherited.vars);
        let run_key =
            format!("{reference} {params:?} {vars:?} {:?} {:?}", inherited.when, inherited.tags);
        if self.roles_run.contains(&run_key) && !self.allows_duplicates(&reference) {
            return None;
        }
        self.roles_run.push(run_key);
        let was_conditional = self.is_conditional;
        self.is_conditional |= !inherited.when.is_empty();
        let item = self.role(&reference, &node.mark);
        self.is_conditional = was_conditional;
        let TaskItem::Block(mut block) = item? else { return None };
        block.inherited = inherited;
        block.params = params;
        if !vars.is_empty()
            && let Some(role) = &block.role
        {
            let mut merged = (*role.vars).clone();
            merged.extend(layer(&vars));
            let role = PlaybookRole { vars: Arc::new(merged), ..(**role).clone() };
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
            "role" => reference.name = self.diagnostics.text("role", &entry.value).text,
            "name" if reference.name.is_empty() => {
                reference.name = self.diagnostics.text("name", &entry.value).text;
            }
            // The download source is irrelevant, because the role is already installed.
            "src" if reference.name.is_empty() => {
                reference.name = self.diagnostics.text("src", &entry.value).text;
            }
            "name" | "src" | "scm" | "version" => {}
            key if keys::INHERITED.contains(&key) => self.parse_inherited_keyword(inherited, entry),
            key if is_variable_name(key) => {
                self.diagnostics.check_templates(&entry.value);
                params.insert(key.to_owned(), entry.value.to_json());
            }
            _ => self.reject_key(entry, "keyword of a role", &entry.key, keys::INHERITED),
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
        if !reference.is_literal() {
            let message = "the name of a role must not be a template here";
            self.diagnostics
                .add(mark.finding(message).hint("use `include_role` for a templated role name"));
            return None;
        }
        let Some(path) = self.role_path(&reference.name) else {
            let message = format!("there is no role `{}`", reference.name);
            let hint = "roles are searched for in roles/ next to the playbook and in roles_path";
            self.diagnostics.add(mark.finding(message).hint(hint));
            return None;
        };
        if self.file_stack.contains(&reference.to_string()) {
            self.diagnostics
                .add(mark.finding(format!("the role `{}` depends on itself", reference.name)));
            return None;
        }
        self.file_stack.push(reference.to_string());
        let outer = Arc::clone(&self.location);
        let block = self.load_role_from_path(reference, &path, mark);
        self.location = outer;
        self.file_stack.pop();
        Some(TaskItem::Block(Box::new(block)))
    }

    fn load_role_from_path(
        &mut self,
        reference: &RoleReference,
        path: &str,
        mark: &SourcePosition,
    ) -> Block {
        let file_or_main =
            |name: &Option<String>| name.clone().unwrap_or_else(|| "main".to_owned());
        let mut defaults =
            self.read_role_vars(path, "defaults", &file_or_main(&reference.defaults), mark);
        let mut vars = self.read_role_vars(path, "vars", "main", mark);
        if let Some(name) = reference.vars.as_ref().filter(|name| *name != "main") {
            vars = self.read_role_vars(path, "vars", name, mark);
        }
        let mut role = PlaybookRole {
            name: path.rsplit('/').next().unwrap_or_default().to_owned(),
            full_name: reference.name.clone(),
            path: path.to_owned(),
            defaults: Arc::new(defaults.clone()),
            vars: Arc::new(vars.clone()),
        };
        let meta = self.read_role_meta(path);
        let outer = Arc::clone(&self.location);
        self.location = role_location(&outer, &role);
        let first_dependency = self.roles.len();
        let mut body = self.roles(&meta.dependencies);
        // A role sees the variables of its dependencies, but its own take precedence.
        for dependency in self.roles.get(first_dependency..).unwrap_or_default() {
            let merge_under = |role_layer: &mut VarLayer, dependency_layer: &VarLayer| {
                let mut merged = dependency_layer.clone();
                merged.append(role_layer);
                *role_layer = merged;
            };
            merge_under(&mut defaults, &dependency.defaults);
            merge_under(&mut vars, &dependency.vars);
        }
        (role.defaults, role.vars) = (Arc::new(defaults), Arc::new(vars));
        if !reference.public {
            self.roles.truncate(first_dependency);
        }
        let role = Arc::new(role);
        self.location = role_location(&outer, &role);
        if reference.public {
            self.roles.push(Arc::clone(&role));
        }
        let handlers = self.parse_role_tasks(path, "handlers", reference.handlers.as_deref(), mark);
        if !handlers.is_empty() {
            let block = Block::with_body(mark.clone(), Inherited::default(), handlers);
            let block = Block { role: Some(Arc::clone(&role)), ..block };
            self.handlers.push(TaskItem::Block(Box::new(block)));
        }
        if !reference.skip_validation {
            body.extend(self.argument_validation_task(reference, meta.specs.as_ref(), mark));
        }
        body.extend(self.parse_role_tasks(path, "tasks", reference.tasks.as_deref(), mark));
        Block { role: Some(role), ..Block::with_body(mark.clone(), Inherited::default(), body) }
    }

    /// Parses the tasks in the file `name` of the role at `path`. `kind` is the subdirectory,
    /// `tasks` or `handlers`. Without a `name`, reads `main`, which may be missing.
    fn parse_role_tasks(
        &mut self,
        path: &str,
        kind: &str,
        name: Option<&str>,
        mark: &SourcePosition,
    ) -> Vec<TaskItem> {
        let location = join(path, kind);
        if let Some(file) = self.role_file(&location, name.unwrap_or("main")) {
            return self.parse_file_items(&file);
        }
        if let Some(name) = name {
            self.diagnostics.add(mark.finding(format!("the role has no file `{kind}/{name}`")));
        }
        Vec::new()
    }

    /// Returns whether the role sets `allow_duplicates`.
    fn allows_duplicates(&mut self, reference: &RoleReference) -> bool {
        self.role_path(&reference.name)
            .is_some_and(|path| self.read_role_meta(&path).allow_duplicates)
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
        let provided =
            |name: &String| (name.clone(), json!(format!("{{{{ {name} | default(omit) }}}}")));
        let provided: Map<String, Json> =
            options.as_object().into_iter().flat_map(Map::keys).map(provided).collect();
        let description = spec.get("short_description").and_then(Json::as_str);
        let description = description.map(|text| format!(" - {text}")).unwrap_or_default();
        let name = format!("Validating arguments against arg spec '{entry}'{description}");
        let module = crate::modules::find("validate_argument_spec")?;
        let args = Map::from_iter([
            ("argument_spec".to_owned(), options),
            ("provided_arguments".to_owned(), Json::Object(provided)),
        ]);
        let tags = vec!["always".to_owned()];
        let inherited = Inherited { tags, ..Inherited::default() };
        let location = Arc::clone(&self.location);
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
