//! Validates a value against its [`Form`], and converts it to the form that templates expect.
//!
//! Normalizing a result again does not change it. An invalid value is returned as it is.

use k3sup_rs_core::duration;
use k3sup_rs_core::yaml::{self, SourceDiagnostic, did_you_mean};
use k3sup_rs_protocol::layout::Distribution;
use serde_json::{Map, Value as Json};

use super::description::{Form, NodeKind, alternatives};
use super::input::{Input, is_template, scalar_text};
use super::syntax::{Syntax, is_digits};

/// The strings that K3s accepts for a boolean setting (Go's `strconv.ParseBool`).
const GO_BOOLEANS: [&str; 12] =
    ["1", "t", "T", "true", "TRUE", "True", "0", "f", "F", "false", "FALSE", "False"];

/// The problems with a value.
#[derive(Default)]
pub(super) struct Problems {
    /// Values that do not have the required form.
    pub(super) invalid: Vec<SourceDiagnostic>,
    /// Values with control characters, which are refused even in a lenient variable.
    pub(super) unprintable: Vec<SourceDiagnostic>,
    pub(super) warnings: Vec<SourceDiagnostic>,
}

/// Normalizes the value of one variable.
pub(super) struct Normalizer<'a> {
    pub(super) node: NodeKind,
    /// Whether messages must not quote the value.
    pub(super) is_secret: bool,
    /// Whether the value has not been evaluated yet, so that its templates are skipped.
    pub(super) skips_templates: bool,
    /// Whether the value is copied into the node's configuration file. Every form that the node
    /// reads correctly is then preserved, because a changed file restarts the node.
    pub(super) is_verbatim: bool,
    pub(super) problems: &'a mut Problems,
}

impl Normalizer<'_> {
    pub(super) fn normalize(&mut self, form: Form, input: &Input<'_>) -> Json {
        if self.is_template(input) {
            return input.value.clone();
        }
        match form {
            Form::Scalars => self.scalars(input),
            // K3s turns each item of a list into a flag, whatever the flag's type.
            Form::Boolean | Form::Integer(..) | Form::Text(_) | Form::Choice(_)
                if self.is_verbatim && input.value.is_array() =>
            {
                input.items().iter().map(|item| self.normalize(form, item)).collect()
            }
            Form::Integer(min, max) => self.integer(min, max, input),
            Form::Seconds => self.seconds(input),
            Form::Text(syntax) => self.text(syntax, input),
            Form::Joined(syntax) => self.joined(syntax, input),
            Form::Choice(choices) => self.choice(choices, input),
            Form::List(item) => self.or_parsed(input, |this, input| this.list(*item, input)),
            Form::Pairs(item) => self.or_parsed(input, |this, input| this.pairs(*item, input)),
            Form::Mapping(keys) => self.or_parsed(input, |this, input| this.mapping(keys, input)),
            Form::Record(keys) => self.or_parsed(input, |this, input| this.record(keys, input)),
            Form::Entry(keys) => self.entry(keys, input),
            Form::Document => self.yaml_mapping(input, |_, input| input.value.clone()),
            Form::OptionalRecord(keys) if input.value.is_object() => self.record(keys, input),
            Form::Boolean | Form::OptionalRecord(_) => self.boolean(input),
            Form::PerArchitecture(form) => self.per_architecture(*form, input),
            Form::KubeletConfig => self.yaml_mapping(input, Self::kubelet_config),
            Form::Registries => {
                let parsed = self.yaml_mapping(input, Self::registries);
                if input.value.is_string() { input.value.clone() } else { parsed }
            }
            Form::Settings => self.yaml_mapping(input, Self::settings),
            Form::Arguments => self.arguments(input),
        }
    }

    pub(super) fn is_template(&self, input: &Input<'_>) -> bool {
        self.skips_templates && is_template(input.value)
    }

    /// Records that `predicate` is true of the input, and returns the input's value.
    pub(super) fn reject(&mut self, input: &Input<'_>, predicate: &str) -> Json {
        let text = input.text().filter(|_| !self.is_secret);
        let subject = text.map_or_else(|| "the value".to_owned(), |text| format!("`{text}`"));
        let message = format!("`{}`: {subject} {predicate}", input.path);
        self.problems.invalid.push(input.mark.finding(message));
        input.value.clone()
    }

    /// Records that the input has the wrong type, and returns its value.
    pub(super) fn expected(&mut self, input: &Input<'_>, expected: &str) -> Json {
        let message = format!("`{}` must be {expected}, found {}", input.path, input.kind());
        self.problems.invalid.push(input.mark.finding(message));
        input.value.clone()
    }

    fn boolean(&mut self, input: &Input<'_>) -> Json {
        let text = scalar_text(input.value);
        if self.is_verbatim && GO_BOOLEANS.contains(&text.as_str()) {
            return input.value.clone();
        }
        match text.trim().to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" | "1" | "y" | "t" => true.into(),
            "false" | "no" | "off" | "0" | "n" | "f" => false.into(),
            _ => self.reject(input, "is not `true` or `false`"),
        }
    }

    fn integer(&mut self, min: u32, max: u32, input: &Input<'_>) -> Json {
        // Leading zeros do not make a port or a count octal.
        let digits = input.spelling().filter(|text| is_digits(text));
        let text = digits.map_or_else(|| scalar_text(input.value), str::to_owned);
        match text.trim().parse::<u32>().ok().filter(|number| (min..=max).contains(number)) {
            Some(number) if self.is_verbatim && number.to_string() == text => input.value.clone(),
            Some(number) => number.into(),
            None if max == u32::MAX => {
                self.reject(input, &format!("is not a whole number of at least {min}"))
            }
            None => self.reject(input, &format!("is not a whole number from {min} to {max}")),
        }
    }

    fn seconds(&mut self, input: &Input<'_>) -> Json {
        let text = input.text().unwrap_or_default();
        let seconds =
            text.parse::<f64>().ok().or_else(|| Some(duration::parse(&text).ok()?.as_secs_f64()));
        match seconds.and_then(|seconds| seconds.ceil().to_string().parse::<u32>().ok()) {
            Some(seconds) => seconds.into(),
            None => self.reject(input, "is not a number of seconds or a duration such as `5m`"),
        }
    }

    /// Returns the text of a scalar, without the line break that ends a `>` block or a file.
    fn line(&mut self, input: &Input<'_>, expected: &str) -> Option<String> {
        let Some(text) = input.text() else {
            self.expected(input, expected);
            return None;
        };
        let line = text.trim_end_matches(['\r', '\n']);
        if line.contains(|c: char| c.is_control() && c != '\t') {
            let message =
                format!("`{}` must not contain line breaks or control characters", input.path);
            self.problems.unprintable.push(input.mark.finding(message));
            return None;
        }
        Some(line.to_owned())
    }

    /// Returns `text`, the normal form of the input, or the input itself if it reads the same.
    fn text_value(&self, input: &Input<'_>, text: String) -> Json {
        if self.is_verbatim && scalar_text(input.value) == text {
            input.value.clone()
        } else {
            text.into()
        }
    }

    fn text(&mut self, syntax: Syntax, input: &Input<'_>) -> Json {
        if syntax == Syntax::Any && input.value.is_string() {
            return input.value.clone();
        }
        let Some(text) = self.line(input, syntax.noun()) else { return input.value.clone() };
        if syntax == Syntax::FileMode && is_converted_mode(input) {
            let predicate = format!(
                "would be read as octal, but is probably 0{:o} converted to decimal: put the mode \
                 in quotes",
                input.value.as_u64().unwrap_or_default()
            );
            return self.reject(input, &predicate);
        }
        match syntax.normalize(&text, self.node) {
            // The built-in node refuses a mode that is a number.
            Ok(mode)
                if syntax == Syntax::FileMode && self.node.distribution != Distribution::K3s =>
            {
                mode.into()
            }
            Ok(normal) => self.text_value(input, normal),
            // An empty flag is the same as none.
            Err(_) if self.is_verbatim && text.is_empty() => input.value.clone(),
            Err(predicate) => self.reject(input, &predicate),
        }
    }

    fn joined(&mut self, syntax: Syntax, input: &Input<'_>) -> Json {
        let texts = if input.value.is_array() { input.items() } else { vec![input.clone()] };
        if texts.iter().any(|text| self.is_template(text)) {
            return input.value.clone();
        }
        let is_separator = |c: char| c == ',' || (c.is_whitespace() && !syntax.allows_spaces());
        let mut parts = Vec::new();
        for text in &texts {
            let Some(line) = self.line(text, syntax.noun()) else { return input.value.clone() };
            for part in line.split(is_separator).map(str::trim).filter(|part| !part.is_empty()) {
                parts.push(scalar_text(&self.text(syntax, &text.derived(&part.into()))));
            }
        }
        // K3s ignores spaces around a comma, so they are no reason to change its configuration.
        let written = input.value.as_str().filter(|_| syntax != Syntax::Host);
        let has_same_parts = |text: &&str| {
            !text.ends_with('\n')
                && text.split(',').map(str::trim).filter(|part| !part.is_empty()).eq(&parts)
        };
        match written.filter(has_same_parts) {
            Some(text) => text.into(),
            None => self.text_value(input, parts.join(",")),
        }
    }

    fn choice(&mut self, choices: &[&str], input: &Input<'_>) -> Json {
        let text = input.text().unwrap_or_default().trim().to_ascii_lowercase();
        if choices.contains(&text.as_str()) {
            return text.into();
        }
        let suggestion = did_you_mean(&text, choices.iter().copied());
        let suggestion = suggestion.map(|choice| format!(": did you mean `{choice}`?"));
        let choices = alternatives(choices.iter().copied());
        self.reject(input, &format!("is not {choices}{}", suggestion.unwrap_or_default()))
    }

    /// Keeps the type of a scalar, except that a number such as `0022` or `1.10` stays text.
    fn scalars(&mut self, input: &Input<'_>) -> Json {
        let is_lossy = |text: &&str| text.starts_with('0') || text.contains('.');
        match input.value {
            Json::Array(_) => {
                input.items().iter().map(|item| self.normalize(Form::Scalars, item)).collect()
            }
            Json::Object(_) => self.expected(input, "a single value or a list"),
            Json::String(_) => self.text(Syntax::Line, input),
            other => input.spelling().filter(is_lossy).map_or_else(|| other.clone(), Json::from),
        }
    }

    /// Applies `normalize` to the input, or to the list or mapping that it spells in YAML. `-e` and
    /// INI files pass `[a, b]` as text.
    fn or_parsed(
        &mut self,
        input: &Input<'_>,
        normalize: impl FnOnce(&mut Self, &Input<'_>) -> Json,
    ) -> Json {
        let text = input.value.as_str().filter(|text| text.starts_with(['[', '{']));
        match text.and_then(|text| yaml::parse(&input.mark.file, text).ok()) {
            Some(document) => normalize(self, &input.parsed(&document.root().to_json(), &document)),
            None => normalize(self, input),
        }
    }

    /// Applies `normalize` to a mapping, which may be written as YAML text.
    fn yaml_mapping(
        &mut self,
        input: &Input<'_>,
        normalize: fn(&mut Self, &Input<'_>) -> Json,
    ) -> Json {
        let Json::String(text) = input.value else {
            let is_mapping = input.value.is_object();
            return if is_mapping {
                normalize(self, input)
            } else {
                self.expected(input, "a mapping")
            };
        };
        let (document, errors) = yaml::parse_partial(&input.mark.file, text);
        let Some(document) = document else {
            let reason =
                errors.last().map(|error| format!("line {}: {}", error.line, error.message));
            let message =
                format!("`{}` is not valid YAML: {}", input.path, reason.unwrap_or_default());
            self.problems.invalid.push(input.mark.finding(message));
            return input.value.clone();
        };
        match document.root().to_json() {
            Json::Null => Map::new().into(),
            value @ Json::Object(_) => normalize(self, &input.parsed(&value, &document)),
            _ => self.expected(input, "a mapping"),
        }
    }
}

/// Returns whether the input is a number that YAML or JSON has already converted from an octal
/// mode, such as 416 for 0640. Its digits then give permissions that nobody would choose.
fn is_converted_mode(input: &Input<'_>) -> bool {
    let is_usual = |mode: &str| {
        mode.len() == 3
            && mode.starts_with(['4', '6', '7'])
            && !mode.contains(['1', '2', '3', '8', '9'])
    };
    let number = input.value.as_u64().filter(|_| input.spelling().is_none());
    number.is_some_and(|mode| !is_usual(&mode.to_string()) && is_usual(&format!("{mode:o}")))
}
