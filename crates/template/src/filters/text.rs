//! String filters, and filters that choose between values.

use minijinja::value::{Kwargs, Rest, Value, ValueKind};
use minijinja::{Environment, Error, State};

use super::{FilterArgs, add_filter, invalid, is_time, names_of, string_of, text_of};
use crate::limits;
use crate::printf::printf;

pub(super) fn register(env: &mut Environment<'static>) {
    register_choices(env);
    register_conversions(env);
    register_layout(env);
}

/// Registers the filters that choose between values.
fn register_choices(env: &mut Environment<'static>) {
    for name in names_of("default").into_iter().chain(names_of("d")) {
        env.add_filter(name, default);
    }
    for name in names_of("mandatory") {
        env.add_filter(name, mandatory);
    }
    add_filter(env, "bool", |value, _| Ok(Value::from(to_bool(value))));
    add_filter(env, "ternary", |value, args| {
        // The branch that is not chosen may be undefined.
        let both = args.next_or_undefined("true_val")?.zip(args.next_or_undefined("false_val")?);
        let (yes, no) = both
            .ok_or_else(|| invalid("`ternary` needs two values: one for true and one for false"))?;
        let none = args.next("none_val")?.filter(|none| !none.is_none());
        Ok(match none {
            Some(none) if value.is_none() => none,
            _ if value.is_true() => yes,
            _ => no,
        })
    });
}

/// Registers the filters that convert or escape text.
fn register_conversions(env: &mut Environment<'static>) {
    for name in names_of("string") {
        env.add_filter(name, |state: &State<'_, '_>, value: &Value| to_string(state, value));
    }
    add_filter(env, "safe", |value, _| text_of(value).map(Value::from_safe_string));
    add_filter(env, "upper", |value, _| Ok(Value::from(text_of(value)?.to_uppercase())));
    add_filter(env, "lower", |value, _| Ok(Value::from(text_of(value)?.to_lowercase())));
    add_filter(env, "title", |value, _| {
        Ok(minijinja::filters::title(text_of(value)?.into()).into())
    });
    add_filter(env, "capitalize", |value, _| {
        let text = text_of(value)?;
        let (first, rest) = text.split_at(text.chars().next().map_or(0, char::len_utf8));
        Ok(Value::from(first.to_uppercase() + &rest.to_lowercase()))
    });
    add_filter(env, "trim", |value, args| {
        let text = text_of(value)?;
        Ok(Value::from(match args.text("chars")? {
            Some(chars) => text.trim_matches(|letter| chars.contains(letter)),
            None => text.trim(),
        }))
    });
    add_filter(env, "format", |value, args| {
        let (mut operands, named) = (args.rest(), args.all_named()?);
        match (operands.is_empty(), named.is_empty()) {
            (_, true) => {}
            (true, false) => operands.push(Value::from_pairs(named)),
            (false, false) => {
                return Err(invalid("`format` takes positional or keyword arguments, not both"));
            }
        }
        printf(&text_of(value)?, &operands).map(Value::from)
    });
    add_filter(env, "quote", |value, _| {
        let text = if value.is_none() { String::new() } else { text_of(value)? };
        shell_quote(&text).map(Value::from)
    });
    add_filter(env, "type_debug", |value, _| Ok(Value::from(type_name(value))));
    add_filter(env, "split", |value, args| split(string_of(value)?, args, false));
    add_filter(env, "wordcount", |value, _| {
        let text = text_of(value)?;
        let words = text.split(|c: char| !c.is_alphanumeric() && c != '_');
        Ok(Value::from(words.filter(|word| !word.is_empty()).count()))
    });
    add_filter(env, "filesizeformat", |value, args| {
        let binary = args.flag("binary", false)?;
        let size = text_of(value)?
            .trim()
            .parse()
            .map_err(|_| invalid("the input of `filesizeformat` must be a number"))?;
        Ok(Value::from(minijinja_contrib::filters::filesizeformat(size, Some(binary))))
    });
    add_filter(env, "striptags", |value, _| {
        text_of(value).map(|text| Value::from(minijinja_contrib::filters::striptags(text)))
    });
    add_filter(env, "xmlattr", |value, args| {
        let space = args.flag("autospace", true)?;
        limits::Size::of(value)?;
        let mut parts = Vec::new();
        for (key, value) in super::pairs_of(value)? {
            if string_of(&key)?.contains(|c: char| c.is_ascii_whitespace() || "/>=".contains(c)) {
                return Err(invalid(format!("`{key}` is not a valid attribute name")));
            }
            if !value.is_none() && !value.is_undefined() {
                parts.push(format!("{key}=\"{}\"", escaped(&text_of(&value)?)));
            }
        }
        let start = if space && !parts.is_empty() { " " } else { "" };
        Ok(Value::from(format!("{start}{}", parts.join(" "))))
    });
    add_filter(env, "forceescape", |value, _| {
        text_of(value).map(|text| Value::from_safe_string(escaped(&text)))
    });
    for name in ["escape", "e"] {
        add_filter(env, name, |value, _| {
            let text = text_of(value)?;
            Ok(Value::from_safe_string(if value.is_safe() { text } else { escaped(&text) }))
        });
    }
    add_filter(env, "replace", |value, args| replace(&text_of(value)?, args));
}

/// Registers the filters that pad, indent or cut text.
fn register_layout(env: &mut Environment<'static>) {
    add_filter(env, "center", |value, args| {
        center(&text_of(value)?, args.size("width")?.unwrap_or(80), " ").map(Value::from)
    });
    add_filter(env, "comment", comment);
    add_filter(env, "indent", indent);
    add_filter(env, "truncate", truncate);
}

/// Converts `value` to a string. The result of an `if` without `else` may be undefined, and is empty.
pub(crate) fn to_string(state: &State<'_, '_>, value: &Value) -> Result<Value, Error> {
    match value.kind() {
        ValueKind::String | ValueKind::Undefined => minijinja::filters::string(state, value),
        _ => text_of(value).map(Value::from),
    }
}

/// Implements Python's `str.center`, which puts the odd character on the left if `width` is odd.
pub(crate) fn center(text: &str, width: usize, fill: &str) -> Result<String, Error> {
    let padding = width.saturating_sub(text.chars().count());
    limits::check_padding(padding.saturating_mul(fill.len()))?;
    let left = padding / 2 + (padding & width & 1);
    Ok(format!("{}{text}{}", fill.repeat(left), fill.repeat(padding - left)))
}

/// Implements Python's `str.replace(old, new, count=-1)`.
pub(crate) fn replace(text: &str, args: &mut FilterArgs) -> Result<Value, Error> {
    let (old, new) = (text_of(&args.required("old")?)?, text_of(&args.required("new")?)?);
    let count = args.integer("count")?.and_then(|count| usize::try_from(count).ok());
    replace_within_limit(text, &old, &new, count.unwrap_or(usize::MAX)).map(Value::from)
}

fn replace_within_limit(text: &str, old: &str, new: &str, count: usize) -> Result<String, Error> {
    if let Some(growth) = new.len().checked_sub(old.len()) {
        let added = text.matches(old).take(count).count().saturating_mul(growth);
        limits::check_text(text.len().saturating_add(added))?;
    }
    Ok(text.replacen(old, new, count))
}

/// Implements Python's `str.splitlines`.
pub(crate) fn split_lines(mut text: &str, keep_ends: bool) -> impl Iterator<Item = &str> {
    let is_break =
        |c: char| matches!(c, '\n'..='\r' | '\x1c'..='\x1e' | '\u{85}' | '\u{2028}' | '\u{2029}');
    std::iter::from_fn(move || {
        let (line, rest) = text.split_at(text.find(is_break).unwrap_or(text.len()));
        let ending = if rest.starts_with("\r\n") {
            2
        } else {
            rest.chars().next().map_or(0, char::len_utf8)
        };
        let (with_ending, rest) = text.split_at(line.len() + ending);
        text = rest;
        (!with_ending.is_empty()).then_some(if keep_ends { with_ending } else { line })
    })
}

/// Implements Jinja's `indent(width=4, first=false, blank=false)`.
fn indent(value: &Value, args: &mut FilterArgs) -> Result<Value, Error> {
    let width = args.next("width")?.unwrap_or_else(|| Value::from(4));
    let (first, blank) = (args.flag("first", false)?, args.flag("blank", false)?);
    let prefix = match width.as_str() {
        Some(text) => text.to_owned(),
        None => limits::repeat(" ", usize::try_from(i64::try_from(width)?).unwrap_or(0))?,
    };
    let text = format!("{}\n", string_of(value)?);
    let mut out = String::with_capacity(text.len());
    for (index, line) in split_lines(&text, false).enumerate() {
        let is_indented = if index == 0 { first } else { blank || !line.is_empty() };
        let newline = if index > 0 { "\n" } else { "" };
        limits::append(&mut out, &[newline, if is_indented { &prefix } else { "" }, line])?;
    }
    Ok(Value::from(out))
}

/// Implements Jinja's `default(value='', boolean=false)`.
fn default(value: Value, rest: Rest<Value>, named: Kwargs) -> Result<Value, Error> {
    let mut args = FilterArgs::new(rest.0, named);
    // The fallback may be undefined as long as it is not used.
    let fallback = args.next_or_undefined("default_value")?;
    let also_empty = args.flag("boolean", false)?;
    args.finish()?;
    let is_missing = value.is_undefined() || (also_empty && !value.is_true());
    Ok(if is_missing { fallback.unwrap_or_else(|| Value::from("")) } else { value })
}

fn mandatory(value: Value, rest: Rest<Value>, named: Kwargs) -> Result<Value, Error> {
    let mut args = FilterArgs::new(rest.0, named);
    let message = args.text("msg")?;
    args.finish()?;
    if value.is_undefined() {
        return Err(invalid(message.as_deref().unwrap_or("a mandatory variable is not defined")));
    }
    Ok(value)
}

/// Implements Ansible's `bool`: `yes`, `on`, `true` and `1` are true regardless of case, and
/// everything else is false.
fn to_bool(value: &Value) -> bool {
    match value.kind() {
        ValueKind::Bool => value.is_true(),
        ValueKind::String => value.as_str().is_some_and(|text| {
            ["yes", "on", "true", "1"].iter().any(|word| text.eq_ignore_ascii_case(word))
        }),
        ValueKind::Number => *value == Value::from(1),
        _ => false,
    }
}

/// Quotes `text` as one POSIX shell word, like Python's `shlex.quote`.
pub(crate) fn shell_quote(text: &str) -> Result<String, Error> {
    if text.contains('\0') {
        return Err(invalid("cannot shell-quote a string that contains a NUL byte"));
    }
    let is_safe = |c: char| c.is_ascii_alphanumeric() || "_@%+=:,./-".contains(c);
    Ok(if !text.is_empty() && text.chars().all(is_safe) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', "'\"'\"'"))
    })
}

/// Returns the name of the Python type that corresponds to `value`.
pub(crate) fn type_name(value: &Value) -> &'static str {
    match value.kind() {
        ValueKind::Undefined => "Undefined",
        ValueKind::None => "NoneType",
        ValueKind::Bool => "bool",
        ValueKind::Number if value.is_integer() => "int",
        ValueKind::Number => "float",
        ValueKind::String => "str",
        ValueKind::Bytes => "bytes",
        ValueKind::Seq if value.is_tuple() => "tuple",
        ValueKind::Seq | ValueKind::Iterable => "list",
        ValueKind::Map => "dict",
        _ if is_time(value) => "datetime",
        _ => "object",
    }
}

/// Implements Python's `str.split(sep=None, maxsplit=-1)`, and `rsplit` if `from_end` is set.
/// Without a separator, it splits at runs of whitespace.
pub(crate) fn split(text: &str, args: &mut FilterArgs, from_end: bool) -> Result<Value, Error> {
    let separator = args.text("sep")?;
    let max_splits = args.integer("maxsplit")?.and_then(|count| usize::try_from(count).ok());
    let pieces = max_splits.map_or(usize::MAX, |count| count.saturating_add(1));
    let (mut rest, mut remaining) = (text, pieces);
    let words = std::iter::from_fn(|| {
        remaining = remaining.checked_sub(1)?;
        let trimmed = if from_end { rest.trim_end() } else { rest.trim_start() };
        let halves = match (remaining, from_end) {
            (0, _) => None,
            (_, true) => trimmed.rsplit_once(char::is_whitespace).map(|(rest, word)| (word, rest)),
            (_, false) => trimmed.split_once(char::is_whitespace),
        };
        let word;
        (word, rest) = halves.unwrap_or((trimmed, ""));
        Some(word).filter(|word| !word.is_empty())
    });
    let mut parts = match separator.as_deref() {
        None => limits::collect(words)?,
        Some("") => return Err(invalid("the separator is empty")),
        Some(separator) if from_end => limits::collect(text.rsplitn(pieces, separator))?,
        Some(separator) => limits::collect(text.splitn(pieces, separator))?,
    };
    if from_end {
        parts.reverse();
    }
    Ok(parts.into_iter().map(Value::from).collect())
}

/// Formats text as a comment in the style of a language.
fn comment(value: &Value, args: &mut FilterArgs) -> Result<Value, Error> {
    let text = string_of(value)?;
    let style = args.text("style")?.unwrap_or_else(|| "plain".to_owned());
    args.keywords_only()?;
    let (beginning, decoration, end) = match style.as_str() {
        "plain" => ("", "# ", ""),
        "erlang" => ("", "% ", ""),
        "c" => ("", "// ", ""),
        "cblock" => ("/*", " * ", " */"),
        "xml" => ("<!--", " - ", "-->"),
        other => {
            return Err(invalid(format!(
                "unknown style `{other}`; use plain, erlang, c, cblock or xml"
            )));
        }
    };
    let mut part = |name: &str, fallback: &str| -> Result<String, Error> {
        Ok(args
            .next(name)?
            .map(|value| text_of(&value))
            .transpose()?
            .unwrap_or_else(|| fallback.to_owned()))
    };
    let decoration = part("decoration", decoration)?;
    let (newline, beginning, end) =
        (part("newline", "\n")?, part("beginning", beginning)?, part("end", end)?);
    let prefix = part("prefix", decoration.trim_end())?;
    let postfix = part("postfix", decoration.trim_end())?;
    let before = args.size("prefix_count")?.unwrap_or(1);
    let after = args.size("postfix_count")?.unwrap_or(1);
    let mut out = String::new();
    if !beginning.is_empty() {
        out.extend([beginning.as_str(), newline.as_str()]);
    }
    if !prefix.is_empty() {
        let line = if prefix == newline { newline.clone() } else { format!("{prefix}{newline}") };
        out.push_str(&limits::repeat(&line, before)?);
    }
    let lines =
        replace_within_limit(text, &newline, &format!("{newline}{decoration}"), usize::MAX)?;
    let lines = format!("{decoration}{lines}");
    // An empty line gets no trailing space.
    out.push_str(&lines.replace(
        &format!("{decoration}{newline}"),
        &format!("{}{newline}", decoration.trim_end()),
    ));
    out.push_str(&limits::repeat(&format!("{newline}{postfix}"), after)?);
    if !end.is_empty() {
        out.extend([newline.as_str(), end.as_str()]);
    }
    Ok(Value::from(out))
}

/// Implements Jinja's `truncate(length=255, killwords=false, end='...', leeway=5)`.
fn truncate(value: &Value, args: &mut FilterArgs) -> Result<Value, Error> {
    let text = string_of(value)?;
    let length = args.size("length")?.unwrap_or(255);
    let kill_words = args.flag("killwords", false)?;
    let end = args.text("end")?.unwrap_or_else(|| "...".to_owned());
    let leeway = args.size("leeway")?.unwrap_or(5);
    if length < end.chars().count() {
        return Err(invalid("the `length` of `truncate` is less than that of its `end`"));
    }
    if text.chars().count() <= length.saturating_add(leeway) {
        return Ok(Value::from(text));
    }
    let truncated: String = text.chars().take(length.saturating_sub(end.chars().count())).collect();
    let truncated = match truncated.rsplit_once(' ') {
        Some((words, _)) if !kill_words => words,
        _ => &truncated,
    };
    Ok(Value::from(format!("{truncated}{end}")))
}

fn escaped(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '"' => out.push_str("&#34;"),
            '\'' => out.push_str("&#39;"),
            other => out.push(other),
        }
    }
    out
}
