//! Evaluates templated task keywords at the time that they are needed.

use serde_json::{Map, Value as Json};

use crate::playbook::{Setting, SpannedText};
use crate::template::{Engine, ErrorKind, OMIT, TemplateError, Trust, Vars, tagged_unsafe};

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
        match value {
            Json::Number(number) => number.as_u64().and_then(|number| number.try_into().ok()),
            Json::String(text) => text.trim().parse().ok(),
            _ => None,
        }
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

/// Checks that `method` is a supported value of `become_method`.
///
/// # Errors
/// Returns a message that lists the supported methods.
pub fn check_become_method(method: &str) -> Result<(), String> {
    if matches!(method.rsplit('.').next(), Some("sudo" | "doas")) {
        Ok(())
    } else {
        Err(format!("become_method must be `sudo` or `doas`, found `{method}`"))
    }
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
