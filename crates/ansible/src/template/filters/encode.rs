//! Filters that encode and decode values.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use k3sup_rs_core::yaml;
use k3sup_rs_core::yaml::YamlDumpOptions;
use minijinja::value::Value;
use minijinja::{Environment, Error};
use serde_json::Value as Json;

use super::{FilterArgs, add_filter, invalid, text_of};
use crate::template::json::{from_json, to_json};
use crate::template::python;

pub(super) fn register(env: &mut Environment<'static>) {
    add_filter(env, "b64encode", |value, args| {
        let text = text_of(value)?;
        let bytes = match encoding(args)?.as_str() {
            "utf-8" => text.into_bytes(),
            "utf-16-le" => text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            other => {
                return Err(invalid(format!("unknown encoding `{other}`; use utf-8 or utf-16-le")));
            }
        };
        let url_safe = args.flag("urlsafe", false)?;
        Ok(Value::from(if url_safe { URL_SAFE.encode(bytes) } else { STANDARD.encode(bytes) }))
    });
    add_filter(env, "b64decode", b64decode);
    add_filter(env, "to_json", |value, args| json_text(value, args, false));
    add_filter(env, "to_nice_json", |value, args| json_text(value, args, true));
    // Jinja's built-in filter sorts keys and is safe to embed in HTML.
    add_filter(env, "tojson", |value, args| {
        let indent = args.integer("indent")?.and_then(|indent| usize::try_from(indent).ok());
        let style = python::JsonStyle { ascii: true, sort_keys: true, indent, separators: None };
        let escape =
            |text: String, sign: char| text.replace(sign, &format!("\\u{:04x}", u32::from(sign)));
        Ok(Value::from("<>&'".chars().fold(python::json(&to_json(value)?, style), escape)))
    });
    add_filter(env, "pprint", |value, _| {
        Ok(Value::from(format!("{:?}", from_json(&to_json(value)?))))
    });
    add_filter(env, "to_yaml", |value, args| yaml_text(value, args, YamlDumpOptions::default()));
    add_filter(env, "to_nice_yaml", |value, args| {
        let style = YamlDumpOptions { indent: 4, flow: Some(false), ..YamlDumpOptions::default() };
        // For this filter, the first positional argument is the indent.
        let indent = args.integer("indent")?.map_or(style.indent, saturate_i32);
        yaml_text(value, args, YamlDumpOptions { indent, ..style })
    });
    add_filter(env, "from_json", |value, _| {
        let text = text_of(value)?;
        serde_json::from_str(&text).map(|json: Json| from_json(&json)).map_err(|error| {
            invalid(format!("invalid JSON at line {}, column {}", error.line(), error.column()))
        })
    });
    add_filter(env, "from_yaml", |value, _| match value.as_str() {
        Some(text) => parse_yaml(text),
        None => Ok(value.clone()),
    });
    add_filter(env, "from_yaml_all", |value, _| match value.as_str() {
        Some(text) => split_documents(text).into_iter().map(|part| parse_yaml(&part)).collect(),
        None => Ok(value.clone()),
    });
}

fn encoding(args: &mut FilterArgs) -> Result<String, Error> {
    let name = args.text("encoding")?.unwrap_or_default().to_ascii_lowercase().replace('_', "-");
    Ok(match name.as_str() {
        "" | "utf8" | "ascii" => "utf-8".to_owned(),
        _ => name,
    })
}

fn b64decode(value: &Value, args: &mut FilterArgs) -> Result<Value, Error> {
    let text = text_of(value)?;
    let encoding = encoding(args)?;
    let url_safe = args.flag("urlsafe", false)?;
    let text: String = text.split_whitespace().collect();
    let bytes = if url_safe { URL_SAFE.decode(text) } else { STANDARD.decode(text) };
    let bytes = bytes.map_err(|_| invalid("the input of `b64decode` is not base64"))?;
    let decoded = if encoding == "utf-16-le" {
        let (pairs, _) = bytes.as_chunks();
        String::from_utf16(&pairs.iter().map(|pair| u16::from_le_bytes(*pair)).collect::<Vec<_>>())
            .ok()
    } else {
        String::from_utf8(bytes).ok()
    };
    decoded.map(Value::from).ok_or_else(|| invalid("the decoded base64 data is not valid text"))
}

fn json_text(value: &Value, args: &mut FilterArgs, nice: bool) -> Result<Value, Error> {
    let mut style = python::JsonStyle {
        ascii: true,
        sort_keys: nice,
        indent: nice.then_some(4),
        separators: None,
    };
    // Only `to_nice_json` has a positional argument.
    if let Some(indent) = args.integer("indent")? {
        style.indent = usize::try_from(indent).ok();
    }
    style.sort_keys = args.flag("sort_keys", style.sort_keys)?;
    style.ascii = args.flag("ensure_ascii", true)?;
    let separators = args.next("separators")?.map(|pair| super::items_of(&pair)).transpose()?;
    if let Some([item, key]) = separators.as_deref() {
        style.separators = item.as_str().zip(key.as_str());
    }
    for ignored in ["vault_to_text", "preprocess_unsafe", "profile", "default"] {
        args.next(ignored)?;
    }
    Ok(Value::from(python::json(&to_json(value)?, style)))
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
    style.indent = args.integer("indent")?.map_or(style.indent, saturate_i32);
    style.width = match args.next("width")? {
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
    if first_is_empty && parts.len() > 1 {
        parts.remove(0);
    }
    parts
}
