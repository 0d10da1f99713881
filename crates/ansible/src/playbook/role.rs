//! Loads roles: directories of tasks, handlers, variables, files and templates, and their
//! dependencies.

use std::sync::Arc;

use k3sup_rs_core::yaml::{Entry, Node, SourcePosition};
use serde_json::{Map, Value as Json, json};

use super::arguments::with_literal_documentation;
use super::handlers::RoleHandlers;
use super::inherited::Inherited;
use super::keys;
use super::location::{PlaybookRole, TaskLocation, VarLayer, absolute, join};
use super::role_files::{RoleDirectory, RoleMeta, layer};
use super::role_reference::{RoleReference, RoleUse};
use super::task::TaskParser;
use super::types::{Block, Task, TaskItem};
use super::value::is_variable_name;

impl TaskParser<'_> {
    /// Parses the `roles` of a play.
    pub(super) fn listed_roles(&mut self, nodes: &[Node]) -> Vec<TaskItem> {
        let mut items = Vec::new();
        for node in nodes {
            let Some(block) = self.role_entry(node, RoleUse::Listed) else { continue };
            // Listed roles precede the roles that they import.
            if let Some(role) = &block.role {
                self.roles.insert(items.len(), Arc::clone(role));
                items.push(TaskItem::Block(Box::new(block)));
            }
        }
        items
    }

    /// Parses a role entry: `- name`, or a mapping with keywords and parameters.
    fn role_entry(&mut self, node: &Node, usage: RoleUse) -> Option<Block> {
        self.within(node, |parser| {
            let mut reference = RoleReference { usage, ..RoleReference::default() };
            let mut inherited = Inherited::default();
            match node.as_str() {
                Some(name) => name.trim().clone_into(&mut reference.name),
                None => {
                    for entry in parser.diagnostics.map(node, "a role") {
                        parser.role_keyword(entry, &mut reference, &mut inherited);
                    }
                }
            }
            reference.name = match parser.render_statically(&reference.name) {
                Ok(name) => name,
                Err(reason) => {
                    let diagnostic = node.finding(format!("bad name of a role: {reason}"));
                    let hint = "use `include_role` for a name that depends on the host";
                    parser.diagnostics.add(diagnostic.hint(hint));
                    return None;
                }
            };
            reference.entry_vars = std::mem::take(&mut inherited.vars);
            let conditions = inherited.when.iter().map(|condition| &condition.text);
            reference.selectors = conditions.chain(&inherited.tags).cloned().collect();
            parser.role(&reference, inherited, &node.mark)
        })
    }

    fn role_keyword(
        &mut self,
        entry: &Entry,
        reference: &mut RoleReference,
        inherited: &mut Inherited,
    ) {
        match &*entry.key {
            "role" => reference.name = self.diagnostics.text("role", &entry.value).text,
            // The download source is irrelevant, because the role is already installed.
            "name" | "src" if reference.name.is_empty() => {
                reference.name = self.diagnostics.text(&entry.key, &entry.value).text;
            }
            "name" => {}
            key if keys::INHERITED.contains(&key) => self.parse_inherited_keyword(inherited, entry),
            key if is_variable_name(key) => {
                if keys::TASK.contains(&key) && !matches!(key, "listen" | "args" | "action")
                    || keys::is_loop(key)
                {
                    let message = format!("`{key}` is only a variable here, not a keyword");
                    let hint = "use `import_role` or `include_role` to apply it to the role";
                    self.warnings.push(entry.key_mark.finding(message).hint(hint));
                }
                self.diagnostics.check_templates(&entry.value);
                reference.params.insert(key.to_owned(), entry.value.to_json());
            }
            _ => self.reject_key(entry, "keyword of a role", &entry.key, keys::INHERITED),
        }
    }

    /// Expands `import_role` to the role's tasks with the import's keywords.
    pub(super) fn import_role(&mut self, task: Task) -> Option<Block> {
        self.reject_import_loop(&task);
        let args = self.evaluate_statically(&Json::Object(task.args.clone()));
        let args = match args {
            Ok(Json::Object(args)) if task.more_args.is_none() && !self.scope.in_handlers => args,
            _ => return Some(self.deferred_import(task, Self::include_role)),
        };
        let reference = RoleReference::from_task(&task, &args)
            .map_err(|reason| self.diagnostics.add(task.mark.finding(reason)))
            .ok()?;
        let items = self.included_role(&reference, &task.mark)?;
        Some(Block::with_body(task.mark, task.inherited, items))
    }

    /// Makes the modules of a play's `roles` available to its `pre_tasks`, which are parsed first.
    pub(super) fn add_plugins_of_roles(&self, roles: &[Node]) {
        let names = roles.iter().map(|role| role.get("role").or(role.get("name")).unwrap_or(role));
        for directory in names.filter_map(|name| self.role_directory(name.as_str()?)) {
            self.source.add_plugin_root(&directory.path);
        }
    }

    /// Loads the role that a task imports or includes.
    pub(super) fn included_role(
        &mut self,
        reference: &RoleReference,
        mark: &SourcePosition,
    ) -> Option<Vec<TaskItem>> {
        let first_handler = self.handlers.len();
        let block = self.role(reference, Inherited::default(), mark)?;
        for handlers in self.handlers.iter_mut().skip(first_handler) {
            handlers.is_imported = true;
        }
        self.roles.extend(block.role.clone());
        Some(vec![TaskItem::Block(Box::new(block))])
    }

    /// Loads the tasks of a role as a block with the keywords `inherited`, and records its handlers.
    fn role(
        &mut self,
        reference: &RoleReference,
        inherited: Inherited,
        mark: &SourcePosition,
    ) -> Option<Block> {
        let name = &reference.name;
        if name.is_empty() {
            self.diagnostics.add(mark.finding("the role has no name"));
            return None;
        }
        let Some(directory) = self.role_directory(name) else {
            let hint = "roles are searched for in roles/ next to the playbook and in roles_path";
            self.diagnostics.add(mark.finding(format!("there is no role `{name}`")).hint(hint));
            return None;
        };
        if self.roles_run.contains(&reference.key(&directory.path)) {
            return None;
        }
        if self.file_stack.contains(&reference.to_string()) {
            self.diagnostics.add(mark.finding(format!("the role `{name}` depends on itself")));
            return None;
        }
        self.file_stack.push(reference.to_string());
        let outer = (Arc::clone(&self.location), self.scope.clone(), self.collections.clone());
        let first_handler = self.handlers.len();
        let (role, body) = self.load_role(reference, directory, mark);
        (self.location, self.scope, self.collections) = outer;
        self.file_stack.pop();
        let block = Block {
            role: Some(role),
            params: reference.params.clone(),
            ..Block::with_body(mark.clone(), inherited, body)
        };
        self.enclose_handlers(first_handler, &block);
        Some(block)
    }

    /// Returns a role and its tasks, preceded by those of its dependencies.
    fn load_role(
        &mut self,
        reference: &RoleReference,
        directory: RoleDirectory,
        mark: &SourcePosition,
    ) -> (Arc<PlaybookRole>, Vec<TaskItem>) {
        self.source.add_plugin_root(&directory.path);
        let meta = self.read_role_meta(&directory.path);
        let mut role = self.read_role(reference, directory, &meta, mark);
        let outer = Arc::clone(&self.location);
        self.location = role_location(&outer, Arc::new(role.clone()));
        self.scope.defaults.push(Arc::clone(&role.own_defaults));
        self.scope.vars.extend([&role.own_vars, &role.entry_vars].map(Arc::clone));
        self.scope.vars.push(Arc::new(layer(&reference.params)));
        let collections = role.collection.iter().chain(&meta.collections).cloned();
        self.collections.splice(..0, collections);
        let mut body = Vec::new();
        for node in &meta.dependencies {
            let Some(block) = self.role_entry(node, RoleUse::Dependency) else { continue };
            if let Some(dependency) = &block.role {
                role.dependencies
                    .extend(dependency.dependencies.iter().chain([dependency]).cloned());
            }
            body.push(TaskItem::Block(Box::new(block)));
        }
        // Later dependencies override earlier ones, and the role overrides them all.
        let dependencies = role.dependencies.iter();
        role.defaults = merged(dependencies.clone().map(|it| &it.defaults), &role.own_defaults);
        role.vars = merged(dependencies.map(|it| &it.vars), &role.own_vars);
        let role = Arc::new(role);
        self.location = role_location(&outer, Arc::clone(&role));
        let handlers = self.as_handlers(|parser| {
            parser.parse_role_tasks(&role.path, "handlers", reference.handlers.as_deref(), mark)
        });
        if !handlers.is_empty() {
            let block = Block::with_body(mark.clone(), Inherited::default(), handlers);
            let item = TaskItem::Block(Box::new(block));
            self.handlers.push(RoleHandlers { item, is_imported: false });
        }
        if !reference.skip_validation {
            body.extend(self.argument_validation_task(reference, &role, meta.specs.as_ref(), mark));
        }
        body.extend(self.parse_role_tasks(&role.path, "tasks", reference.tasks.as_deref(), mark));
        (role, body)
    }

    /// Returns a role with its own variables, but without its dependencies.
    fn read_role(
        &mut self,
        reference: &RoleReference,
        RoleDirectory { path, collection }: RoleDirectory,
        meta: &RoleMeta,
        mark: &SourcePosition,
    ) -> PlaybookRole {
        let defaults = self.read_role_vars(&path, "defaults", reference.defaults.as_deref(), mark);
        let vars = self.read_role_vars(&path, "vars", reference.vars.as_deref(), mark);
        let name = path.trim_end_matches('/').rsplit('/').next().unwrap_or_default().to_owned();
        let is_private = self.scope.settings.private_role_vars;
        let is_private = is_private.unwrap_or(reference.usage == RoleUse::Included);
        PlaybookRole {
            full_name: match &collection {
                Some(collection) if !reference.name.starts_with(&format!("{collection}.")) => {
                    format!("{collection}.{}", reference.name)
                }
                _ => reference.name.clone(),
            },
            name,
            own_defaults: Arc::new(defaults),
            own_vars: Arc::new(vars),
            entry_vars: Arc::new(layer(&reference.entry_vars)),
            collection,
            key: reference.key(&path),
            path,
            allows_duplicates: reference.allow_duplicates.unwrap_or(meta.allow_duplicates),
            is_public: reference.public.unwrap_or(!is_private),
            is_dependency: reference.usage == RoleUse::Dependency,
            ..PlaybookRole::default()
        }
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
        if name.is_some_and(|name| !self.check_inside_role(&location, name, mark)) {
            return Vec::new();
        }
        if let Some(file) = self.role_file(&location, name.unwrap_or("main")) {
            return self.parse_file_items(&file);
        }
        if let Some(name) = name {
            self.diagnostics.add(mark.finding(format!("the role has no file `{kind}/{name}`")));
        }
        Vec::new()
    }

    /// Returns a task that validates the role's arguments, if the role has an argument spec.
    fn argument_validation_task(
        &mut self,
        reference: &RoleReference,
        role: &PlaybookRole,
        specs: Option<&Node>,
        mark: &SourcePosition,
    ) -> Option<TaskItem> {
        let entry = reference.tasks.as_deref().unwrap_or("main");
        let spec = specs?.get(entry)?.to_json();
        let spec = spec.as_object().filter(|spec| !spec.is_empty())?;
        let options = spec.get("options").cloned().unwrap_or_else(|| json!({}));
        let description = spec.get("short_description").and_then(Json::as_str);
        let description = description.map_or_default(|text| format!(" - {text}"));
        let name = format!("Validating arguments against arg spec '{entry}'{description}");
        let module = crate::modules::find("validate_argument_spec")?;
        let path = absolute(&role.path);
        let context =
            json!({ "type": "role", "name": role.name, "argument_spec_name": entry, "path": path });
        let args = Map::from_iter([
            ("argument_spec".to_owned(), with_literal_documentation(options)),
            ("provided_arguments".to_owned(), Json::Object(reference.params.clone())),
            ("validate_args_context".to_owned(), context),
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

/// Merges `layers` and then `top` into one layer.
fn merged<'a>(
    layers: impl Iterator<Item = &'a Arc<VarLayer>>,
    top: &'a Arc<VarLayer>,
) -> Arc<VarLayer> {
    let mut merged = VarLayer::new();
    for layer in layers.chain([top]) {
        merged.extend((**layer).clone());
    }
    Arc::new(merged)
}

/// Returns the location of the tasks of `role`, which is referenced from `outer`.
fn role_location(outer: &Arc<TaskLocation>, role: Arc<PlaybookRole>) -> Arc<TaskLocation> {
    Arc::new(TaskLocation {
        directory: join(&role.path, "tasks"),
        role: Some(role),
        from: Some(Arc::clone(outer)),
    })
}
