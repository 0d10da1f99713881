//! Keywords whose value a template gives, at the moment when they count.

use serde_json::{Map, Value as Json};

use crate::playbook::{Setting, Text};
use crate::template::{Engine, ErrorKind, OMIT, TemplateError, Trust, Vars, tagged_unsafe};

/// What a keyword's template can give.
pub trait Value: Copy {
    /// What it must be, in words.
    const WHAT: &'static str;

    /// The value, if it is one.
    fn of(value: &Json) -> Option<Self>;
}

impl Value for bool {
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

impl Value for u32 {
    const WHAT: &'static str = "a whole number, not below 0";

    fn of(value: &Json) -> Option<Self> {
        match value {
            Json::Number(number) => number.as_u64().and_then(|number| number.try_into().ok()),
            Json::String(text) => text.trim().parse().ok(),
            _ => None,
        }
    }
}

impl Value for f64 {
    const WHAT: &'static str = "a number";

    fn of(value: &Json) -> Option<Self> {
        match value {
            Json::Number(number) => number.as_f64(),
            Json::String(text) => text.trim().trim_end_matches('%').parse().ok(),
            _ => None,
        }
    }
}

/// What a keyword says with these variables; `default` where it is not there.
pub fn said<T: Value>(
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

/// A keyword's text; nothing where it is left out.
pub fn text(
    engine: &Engine,
    text: Option<&Text>,
    vars: &Vars,
) -> Result<Option<String>, TemplateError> {
    let Some(text) = text else { return Ok(None) };
    let rendered = engine
        .render(&text.text, vars)
        .map_err(|error| TemplateError { message: format!("{}: {error}", text.mark), ..error })?;
    Ok(Some(rendered.text.trim().to_owned()).filter(|text| !text.is_empty() && text != OMIT))
}

/// The arguments of a task with those that a template gives as a whole. The caller evaluates them
/// again, so untrusted ones are tagged `!unsafe`.
pub fn arguments(
    engine: &Engine,
    args: &Map<String, Json>,
    more: Option<&Text>,
    vars: &Vars,
) -> Result<Map<String, Json>, TemplateError> {
    let Some(more) = more else { return Ok(args.clone()) };
    let refused = |why: &str| TemplateError {
        kind: ErrorKind::Other,
        line: None,
        message: format!("{}: `{}` {why}", more.mark, more.text),
    };
    let (evaluated, trust) = engine.evaluate_with_trust(&more.text.as_str().into(), vars)?;
    let Json::Object(mut all) = evaluated.value else {
        return Err(refused("must give a mapping of arguments"));
    };
    if trust == Trust::Untrusted {
        if all.keys().any(|name| name.contains("{{")) {
            return Err(refused("gives untrusted data with a template in an argument's name"));
        }
        for value in all.values_mut() {
            *value = tagged_unsafe(value.take());
        }
    }
    all.extend(args.clone());
    Ok(all)
}
