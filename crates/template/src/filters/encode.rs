//! Filters that encode and decode values.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use k3sup_rs_core::yaml;
use k3sup_rs_core::yaml::YamlDumpOptions;
use minijinja::value::Value;
use minijinja::{Environment, Error};
use serde_json::Value as Json;

use super::{FilterArgs, add_filter, invalid, items_of, string_of, text_of};
use crate::json::{from_json, to_json};
use crate::{limits, python};

pub(super) fn register(env: &mut Environment<'static>) {
    add_filter(env, "b64encode", |value, args| {
        let bytes = args.encoding("encoding")?.encode(&text_of(value)?).map_err(invalid)?;
        let url_safe = args.flag("urlsafe", false)?;
        Ok(Value::from(if url_safe { URL_SAFE.encode(bytes) } else { STANDARD.encode(bytes) }))
    });
    add_filter(env, "b64decode", b64decode);
    add_filter(env, "to_json", |value, args| json_text(value, args, false));
    add_filter(env, "to_nice_json", |value, args| json_text(value, args, true));
    // Jinja's built-in filter sorts keys and is safe to embed in HTML.
    add_filter(env, "tojson", |value, args| {
        let indent = json_indent(args.next("indent")?)?;
        let style = python::JsonStyle {
            ascii: true,
            sort_keys: true,
            indent: indent.as_deref(),
            separators: None,
        };
        let escape =
            |text: String, sign: char| text.replace(sign, &format!("\\u{:04x}", u32::from(sign)));
        Ok(Value::from("<>&'".chars().fold(dump_json(value, style)?, escape)))
    });
    add_filter(env, "pprint", |value, _| python::repr(value).map(Value::from));
    add_filter(env, "to_yaml", |value, args| yaml_text(value, args, YamlDumpOptions::default()));
    add_filter(env, "to_nice_yaml", |value, args| {
        let style = YamlDumpOptions { indent: 4, flow: Some(false), ..YamlDumpOptions::default() };
        // For this filter, the first positional argument is the indent.
        let indent = args.integer("indent")?.map_or(style.indent, saturate_i32);
        yaml_text(value, args, YamlDumpOptions { indent, ..style })
    });
    add_filter(env, "from_json", |value, _| {
        serde_json::from_str(string_of(value)?).map(|json: Json| from_json(&json)).map_err(
            |error| {
                invalid(format!("invalid JSON at line {}, column {}", error.line(), error.column()))
            },
        )
    });
    add_filter(env, "from_yaml", |value, _| match value.as_str() {
        Some(text) => parse_yaml(text),
        None => Ok(value.clone()),
    });
    add_filter(env, "from_yaml_all", |value, _| match value.as_str() {
        Some(text) => split_documents(text).into_iter().map(|part| parse_yaml(&part)).collect(),
        None if value.is_none() => Ok(Value::from(Vec::<Value>::new())),
        None => Ok(value.clone()),
    });
}

fn b64decode(value: &Value, args: &mut FilterArgs) -> Result<Value, Error> {
    let text = text_of(value)?;
    let encoding = args.encoding("encoding")?;
    let url_safe = args.flag("urlsafe", false)?;
    let text: String = text.split_whitespace().collect();
    let bytes = if url_safe { URL_SAFE.decode(text) } else { STANDARD.decode(text) };
    let bytes = bytes.map_err(|_| invalid("the input of `b64decode` is not base64"))?;
    encoding
        .decode(&bytes)
        .map(Value::from)
        .map_err(|_| invalid("the decoded base64 data is not valid text"))
}

/// Converts the argument `indent`, a number of spaces or a string, to the text of one level.
fn json_indent(indent: Option<Value>) -> Result<Option<String>, Error> {
    let text = |indent: Value| match indent.as_str() {
        Some(text) => Ok(text.to_owned()),
        None => limits::repeat(" ", usize::try_from(i64::try_from(indent)?).unwrap_or(0)),
    };
    indent.filter(|indent| !indent.is_none()).map(text).transpose()
}

fn dump_json(value: &Value, style: python::JsonStyle<'_>) -> Result<String, Error> {
    let json = to_json(value)?;
    limits::check_text(python::layout_bytes(&json, style, 0))?;
    Ok(python::json(&json, style))
}

fn json_text(value: &Value, args: &mut FilterArgs, nice: bool) -> Result<Value, Error> {
    // Only `to_nice_json` takes the indent as a positional argument.
    if !nice {
        args.keywords_only()?;
    }
    let indent = json_indent(args.next("indent")?.or_else(|| nice.then(|| Value::from(4))))?;
    let sort_keys = args.flag("sort_keys", nice)?;
    args.keywords_only()?;
    let ascii = args.flag("ensure_ascii", true)?;
    let separators = args.next("separators")?.filter(|pair| !pair.is_none());
    let separators = separators.map(|pair| items_of(&pair)).transpose()?;
    let separators = match separators.as_deref() {
        // Ansible's `to_nice_json` always uses its own separators.
        _ if nice => Some((",", ": ")),
        Some([item, key]) => Some((string_of(item)?, string_of(key)?)),
        None => None,
        Some(_) => return Err(invalid("`separators` must be a pair of strings")),
    };
    // Ansible 2.19 always writes the plain text of vaulted and unsafe values, whatever these say.
    args.next("vault_to_text")?;
    args.next("preprocess_unsafe")?;
    let style = python::JsonStyle { separators, ascii, sort_keys, indent: indent.as_deref() };
    dump_json(value, style).map(Value::from)
}

fn saturate_i32(number: i64) -> i32 {
    i32::try_from(number).unwrap_or(i32::MAX)
}

fn yaml_text(
    value: &Value,
    args: &mut FilterArgs,
    mut style: YamlDumpOptions,
) -> Result<Value, Error> {
    // These are keyword arguments with PyYAML's names.
    args.keywords_only()?;
    style.indent = args.integer("indent")?.map_or(style.indent, saturate_i32);
    style.width = match args.next("width")?.filter(|width| !width.is_none()) {
        Some(width) => width.as_i64().map_or(i32::MAX, saturate_i32),
        None => style.width,
    };
    style.sort_keys = args.flag("sort_keys", style.sort_keys)?;
    if let Some(flow) = args.next("default_flow_style")? {
        style.flow = (!flow.is_none()).then(|| flow.is_true());
    }
    style.unicode = args.flag("allow_unicode", style.unicode)?;
    style.explicit_start = args.flag("explicit_start", false)?;
    style.explicit_end = args.flag("explicit_end", false)?;
    yaml::dump(&to_json(value)?, style).map(Value::from).map_err(invalid)
}

fn parse_yaml(text: &str) -> Result<Value, Error> {
    yaml::parse("text", text)
        .map(|document| from_json(&document.root().to_json()))
        .map_err(|diagnostics| invalid(yaml::report(&diagnostics)))
}

/// Splits a YAML stream into its documents.
fn split_documents(text: &str) -> Vec<String> {
    let mut parts = vec![String::new()];
    for line in text.split_inclusive('\n') {
        let trimmed = line.trim_end();
        if trimmed == "---" || trimmed.starts_with("--- ") {
            parts.push(trimmed.get(3..).unwrap_or_default().to_owned());
        } else if trimmed != "..."
            && let Some(last) = parts.last_mut()
        {
            last.push_str(line);
        }
    }
    let first_is_empty = parts.first().is_some_and(|first| {
        first.lines().all(|line| line.trim().is_empty() || line.starts_with(['#', '%']))
    });
    if first_is_empty {
        parts.remove(0);
    }
    parts
}
