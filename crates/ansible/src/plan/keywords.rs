//! Evaluates templated task keywords at the time that they are needed.

use std::time::Duration;

use k3sup_rs_template::{Engine, ErrorKind, OMIT, TemplateError, Trust, Vars, tagged_unsafe};
use serde_json::{Map, Value as Json};

use crate::playbook::{Setting, SpannedText};

/// A type that a keyword's template can evaluate to.
pub trait KeywordValue: Copy {
    /// A description of the expected value, for error messages.
    const WHAT: &'static str;

    /// Converts `value`, or returns `None` if it has the wrong type.
    fn of(value: &Json) -> Option<Self>;
}

impl KeywordValue for bool {
    const WHAT: &'static str = "yes or no";

    fn of(value: &Json) -> Option<Self> {
        match value {
            Json::Bool(value) => Some(*value),
            Json::Number(number) => Some(number.as_f64() != Some(0.0)),
            Json::Null => Some(false),
            Json::String(text) => match text.trim().to_ascii_lowercase().as_str() {
                "yes" | "true" | "on" | "1" | "y" | "t" => Some(true),
                "no" | "false" | "off" | "0" | "n" | "f" | "" | "none" => Some(false),
                _ => None,
            },
            _ => None,
        }
    }
}

impl KeywordValue for u32 {
    const WHAT: &'static str = "a non-negative integer";

    fn of(value: &Json) -> Option<Self> {
        // Division yields a fraction in templates. Like a literal one, it is truncated.
        Duration::of(value).and_then(|seconds| seconds.as_secs().try_into().ok())
    }
}

impl KeywordValue for Duration {
    const WHAT: &'static str = "a non-negative number of seconds";

    fn of(value: &Json) -> Option<Self> {
        Self::try_from_secs_f64(f64::of(value)?).ok()
    }
}

impl KeywordValue for f64 {
    const WHAT: &'static str = "a number";

    fn of(value: &Json) -> Option<Self> {
        match value {
            Json::Number(number) => number.as_f64(),
            Json::String(text) => text.trim().trim_end_matches('%').parse().ok(),
            _ => None,
        }
    }
}

/// Evaluates a keyword with `vars`. `Setting::Is` holds a literal value, and `Setting::Asked` a
/// template. Returns `default` if the keyword is unset or omitted.
pub fn eval_keyword<T: KeywordValue>(
    engine: &Engine,
    setting: Option<&Setting<T>>,
    default: T,
    vars: &Vars,
) -> Result<T, TemplateError> {
    let text = match setting {
        None => return Ok(default),
        Some(Setting::Is(value)) => return Ok(*value),
        Some(Setting::Asked(text)) => text,
    };
    let value = engine.evaluate(&Json::String(text.text.clone()), vars)?.value;
    if value.as_str() == Some(OMIT) {
        return Ok(default);
    }
    T::of(&value).ok_or_else(|| TemplateError {
        kind: ErrorKind::Other,
        line: None,
        message: format!("{}: `{}` is not {}", text.mark, text.text, T::WHAT),
    })
}

/// Like [`eval_keyword`], for a number of seconds. The parser passes a fraction on as a template.
pub fn eval_seconds(
    engine: &Engine,
    setting: Option<&Setting<u32>>,
    default: Duration,
    vars: &Vars,
) -> Result<Duration, TemplateError> {
    let setting = setting.map(|setting| match setting {
        Setting::Is(seconds) => Setting::Is(Duration::from_secs((*seconds).into())),
        Setting::Asked(text) => Setting::Asked(text.clone()),
    });
    eval_keyword(engine, setting.as_ref(), default, vars)
}

/// Returns whether `name` is a word of the template or expression `text`.
pub fn mentions_variable(text: &str, name: &str) -> bool {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').any(|word| word == name)
}

/// Returns whether a template in `value` mentions the variable `name`.
pub fn uses_variable(value: &Json, name: &str) -> bool {
    match value {
        Json::String(text) => {
            (text.contains("{{") || text.contains("{%")) && mentions_variable(text, name)
        }
        Json::Array(items) => items.iter().any(|item| uses_variable(item, name)),
        Json::Object(map) => map.values().any(|item| uses_variable(item, name)),
        _ => false,
    }
}

/// Renders a string keyword. Returns `None` if it is unset, empty or omitted.
pub fn text(
    engine: &Engine,
    text: Option<&SpannedText>,
    vars: &Vars,
) -> Result<Option<String>, TemplateError> {
    let Some(text) = text else { return Ok(None) };
    let rendered = engine
        .render(&text.text, vars)
        .map_err(|error| TemplateError { message: format!("{}: {error}", text.mark), ..error })?;
    Ok(Some(rendered.text.trim().to_owned()).filter(|text| !text.is_empty() && text != OMIT))
}

/// Merges a task's arguments with those that a template supplies as a mapping. The caller evaluates
/// them again, so untrusted ones are tagged `!unsafe`.
pub fn merge_arguments(
    engine: &Engine,
    args: &Map<String, Json>,
    args_template: Option<&SpannedText>,
    vars: &Vars,
) -> Result<Map<String, Json>, TemplateError> {
    let Some(args_template) = args_template else { return Ok(args.clone()) };
    let invalid = |reason: &str| TemplateError {
        kind: ErrorKind::Other,
        line: None,
        message: format!("{}: `{}` {reason}", args_template.mark, args_template.text),
    };
    let (evaluated, trust) =
        engine.evaluate_with_trust(&args_template.text.as_str().into(), vars)?;
    let Json::Object(mut merged) = evaluated.value else {
        return Err(invalid("must evaluate to a mapping of arguments"));
    };
    if trust == Trust::Untrusted {
        if merged.keys().any(|name| name.contains("{{")) {
            return Err(invalid("evaluates to untrusted data with a template in an argument name"));
        }
        for value in merged.values_mut() {
            *value = tagged_unsafe(value.take());
        }
    }
    merged.extend(args.clone());
    Ok(merged)
}
