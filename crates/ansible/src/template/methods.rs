//! Python's string, list and dict methods that `minijinja_contrib` lacks.

use minijinja::value::{Tuple, Value, ValueKind, from_args};
use minijinja::{Error, ErrorKind, State};

use super::filters::{invalid, items_of, pairs_of, text_of};
use super::mutation_rewrite::MUTATING_METHODS;

/// The part of an error message by which the engine recognizes an attempt to mutate a value.
/// `MiniJinja` has no error kind for it.
pub(super) const IMMUTABLE_ERROR_MARKER: &str = "cannot be mutated here";

/// Calls `method` on one of the engine's built-in values.
pub(super) fn call(
    state: &mut State<'_, '_>,
    value: &Value,
    method: &str,
    args: &[Value],
) -> Result<Value, Error> {
    if let ("split" | "rsplit", [first @ .., named]) = (method, args)
        && named.is_kwargs()
    {
        let by_name = |name| named.get_attr(name).ok().filter(|it| !it.is_undefined());
        let positional = [first.first().cloned().or(by_name("sep")), by_name("maxsplit")];
        return call(state, value, method, &positional.map(Value::from));
    }
    if let (Some(text), "find", [part, from]) = (value.as_str(), method, args) {
        let from = usize::try_from(from.clone())?;
        let rest: String = text.chars().skip(from).collect();
        let before = rest.split_once(&text_of(part)?).map(|(before, _)| before.chars().count());
        return Ok(before.map_or(Value::from(-1), |before| Value::from(from + before)));
    }
    match minijinja_contrib::pycompat::unknown_method_callback(state, value, method, args) {
        Err(error) if error.kind() == ErrorKind::UnknownMethod => {}
        result => return result,
    }
    match value.kind() {
        ValueKind::String => text(value.as_str().unwrap_or_default(), method, args),
        ValueKind::Map => call_mapping_method(value, method, args),
        ValueKind::Seq | ValueKind::Iterable => call_list_method(value, method, args),
        _ => Err(Error::from(ErrorKind::UnknownMethod)),
    }
}

fn width(args: &[Value]) -> Result<(usize, String), Error> {
    let (width, fill): (usize, Option<String>) = from_args(args)?;
    Ok((width, fill.unwrap_or_else(|| " ".to_owned())))
}

fn text(text: &str, method: &str, args: &[Value]) -> Result<Value, Error> {
    let length = text.chars().count();
    let triple = |(a, b, c): (&str, &str, &str)| {
        Value::from(Tuple::new(vec![Value::from(a), Value::from(b), Value::from(c)]))
    };
    Ok(match method {
        "zfill" => {
            let (width,): (usize,) = from_args(args)?;
            let (sign, digits) = match text.chars().next() {
                Some('-' | '+') => text.split_at(1),
                _ => ("", text),
            };
            Value::from(format!("{sign}{}{digits}", "0".repeat(width.saturating_sub(length))))
        }
        "ljust" => {
            let (width, fill) = width(args)?;
            Value::from(format!("{text}{}", fill.repeat(width.saturating_sub(length))))
        }
        "rjust" => {
            let (width, fill) = width(args)?;
            Value::from(format!("{}{text}", fill.repeat(width.saturating_sub(length))))
        }
        "center" => {
            let (width, fill) = width(args)?;
            let padding = width.saturating_sub(length);
            let left = padding / 2 + (padding & width & 1);
            Value::from(format!("{}{text}{}", fill.repeat(left), fill.repeat(padding - left)))
        }
        "partition" => {
            let (separator,): (&str,) = from_args(args)?;
            triple(text.split_once(separator).map_or((text, "", ""), |(a, b)| (a, separator, b)))
        }
        "rpartition" => {
            let (separator,): (&str,) = from_args(args)?;
            triple(text.rsplit_once(separator).map_or(("", "", text), |(a, b)| (a, separator, b)))
        }
        "rsplit" => {
            let (separator, max_splits): (Option<&str>, Option<usize>) = from_args(args)?;
            let pieces = max_splits.map_or(usize::MAX, |max_splits| max_splits.saturating_add(1));
            let mut parts: Vec<Value> = match separator {
                Some(separator) => text.rsplitn(pieces, separator).map(Value::from).collect(),
                None => text.trim().rsplitn(pieces, char::is_whitespace).map(Value::from).collect(),
            };
            parts.reverse();
            Value::from(parts)
        }
        "removeprefix" => {
            let (prefix,): (&str,) = from_args(args)?;
            Value::from(text.strip_prefix(prefix).unwrap_or(text))
        }
        "removesuffix" => {
            let (suffix,): (&str,) = from_args(args)?;
            Value::from(text.strip_suffix(suffix).unwrap_or(text))
        }
        "swapcase" => Value::from(
            text.chars()
                .flat_map(|letter| -> Vec<char> {
                    if letter.is_uppercase() {
                        letter.to_lowercase().collect()
                    } else {
                        letter.to_uppercase().collect()
                    }
                })
                .collect::<String>(),
        ),
        "casefold" => Value::from(text.to_lowercase()),
        "index" => {
            let (part,): (&str,) = from_args(args)?;
            let index = text.find(part).and_then(|index| text.get(..index));
            Value::from(
                index
                    .ok_or_else(|| invalid(format!("`{part}` is not in the string")))?
                    .chars()
                    .count(),
            )
        }
        "isdecimal" => {
            Value::from(!text.is_empty() && text.chars().all(|letter| letter.is_ascii_digit()))
        }
        "isidentifier" => Value::from(
            text.starts_with(|c: char| c.is_alphabetic() || c == '_')
                && text.chars().all(|c| c.is_alphanumeric() || c == '_'),
        ),
        "expandtabs" => Value::from(text.replace('\t', "        ")),
        "encode" => Value::from(text),
        _ => return Err(Error::from(ErrorKind::UnknownMethod)),
    })
}

fn call_mapping_method(value: &Value, method: &str, args: &[Value]) -> Result<Value, Error> {
    match method {
        "copy" => Ok(Value::from_pairs(pairs_of(value)?)),
        _ if MUTATING_METHODS.contains(&method) => {
            Err(invalid(format!("a mapping {IMMUTABLE_ERROR_MARKER}; use `| combine(…)`")))
        }
        "has_key" => {
            let (key,): (&Value,) = from_args(args)?;
            Ok(Value::from(pairs_of(value)?.iter().any(|(element, _)| element == key)))
        }
        _ => Err(Error::from(ErrorKind::UnknownMethod)),
    }
}

fn call_list_method(value: &Value, method: &str, args: &[Value]) -> Result<Value, Error> {
    match method {
        "index" => {
            let (item,): (&Value,) = from_args(args)?;
            let index = items_of(value)?.iter().position(|element| element == item);
            index.map(Value::from).ok_or_else(|| {
                invalid(format!("`{}` is not in the list", text_of(item).unwrap_or_default()))
            })
        }
        "count" => {
            let (item,): (&Value,) = from_args(args)?;
            Ok(Value::from(items_of(value)?.iter().filter(|element| *element == item).count()))
        }
        "copy" => items_of(value).map(Value::from),
        _ if MUTATING_METHODS.contains(&method) => Err(invalid(format!(
            "a list {IMMUTABLE_ERROR_MARKER} with `.{method}()`; use `+ […]` or a filter"
        ))),
        _ => Err(Error::from(ErrorKind::UnknownMethod)),
    }
}
