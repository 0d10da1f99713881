//! Converts values to text and to JSON as Python does.

use std::fmt::Write as _;

use minijinja::Error;
use minijinja::value::{Value, ValueKind};
use serde_json::Value as Json;

use super::filters::defined;
use super::limits::{self, DEPTH_MAX};
use super::operators::as_float;

/// Implements Python's `repr`.
pub(super) fn repr(value: &Value) -> Result<String, Error> {
    let mut out = String::new();
    write_repr(&mut out, value, true, DEPTH_MAX)?;
    Ok(out)
}

/// Implements Python's `str` for a value other than a string.
pub fn python_text(value: &Json) -> String {
    printed_text(&super::json::from_json(value)).unwrap_or_else(|_| plain_text(value))
}

/// Returns the text that a template prints for a value other than a string. Ansible prints tuples
/// as lists.
pub(super) fn printed_text(value: &Value) -> Result<String, Error> {
    let mut out = String::new();
    write_repr(&mut out, value, false, DEPTH_MAX)?;
    Ok(out)
}

fn write_repr(out: &mut String, value: &Value, tuples: bool, depth: usize) -> Result<(), Error> {
    let (open, close) = match defined(value)?.kind() {
        ValueKind::Map => ("{", "}"),
        ValueKind::Seq if tuples && value.is_tuple() => {
            ("(", if value.len() == Some(1) { ",)" } else { ")" })
        }
        ValueKind::Seq | ValueKind::Iterable => ("[", "]"),
        ValueKind::Number if !value.is_integer() => {
            return limits::append(out, &[&float_text(as_float(value).unwrap_or(f64::NAN))]);
        }
        // Otherwise `{{ namespace }}` would print the name of Jinja's function.
        ValueKind::Plain if format!("{value:?}").contains("::") => {
            let path = format!("{value:?}");
            let name = path.rsplit("::").find(|it| !it.contains('{')).unwrap_or_default();
            let reason = format!("`{name}` is a function, and no variable has that name");
            return Err(Error::new(minijinja::ErrorKind::InvalidOperation, reason));
        }
        _ => return limits::append(out, &[&format!("{value:?}")]),
    };
    let depth = limits::descend(depth)?;
    out.push_str(open);
    for (index, item) in value.try_iter()?.enumerate() {
        out.push_str(if index > 0 { ", " } else { "" });
        write_repr(out, &item, tuples, depth)?;
        if value.kind() == ValueKind::Map {
            out.push_str(": ");
            write_repr(out, &value.get_item(&item)?, tuples, depth)?;
        }
    }
    limits::append(out, &[close])
}

/// Formats a float as Python does. Rust switches to an exponent at the same magnitudes, but writes
/// it without a sign or padding.
fn float_text(number: f64) -> String {
    let text = format!("{number:?}").to_ascii_lowercase();
    match text.split_once('e').map(|(digits, exponent)| (digits, exponent.parse::<i32>())) {
        Some((digits, Ok(exponent))) => format!("{digits}e{exponent:+03}"),
        _ => text,
    }
}

/// JSON formatting options.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct JsonStyle<'a> {
    /// The item separator and the key separator.
    pub(super) separators: Option<(&'a str, &'a str)>,
    /// Whether to escape non-ASCII characters.
    pub(super) ascii: bool,
    /// Whether to sort keys.
    pub(super) sort_keys: bool,
    /// The indentation of each level, or `None` for a single line.
    pub(super) indent: Option<&'a str>,
}

/// Serializes `value` like Python, with a space after each comma and colon.
pub fn json_text(value: &Json) -> String {
    json(value, JsonStyle { ascii: true, ..JsonStyle::default() })
}

/// Converts `value` to a string: strings unchanged, booleans as Python writes them, and everything
/// else as JSON.
pub fn plain_text(value: &Json) -> String {
    match value {
        Json::String(text) => text.clone(),
        Json::Bool(true) => "True".to_owned(),
        Json::Bool(false) => "False".to_owned(),
        other => json_text(other),
    }
}

/// Returns the number of bytes that `style` adds to the items of `value`, which is at `level`.
pub(super) fn layout_bytes(value: &Json, style: JsonStyle<'_>, level: usize) -> usize {
    let separators = style.separators.map_or(0, |(item, key)| item.len() + key.len());
    let own = separators + style.indent.map_or(0, str::len) * level;
    let nested = |item| layout_bytes(item, style, level + 1);
    own + match value {
        Json::Array(items) => items.iter().map(nested).sum(),
        Json::Object(map) => map.values().map(nested).sum(),
        _ => 0,
    }
}

/// Serializes `value` like `json.dumps`, by default with a space after commas and colons.
pub(super) fn json(value: &Json, style: JsonStyle<'_>) -> String {
    let mut out = String::new();
    write(&mut out, value, style, 0);
    out
}

fn write(out: &mut String, value: &Json, style: JsonStyle<'_>, level: usize) {
    match value {
        Json::Array(items) if !items.is_empty() => {
            out.push('[');
            for (index, item) in items.iter().enumerate() {
                write_separator(out, index, style, level + 1);
                write(out, item, style, level + 1);
            }
            write_closing_bracket(out, ']', style, level);
        }
        Json::Object(map) if !map.is_empty() => {
            out.push('{');
            let mut entries: Vec<(&String, &Json)> = map.iter().collect();
            if style.sort_keys {
                entries.sort_by_key(|(key, _)| *key);
            }
            for (index, (key, item)) in entries.into_iter().enumerate() {
                write_separator(out, index, style, level + 1);
                write_string(out, key, style.ascii);
                out.push_str(style.separators.map_or(": ", |(_, key)| key));
                write(out, item, style, level + 1);
            }
            write_closing_bracket(out, '}', style, level);
        }
        Json::String(text) => write_string(out, text, style.ascii),
        Json::Number(number) if number.is_f64() => out.extend(number.as_f64().map(float_text)),
        other => out.push_str(&other.to_string()),
    }
}

fn write_separator(out: &mut String, index: usize, style: JsonStyle<'_>, level: usize) {
    if index > 0 {
        out.push_str(style.separators.map_or(",", |(item, _)| item));
    }
    match style.indent {
        Some(indent) => {
            out.push('\n');
            out.extend(std::iter::repeat_n(indent, level));
        }
        None if index > 0 && style.separators.is_none() => out.push(' '),
        None => {}
    }
}

fn write_closing_bracket(out: &mut String, bracket: char, style: JsonStyle<'_>, level: usize) {
    if let Some(indent) = style.indent {
        out.push('\n');
        out.extend(std::iter::repeat_n(indent, level));
    }
    out.push(bracket);
}

fn write_string(out: &mut String, text: &str, ascii: bool) {
    let quoted = Json::from(text).to_string();
    if !ascii {
        out.push_str(&quoted);
        return;
    }
    for letter in quoted.chars() {
        if letter.is_ascii() && letter != '\u{7f}' {
            out.push(letter);
        } else {
            for unit in letter.encode_utf16(&mut [0; 2]) {
                // Writing to a `String` cannot fail.
                let _ = write!(out, "\\u{unit:04x}");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn output_matches_python() {
        let value = json!({"b": [1, "ü😀"], "a": {}, "c": {"d": null}});
        let plain = JsonStyle { ascii: true, ..JsonStyle::default() };
        assert_eq!(
            json(&value, plain),
            r#"{"b": [1, "\u00fc\ud83d\ude00"], "a": {}, "c": {"d": null}}"#
        );
        let nice =
            JsonStyle { ascii: false, sort_keys: true, indent: Some("  "), separators: None };
        assert_eq!(
            json(&value, nice),
            "{\n  \"a\": {},\n  \"b\": [\n    1,\n    \"ü😀\"\n  ],\n  \"c\": {\n    \"d\": null\n  }\n}"
        );
    }
}
