//! Splits the value of a variable into single settings, and decides which may be shown.

use k3sup_rs_core::secret::{MASK, Secret};
use k3sup_rs_core::yaml::{Node, SourcePosition};
use serde_json::Value as Json;

use super::super::super::model::Inventory;
use super::super::catalog;
use super::super::description::{Form, Variable};
use super::super::input::{contains_template, is_template};
use super::super::syntax::Syntax;
use super::secret_forms::{fits, without_secrets};
use super::sources::SourceIndex;
use super::{InputKind, InventoryInput, text_of};

/// A variable's value, or a part of it.
#[derive(Clone)]
pub(super) struct Part<'a> {
    pub(super) kind: InputKind,
    pub(super) name: String,
    pub(super) value: &'a Json,
    /// The form that the catalog describes. Keys that it does not list inherit their mapping's.
    pub(super) form: Option<Form>,
    /// The value as it is written, if a node corresponds to this part.
    pub(super) node: Option<&'a Node>,
    pub(super) position: SourcePosition,
    /// Whether no template has contributed to the value.
    pub(super) is_literal: bool,
    pub(super) may_be_public: bool,
}

pub(super) struct Splitter<'a> {
    pub(super) inventory: &'a Inventory,
    pub(super) index: &'a SourceIndex<'a>,
    /// Whether any part of the variable is known to be secret.
    pub(super) has_secret: bool,
    pub(super) inputs: Vec<InventoryInput>,
}

fn record_keys(form: Option<Form>) -> Option<&'static [Variable]> {
    match form? {
        Form::Record(keys) | Form::OptionalRecord(keys) | Form::Entry(keys) => Some(keys),
        _ => None,
    }
}

/// Returns whether this form admits any text, and so a secret.
fn is_free_text(form: Form) -> bool {
    match form {
        Form::List(item) | Form::Pairs(item) | Form::PerArchitecture(item) => is_free_text(*item),
        Form::Text(Syntax::Any | Syntax::Line | Syntax::Word | Syntax::Url | Syntax::Package)
        | Form::Mapping(_)
        | Form::Settings
        | Form::KubeletConfig
        | Form::Document
        | Form::Registries
        | Form::Arguments => true,
        _ => record_keys(Some(form)).is_some(),
    }
}

impl Splitter<'_> {
    /// Recursion is bounded by the depth limits of the parser and of templates.
    pub(super) fn split(&mut self, part: Part<'_>) {
        let part = self.with_origin(part);
        match (part.value, part.form) {
            (_, _) if part.kind == InputKind::Unused => self.add_unused(&part),
            (Json::Null, _) => {}
            (Json::Object(map), _) if !map.is_empty() && !is_template(part.value) => {
                for (key, value) in map {
                    self.split(self.entry(&part, key, value));
                }
            }
            (Json::Array(items), Some(Form::Pairs(Form::Joined(Syntax::NodeLabel)))) => {
                for pair in items.iter().filter_map(Json::as_str).flat_map(|it| it.split(',')) {
                    let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
                    self.split(self.entry(&part, key, &value.into()));
                }
            }
            (Json::Array(items), Some(Form::List(form))) if record_keys(Some(*form)).is_some() => {
                let nodes = part.node.and_then(Node::as_seq).filter(|it| it.len() == items.len());
                for (index, value) in items.iter().enumerate() {
                    let node = nodes.and_then(|nodes| nodes.get(index));
                    let position = node.map_or(&part.position, |node| &node.mark).clone();
                    let item = self.with_origin(Part {
                        value,
                        form: Some(*form),
                        node,
                        position,
                        ..part.clone()
                    });
                    let label = self.label(&item).unwrap_or_else(|| index.to_string());
                    self.split(Part { name: format!("{}[{label}]", part.name), ..item });
                }
            }
            _ => self.add(&part),
        }
    }

    fn with_origin<'p>(&self, part: Part<'p>) -> Part<'p> {
        let inherited = part.is_literal && !self.has_secret;
        Part {
            is_literal: part.node.map_or(inherited, |it| !contains_template(&it.to_json())),
            ..part
        }
    }

    /// Returns the value of an item's first key, which identifies it in its list.
    fn label(&self, item: &Part<'_>) -> Option<String> {
        let key = record_keys(item.form)?.first()?.name;
        let first = self.with_origin(self.entry(item, key, item.value.get(key)?));
        let text = self.index.portable(&text_of(first.value));
        let is_safe = (first.is_literal || !self.has_secret) && !text.contains(['@', '?']);
        (is_safe && item.may_be_public).then_some(text)
    }

    fn entry<'p>(&self, parent: &Part<'p>, key: &str, value: &'p Json) -> Part<'p> {
        let entry = parent.node.and_then(|node| node.entry(key));
        let known = record_keys(parent.form).map(|keys| keys.iter().find(|it| it.name == key));
        // The inventory's validation has pointed at each key that it does not know.
        let is_reported = entry.is_some_and(|entry| {
            let SourcePosition { file, line, column } = &entry.key_mark;
            let mut warnings = self.inventory.warnings.iter();
            warnings.any(|it| (&it.file, &it.line, &it.column) == (file, line, column))
        });
        let node = entry.map(|entry| &entry.value);
        let is_blank = value == "" && node.is_none_or(|node| node.as_str() != Some(""));
        let kind = match known.flatten() {
            Some(known) if known.is_credential && is_blank => InputKind::BlankCredential,
            None if is_reported && parent.kind == InputKind::Setting => InputKind::Unused,
            _ => parent.kind,
        };
        // The content of a file is as private as the file.
        let mode = parent.value.get("mode").and_then(Json::as_str);
        let is_private =
            key == "content" && !mode.is_some_and(|mode| mode.ends_with(['4', '5', '6', '7']));
        Part {
            kind,
            may_be_public: parent.may_be_public && !is_private,
            name: format!("{}.{key}", parent.name),
            value,
            form: known.map_or(parent.form, |known| known.map(|it| it.form)),
            node,
            position: entry.map_or(&parent.position, |entry| &entry.key_mark).clone(),
            ..parent.clone()
        }
    }

    /// Adds an unused variable, and those of its keys that are named like a cluster variable.
    fn add_unused(&mut self, part: &Part<'_>) {
        self.add(part);
        let mut pending = vec![part.clone()];
        while let Some(parent) = pending.pop() {
            for (key, value) in parent.value.as_object().into_iter().flatten() {
                let entry = self.entry(&parent, key, value);
                if catalog::find(key).is_some() {
                    self.add(&entry);
                }
                pending.push(entry);
            }
        }
    }

    fn add(&mut self, part: &Part<'_>) {
        let text = self.index.portable(&text_of(part.value));
        let is_setting = part.kind == InputKind::Setting && part.may_be_public;
        let shown = is_setting.then(|| self.show(part)).flatten();
        let input = InventoryInput::new(part.kind, part.name.clone(), Some(part.position.clone()));
        self.inputs.push(InventoryInput { value: Secret::new(text), shown, ..input });
    }

    /// Returns the value without its secrets, unless nothing would be left. Each item of a list is judged alone.
    fn show(&self, part: &Part<'_>) -> Option<String> {
        let Json::Array(items) = part.value else { return self.show_scalar(part) };
        let nodes = part.node.and_then(Node::as_seq).filter(|it| it.len() == items.len());
        let show_item = |(index, value)| {
            let item = Part { value, node: nodes.and_then(|it| it.get(index)), ..part.clone() };
            let item = if item.node.is_some() { self.with_origin(item) } else { item };
            match self.show_scalar(&item) {
                Some(text) if text == self.index.portable(&text_of(value)) => value.clone(),
                text => text.as_deref().unwrap_or(MASK).into(),
            }
        };
        Some(self.index.portable(&text_of(&items.iter().enumerate().map(show_item).collect())))
    }

    fn show_scalar(&self, part: &Part<'_>) -> Option<String> {
        let text = self.index.portable(&text_of(part.value));
        let is_from_vault =
            self.inventory.outside.as_ref().is_some_and(|it| !it.vault_values_in(&text).is_empty());
        // Only its path tells what the content of a file is.
        let keys =
            part.name.rsplit(']').next().filter(|it| *it != ".content").unwrap_or(&part.name);
        match (part.value, part.form.is_none_or(is_free_text)) {
            _ if is_from_vault => None,
            (Json::Bool(_), _) | (Json::Number(_), false) => Some(text),
            (Json::Object(map), _) => map.is_empty().then_some(text),
            (_, false) => {
                (part.is_literal || !self.has_secret).then_some(text).filter(|it| fits(it))
            }
            // A chart may put any of its values into a Secret. The diff of its objects shows the others.
            (Json::String(_), true) if matches!(part.form, Some(Form::Document)) => None,
            // A template may have read the environment.
            (_, true) if part.is_literal => without_secrets(keys, &text),
            (_, true) => None,
        }
    }
}
