//! Python's string, list and dict methods that `minijinja_contrib` lacks or implements differently.

use minijinja::value::{Kwargs, Rest, Value, ValueKind, from_args};
use minijinja::{Error, ErrorKind, State};

use super::error::RenderError;
use super::filters::{
    FilterArgs, center, defined, invalid, items_of, join_texts, pairs_of, replace, split,
    split_lines, string_of, text_of, tuple,
};
use super::limits;
use super::mutation_rewrite::MUTATING_METHODS;
use super::operators::{SLICE, slice};
use super::printf::str_format;

/// Calls `method` on one of the engine's built-in values.
pub(super) fn call(
    state: &mut State<'_, '_>,
    value: &Value,
    method: &str,
    args: &[Value],
) -> Result<Value, Error> {
    let result = match (defined(value)?.as_str(), value.kind()) {
        _ if method == SLICE => {
            args.iter().try_for_each(|bound| defined(bound).map(drop))?;
            let (start, stop, step) = from_args(args)?;
            slice(value, start, stop, step)
        }
        (Some(text), _) if method == "format" => str_format(text, args).map(Value::from),
        (Some(text), _) => {
            let (Rest(positional), named): (Rest<Value>, Kwargs) = from_args(args)?;
            let mut args = FilterArgs::new(positional, named);
            call_string_method(text, method, &mut args)
                .and_then(|result| args.finish().map(|()| result))
        }
        (_, ValueKind::Map) => call_mapping_method(value, method, args),
        (_, ValueKind::Seq | ValueKind::Iterable) => call_list_method(value, method, args),
        _ => Err(Error::from(ErrorKind::UnknownMethod)),
    };
    match result {
        Err(error) if error.kind() == ErrorKind::UnknownMethod => {
            minijinja_contrib::pycompat::unknown_method_callback(state, value, method, args)
        }
        result => result,
    }
    .and_then(limits::checked)
}

fn call_string_method(text: &str, method: &str, args: &mut FilterArgs) -> Result<Value, Error> {
    Ok(match method {
        "zfill" | "ljust" | "rjust" | "center" => Value::from(pad(text, method, args)?),
        "find" | "rfind" | "index" | "rindex" | "count" | "startswith" | "endswith" => {
            search(text, method, args)?
        }
        "partition" => {
            let separator = args.required_text("sep")?;
            let parts =
                text.split_once(&separator).map_or([text, "", ""], |(a, b)| [a, &separator, b]);
            tuple(parts.map(Value::from).into())
        }
        "rpartition" => {
            let separator = args.required_text("sep")?;
            let parts =
                text.rsplit_once(&separator).map_or(["", "", text], |(a, b)| [a, &separator, b]);
            tuple(parts.map(Value::from).into())
        }
        "split" | "rsplit" => split(text, args, method == "rsplit")?,
        "splitlines" => {
            let lines = split_lines(text, args.flag("keepends", false)?);
            Value::from(limits::collect(lines.map(Value::from))?)
        }
        "replace" => replace(text, args)?,
        "join" => {
            let items = items_of(&args.required("iterable")?)?;
            items.iter().try_for_each(|item| string_of(item).map(drop))?;
            Value::from(join_texts(text, &items)?)
        }
        "removeprefix" => Value::from(text.trim_prefix(&args.required_text("prefix")?)),
        "removesuffix" => Value::from(text.trim_suffix(&args.required_text("suffix")?)),
        "swapcase" => Value::from(change_case(text, |_, letter| !letter.is_uppercase())),
        "title" => Value::from(title(text)),
        "istitle" => Value::from(text.chars().any(is_cased) && title(text) == text),
        "casefold" => Value::from(text.to_lowercase().replace('ß', "ss")),
        "isdecimal" => Value::from(!text.is_empty() && text.chars().all(|c| c.is_ascii_digit())),
        "isidentifier" => Value::from(
            text.starts_with(|c: char| c.is_alphabetic() || c == '_')
                && text.chars().all(|c| c.is_alphanumeric() || c == '_'),
        ),
        "expandtabs" => Value::from(expand_tabs(text, args.size("tabsize")?.unwrap_or(8))?),
        // Templates have no bytes, so only encodings that leave the text as it is can work.
        "encode" => {
            if args.encoding("encoding")?.encode(text).map_err(invalid)? != text.as_bytes() {
                return Err(invalid("`encode` supports only UTF-8; use `b64encode(encoding=…)`"));
            }
            Value::from(text)
        }
        _ => return Err(Error::from(ErrorKind::UnknownMethod)),
    })
}

fn pad(text: &str, method: &str, args: &mut FilterArgs) -> Result<String, Error> {
    let width = args.size("width")?.ok_or_else(|| invalid("the argument `width` is missing"))?;
    let padding = |fill| limits::repeat(fill, width.saturating_sub(text.chars().count()));
    if method == "zfill" {
        let (sign, digits) = text.split_at(usize::from(text.starts_with(['-', '+'])));
        return Ok(format!("{sign}{}{digits}", padding("0")?));
    }
    let fill = args.text("fillchar")?.unwrap_or_else(|| " ".to_owned());
    match method {
        _ if fill.chars().count() != 1 => Err(invalid("the fill must be exactly one character")),
        "ljust" => Ok(format!("{text}{}", padding(&fill)?)),
        "rjust" => Ok(format!("{}{text}", padding(&fill)?)),
        _ => center(text, width, &fill),
    }
}

/// Implements the methods that look for a substring between an optional start and end.
fn search(text: &str, method: &str, args: &mut FilterArgs) -> Result<Value, Error> {
    let wanted = args.required("sub")?;
    let (start, end) = (args.integer("start")?, args.integer("end")?);
    let offset = |index: i64| {
        let distance = usize::try_from(index.unsigned_abs()).unwrap_or(usize::MAX);
        let mut offsets = text.char_indices().map(|(offset, _)| offset);
        if index < 0 {
            offsets.nth_back(distance - 1).unwrap_or(0)
        } else {
            offsets.nth(distance).unwrap_or(text.len())
        }
    };
    let start = start.map_or(0, offset);
    let range = text.get(start..end.map_or(text.len(), offset)).unwrap_or_default();
    let found = match method {
        "startswith" | "endswith" => {
            let affixes = if wanted.as_str().is_some() { vec![wanted] } else { items_of(&wanted)? };
            let affixes: Vec<&str> = affixes.iter().map(string_of).collect::<Result<_, _>>()?;
            let has = |affix| {
                if method == "startswith" {
                    range.starts_with(affix)
                } else {
                    range.ends_with(affix)
                }
            };
            return Ok(Value::from(affixes.into_iter().any(has)));
        }
        "count" => return Ok(Value::from(range.matches(string_of(&wanted)?).count())),
        "find" | "index" => range.find(string_of(&wanted)?),
        _ => range.rfind(string_of(&wanted)?),
    };
    match found.and_then(|found| text.get(..start + found)) {
        Some(before) => Ok(Value::from(before.chars().count())),
        None if method.ends_with("find") => Ok(Value::from(-1)),
        None => Err(invalid(format!("`{wanted}` is not in the string"))),
    }
}

fn is_cased(letter: char) -> bool {
    letter.is_lowercase() || letter.is_uppercase()
}

/// Implements `str.title`, which starts a word after any character without case.
fn title(text: &str) -> String {
    change_case(text, |previous, _| !is_cased(previous))
}

/// Converts each letter to upper or lower case, depending on the previous character and itself.
fn change_case(text: &str, is_upper: fn(char, char) -> bool) -> String {
    let mut out = String::with_capacity(text.len());
    for (previous, letter) in std::iter::once(' ').chain(text.chars()).zip(text.chars()) {
        if is_upper(previous, letter) {
            out.extend(letter.to_uppercase());
        } else {
            out.extend(letter.to_lowercase());
        }
    }
    out
}

/// Replaces each tab with the spaces up to the next multiple of `size` columns.
fn expand_tabs(text: &str, size: usize) -> Result<String, Error> {
    let mut out = String::with_capacity(text.len());
    for line in text.split_inclusive(['\n', '\r']) {
        let mut cells = line.split('\t').peekable();
        while let Some(cell) = cells.next() {
            let used = cell.chars().count().checked_rem(size).filter(|_| cells.peek().is_some());
            limits::append(
                &mut out,
                &[cell, &limits::repeat(" ", used.map_or(0, |used| size - used))?],
            )?;
        }
    }
    Ok(out)
}

fn call_mapping_method(value: &Value, method: &str, args: &[Value]) -> Result<Value, Error> {
    match method {
        "copy" => Ok(Value::from_pairs(pairs_of(value)?)),
        _ if MUTATING_METHODS.contains(&method) => {
            let message = "a mapping cannot be mutated here; use `| combine(…)`".to_owned();
            Err(RenderError::mutation(message).into_jinja())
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
        _ if MUTATING_METHODS.contains(&method) => {
            let message = format!(
                "a list cannot be mutated here with `.{method}()`; use `+ […]` or a filter"
            );
            Err(RenderError::mutation(message).into_jinja())
        }
        _ => Err(Error::from(ErrorKind::UnknownMethod)),
    }
}
