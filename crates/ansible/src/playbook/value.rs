//! Parses keyword values, reporting invalid ones as diagnostics.

use k3sup_rs_core::yaml::{Entry, Node, SourceDiagnostic, SourcePosition, Value, did_you_mean};
use serde_json::{Map, Value as Json};

use super::types::{Setting, SpannedText};
use crate::template::{Engine, TemplateError};

/// Collects diagnostics. After an error, parsing continues with a harmless value, so that the user
/// sees all errors at once.
#[derive(Default)]
pub(super) struct FindingCollector {
    pub(super) findings: Vec<SourceDiagnostic>,
    engine: Engine,
}

impl FindingCollector {
    pub(super) fn add(&mut self, finding: SourceDiagnostic) {
        self.findings.push(finding);
    }

    /// Reports the strings in `node` that are malformed templates.
    pub(super) fn templates(&mut self, node: &Node) {
        match &node.value {
            Value::String(text) => self.template(text, &node.mark),
            Value::Seq(items) => items.iter().for_each(|item| self.templates(item)),
            Value::Map(entries) => entries.iter().for_each(|entry| self.templates(&entry.value)),
            _ => {}
        }
    }

    /// Reports the strings in `node` that are malformed conditions.
    pub(super) fn conditions(&mut self, node: &Node) {
        match &node.value {
            Value::String(text) => self.condition(text, &node.mark),
            Value::Seq(items) => items.iter().for_each(|item| self.conditions(item)),
            _ => {}
        }
    }

    fn template(&mut self, text: &str, mark: &SourcePosition) {
        if let Err(error) = self.engine.check_text(text) {
            self.add(malformed("template", text, mark, &error));
        }
    }

    fn condition(&mut self, text: &str, mark: &SourcePosition) {
        if let Err(error) = self.engine.check_condition(text) {
            self.add(malformed("condition", text, mark, &error));
        }
    }

    /// Reports an unknown key, suggesting the closest of `known`.
    pub(super) fn unknown_key<'a>(
        &mut self,
        entry: &Entry,
        what: &str,
        known: impl IntoIterator<Item = &'a str> + Clone,
    ) {
        let finding = entry.key_mark.finding(format!("unknown {what} `{}`", entry.key));
        self.add(match did_you_mean(&entry.key, known.clone()) {
            Some(near) => finding.hint(format!("did you mean `{near}`?")),
            None => {
                finding.hint(format!("known: {}", known.into_iter().collect::<Vec<_>>().join(", ")))
            }
        });
    }

    pub(super) fn map<'a>(&mut self, node: &'a Node, what: &str) -> &'a [Entry] {
        node.expect_map(what).unwrap_or_else(|finding| {
            self.add(finding);
            &[]
        })
    }

    pub(super) fn seq<'a>(&mut self, node: &'a Node, what: &str) -> &'a [Node] {
        match &node.value {
            Value::Seq(items) => items,
            Value::Null => &[],
            _ => {
                self.add(node.finding(format!("{what} must be a list, found {}", node.kind())));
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
    pub(super) fn text(&mut self, what: &str, node: &Node) -> SpannedText {
        let text = match &node.value {
            Value::String(text) => text.clone(),
            Value::Int(value) => value.to_string(),
            Value::Float(value) => value.to_string(),
            _ => {
                self.add(node.finding(format!("`{what}` must be a string, found {}", node.kind())));
                String::new()
            }
        };
        self.template(&text, &node.mark);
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
    pub(super) fn whole_names(&mut self, entry: &Entry) -> Vec<String> {
        self.texts(entry).into_iter().map(|text| text.text).collect()
    }

    /// Like [`FindingCollector::texts`], but also splits the names at commas.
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
        let one = |notes: &mut Self, node: &Node| match &node.value {
            Value::Bool(value) => SpannedText { text: value.to_string(), mark: node.mark.clone() },
            Value::String(text) => SpannedText { text: text.clone(), mark: node.mark.clone() },
            _ => notes.text(&entry.key, node),
        };
        let texts: Vec<SpannedText> = match &entry.value.value {
            Value::Seq(items) => items.iter().map(|item| one(self, item)).collect(),
            Value::Null => Vec::new(),
            _ => vec![one(self, &entry.value)],
        };
        for text in &texts {
            self.condition(&text.text, &text.mark);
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
                    self.vars_of(map, &entry.key, &mut vars);
                }
            }
            _ => self.vars_of(&entry.value, &entry.key, &mut vars),
        }
        vars
    }

    fn vars_of(&mut self, node: &Node, what: &str, vars: &mut Map<String, Json>) {
        for each in self.map(node, &format!("`{what}`")) {
            if is_name(&each.key) {
                self.templates(&each.value);
                vars.insert(each.key.to_string(), each.value.to_json());
            } else {
                self.add(each.key_mark.finding(format!(
                    "`{}` is not a valid variable name: use letters, digits and _, and do \
                         not start with a digit",
                    each.key
                )));
            }
        }
    }

    /// Parses environments: a mapping, a template that evaluates to one, or a list of these.
    pub(super) fn environment(&mut self, entry: &Entry) -> Vec<Json> {
        self.templates(&entry.value);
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
        if !text.text.is_empty() && !is_name(&text.text) {
            self.add(text.mark.finding(format!("`{}` is not a valid variable name", text.text)));
        }
        text.text
    }
}

/// Builds the diagnostic for a malformed template or condition, with the line number if the text
/// has several lines.
fn malformed(
    what: &str,
    text: &str,
    mark: &SourcePosition,
    error: &TemplateError,
) -> SourceDiagnostic {
    let line = error.line.filter(|_| text.trim_end().contains('\n'));
    let line = line.map(|line| format!(" (line {line} of the text)")).unwrap_or_default();
    mark.finding(format!("bad {what}: {error}{line}"))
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

pub(super) fn is_name(text: &str) -> bool {
    let mut chars = text.chars();
    chars.next().is_some_and(|first| first.is_ascii_alphabetic() || first == '_')
        && chars.all(|each| each.is_ascii_alphanumeric() || each == '_')
}
