//! Parses the loop of a task and its `loop_control`.

use k3sup_rs_core::yaml::{Entry, Node, Value};
use serde_json::Value as Json;

use crate::playbook::keys;
use crate::playbook::task::TaskParser;
use crate::playbook::types::{Loop, Setting, SpannedText};
use crate::playbook::value::{DiagnosticCollector, has_template};

impl DiagnosticCollector {
    /// Parses a number of seconds. A fraction is passed on like a template, and is read when the
    /// keyword is evaluated.
    pub(in crate::playbook) fn seconds(&mut self, entry: &Entry) -> Setting<u32> {
        match entry.value.value {
            Value::Float(seconds) if seconds >= 0.0 => {
                Setting::Asked(self.text(&entry.key, &entry.value))
            }
            _ => self.count(entry),
        }
    }

    /// Parses a variable name or a template that evaluates to one.
    fn name_or_template(&mut self, entry: &Entry) -> String {
        if entry.value.as_str().is_some_and(has_template) {
            self.text(&entry.key, &entry.value).text
        } else {
            self.name(entry)
        }
    }
}

impl TaskParser<'_> {
    pub(in crate::playbook) fn loop_(&mut self, entry: &Entry, control: Option<&Node>) -> Loop {
        let with = entry.key.strip_prefix("with_").map(str::to_owned);
        if with.is_none() && !matches!(entry.value.value, Value::Seq(_) | Value::String(_)) {
            self.diagnostics
                .add(entry.value.finding(format!("`{}` must be a list or a template", entry.key)));
        }
        self.diagnostics.check_templates(&entry.value);
        let mut result = Loop {
            items: entry.value.to_json(),
            with,
            variable: "item".to_owned(),
            index_variable: None,
            label: None,
            extended: false,
            extended_if: None,
            extended_allitems: None,
            pause: None,
            break_when: Vec::new(),
        };
        let Some(control) = control else { return result };
        for entry in self.diagnostics.map(control, "`loop_control`") {
            match &*entry.key {
                "loop_var" => result.variable = self.diagnostics.name_or_template(entry),
                "index_var" => {
                    result.index_variable = Some(self.diagnostics.name_or_template(entry));
                }
                "label" => {
                    self.diagnostics.check_templates(&entry.value);
                    let text = match entry.value.to_json() {
                        Json::String(text) => text,
                        other => other.to_string(),
                    };
                    let mark = entry.value.mark.clone();
                    result.label = Some(SpannedText { text, mark });
                }
                "extended" => {
                    let setting = self.diagnostics.flag(entry);
                    result.extended = setting.known() != Some(false);
                    result.extended_if = Some(setting);
                }
                "extended_allitems" => {
                    result.extended_allitems = Some(self.diagnostics.flag(entry));
                }
                "pause" => result.pause = Some(self.diagnostics.seconds(entry)),
                "break_when" => result.break_when = self.diagnostics.expressions(entry),
                key => self.reject_key(entry, "keyword of loop_control", key, keys::LOOP_CONTROL),
            }
        }
        result
    }
}
