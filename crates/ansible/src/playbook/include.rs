//! Task files. Imports are parsed immediately. Includes are parsed in advance where possible and
//! expanded when a host reaches them.

use std::sync::Arc;

use k3sup_rs_core::yaml::{Entry, Node, SourcePosition, Value, report};
use serde_json::{Map, Value as Json};

use super::inherited::Inherited;
use super::location::{TaskLocation, join};
use super::role::RoleReference;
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
    pub(super) fn import_tasks(&mut self, mut task: Task) -> Option<TaskItem> {
        self.reject_import_loop(&task);
        let path = text(&task.args, "file");
        if has_template(&path) {
            // Load the file when it is reached, regardless of tags, because its tasks may have
            // their own.
            let always = Inherited { tags: vec!["always".to_owned()], ..Inherited::default() };
            let inherited = std::mem::replace(&mut task.inherited, always);
            self.include_tasks(&mut task);
            let block = Block::with_body(
                task.mark.clone(),
                inherited,
                vec![TaskItem::Task(Box::new(task))],
            );
            return Some(TaskItem::Block(Box::new(block)));
        }
        let items = self.tasks_file(&path, "import", &task.mark)?;
        Some(TaskItem::Block(Box::new(Block::with_body(task.mark, task.inherited, items))))
    }

    /// Reports `loop` or `register` on an import, which has no items and no result.
    pub(super) fn reject_import_loop(&mut self, task: &Task) {
        if task.loop_.is_some() || task.register.is_some() {
            let name = task.module.name;
            self.notes.add(
                task.mark
                    .finding(format!("`{name}` does not support loop or register"))
                    .hint(format!("use {} to loop", name.replace("import", "include"))),
            );
        }
    }

    /// Parses the tasks of the file `path`.
    fn tasks_file(
        &mut self,
        path: &str,
        keyword: &str,
        mark: &SourcePosition,
    ) -> Option<Vec<TaskItem>> {
        if self.within.len() >= DEPTH_MAX {
            let message = format!("files import each other more than {DEPTH_MAX} deep");
            self.notes.add(mark.finding(message));
            return None;
        }
        match find(self.source, &self.place.searched_for_tasks(), path) {
            Ok(file) => Some(self.items_of(&file)),
            Err(why) => {
                self.notes.add(mark.finding(format!("cannot {keyword} `{path}`: {why}")));
                None
            }
        }
    }

    /// Parses the tasks of `file`, which the current file references.
    pub(super) fn items_of(&mut self, file: &SourceFile) -> Vec<TaskItem> {
        let (document, findings) = k3sup_rs_core::yaml::parse_partial(&file.name, &file.text);
        self.notes.findings.extend(findings);
        let Some(document) = document else { return Vec::new() };
        let here = TaskLocation {
            directory: file.directory.clone(),
            role: self.place.role.clone(),
            from: Some(Arc::clone(&self.place)),
        };
        let outer = std::mem::replace(&mut self.place, Arc::new(here));
        self.within.push(file.name.clone());
        let items = self.items(document.root(), &file.name);
        self.within.pop();
        self.place = outer;
        items
    }

    /// Prepares an `include_tasks` task, which is expanded when it is reached.
    pub(super) fn include_tasks(&mut self, task: &mut Task) {
        let apply = self.apply(task);
        let path = text(&task.args, "file");
        let directories = self.place.searched_for_tasks();
        let known = !has_template(&path) && !self.is_within(&directories, &path);
        let mark = task.mark.clone();
        let preloaded =
            self.parse_ahead(task, known, |reader| reader.tasks_file(&path, "include", &mark));
        task.later = Some(self.dynamic_include_with(IncludeSource::Tasks, preloaded, apply));
    }

    /// `include_role`: like [`Self::include_tasks`].
    pub(super) fn include_role(&mut self, task: &mut Task) {
        let apply = self.apply(task);
        let wanted = RoleReference::from_args(&task.args);
        let known = wanted.is_known() && !self.within.contains(&wanted.to_string());
        let mark = task.mark.clone();
        let preloaded =
            self.parse_ahead(task, known, |reader| reader.role(&wanted, &mark).map(|it| vec![it]));
        task.later = Some(self.dynamic_include_with(IncludeSource::Role, preloaded, apply));
    }

    /// Parses an included file in advance if its name has no template and does not recurse
    /// (`is_resolvable`). Its errors fail the whole playbook only if every host reaches the
    /// include.
    fn parse_ahead(
        &mut self,
        task: &Task,
        known: bool,
        read: impl FnOnce(&mut Self) -> Option<Vec<TaskItem>>,
    ) -> Option<Result<IncludedTasks, String>> {
        if !known || self.within.len() >= DEPTH_MAX {
            return None;
        }
        let certain =
            !self.is_conditional && task.inherited.when.is_empty() && task.loop_.is_none();
        let findings = std::mem::take(&mut self.notes.findings);
        let outside = std::mem::replace(&mut self.is_conditional, !certain);
        let opened = self.opened(read);
        self.is_conditional = outside;
        let new_findings = std::mem::replace(&mut self.notes.findings, findings);
        if certain {
            self.notes.findings.extend(new_findings);
        } else if !new_findings.is_empty() {
            return Some(Err(report(&new_findings)));
        }
        Some(Ok(opened))
    }

    /// Calls `read` and returns its items with the handlers and roles that it added.
    fn opened(&mut self, read: impl FnOnce(&mut Self) -> Option<Vec<TaskItem>>) -> IncludedTasks {
        let (handlers, roles, done) = (self.handlers.len(), self.roles.len(), self.roles_run.len());
        let items = read(self).unwrap_or_default();
        IncludedTasks {
            items,
            handlers: self.handlers.split_off(handlers),
            roles: self.roles.split_off(roles),
            once: self.roles_run.split_off(done),
        }
    }

    fn is_within(&self, directories: &[String], path: &str) -> bool {
        directories.iter().any(|directory| self.within.contains(&join(directory, path)))
    }

    pub(super) fn later(
        &self,
        from: IncludeSource,
        preloaded: Option<Result<IncludedTasks, String>>,
    ) -> Arc<DynamicInclude> {
        self.dynamic_include_with(from, preloaded, Inherited::default())
    }

    fn dynamic_include_with(
        &self,
        from: IncludeSource,
        preloaded: Option<Result<IncludedTasks, String>>,
        apply: Inherited,
    ) -> Arc<DynamicInclude> {
        let module_defaults = self.module_defaults.clone();
        let collections = self.collections.clone();
        Arc::new(DynamicInclude { from, apply, ahead: preloaded, module_defaults, collections })
    }

    /// Removes `apply` from the arguments and parses it into the keywords for the included tasks.
    fn apply(&mut self, task: &mut Task) -> Inherited {
        let mut apply = Inherited::default();
        let Some(Json::Object(given)) = task.args.remove("apply") else { return apply };
        for (key, value) in given {
            let value = node(&value, &task.mark);
            let entry = Entry { key: key.as_str().into(), key_mark: task.mark.clone(), value };
            if keys::INHERITED.contains(&&*key) {
                self.inherited(&mut apply, &entry);
            } else {
                self.refuse(&entry, "keyword of apply", &key, keys::INHERITED);
            }
        }
        apply
    }
}

/// Expands the include `task` with its rendered `args`. Roles in `roles_run` are not run again as
/// dependencies.
///
/// # Errors
/// Returns a report of all errors in the included content.
pub fn open(
    source: &dyn PlaybookSource,
    task: &Task,
    args: &Map<String, Json>,
    done: &[String],
) -> Result<IncludedTasks, String> {
    let Some(later) = &task.later else { return Ok(IncludedTasks::default()) };
    match &later.ahead {
        Some(Err(why)) => return Err(why.clone()),
        Some(Ok(opened)) if opened.once.is_empty() => return Ok(opened.clone()),
        _ => {}
    }
    if task.place.chain().count() > INCLUDES_MAX {
        return Err(format!("files include each other more than {INCLUDES_MAX} deep"));
    }
    let mut reader = TaskParser::new(source, Arc::clone(&task.place));
    reader.module_defaults.clone_from(&later.module_defaults);
    reader.collections.clone_from(&later.collections);
    reader.roles_run = done.to_vec();
    // Nested includes are parsed when a host reaches them.
    reader.is_conditional = true;
    let opened = reader.opened(|reader| match &later.from {
        IncludeSource::Tasks => reader.tasks_file(&text(args, "file"), "include", &task.mark),
        IncludeSource::Role => {
            reader.role(&RoleReference::from_args(args), &task.mark).map(|item| vec![item])
        }
        IncludeSource::Module(node) => {
            let name = text(args, "file");
            reader.item(&invocation::with_module_name(node, &name)).map(|item| vec![item])
        }
    });
    let findings = reader.notes.findings;
    if findings.is_empty() { Ok(opened) } else { Err(report(&findings)) }
}

/// Finds the first file named `name` in `directories`, falling back to the built-in playbook files.
fn find(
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

fn text(args: &Map<String, Json>, key: &str) -> String {
    args.get(key).and_then(Json::as_str).unwrap_or_default().to_owned()
}

/// Converts `value` to a YAML node positioned at `mark`.
fn node(value: &Json, mark: &SourcePosition) -> Node {
    let value = match value {
        Json::Null => Value::Null,
        Json::Bool(value) => Value::Bool(*value),
        Json::Number(number) => match number.as_i64() {
            Some(value) => Value::Int(value),
            None => Value::Float(number.as_f64().unwrap_or_default()),
        },
        Json::String(text) => Value::String(text.clone()),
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
