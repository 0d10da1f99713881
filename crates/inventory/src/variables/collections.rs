//! Normalizes lists and mappings.

use k3sup_rs_core::yaml::{SourceDiagnostic, SourcePosition, did_you_mean};
use serde_json::{Map, Value as Json};

use super::description::{Form, Variable, alternatives};
use super::input::{Input, as_list, contains_template};
use super::kubelet_fields::KUBELET_FIELDS;
use super::labels::conflicting_taint_key;
use super::normalize::Normalizer;
use super::syntax::Syntax;

/// The keys for CPU architectures, as `uname -m` and K3s's releases name them.
const ARCHITECTURES: [&str; 7] = ["x86_64", "amd64", "aarch64", "arm64", "arm", "armhf", "armv7l"];

/// The keys of `registries.yaml`.
const REGISTRIES_KEYS: [&str; 3] = ["mirrors", "configs", "auths"];

impl Normalizer<'_> {
    pub(super) fn list(&mut self, form: Form, input: &Input<'_>) -> Json {
        if input.value.is_object() {
            return self.expected(input, "a list");
        }
        self.items(form, input, &mut |this, item| vec![this.normalize(form, item)])
    }

    pub(super) fn pairs(&mut self, form: Form, input: &Input<'_>) -> Json {
        // An entry that is encrypted or computed cannot be joined to its key yet.
        if self.skips_templates && has_templated_mapping(input.value) {
            return spelled(input);
        }
        let pairs = self.items(form, input, &mut |this, item| match item.value {
            Json::Object(_) => this.pairs_in_mapping(form, item),
            _ => vec![this.normalize(form, item)],
        });
        if matches!(form, Form::Joined(Syntax::Taint))
            && self.node.has_kubernetes
            && !contains_template(&pairs)
        {
            let texts = as_list(&pairs).iter().filter_map(Json::as_str);
            if let Some(key) = conflicting_taint_key(texts.flat_map(|text| text.split(','))) {
                self.reject(
                    &input.derived(&key.into()),
                    "is the key of two taints with one effect",
                );
            }
        }
        pairs
    }

    /// Applies `normalize` to each item of a list, of nested lists, or of a string with several.
    fn items(
        &mut self,
        form: Form,
        input: &Input<'_>,
        normalize: &mut dyn FnMut(&mut Self, &Input<'_>) -> Vec<Json>,
    ) -> Json {
        let mut items = Vec::new();
        match input.value {
            Json::Null => {}
            Json::Array(_) => {
                for item in input.items() {
                    match self.items(form, &item, normalize) {
                        Json::Array(nested) => items.extend(nested),
                        single => items.push(single),
                    }
                }
            }
            Json::String(text)
                if !self.is_template(input)
                    && !self.is_verbatim
                    && !matches!(form, Form::Joined(_)) =>
            {
                for part in split_items(form, text) {
                    items.extend(normalize(self, &input.derived(&part.into())));
                }
            }
            _ => items = normalize(self, input),
        }
        let stays_scalar = self.is_verbatim && !input.value.is_array() && !input.value.is_object();
        if stays_scalar { items.pop().unwrap_or_default() } else { items.into() }
    }

    fn pairs_in_mapping(&mut self, form: Form, input: &Input<'_>) -> Vec<Json> {
        let is_taint = matches!(form, Form::Joined(Syntax::Taint));
        if is_taint && let Some(taint) = taint_from_fields(input) {
            return vec![self.normalize(form, &input.derived(&taint.into()))];
        }
        let pair = |(key, mark, value): (&str, SourcePosition, Input<'_>)| {
            let text = match (value.value, form) {
                (Json::Object(_), _) | (Json::Array(_), Form::Joined(_)) => {
                    return self.expected(&value, "a single value");
                }
                (Json::Array(_), _) => {
                    let items: Vec<String> = value.items().iter().filter_map(Input::text).collect();
                    format!("{key}={}", items.join(","))
                }
                // A component does not read `yes`, and takes a bare name as `true`.
                (Json::Bool(value), Form::Text(_)) => format!("{key}={value}"),
                (Json::Null, Form::Text(_)) => key.to_owned(),
                _ => match value.text().unwrap_or_default() {
                    effect if is_taint && !effect.contains(':') => format!("{key}:{effect}"),
                    text => format!("{key}={text}"),
                },
            };
            self.normalize(form, &Input { mark, ..input.derived(&text.into()) })
        };
        input.entries().into_iter().map(pair).collect()
    }

    pub(super) fn mapping(&mut self, keys: Syntax, input: &Input<'_>) -> Json {
        if self.skips_templates && !input.value.is_object() && contains_template(input.value) {
            return input.value.clone();
        }
        let mut mapping = Map::new();
        let mut add = |this: &mut Self, key: &str, mark: SourcePosition, value: &Input<'_>| {
            this.normalize(Form::Text(keys), &Input { mark, ..input.derived(&key.into()) });
            let value = match value.value {
                Json::Array(_) => this.expected(value, "a single value"),
                Json::Null => "".into(),
                Json::Bool(is_on) if keys == Syntax::KernelParameter => u8::from(*is_on).into(),
                _ => this.normalize(Form::Scalars, value),
            };
            mapping.insert(key.to_owned(), value);
        };
        let items = if input.value.is_array() { input.items() } else { vec![input.clone()] };
        for item in items {
            if let Some((key, value)) = item.value.as_str().and_then(|text| text.split_once('=')) {
                add(self, key.trim(), item.mark.clone(), &item.derived(&value.into()));
            } else if item.value.is_object()
                && (item.entries().len() == 1 || !input.value.is_array())
            {
                for (key, mark, value) in item.entries() {
                    add(self, key, mark, &value);
                }
            } else if item.value.is_object() {
                self.reject(&item, "has several keys: write each item as `name=value`");
            } else {
                self.expected(&item, "a mapping or a list of `name=value`");
            }
        }
        mapping.into()
    }

    pub(super) fn record(&mut self, keys: &[Variable], input: &Input<'_>) -> Json {
        if !input.value.is_object() {
            return self.expected(input, "a mapping");
        }
        let mut record = Map::new();
        for (key, mark, value) in input.entries() {
            match keys.iter().find(|known| known.name == key) {
                // Without its key, a list of namespaces whose items are commented out would mean all.
                Some(known)
                    if value.value.is_null()
                        && !matches!(known.form, Form::List(Form::Text(Syntax::Namespace))) => {}
                Some(known) => {
                    drop(record.insert(key.to_owned(), self.normalize(known.form, &value)));
                }
                None => {
                    let names: Vec<&str> = keys.iter().map(|known| known.name).collect();
                    self.problems.invalid.push(unknown_key(input, key, &mark, &names));
                }
            }
        }
        for key in keys.iter().filter(|key| key.is_required && !record.contains_key(key.name)) {
            self.reject(input, &format!("has no `{}`", key.name));
        }
        record.into()
    }

    pub(super) fn entry(&mut self, keys: &[Variable], input: &Input<'_>) -> Json {
        match keys.first().filter(|_| !input.value.is_object()) {
            Some(key) => {
                Map::from_iter([(key.name.to_owned(), self.normalize(key.form, input))]).into()
            }
            None => self.record(keys, input),
        }
    }

    pub(super) fn per_architecture(&mut self, form: Form, input: &Input<'_>) -> Json {
        if !input.value.is_object() {
            return self.normalize(form, input);
        }
        let entry = |(key, mark, value): (&str, SourcePosition, Input<'_>)| {
            if !ARCHITECTURES.contains(&key) && !key.starts_with("armv") {
                self.problems.warnings.push(unknown_key(input, key, &mark, &ARCHITECTURES));
            }
            (key.to_owned(), self.normalize(form, &value))
        };
        Json::Object(input.entries().into_iter().map(entry).collect())
    }

    pub(super) fn kubelet_config(&mut self, input: &Input<'_>) -> Json {
        let mut fields = Map::new();
        for (key, mark, value) in input.entries() {
            // The kubelet reads a field in any case, and the checks of a restart must see it too.
            let field = KUBELET_FIELDS.split(' ').find(|it| it.eq_ignore_ascii_case(key));
            let field = field.filter(|it| *it == key || input.value.get(it).is_none());
            fields.insert(field.unwrap_or(key).to_owned(), value.value.clone());
            if field.is_none() {
                let warning =
                    mark.finding(format!("`{}`: the kubelet ignores `{key}`", input.path));
                let hint = match did_you_mean(key, KUBELET_FIELDS.split(' ')) {
                    Some(field) => format!("did you mean `{field}`?"),
                    None if key.contains(['-', '_']) => {
                        "fields are in camel case: `maxPods`".to_owned()
                    }
                    None => "this does not apply if Kubernetes has added the field since 1.37"
                        .to_owned(),
                };
                self.problems.warnings.push(warning.hint(hint));
            }
        }
        fields.into()
    }

    pub(super) fn registries(&mut self, input: &Input<'_>) -> Json {
        for (key, mark, section) in input.entries() {
            if REGISTRIES_KEYS.contains(&key) {
                self.require_registry_mappings(&section, 0);
                for (_, _, registry) in section.entries() {
                    self.warn_about_registry_fields(key, &registry);
                }
            } else {
                self.problems.warnings.push(unknown_key(input, key, &mark, &REGISTRIES_KEYS));
            }
        }
        self.registry_field("", input)
    }

    /// Rejects another shape where K3s needs a mapping to start: a section, a registry in it, and
    /// some fields of that.
    fn require_registry_mappings(&mut self, input: &Input<'_>, depth: u8) {
        if !input.value.is_object() && !input.value.is_null() && !self.is_template(input) {
            self.expected(input, "a mapping, as in `mirrors: {docker.io: {endpoint: [URL]}}`");
        }
        for (key, _, value) in input.entries() {
            if depth == 0 || (depth == 1 && ["auth", "rewrite", "tls"].contains(&key)) {
                self.require_registry_mappings(&value, depth + 1);
            }
        }
    }

    /// Warns of the fields that K3s ignores in `input`, which is a registry of the section `kind`, or its
    /// field of that name (rancher/wharfie, pkg/registries/types.go).
    fn warn_about_registry_fields(&mut self, kind: &str, input: &Input<'_>) {
        let known: &[&str] = match kind {
            "mirrors" => &["endpoint", "rewrite"],
            "configs" => &["auth", "tls"],
            "auth" | "auths" => &["username", "password", "auth", "identity_token"],
            "tls" => &["ca_file", "cert_file", "key_file", "insecure_skip_verify"],
            _ => return,
        };
        for (key, mark, value) in input.entries() {
            if !known.contains(&key) {
                self.problems.warnings.push(unknown_key(input, key, &mark, known));
            } else if kind == "configs" {
                self.warn_about_registry_fields(key, &value);
            }
        }
    }

    /// Returns a part of `registries.yaml`, in which every scalar but one is text.
    fn registry_field(&self, key: &str, input: &Input<'_>) -> Json {
        let field = |(key, _, value): (&str, SourcePosition, Input<'_>)| {
            (key.to_owned(), self.registry_field(key, &value))
        };
        match input.value {
            value if self.is_template(input) || key == "insecure_skip_verify" => value.clone(),
            Json::Object(_) => Json::Object(input.entries().into_iter().map(field).collect()),
            Json::String(url) if key == "endpoint" => vec![url.as_str()].into(),
            other => input.spelling().map_or_else(|| other.clone(), Json::from),
        }
    }
}

fn unknown_key(
    mapping: &Input<'_>,
    key: &str,
    mark: &SourcePosition,
    known: &[&str],
) -> SourceDiagnostic {
    let hint = match did_you_mean(&key.replace('-', "_"), known.iter().copied()) {
        Some(suggestion) => format!("did you mean `{suggestion}`?"),
        None => format!("use {}", alternatives(known.iter().copied())),
    };
    mark.finding(format!("`{}`: unknown field `{key}`", mapping.path)).hint(hint)
}

/// Splits a string that holds several items of `form`.
fn split_items(form: Form, text: &str) -> impl Iterator<Item = &str> {
    let is_separator = move |c: char| match form {
        Form::Text(Syntax::Line) | Form::Entry(_) => c == '\n',
        _ => c == ',' || c == ' ',
    };
    text.split(is_separator).map(str::trim).filter(|item| !item.is_empty())
}

/// Returns a taint that is written as in a Kubernetes object: `{key: a, effect: NoSchedule}`.
fn taint_from_fields(input: &Input<'_>) -> Option<String> {
    let entries = input.entries();
    let field = |name: &str| entries.iter().find(|(key, ..)| *key == name)?.2.text();
    let (key, effect, value) = (field("key")?, field("effect")?, field("value"));
    let has_no_other_keys = entries.len() == 2 + usize::from(value.is_some());
    let value = value.map_or_default(|value| format!("={value}"));
    has_no_other_keys.then(|| format!("{key}{value}:{effect}"))
}

fn has_templated_mapping(value: &Json) -> bool {
    match value {
        Json::Array(items) => items.iter().any(has_templated_mapping),
        Json::Object(_) => contains_template(value),
        _ => false,
    }
}

/// Returns the input with its numbers as the text that the user wrote.
fn spelled(input: &Input<'_>) -> Json {
    match input.value {
        Json::Array(_) => input.items().iter().map(spelled).collect(),
        Json::Object(_) => Json::Object(
            input
                .entries()
                .iter()
                .map(|(key, _, value)| ((*key).to_owned(), spelled(value)))
                .collect(),
        ),
        Json::Number(_) => input.text().into(),
        other => other.clone(),
    }
}
