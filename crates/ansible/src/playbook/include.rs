//! Task files. Imports are parsed immediately. Includes are parsed in advance where possible and
//! expanded when a host reaches them.
//!
//! A task's `later` field holds the include that it expands to, and the include's `ahead` field
//! holds the tasks that were parsed in advance. `place` is the location of a task's file, with the
//! chain of files that led to it.

use std::sync::Arc;

use k3sup_rs_core::yaml::{Entry, Node, SourcePosition, Value, report};
use k3sup_rs_template::plain_text;
use serde_json::{Map, Value as Json};

use super::inherited::Inherited;
use super::location::{TaskLocation, join};
use super::role_reference::RoleReference;
use super::source::{PlaybookSource, SourceFile};
use super::task::TaskParser;
use super::types::{Block, DynamicInclude, IncludeSource, IncludedTasks, Task, TaskItem};
use super::value::has_template;
use super::{invocation, keys};

/// The maximum nesting depth of imports.
const DEPTH_MAX: usize = 16;

/// The maximum nesting depth of includes at run time, which stops a file that includes itself.
const INCLUDES_MAX: usize = 100;

impl TaskParser<'_> {
    /// Parses the file that `import_tasks` names into a block with the import's keywords.
    pub(super) fn import_tasks(&mut self, task: Task) -> Option<Block> {
        self.reject_import_loop(&task);
        let path = self.render_statically(&string_arg(&task.args, "file"));
        let Some(path) = path.ok().filter(|_| task.more_args.is_none()) else {
            return Some(self.deferred_import(task, Self::include_tasks));
        };
        let items = self.parse_tasks_file(&path, "import", &task.mark)?;
        Some(Block::with_body(task.mark, task.inherited, items))
    }

    /// Turns an import that needs the variables of a host into an `include`, inside a block with
    /// the import's keywords.
    pub(super) fn deferred_import(
        &mut self,
        mut task: Task,
        include: fn(&mut Self, &mut Task),
    ) -> Block {
        // Load the file regardless of tags, because its tasks may have their own.
        let always = Inherited { tags: vec!["always".to_owned()], ..Inherited::default() };
        let inherited = std::mem::replace(&mut task.inherited, always);
        include(self, &mut task);
        Block::with_body(task.mark.clone(), inherited, vec![TaskItem::Task(Box::new(task))])
    }

    /// Reports `loop` or `register` on an import, which has no items and no result.
    pub(super) fn reject_import_loop(&mut self, task: &Task) {
        if task.loop_.is_some() || task.register.is_some() {
            let name = task.module.name;
            self.diagnostics.add(
                task.mark
                    .finding(format!("`{name}` does not support loop or register"))
                    .hint(format!("use {} to loop", name.replace("import", "include"))),
            );
        }
    }

    /// Parses the tasks of the file `path`.
    fn parse_tasks_file(
        &mut self,
        path: &str,
        keyword: &str,
        mark: &SourcePosition,
    ) -> Option<Vec<TaskItem>> {
        if self.file_stack.len() >= DEPTH_MAX {
            let message = format!("task files import each other more than {DEPTH_MAX} deep");
            self.diagnostics.add(mark.finding(message));
            return None;
        }
        match find_file(self.source, &self.location.task_search_paths(), path) {
            Ok(file) => Some(self.parse_file_items(&file)),
            Err(reason) => {
                self.diagnostics.add(mark.finding(format!("cannot {keyword} `{path}`: {reason}")));
                None
            }
        }
    }

    /// Parses the tasks of `file`, which the current file references.
    pub(super) fn parse_file_items(&mut self, file: &SourceFile) -> Vec<TaskItem> {
        let (document, diagnostics) = k3sup_rs_core::yaml::parse_partial(&file.name, &file.text);
        self.diagnostics.diagnostics.extend(diagnostics);
        let Some(document) = document else { return Vec::new() };
        let location = TaskLocation {
            directory: file.directory.clone(),
            role: self.location.role.clone(),
            from: Some(Arc::clone(&self.location)),
        };
        let outer = std::mem::replace(&mut self.location, Arc::new(location));
        self.file_stack.push(file.name.clone());
        let items = self.items(document.root(), &file.name);
        self.file_stack.pop();
        self.location = outer;
        items
    }

    /// Prepares an `include_tasks` task, which is expanded when it is reached.
    pub(super) fn include_tasks(&mut self, task: &mut Task) {
        let path = string_arg(&task.args, "file");
        let directories = self.location.task_search_paths();
        let is_resolvable = !has_template(&path) && !self.is_being_parsed(&directories, &path);
        let mark = task.mark.clone();
        self.prepare_include(task, IncludeSource::Tasks, is_resolvable, |parser| {
            parser.parse_tasks_file(&path, "include", &mark)
        });
    }

    /// `include_role`: like [`Self::include_tasks`].
    pub(super) fn include_role(&mut self, task: &mut Task) {
        if self.scope.in_handlers {
            let diagnostic = task.mark.finding("a role cannot be used as a handler");
            self.diagnostics.add(diagnostic.hint("use `include_tasks`"));
        }
        let reference = RoleReference::from_task(task, &task.args).ok();
        let reference =
            reference.filter(|reference| !self.file_stack.contains(&reference.to_string()));
        let mark = task.mark.clone();
        self.prepare_include(task, IncludeSource::Role, reference.is_some(), |parser| {
            parser.included_role(&reference?, &mark)
        });
    }

    /// Makes `task` a dynamic include. Its argument `apply` becomes keywords for the included tasks.
    fn prepare_include(
        &mut self,
        task: &mut Task,
        from: IncludeSource,
        is_resolvable: bool,
        read: impl FnOnce(&mut Self) -> Option<Vec<TaskItem>>,
    ) {
        let apply = node(&task.args.remove("apply").unwrap_or_default(), &task.mark);
        self.within(&apply, |parser| {
            parser.scope.in_include = true;
            let known_keys = [keys::INHERITED, &["name", "notify"]].concat();
            let mut keywords = Inherited::default();
            for entry in parser.diagnostics.map(&apply, "`apply`") {
                if known_keys.contains(&&*entry.key) {
                    parser.parse_inherited_keyword(&mut keywords, entry);
                } else {
                    parser.reject_key(entry, "keyword of apply", &entry.key, &known_keys);
                }
            }
            let mut include = parser.unparsed_include(from);
            include.apply = keywords;
            include.ahead = parser.parse_ahead(task, is_resolvable, read);
            task.later = Some(Arc::new(include));
        });
    }

    /// Parses an included file in advance if its name has no template and does not recurse
    /// (`is_resolvable`). Its errors fail the whole playbook only if every host reaches the
    /// include.
    fn parse_ahead(
        &mut self,
        task: &Task,
        is_resolvable: bool,
        read: impl FnOnce(&mut Self) -> Option<Vec<TaskItem>>,
    ) -> Option<Result<IncludedTasks, String>> {
        if !is_resolvable || task.more_args.is_some() || self.file_stack.len() >= DEPTH_MAX {
            return None;
        }
        let is_always_reached =
            !self.is_conditional && !self.files_may_change && task.loop_.is_none();
        let diagnostics = std::mem::take(&mut self.diagnostics.diagnostics);
        let was_conditional = std::mem::replace(&mut self.is_conditional, !is_always_reached);
        let included = self.collect_included(read);
        self.is_conditional = was_conditional;
        let new_diagnostics = std::mem::replace(&mut self.diagnostics.diagnostics, diagnostics);
        if is_always_reached {
            self.diagnostics.diagnostics.extend(new_diagnostics);
        } else if !new_diagnostics.is_empty() {
            return Some(Err(report(&new_diagnostics)));
        }
        Some(Ok(included))
    }

    /// Calls `read` and returns its items with the handlers and roles that it added.
    fn collect_included(
        &mut self,
        read: impl FnOnce(&mut Self) -> Option<Vec<TaskItem>>,
    ) -> IncludedTasks {
        let (first_handler, first_role) = (self.handlers.len(), self.roles.len());
        let items = read(self).unwrap_or_default();
        let handlers = self.handlers.drain(first_handler..).map(|role| role.item).collect();
        let roles = self.roles.split_off(first_role);
        let dependencies = roles.iter().flat_map(|role| &role.dependencies);
        let once = dependencies.filter(|role| !role.allows_duplicates);
        let once = once.map(|role| role.key.clone()).collect();
        IncludedTasks { items, handlers, roles, once, warnings: Vec::new() }
    }

    fn is_being_parsed(&self, directories: &[String], path: &str) -> bool {
        directories.iter().any(|directory| self.file_stack.contains(&join(directory, path)))
    }

    /// Returns an include at the current position whose tasks are not parsed yet.
    pub(super) fn unparsed_include(&self, from: IncludeSource) -> DynamicInclude {
        DynamicInclude {
            from,
            apply: Inherited::default(),
            ahead: None,
            module_defaults: self.module_defaults.clone(),
            collections: self.collections.clone(),
            scope: self.scope.clone(),
            files_may_change: self.files_may_change,
        }
    }
}

/// Expands the include `task` with its rendered `args`. The dependencies whose keys are in
/// `roles_run` are left out.
///
/// # Errors
/// Returns a report of all errors in the included content.
pub fn expand_include(
    source: &dyn PlaybookSource,
    task: &Task,
    args: &Map<String, Json>,
    roles_run: &[String],
) -> Result<IncludedTasks, String> {
    let Some(include) = &task.later else { return Ok(IncludedTasks::default()) };
    if let Some(Ok(included)) = &include.ahead
        && !include.files_may_change
        && !included.once.iter().any(|key| roles_run.contains(key))
    {
        return Ok(included.clone());
    }
    if task.place.chain().count() > INCLUDES_MAX {
        return Err(format!("task files include each other more than {INCLUDES_MAX} deep"));
    }
    let mut parser = TaskParser::new(source, Arc::clone(&task.place));
    parser.module_defaults.clone_from(&include.module_defaults);
    parser.collections.clone_from(&include.collections);
    parser.scope.clone_from(&include.scope);
    (parser.roles_run, parser.files_may_change) = (roles_run, include.files_may_change);
    // Nested includes are parsed when a host reaches them.
    parser.is_conditional = true;
    let included = parser.collect_included(|parser| match &include.from {
        IncludeSource::Tasks => {
            parser.parse_tasks_file(&string_arg(args, "file"), "include", &task.mark)
        }
        IncludeSource::Role => match RoleReference::from_task(task, args) {
            Ok(reference) => parser.included_role(&reference, &task.mark),
            Err(reason) => {
                parser.diagnostics.add(task.mark.finding(reason));
                None
            }
        },
        IncludeSource::Module(node) => {
            let name = string_arg(args, "file");
            parser.item(&invocation::with_module_name(node, &name)).map(|item| vec![item])
        }
    });
    let (diagnostics, warnings) = (parser.diagnostics.diagnostics, parser.warnings);
    if diagnostics.is_empty() {
        Ok(IncludedTasks { warnings, ..included })
    } else {
        Err(report(&diagnostics))
    }
}

/// Finds the first file named `name` in `directories`, falling back to the built-in playbook files.
fn find_file(
    source: &dyn PlaybookSource,
    directories: &[String],
    name: &str,
) -> Result<SourceFile, String> {
    for directory in directories {
        if let Some(file) = source.read(&join(directory, name))? {
            return Ok(file);
        }
    }
    source.file(name)
}

fn string_arg(args: &Map<String, Json>, key: &str) -> String {
    args.get(key).filter(|value| !value.is_null()).map_or_default(plain_text)
}

/// Converts `value` to a YAML node positioned at `mark`.
pub(super) fn node(value: &Json, mark: &SourcePosition) -> Node {
    let value = match value {
        Json::Null => Value::Null,
        Json::Bool(value) => Value::Bool(*value),
        Json::Number(number) => match number.as_i64() {
            Some(value) => Value::Int(value),
            None => Value::Float(number.as_f64().unwrap_or_default()),
        },
        Json::String(string_arg) => Value::String(string_arg.clone()),
        Json::Array(items) => Value::Seq(items.iter().map(|item| node(item, mark)).collect()),
        Json::Object(map) => {
            let entry = |(key, value): (&String, &Json)| Entry {
                key: key.as_str().into(),
                key_mark: mark.clone(),
                value: node(value, mark),
            };
            Value::Map(map.iter().map(entry).collect())
        }
    };
    Node { value, mark: mark.clone() }
}
