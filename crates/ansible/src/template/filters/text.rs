//! String filters, and filters that choose between values.

use minijinja::value::{Kwargs, Rest, Value, ValueKind};
use minijinja::{Environment, Error, ErrorKind};

use super::{FilterArgs, add_filter, invalid, is_yes, text_of};

pub(super) fn register(env: &mut Environment<'static>) {
    for name in ["default", "d", "ansible.builtin.default", "ansible.builtin.d"] {
        env.add_filter(name, default);
    }
    env.add_filter("mandatory", mandatory);
    env.add_filter("ansible.builtin.mandatory", mandatory);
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
    add_filter(env, "quote", |value, _| {
        let text = if value.is_none() { String::new() } else { text_of(value)? };
        shell_quote(&text).map(Value::from)
    });
    add_filter(env, "type_debug", |value, _| Ok(Value::from(type_name(value))));
    add_filter(env, "comment", comment);
    add_filter(env, "split", |value, args| {
        let text = text_of(value)?;
        let separator = args.text("sep")?;
        let max_splits =
            args.integer("maxsplit")?.and_then(|max_splits| usize::try_from(max_splits).ok());
        Ok(split(&text, separator.as_deref(), max_splits).into_iter().map(Value::from).collect())
    });
    add_filter(env, "center", |value, args| {
        let text = text_of(value)?;
        let width =
            args.integer("width")?.and_then(|width| usize::try_from(width).ok()).unwrap_or(80);
        let padding = width.saturating_sub(text.chars().count());
        // Python puts the odd space on the left if the width is odd.
        let left = padding / 2 + (padding & width & 1);
        Ok(Value::from(format!("{}{text}{}", " ".repeat(left), " ".repeat(padding - left))))
    });
    add_filter(env, "truncate", truncate);
    add_filter(env, "wordwrap", wordwrap);
    add_filter(env, "wordcount", |value, _| {
        let text = text_of(value)?;
        let words = text.split(|c: char| !c.is_alphanumeric() && c != '_');
        Ok(Value::from(words.filter(|word| !word.is_empty()).count()))
    });
    add_filter(env, "filesizeformat", |value, args| {
        let binary = args.flag("binary", false)?;
        let size = text_of(value)?
            .parse()
            .map_err(|_| invalid("the input of `filesizeformat` must be a number"))?;
        Ok(Value::from(minijinja_contrib::filters::filesizeformat(size, Some(binary))))
    });
    add_filter(env, "striptags", |value, _| {
        text_of(value).map(|text| Value::from(minijinja_contrib::filters::striptags(text)))
    });
    add_filter(env, "xmlattr", |value, args| {
        let space = args.flag("autospace", true)?;
        let mut parts = Vec::new();
        for (key, value) in super::pairs_of(value)? {
            if !value.is_none() && !value.is_undefined() {
                parts.push(format!("{key}=\"{}\"", escaped(&text_of(&value)?)));
            }
        }
        let start = if space && !parts.is_empty() { " " } else { "" };
        Ok(Value::from(format!("{start}{}", parts.join(" "))))
    });
    add_filter(env, "forceescape", |value, _| {
        text_of(value).map(|text| Value::from(escaped(&text)))
    });
    for name in ["escape", "e"] {
        add_filter(env, name, |value, _| text_of(value).map(|text| Value::from(escaped(&text))));
    }
    add_filter(env, "replace", |value, args| {
        let (old, new) = (args.required_text("old")?, args.required_text("new")?);
        let count = args.integer("count")?.and_then(|count| usize::try_from(count).ok());
        Ok(Value::from(text_of(value)?.replacen(&old, &new, count.unwrap_or(usize::MAX))))
    });
    add_filter(env, "indent", indent);
    add_filter(env, "urldecode", |value, _| {
        text_of(value).map(|text| Value::from(url_decode(&text)))
    });
    add_filter(env, "urlencode", |value, _| {
        if let Some(text) = value.as_str() {
            return Ok(Value::from(url_encode(text, false)));
        }
        let pairs = match value.kind() {
            ValueKind::Map => super::pairs_of(value)?,
            ValueKind::Seq | ValueKind::Iterable => {
                let pair =
                    |pair: Value| Ok((pair.get_item_by_index(0)?, pair.get_item_by_index(1)?));
                value.try_iter()?.map(pair).collect::<Result<_, Error>>()?
            }
            _ => return Ok(Value::from(url_encode(&text_of(value)?, false))),
        };
        let part = |value: &Value| text_of(value).map(|text| url_encode(&text, true));
        let pairs = pairs.iter().map(|(key, value)| Ok(format!("{}={}", part(key)?, part(value)?)));
        Ok(Value::from(pairs.collect::<Result<Vec<_>, Error>>()?.join("&")))
    });
    add_filter(env, "urlsplit", urlsplit);
}

/// Implements Jinja's `indent(width=4, first=false, blank=false)`.
fn indent(value: &Value, args: &mut FilterArgs) -> Result<Value, Error> {
    let width = args.next("width")?.unwrap_or_else(|| Value::from(4));
    let (first, blank) = (args.flag("first", false)?, args.flag("blank", false)?);
    let prefix = match width.as_str() {
        Some(text) => text.to_owned(),
        None => " ".repeat(width.as_usize().unwrap_or(4).min(1000)),
    };
    let text = text_of(value)?;
    let mut out = String::with_capacity(text.len());
    for (index, line) in text.split('\n').enumerate() {
        if index > 0 {
            out.push('\n');
        }
        let is_indented = if index == 0 { first } else { blank || !line.is_empty() };
        if is_indented {
            out.push_str(&prefix);
        }
        out.push_str(line);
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

fn mandatory(value: Value, message: Option<String>) -> Result<Value, Error> {
    if value.is_undefined() {
        let message = message.unwrap_or_else(|| "a mandatory variable is not defined".to_owned());
        return Err(Error::new(ErrorKind::InvalidOperation, message));
    }
    Ok(value)
}

/// Implements Ansible's `bool`: `yes`, `on`, `true` and `1` are true regardless of case, and
/// everything else is false.
fn to_bool(value: &Value) -> bool {
    match value.kind() {
        ValueKind::Bool => value.is_true(),
        ValueKind::String => value.as_str().is_some_and(is_yes),
        ValueKind::Number => *value == Value::from(1),
        _ => false,
    }
}

/// Quotes `text` as one POSIX shell word, like Python's `shlex.quote`.
pub(in crate::template) fn shell_quote(text: &str) -> Result<String, Error> {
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

fn type_name(value: &Value) -> &'static str {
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
        _ => "object",
    }
}

/// Implements Python's `str.split`. Without a separator, it splits at runs of whitespace.
pub(in crate::template) fn split(
    text: &str,
    separator: Option<&str>,
    max_splits: Option<usize>,
) -> Vec<String> {
    let pieces = max_splits.map_or(usize::MAX, |max_splits| max_splits.saturating_add(1));
    if let Some(separator) = separator.filter(|separator| !separator.is_empty()) {
        return text.splitn(pieces, separator).map(str::to_owned).collect();
    }
    let mut parts = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let end = rest.find(char::is_whitespace).filter(|_| parts.len() + 1 < pieces);
        let (word, tail) = rest.split_at(end.unwrap_or(rest.len()));
        parts.push(word.to_owned());
        rest = tail.trim_start();
    }
    parts
}

/// Formats text as a comment in the style of a language.
fn comment(value: &Value, args: &mut FilterArgs) -> Result<Value, Error> {
    let text = text_of(value)?;
    let style = args.text("style")?.unwrap_or_else(|| "plain".to_owned());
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
    let mut count = |name: &str| -> Result<usize, Error> {
        Ok(args.integer(name)?.and_then(|count| usize::try_from(count).ok()).unwrap_or(1).min(1000))
    };
    let (before, after) = (count("prefix_count")?, count("postfix_count")?);
    let mut out = String::new();
    if !beginning.is_empty() {
        out.extend([beginning.as_str(), newline.as_str()]);
    }
    if !prefix.is_empty() {
        let line = if prefix == newline { newline.clone() } else { format!("{prefix}{newline}") };
        out.push_str(&line.repeat(before));
    }
    let lines =
        format!("{decoration}{}", text.replace(&newline, &format!("{newline}{decoration}")));
    // An empty line gets no trailing space.
    out.push_str(&lines.replace(
        &format!("{decoration}{newline}"),
        &format!("{}{newline}", decoration.trim_end()),
    ));
    out.push_str(&format!("{newline}{postfix}").repeat(after));
    if !end.is_empty() {
        out.extend([newline.as_str(), end.as_str()]);
    }
    Ok(Value::from(out))
}

/// Implements Jinja's `truncate(length=255, killwords=false, end='...', leeway=5)`.
fn truncate(value: &Value, args: &mut FilterArgs) -> Result<Value, Error> {
    let text = text_of(value)?;
    let size = |number: Option<i64>, fallback: usize| {
        number.and_then(|number| usize::try_from(number).ok()).unwrap_or(fallback)
    };
    let length = size(args.integer("length")?, 255);
    let kill_words = args.flag("killwords", false)?;
    let end = args.text("end")?.unwrap_or_else(|| "...".to_owned());
    let leeway = size(args.integer("leeway")?, 5);
    if text.chars().count() <= length + leeway {
        return Ok(Value::from(text));
    }
    let truncated: String = text.chars().take(length.saturating_sub(end.chars().count())).collect();
    let truncated = match truncated.rsplit_once(' ') {
        Some((words, _)) if !kill_words => words,
        _ => &truncated,
    };
    Ok(Value::from(format!("{truncated}{end}")))
}

/// Implements Jinja's `wordwrap(width=79, break_long_words=true, wrapstring='\n')`.
fn wordwrap(value: &Value, args: &mut FilterArgs) -> Result<Value, Error> {
    let text = text_of(value)?;
    let width =
        args.integer("width")?.and_then(|width| usize::try_from(width).ok()).unwrap_or(79).max(1);
    let break_words = args.flag("break_long_words", true)?;
    let newline = args.text("wrapstring")?.unwrap_or_else(|| "\n".to_owned());
    args.flag("break_on_hyphens", true)?;
    let mut lines: Vec<String> = Vec::new();
    for paragraph in text.lines() {
        let mut line = String::new();
        let mut length = 0;
        for word in paragraph.split(' ') {
            let mut word: Vec<char> = word.chars().collect();
            if length > 0 && length + 1 + word.len() > width {
                lines.push(std::mem::take(&mut line));
                length = 0;
            }
            while break_words && word.len() > width {
                lines.push(word.drain(..width).collect());
            }
            if length > 0 {
                line.push(' ');
                length += 1;
            }
            length += word.len();
            line.extend(word);
        }
        lines.push(line);
    }
    Ok(Value::from(lines.join(&newline)))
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

/// Percent-encodes `text` for a URL. In a query, `/` is also escaped and a space becomes `+`.
fn url_encode(text: &str, in_query: bool) -> String {
    let mut out = String::with_capacity(text.len());
    for byte in text.bytes() {
        match byte {
            b'/' if !in_query => out.push('/'),
            b' ' if in_query => out.push('+'),
            b'_' | b'.' | b'-' | b'~' => out.push(char::from(byte)),
            _ if byte.is_ascii_alphanumeric() => out.push(char::from(byte)),
            _ => {
                out.push('%');
                out.push_str(&hex::encode_upper([byte]));
            }
        }
    }
    out
}

/// Decodes percent escapes such as `%20`, and `+`.
fn url_decode(text: &str) -> String {
    let bytes = text.as_bytes();
    let mut out = Vec::with_capacity(bytes.len());
    let mut index = 0;
    while let Some(byte) = bytes.get(index) {
        let escaped = bytes.get(index + 1..index + 3).filter(|_| *byte == b'%');
        let escaped = escaped.and_then(|digits| std::str::from_utf8(digits).ok());
        if let Some(byte) = escaped.and_then(|digits| u8::from_str_radix(digits, 16).ok()) {
            out.push(byte);
            index += 3;
        } else {
            out.push(if *byte == b'+' { b' ' } else { *byte });
            index += 1;
        }
    }
    String::from_utf8_lossy(&out).into_owned()
}

/// Returns the components of a URL, or the requested one.
fn urlsplit(value: &Value, args: &mut FilterArgs) -> Result<Value, Error> {
    let url = text_of(value)?;
    let (rest, fragment) = url.split_once('#').unwrap_or((&url, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let is_scheme = |text: &&(&str, &str)| {
        text.0.starts_with(|c: char| c.is_ascii_alphabetic())
            && text.0.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c))
    };
    let scheme = rest.split_once(':');
    let (scheme, rest) = scheme.as_ref().filter(is_scheme).copied().unwrap_or(("", rest));
    let (netloc, path) = match rest.strip_prefix("//") {
        Some(rest) => rest.split_at(rest.find('/').unwrap_or(rest.len())),
        None => ("", rest),
    };
    let (login, server) = netloc.rsplit_once('@').map_or((None, netloc), |(a, b)| (Some(a), b));
    let (user, password) = match login {
        Some(login) => {
            login.split_once(':').map_or((Some(login), None), |(a, b)| (Some(a), Some(b)))
        }
        None => (None, None),
    };
    let (host, port) = match server.strip_prefix('[').and_then(|inner| inner.split_once(']')) {
        Some((host, port)) => (host, port.strip_prefix(':')),
        None => server.split_once(':').map_or((server, None), |(host, port)| (host, Some(port))),
    };
    let text = |text: Option<&str>| text.map_or_else(|| Value::from(()), Value::from);
    let parts = [
        ("fragment", Value::from(fragment)),
        ("hostname", text(Some(host.to_lowercase().as_str()).filter(|host| !host.is_empty()))),
        ("netloc", Value::from(netloc)),
        ("password", text(password)),
        ("path", Value::from(path)),
        (
            "port",
            port.and_then(|port| port.parse::<u16>().ok())
                .map_or_else(|| Value::from(()), Value::from),
        ),
        ("query", Value::from(query)),
        ("scheme", Value::from(scheme.to_lowercase())),
        ("username", text(user)),
    ];
    match args.text("query")?.filter(|part| !part.is_empty()) {
        Some(component) => {
            let entry = parts.into_iter().find(|(name, _)| *name == component);
            entry
                .map(|(_, value)| value)
                .ok_or_else(|| invalid(format!("unknown URL component `{component}`")))
        }
        None => Ok(Value::from_pairs(parts)),
    }
}
