//! Serializes values as YAML: for other programs to read, or byte for byte like Ansible's `to_yaml`
//! and `to_nice_yaml`, using a port of the same library.

use std::sync::LazyLock;

use libyaml_safer::{Emitter, Encoding, Event, MappingStyle, ScalarStyle, SequenceStyle};
use regex::Regex;
use serde::Serialize;
use serde_json::Value as Json;

/// The formatting options of the output.
#[derive(Clone, Copy, Debug)]
pub struct YamlDumpOptions {
    /// The number of spaces per indentation level.
    pub indent: i32,
    /// The width at which long strings are folded; unlimited if negative.
    pub width: i32,
    /// Whether lists and mappings use flow style. If `None`, only those that contain nothing but
    /// scalars do.
    pub flow: Option<bool>,
    /// Whether to sort keys.
    pub sort_keys: bool,
    /// Whether to write non-ASCII characters unescaped.
    pub unicode: bool,
    /// Whether to write `---` at the start.
    pub explicit_start: bool,
    /// Whether to write `...` at the end.
    pub explicit_end: bool,
}

impl Default for YamlDumpOptions {
    fn default() -> Self {
        Self {
            indent: 2,
            width: 80,
            flow: None,
            sort_keys: true,
            unicode: true,
            explicit_start: false,
            explicit_end: false,
        }
    }
}

/// A function that emits a string.
type EmitText = fn(&mut Emitter<'_>, &str) -> libyaml_safer::Result<()>;

/// Serializes `value` as a YAML document, as Ansible does.
pub fn dump(value: &Json, options: YamlDumpOptions) -> Result<String, String> {
    serialize(value, options, ansible_text)
}

/// Serializes `value` as YAML with a trailing newline. Strings stay strings for parsers of both
/// YAML 1.1, such as kubectl's and Ansible's, and YAML 1.2.
pub fn to_text<T: Serialize>(value: &T) -> Result<String, String> {
    let value = serde_json::to_value(value).map_err(|error| error.to_string())?;
    let default = YamlDumpOptions::default();
    let options = YamlDumpOptions { width: -1, flow: Some(false), sort_keys: false, ..default };
    serialize(&value, options, portable_text)
}

fn serialize(value: &Json, options: YamlDumpOptions, text: EmitText) -> Result<String, String> {
    let mut bytes = Vec::new();
    emit_document(value, options, text, &mut bytes).map_err(|error| error.to_string())?;
    String::from_utf8(bytes).map_err(|error| error.to_string())
}

fn emit_document(
    value: &Json,
    options: YamlDumpOptions,
    text: EmitText,
    bytes: &mut Vec<u8>,
) -> libyaml_safer::Result<()> {
    let mut emitter = Emitter::new();
    emitter.set_output_string(bytes);
    emitter.set_indent(options.indent);
    emitter.set_width(options.width);
    emitter.set_unicode(options.unicode);
    emitter.emit(Event::stream_start(Encoding::Utf8))?;
    emitter.emit(Event::document_start(None, &[], !options.explicit_start))?;
    emit_node(&mut emitter, value, options, text)?;
    emitter.emit(Event::document_end(!options.explicit_end))?;
    emitter.emit(Event::stream_end())?;
    emitter.flush()
}

/// Emits a value recursively. The caller must bound its depth.
fn emit_node(
    emitter: &mut Emitter<'_>,
    value: &Json,
    options: YamlDumpOptions,
    text: EmitText,
) -> libyaml_safer::Result<()> {
    match value {
        Json::Array(items) => {
            let flow = options.flow.unwrap_or_else(|| items.iter().all(is_plain_scalar));
            let style = if flow { SequenceStyle::Flow } else { SequenceStyle::Block };
            emitter.emit(Event::sequence_start(None, None, true, style))?;
            for item in items {
                emit_node(emitter, item, options, text)?;
            }
            emitter.emit(Event::sequence_end())
        }
        Json::Object(map) => {
            let flow = options.flow.unwrap_or_else(|| map.values().all(is_plain_scalar));
            let style = if flow { MappingStyle::Flow } else { MappingStyle::Block };
            emitter.emit(Event::mapping_start(None, None, true, style))?;
            let mut entries: Vec<(&String, &Json)> = map.iter().collect();
            if options.sort_keys {
                entries.sort_by_key(|(key, _)| *key);
            }
            for (key, item) in entries {
                text(emitter, key)?;
                emit_node(emitter, item, options, text)?;
            }
            emitter.emit(Event::mapping_end())
        }
        Json::String(string) => text(emitter, string),
        Json::Null => emit_scalar(emitter, "null"),
        Json::Bool(flag) => emit_scalar(emitter, if *flag { "true" } else { "false" }),
        Json::Number(number) => {
            let mut number = number.to_string();
            if !number.contains('.') {
                number = number.replacen('e', ".0e", 1);
            }
            emit_scalar(emitter, &number)
        }
    }
}

fn is_plain_scalar(value: &Json) -> bool {
    !matches!(value, Json::Array(_) | Json::Object(_))
}

fn emit_scalar(emitter: &mut Emitter<'_>, text: &str) -> libyaml_safer::Result<()> {
    emitter.emit(Event::scalar(None, None, text, true, false, ScalarStyle::Any))
}

fn portable_text(emitter: &mut Emitter<'_>, text: &str) -> libyaml_safer::Result<()> {
    let digits = text.trim_start_matches(['-', '+']).replace('_', "").to_ascii_lowercase();
    let is_ambiguous = needs_quotes(text)
        || matches!(text, "y" | "Y" | "n" | "N")
        || digits.parse::<f64>().is_ok()
        || ["0x", "0o", "0b"].iter().any(|radix| digits.starts_with(radix));
    let style = if text.contains('\n') { ScalarStyle::Literal } else { ScalarStyle::Any };
    emitter.emit(Event::scalar(None, None, text, !is_ambiguous, true, style))
}

fn ansible_text(emitter: &mut Emitter<'_>, text: &str) -> libyaml_safer::Result<()> {
    let plain = !needs_quotes(text);
    emitter.emit(Event::scalar(None, None, text, plain, true, ScalarStyle::Any))
}

/// Returns whether YAML 1.1 would read the unquoted text as a non-string, such as `no`, `12:30` or
/// `2024-01-01`.
fn needs_quotes(text: &str) -> bool {
    /// `PyYAML`'s patterns, in its order: booleans, null, floats, integers, timestamps and special
    /// keys.
    static PATTERN: LazyLock<Option<Regex>> = LazyLock::new(|| {
        let parts = [
            "yes|Yes|YES|no|No|NO|true|True|TRUE|false|False|FALSE|on|On|ON|off|Off|OFF",
            "|~|null|Null|NULL",
            r"[-+]?[0-9][0-9_]*\.[0-9_]*(?:[eE][-+][0-9]+)?|\.[0-9][0-9_]*(?:[eE][-+][0-9]+)?",
            r"[-+]?[0-9][0-9_]*(?::[0-5]?[0-9])+\.[0-9_]*|[-+]?\.(?:inf|Inf|INF)|\.(?:nan|NaN|NAN)",
            "[-+]?0b[01_]+|[-+]?0[0-7_]+|[-+]?(?:0|[1-9][0-9_]*)|[-+]?0x[0-9a-fA-F_]+",
            "[-+]?[1-9][0-9_]*(?::[0-5]?[0-9])+",
            r"[0-9]{4}-[0-9]{2}-[0-9]{2}",
            concat!(
                r"[0-9]{4}-[0-9][0-9]?-[0-9][0-9]?(?:[Tt]|[ \t]+)[0-9][0-9]?:[0-9]{2}:[0-9]{2}(?:\.[0-9]*)?",
                r"(?:[ \t]*(?:Z|[-+][0-9][0-9]?(?::[0-9]{2})?))?"
            ),
            "<<|=",
        ];
        Regex::new(&format!("^(?:{})$", parts.join("|"))).ok()
    });
    PATTERN.as_ref().is_none_or(|pattern| pattern.is_match(text))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn texts_that_look_like_something_else_get_quotes() {
        for text in ["no", "12:30", "0755", "1.5", "", "~", "2024-01-01", "=", "<<", "1_000", "- a"]
        {
            let dumped = dump(&json!({"k": text}), YamlDumpOptions::default()).unwrap();
            assert_eq!(dumped, format!("{{k: '{text}'}}\n"));
        }
        for text in ["none", "a b", "7e10", "v1.2", "10.0.0.1", "08"] {
            let dumped = dump(&json!({"k": text}), YamlDumpOptions::default()).unwrap();
            assert_eq!(dumped, format!("{{k: {text}}}\n"));
        }
    }

    #[test]
    fn text_for_other_programs_quotes_what_any_parser_reads_as_another_type() {
        for text in ["yes", "off", "y", "N", "1_000", "7e10", "08", "0o7", "0X1F", "0640", "~", ""]
        {
            assert_eq!(to_text(&json!({text: text})).unwrap(), format!("'{text}': '{text}'\n"));
        }
        let value = json!({"b": [{"c": "10.0.0.1", "d": true}], "a": "two\nlines\n"});
        let expected = "b:\n- c: 10.0.0.1\n  d: true\na: |\n  two\n  lines\n";
        assert_eq!(to_text(&value).unwrap(), expected);
    }

    #[test]
    fn output_matches_ansible() {
        let value = json!({"b": [1, {"c": null}], "a": "two\nlines\n", "e": {}, "f": 1e30});
        let nice = YamlDumpOptions { indent: 4, flow: Some(false), ..YamlDumpOptions::default() };
        assert_eq!(
            dump(&value, nice).unwrap(),
            "a: 'two\n\n    lines\n\n    '\nb:\n- 1\n-   c: null\ne: {}\nf: 1.0e+30\n"
        );
        assert_eq!(
            dump(&value, YamlDumpOptions { sort_keys: false, ..YamlDumpOptions::default() })
                .unwrap(),
            "b:\n- 1\n- {c: null}\na: 'two\n\n  lines\n\n  '\ne: {}\nf: 1.0e+30\n"
        );
    }
}
