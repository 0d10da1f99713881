//! Parses keyword values, reporting invalid ones as diagnostics.

use k3sup_rs_core::yaml::{Entry, Node, SourceDiagnostic, SourcePosition, Value, did_you_mean};
use k3sup_rs_template::{Engine, TemplateError};
use serde_json::{Map, Value as Json};

use super::deferred::{DeferredError, ErrorOrigin};
use super::types::{Setting, SpannedText};

/// Collects diagnostics. After an error, parsing continues with a harmless value, so that the user
/// sees all errors at once.
#[derive(Default)]
pub(super) struct DiagnosticCollector {
    pub(super) diagnostics: Vec<SourceDiagnostic>,
    /// The errors that Ansible raises only when a task runs.
    pub(super) deferred: Vec<DeferredError>,
    engine: Engine,
}

impl DiagnosticCollector {
    pub(super) fn add(&mut self, diagnostic: SourceDiagnostic) {
        self.diagnostics.push(diagnostic);
    }

    /// Reports the strings in `node` that are malformed templates.
    pub(super) fn check_templates(&mut self, node: &Node) {
        match &node.value {
            Value::String(text) => self.check_template(text, &node.mark),
            Value::Seq(items) => items.iter().for_each(|item| self.check_templates(item)),
            Value::Map(entries) => {
                for entry in entries {
                    self.check_templates(&entry.value);
                }
            }
            _ => {}
        }
    }

    /// Reports the strings in `node` that are malformed conditions.
    pub(super) fn check_conditions(&mut self, node: &Node) {
        match &node.value {
            Value::String(text) => self.check_condition(text, &node.mark),
            Value::Seq(items) => items.iter().for_each(|item| self.check_conditions(item)),
            _ => {}
        }
    }

    fn check_template(&mut self, text: &str, mark: &SourcePosition) {
        if let Err(error) = self.engine.check_text(text) {
            self.defer(syntax_diagnostic("template", text, mark, &error));
        }
    }

    fn check_condition(&mut self, text: &str, mark: &SourcePosition) {
        if let Err(error) = self.engine.check_condition(text) {
            self.defer(syntax_diagnostic("condition", text, mark, &error));
        }
    }

    /// Reports an unknown key, suggesting the closest of `known_keys`.
    pub(super) fn unknown_key<'a>(
        &mut self,
        entry: &Entry,
        description: &str,
        known_keys: impl IntoIterator<Item = &'a str> + Clone,
    ) {
        let diagnostic = entry.key_mark.finding(format!("unknown {description} `{}`", entry.key));
        self.add(match did_you_mean(&entry.key, known_keys.clone()) {
            Some(suggestion) => diagnostic.hint(format!("did you mean `{suggestion}`?")),
            None => diagnostic.hint(format!(
                "valid keys: {}",
                known_keys.into_iter().collect::<Vec<_>>().join(", ")
            )),
        });
    }

    pub(super) fn map<'a>(&mut self, node: &'a Node, description: &str) -> &'a [Entry] {
        node.expect_map(description).unwrap_or_else(|diagnostic| {
            self.add(diagnostic);
            &[]
        })
    }

    pub(super) fn seq<'a>(&mut self, node: &'a Node, description: &str) -> &'a [Node] {
        match &node.value {
            Value::Seq(items) => items,
            Value::Null => &[],
            _ => {
                self.add(
                    node.finding(format!("{description} must be a list, found {}", node.kind())),
                );
                &[]
            }
        }
    }

    /// Parses a boolean or a template that evaluates to one.
    pub(super) fn flag(&mut self, entry: &Entry) -> Setting<bool> {
        let value = match &entry.value.value {
            Value::Bool(value) => Some(*value),
            Value::Int(value) => Some(*value != 0),
            Value::String(text) if has_template(text) => {
                return Setting::Asked(self.text(&entry.key, &entry.value));
            }
            Value::String(text) => flag(text),
            _ => None,
        };
        Setting::Is(value.unwrap_or_else(|| {
            let kind = entry.value.kind();
            let key = &entry.key;
            self.add(entry.value.finding(format!("`{key}` must be yes or no, found {kind}")));
            false
        }))
    }

    /// Parses a non-negative integer or a template that evaluates to one.
    pub(super) fn count(&mut self, entry: &Entry) -> Setting<u32> {
        let number = match &entry.value.value {
            Value::Int(value) => u32::try_from(*value).ok(),
            // Ansible truncates fractions.
            #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "checked")]
            Value::Float(value) if (0.0..=1e9).contains(value) => Some(*value as u32),
            Value::String(text) if has_template(text) => {
                return Setting::Asked(self.text(&entry.key, &entry.value));
            }
            Value::String(text) => text.trim().parse().ok(),
            _ => None,
        };
        Setting::Is(number.unwrap_or_else(|| {
            self.add(entry.value.finding(format!(
                "`{}` must be a non-negative integer, found {}",
                entry.key,
                entry.value.kind()
            )));
            0
        }))
    }

    /// Parses a string. Numbers are converted to strings.
    pub(super) fn text(&mut self, description: &str, node: &Node) -> SpannedText {
        let text =
            match &node.value {
                Value::String(text) => text.clone(),
                Value::Int(value) => value.to_string(),
                Value::Float(value) => value.to_string(),
                _ => {
                    self.add(node.finding(format!(
                        "`{description}` must be a string, found {}",
                        node.kind()
                    )));
                    String::new()
                }
            };
        self.check_template(&text, &node.mark);
        SpannedText { text, mark: node.mark.clone() }
    }

    /// Parses a string or a list of strings.
    pub(super) fn texts(&mut self, entry: &Entry) -> Vec<SpannedText> {
        match &entry.value.value {
            Value::Seq(items) => items.iter().map(|item| self.text(&entry.key, item)).collect(),
            Value::Null => Vec::new(),
            _ => vec![self.text(&entry.key, &entry.value)],
        }
    }

    /// Parses names that may contain commas.
    pub(super) fn unsplit_names(&mut self, entry: &Entry) -> Vec<String> {
        self.texts(entry).into_iter().map(|text| text.text).collect()
    }

    /// Like [`DiagnosticCollector::texts`], but also splits the names at commas.
    pub(super) fn names(&mut self, entry: &Entry) -> Vec<String> {
        self.texts(entry)
            .iter()
            .flat_map(|text| text.text.split(',').map(str::trim))
            .filter(|name| !name.is_empty())
            .map(str::to_owned)
            .collect()
    }

    /// Parses an expression or a list of expressions. Booleans count as expressions.
    pub(super) fn expressions(&mut self, entry: &Entry) -> Vec<SpannedText> {
        let parse_one = |collector: &mut Self, node: &Node| match &node.value {
            Value::Bool(value) => SpannedText { text: value.to_string(), mark: node.mark.clone() },
            Value::String(text) => SpannedText { text: text.clone(), mark: node.mark.clone() },
            _ => collector.text(&entry.key, node),
        };
        let texts: Vec<SpannedText> = match &entry.value.value {
            Value::Seq(items) => items.iter().map(|item| parse_one(self, item)).collect(),
            Value::Null => Vec::new(),
            _ => vec![parse_one(self, &entry.value)],
        };
        for text in &texts {
            self.check_condition(&text.text, &text.mark);
        }
        texts
    }

    /// Parses variables from a mapping or a list of mappings, validating their names.
    pub(super) fn vars(&mut self, entry: &Entry) -> Map<String, Json> {
        let mut vars = Map::new();
        match &entry.value.value {
            Value::Null => {}
            Value::Seq(maps) => {
                for map in maps {
                    self.collect_vars(map, &entry.key, &mut vars);
                }
            }
            _ => self.collect_vars(&entry.value, &entry.key, &mut vars),
        }
        vars
    }

    fn collect_vars(&mut self, node: &Node, description: &str, vars: &mut Map<String, Json>) {
        for entry in self.map(node, &format!("`{description}`")) {
            if is_variable_name(&entry.key) {
                let count = self.deferred.len();
                self.check_templates(&entry.value);
                self.attribute_deferred(count, &ErrorOrigin::Variable(entry.key.to_string()));
                vars.insert(entry.key.to_string(), entry.value.to_json());
            } else {
                self.add(entry.key_mark.finding(format!(
                    "`{}` is not a valid variable name: use letters, digits and _, and do \
                         not start with a digit",
                    entry.key
                )));
            }
        }
    }

    /// Parses environments: a mapping, a template that evaluates to one, or a list of these.
    pub(super) fn environment(&mut self, entry: &Entry) -> Vec<Json> {
        self.check_templates(&entry.value);
        match &entry.value.value {
            Value::Null => Vec::new(),
            Value::Seq(items) => items.iter().map(Node::to_json).collect(),
            Value::Map(_) => vec![entry.value.to_json()],
            Value::String(text) if has_template(text) => vec![entry.value.to_json()],
            _ => {
                let kind = entry.value.kind();
                self.add(
                    entry.value.finding(format!("`environment` must be a mapping, found {kind}")),
                );
                Vec::new()
            }
        }
    }

    /// Parses a variable name.
    pub(super) fn name(&mut self, entry: &Entry) -> String {
        let text = self.text(&entry.key, &entry.value);
        if !text.text.is_empty() && !is_variable_name(&text.text) {
            self.add(text.mark.finding(format!("`{}` is not a valid variable name", text.text)));
        }
        text.text
    }
}

/// Builds the diagnostic for a malformed template or condition, with the line number if the text
/// has several lines.
fn syntax_diagnostic(
    description: &str,
    text: &str,
    mark: &SourcePosition,
    error: &TemplateError,
) -> SourceDiagnostic {
    let line = error.line.filter(|_| text.trim_end().contains('\n'));
    let line = line.map_or_default(|line| format!(" (line {line} of the text)"));
    mark.finding(format!("bad {description}: {error}{line}"))
}

/// Returns whether `text` contains a template.
pub(super) fn has_template(text: &str) -> bool {
    text.contains("{{") || text.contains("{%")
}

/// Parses a string as a boolean.
fn flag(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "yes" | "true" | "on" | "1" | "y" | "t" => Some(true),
        "no" | "false" | "off" | "0" | "n" | "f" => Some(false),
        _ => None,
    }
}

pub(crate) fn is_variable_name(text: &str) -> bool {
    let mut chars = text.chars();
    chars.next().is_some_and(|first| first.is_ascii_alphabetic() || first == '_')
        && chars.all(|ch| ch.is_ascii_alphanumeric() || ch == '_')
}
