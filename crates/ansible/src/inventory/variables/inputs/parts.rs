//! Splits the value of a variable into single settings, and decides which may be shown.

use k3sup_rs_core::secret::Secret;
use k3sup_rs_core::yaml::{Node, SourcePosition};
use serde_json::Value as Json;

use super::super::super::model::Inventory;
use super::super::catalog;
use super::super::description::{Form, Variable};
use super::super::input::{contains_template, is_template};
use super::super::syntax::Syntax;
use super::sources::SourceIndex;
use super::{InputKind, InventoryInput, text_of};

/// Parts of the names and texts that may hold a secret, including the `@` of a login in a URL.
const SECRET_WORDS: [&str; 8] = ["token", "secret", "pass", "key", "auth", "credential", "@", "?"];

/// The length from which a value is not shown.
const SHOWN_BYTES_MAX: usize = 200;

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

fn has_secret_word(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    SECRET_WORDS.iter().any(|word| text.contains(word))
}

/// In an argument such as `authorization-mode=RBAC`, only the last word of the name says what the
/// value is.
fn may_have_secret(text: &str) -> bool {
    text.split([' ', ',', '[', ']']).any(|word| match word.split_once('=') {
        Some((_, "true" | "false")) => false,
        Some((name, value)) => {
            name.contains(['@', '?'])
                || name.rsplit(['-', '_']).next().is_some_and(has_secret_word)
                || may_have_secret(value)
        }
        None => has_secret_word(word),
    })
}

/// Returns whether text of this form may be shown: always, only as a literal, or never (`None`).
fn is_always_public(form: Form) -> Option<bool> {
    match form {
        Form::List(item) | Form::Pairs(item) | Form::PerArchitecture(item) => {
            is_always_public(*item)
        }
        Form::Text(Syntax::Line | Syntax::Word | Syntax::Url | Syntax::Package)
        | Form::Mapping(Syntax::KernelParameter)
        | Form::Settings
        | Form::KubeletConfig => Some(false),
        Form::Text(Syntax::Any)
        | Form::Mapping(_)
        | Form::Document
        | Form::Registries
        | Form::Arguments => None,
        _ => record_keys(Some(form)).is_none().then_some(true),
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
        Part {
            kind,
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
        let is_public = part.kind == InputKind::Setting && self.is_public(part, &text);
        let input = InventoryInput::new(part.kind, part.name.clone(), Some(part.position.clone()));
        self.inputs.push(InventoryInput { value: Secret::new(text), is_public, ..input });
    }

    fn is_public(&self, part: &Part<'_>, text: &str) -> bool {
        let is_from_vault =
            self.inventory.outside.as_ref().is_some_and(|it| !it.vault_values_in(text).is_empty());
        let keys = part.name.rsplit(']').next().unwrap_or_default();
        if text.len() > SHOWN_BYTES_MAX {
            return false;
        }
        let is_harmless = match (part.value, part.form.and_then(is_always_public)) {
            (Json::Bool(_), _) | (Json::Number(_), Some(true)) => true,
            (Json::Object(map), _) => map.is_empty(),
            (_, Some(true)) => part.is_literal || !self.has_secret,
            (Json::Number(_), _) | (_, Some(false)) => {
                part.is_literal && !has_secret_word(keys) && !may_have_secret(text)
            }
            (_, None) => false,
        };
        part.may_be_public && is_harmless && !is_from_vault && !text.contains('\n')
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_argument_is_hidden_only_if_its_value_may_be_a_secret() {
        let harmless =
            "[authorization-mode=AlwaysAllow, anonymous-auth=true, max-token-expiration=24h]";
        assert!(!may_have_secret(harmless));
        for text in
            ["[v=2, oidc-client-secret=a]", "url=https://a:b@c", "vpn=joinKey=a", "--token a"]
        {
            assert!(may_have_secret(text), "{text}");
        }
    }
}
