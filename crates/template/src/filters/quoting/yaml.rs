//! YAML that the parsers of K3s (go-yaml), cloud-init (`PyYAML`) and the built-in node read alike.

use std::sync::LazyLock;

use k3sup_rs_core::yaml::{YamlDumpOptions, dump};
use regex::Regex;
use serde_json::{Value as Json, json};

use super::is_unprintable;

/// Writes a string as the value of a key or as an item of a block list.
pub(super) fn string(text: &str) -> String {
    let starts_with_indicator = text.starts_with(|c| "-?,[]{}#&*!|>'\"%@`".contains(c));
    let is_plain = !starts_with_indicator
        && text.trim() == text
        && !text.ends_with(':')
        && !text.contains(": ")
        && !text.contains(" #")
        && !text.contains(is_unprintable)
        && !has_another_type(text);
    if is_plain { text.to_owned() } else { double_quoted(text) }
}

/// Like [`string`] for a node's setting. A node converts a number back to text, so a number in its
/// usual form needs no quotes.
pub(super) fn setting(text: &str) -> String {
    let is_number = text.parse::<i64>().is_ok_and(|number| number.to_string() == text);
    if is_number { text.to_owned() } else { string(text) }
}

/// Writes any value on one line. Unlike JSON, this has no surrogate pairs, which YAML rejects.
pub(super) fn inline(value: &Json) -> String {
    match value {
        Json::String(text) => double_quoted(text),
        Json::Array(items) => {
            format!("[{}]", items.iter().map(inline).collect::<Vec<_>>().join(", "))
        }
        Json::Object(map) => {
            let entry = |(key, value): (&String, &Json)| {
                format!("{}: {}", double_quoted(key), inline(value))
            };
            format!("{{{}}}", map.iter().map(entry).collect::<Vec<_>>().join(", "))
        }
        other => other.to_string(),
    }
}

/// Writes a mapping like `to_nice_yaml`, which quotes only for `PyYAML`. An entry that another
/// parser would misread in that form, such as `key: 1e3`, is written [`inline`].
pub(super) fn document(value: &Json) -> Result<String, String> {
    let Some(map) = value.as_object().filter(|map| !map.is_empty()) else { return nice(value) };
    let mut entries: Vec<(&String, &Json)> = map.iter().collect();
    entries.sort_by_key(|(key, _)| *key);
    let write = |(key, value): (&String, &Json)| {
        let entry = json!({ key: value });
        if is_misread(&entry) {
            Ok(format!("{}: {}\n", string(key), inline(value)))
        } else {
            nice(&entry)
        }
    };
    entries.into_iter().map(write).collect()
}

/// Writes the content of a file as a literal block whose lines are indented by `indent`, or in
/// quotes if a block cannot hold it. The result lacks the final line break.
pub(super) fn block(text: &str, indent: usize) -> String {
    let fits = text.starts_with(|c: char| !c.is_whitespace())
        && !text.contains(|c| is_unprintable(c) && !matches!(c, '\n' | '\t'));
    let Some(body) = text.strip_suffix('\n').filter(|_| fits) else { return double_quoted(text) };
    let header = if body.ends_with('\n') { "|+" } else { "|" };
    let indented =
        |line: &str| if line.is_empty() { String::new() } else { " ".repeat(indent) + line };
    format!("{header}\n{}", body.split('\n').map(indented).collect::<Vec<_>>().join("\n"))
}

fn nice(value: &Json) -> Result<String, String> {
    dump(value, YamlDumpOptions { indent: 4, flow: Some(false), ..YamlDumpOptions::default() })
}

/// Returns whether some parser would read a different value from the output of [`nice`].
fn is_misread(value: &Json) -> bool {
    let is_misread_string = |text: &str| {
        // Only YAML 1.1 takes these characters for line breaks.
        text.contains(['\u{85}', '\u{2028}', '\u{2029}'])
            || (has_another_type(text) && nice(&json!([text])) == Ok(format!("- {text}\n")))
    };
    match value {
        Json::String(text) => is_misread_string(text),
        Json::Array(items) => items.iter().any(is_misread),
        Json::Object(map) => {
            map.iter().any(|(key, item)| is_misread_string(key) || is_misread(item))
        }
        _ => false,
    }
}

/// Returns whether some parser reads the unquoted `text` as something other than a string.
fn has_another_type(text: &str) -> bool {
    static PATTERN: LazyLock<Option<Regex>> = LazyLock::new(|| {
        let parts = [
            "|~|null|y|n|yes|no|on|off|true|false|<<|=",
            r"[-+]?\.(?:inf|nan)",
            "[-+]?0(?:b[01_]+|o[0-7_]+|x[0-9a-f_]+)",
            r"[-+]?(?:[0-9][0-9_]*\.?|\._*[0-9])[0-9_]*(?:e[-+]?[0-9_]+)?",
            r"[-+]?[0-9][0-9_]*(?::[0-5]?[0-9])+(?:\.[0-9_]*)?",
            "[0-9]{4}-[0-9][0-9]?-[0-9][0-9]?(?:(?:t| +)[0-9][0-9]?:[ -~]*)?",
        ];
        Regex::new(&format!("^(?i-u:{})$", parts.join("|"))).ok()
    });
    PATTERN.as_ref().is_none_or(|pattern| pattern.is_match(text))
}

fn double_quoted(text: &str) -> String {
    let escape = |character: char| match character {
        '"' | '\\' => format!("\\{character}"),
        '\n' => r"\n".to_owned(),
        '\t' => r"\t".to_owned(),
        ' '..='~' => character.to_string(),
        ..='\u{ffff}' => format!("\\u{:04x}", u32::from(character)),
        _ => format!("\\U{:08x}", u32::from(character)),
    };
    format!("\"{}\"", text.chars().map(escape).collect::<String>())
}
