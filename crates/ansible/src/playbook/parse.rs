//! Parses a playbook file into plays, including those of imported playbooks.

use std::sync::Arc;

use k3sup_rs_core::yaml::{Entry, Node, SourceDiagnostic, SourcePosition, Value};
use serde_json::Map;

use super::deferred::DeferredError;
use super::inherited::Inherited;
use super::location::{TaskLocation, join};
use super::play::play;
use super::role_files::layer;
use super::scope::ParseScope;
use super::source::{PlaybookSource, SourceFile};
use super::task::TaskParser;
use super::types::{Play, Playbook};

/// The maximum nesting depth of playbook imports.
const IMPORT_DEPTH_MAX: usize = 16;

/// Parses the playbook `file` and all its imports, reporting all errors. An error that Ansible
/// raises when a task runs is reported only if the task is certain to fail with it.
pub fn parse(
    file: &SourceFile,
    source: &dyn PlaybookSource,
) -> Result<Playbook, Vec<SourceDiagnostic>> {
    let (playbook, mut errors) = parse_deferring(file, source)?;
    let tasks = playbook.unguarded_tasks(&|tags| !tags.iter().any(|tag| tag == "never"));
    errors.retain(|error| tasks.iter().any(|task| task.fails_with(error)));
    if errors.is_empty() {
        Ok(playbook)
    } else {
        Err(errors.into_iter().map(|error| error.diagnostic).collect())
    }
}

/// Like [`parse`], but returns the errors that tasks raise when they run with the playbook.
pub fn parse_deferring(
    file: &SourceFile,
    source: &dyn PlaybookSource,
) -> Result<(Playbook, Vec<DeferredError>), Vec<SourceDiagnostic>> {
    let mut parser = PlaybookParser {
        source,
        diagnostics: Vec::new(),
        deferred: Vec::new(),
        depth: 0,
        scope: ParseScope { settings: source.settings(), ..ParseScope::default() },
        is_conditional: false,
        files_may_change: false,
    };
    let plays = parser.parse_plays(file);
    if parser.diagnostics.is_empty() {
        return Ok((Playbook { file: file.name.clone(), plays }, parser.deferred));
    }
    parser.diagnostics.extend(parser.deferred.into_iter().map(|error| error.diagnostic));
    Err(parser.diagnostics)
}

/// Parses playbooks and follows their imports.
struct PlaybookParser<'a> {
    source: &'a dyn PlaybookSource,
    diagnostics: Vec<SourceDiagnostic>,
    deferred: Vec<DeferredError>,
    depth: usize,
    /// The settings, and the variables of the enclosing imports.
    scope: ParseScope,
    /// Whether an enclosing import may be skipped.
    is_conditional: bool,
    /// Whether an earlier play may change files on the control node.
    files_may_change: bool,
}

impl<'a> PlaybookParser<'a> {
    fn task_parser(&self, location: &Arc<TaskLocation>) -> TaskParser<'a> {
        TaskParser {
            scope: self.scope.clone(),
            is_conditional: self.is_conditional,
            files_may_change: self.files_may_change,
            ..TaskParser::new(self.source, Arc::clone(location))
        }
    }

    fn parse_plays(&mut self, file: &SourceFile) -> Vec<Play> {
        let (document, diagnostics) = k3sup_rs_core::yaml::parse_partial(&file.name, &file.text);
        self.diagnostics.extend(diagnostics);
        let Some(document) = document else { return Vec::new() };
        self.source.add_plugin_root(&file.directory);
        let root = document.root();
        match &root.value {
            Value::Seq(items) => {
                let location = Arc::new(TaskLocation {
                    directory: file.directory.clone(),
                    ..TaskLocation::default()
                });
                items.iter().flat_map(|item| self.parse_entry(item, &location)).collect()
            }
            Value::Null => {
                let mark = SourcePosition::new(file.name.as_str(), 1, 1);
                self.diagnostics.push(mark.finding("the playbook is empty"));
                Vec::new()
            }
            _ => {
                self.diagnostics.push(
                    root.finding(format!(
                        "a playbook must be a list of plays, found {}",
                        root.kind()
                    ))
                    .hint("start with `- name: …` and `hosts: …`"),
                );
                Vec::new()
            }
        }
    }

    fn parse_entry(&mut self, node: &Node, location: &Arc<TaskLocation>) -> Vec<Play> {
        let entries = node.as_map().unwrap_or_default();
        let import =
            entries.iter().find(|entry| entry.key.rsplit('.').next() == Some("import_playbook"));
        if let Some(import) = import {
            return self.import(import, entries, location);
        }
        let mut parser = self.task_parser(location);
        let play = play(&mut parser, node);
        self.files_may_change = parser.files_may_change;
        // A play is not parsed in the order of its keys, and a role may be parsed several times.
        let mut diagnostics = parser.diagnostics.diagnostics;
        diagnostics.sort();
        diagnostics.dedup();
        self.diagnostics.extend(diagnostics);
        self.deferred.extend(parser.diagnostics.deferred);
        vec![play]
    }

    /// Returns the plays of an imported playbook, with the import's keywords applied.
    fn import(
        &mut self,
        import: &Entry,
        entries: &[Entry],
        location: &Arc<TaskLocation>,
    ) -> Vec<Play> {
        let mut parser = self.task_parser(location);
        let mut keywords = Inherited::default();
        for entry in entries.iter().filter(|entry| entry.key != import.key) {
            match &*entry.key {
                "name" => {}
                "vars" | "when" | "tags" => parser.parse_inherited_keyword(&mut keywords, entry),
                key => {
                    let allowed_keys = ["name", "vars", "when", "tags"];
                    parser.reject_key(entry, "keyword of import_playbook", key, &allowed_keys);
                }
            }
        }
        let name = parser.diagnostics.text("import_playbook", &import.value).text;
        parser.scope.play_vars.push(Arc::new(layer(&keywords.vars)));
        let file = if self.depth >= IMPORT_DEPTH_MAX {
            Err(format!("playbooks import each other more than {IMPORT_DEPTH_MAX} deep"))
        } else {
            let file = parser.render_statically(&name).and_then(|name| self.find(&name, location));
            file.map_err(|reason| format!("cannot import `{name}`: {reason}"))
        };
        self.diagnostics.extend(parser.diagnostics.diagnostics);
        self.deferred.extend(parser.diagnostics.deferred);
        let file = match file {
            Ok(file) => file,
            Err(reason) => {
                self.diagnostics.push(import.value.finding(reason));
                return Vec::new();
            }
        };
        let outer = (std::mem::replace(&mut self.scope, parser.scope), self.is_conditional);
        self.is_conditional |= !keywords.when.is_empty() || !keywords.tags.is_empty();
        self.depth += 1;
        let mut plays = self.parse_plays(&file);
        self.depth -= 1;
        (self.scope, self.is_conditional) = outer;
        if let Some(first) = plays.first_mut() {
            first.warnings.extend(parser.warnings);
        }
        for play in &mut plays {
            play.vars.extend(keywords.vars.clone());
            let import_keywords = Inherited { vars: Map::new(), ..keywords.clone() };
            play.inherited = import_keywords.merged_with(&play.inherited);
        }
        plays
    }

    /// Finds a playbook next to the current one or in a collection.
    fn find(&self, name: &str, location: &TaskLocation) -> Result<SourceFile, String> {
        let mut candidates = vec![join(&location.directory, name)];
        if let [namespace, collection, playbook] =
            name.splitn(3, '.').collect::<Vec<_>>().as_slice()
        {
            let relative_path =
                format!("ansible_collections/{namespace}/{collection}/playbooks/{playbook}");
            let beside_playbook = join(&location.directory, "collections");
            for location in std::iter::once(beside_playbook).chain(self.source.collections()) {
                candidates.extend(
                    ["", ".yml", ".yaml"]
                        .map(|extension| join(&location, &format!("{relative_path}{extension}"))),
                );
            }
        }
        for path in candidates {
            if let Some(file) = self.source.read(&path)? {
                return Ok(file);
            }
        }
        self.source.file(name)
    }
}
