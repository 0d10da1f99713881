//! Parses a playbook file into plays, including those of imported playbooks.

use std::sync::Arc;

use k3sup_rs_core::yaml::{Entry, Node, SourceDiagnostic, SourcePosition, Value};
use serde_json::Map;

use super::deferred::DeferredError;
use super::inherited::Inherited;
use super::location::{TaskLocation, join};
use super::play::play;
use super::source::{PlaybookSource, SourceFile};
use super::task::TaskParser;
use super::types::{Play, Playbook};
use super::value::has_template;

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
    let mut parser =
        PlaybookParser { source, diagnostics: Vec::new(), deferred: Vec::new(), depth: 0 };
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
}

impl PlaybookParser<'_> {
    fn parse_plays(&mut self, file: &SourceFile) -> Vec<Play> {
        let (document, diagnostics) = k3sup_rs_core::yaml::parse_partial(&file.name, &file.text);
        self.diagnostics.extend(diagnostics);
        let Some(document) = document else { return Vec::new() };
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
        let import = entries
            .iter()
            .find(|entry| entry.key.trim_start_matches("ansible.builtin.") == "import_playbook");
        if let Some(import) = import {
            return self.import(import, entries, location);
        }
        let mut parser = TaskParser::new(self.source, Arc::clone(location));
        let play = play(&mut parser, node);
        self.diagnostics.extend(parser.diagnostics.diagnostics);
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
        let mut parser = TaskParser::new(self.source, Arc::clone(location));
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
        let name = name.replace("{{ playbook_dir }}", ".").replace("{{playbook_dir}}", ".");
        self.diagnostics.extend(parser.diagnostics.diagnostics);
        self.deferred.extend(parser.diagnostics.deferred);
        let file = if has_template(&name) {
            Err("the name of an imported playbook must not be a template".to_owned())
        } else if self.depth >= IMPORT_DEPTH_MAX {
            Err(format!("playbooks import each other more than {IMPORT_DEPTH_MAX} deep"))
        } else {
            self.find(&name, location).map_err(|reason| format!("cannot import `{name}`: {reason}"))
        };
        let file = match file {
            Ok(file) => file,
            Err(reason) => {
                self.diagnostics.push(import.value.finding(reason));
                return Vec::new();
            }
        };
        self.depth += 1;
        let mut plays = self.parse_plays(&file);
        self.depth -= 1;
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
            for location in self.source.collections() {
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
