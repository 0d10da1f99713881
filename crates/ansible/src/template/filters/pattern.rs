//! Filters and tests with Python's regular expressions.

use minijinja::value::Value;
use minijinja::{Environment, Error};

use super::{FilterArgs, add_filter, add_test, invalid, text_of};
use crate::pattern::{Pattern, RegexFlags};

pub(super) fn register(env: &mut Environment<'static>) {
    add_filter(env, "regex_replace", |value, args| {
        let text = text_of(value)?;
        let (pattern, replacement) = (args.text("pattern")?, args.text("replacement")?);
        let pattern = compile(&pattern.unwrap_or_default(), args)?;
        let max_count =
            args.integer("count")?.and_then(|count| usize::try_from(count).ok()).unwrap_or(0);
        let expected_count = args.integer("mandatory_count")?.unwrap_or(0);
        let (replaced, count) =
            replace(&pattern, &text, &replacement.unwrap_or_default(), max_count)?;
        if expected_count != 0 && usize::try_from(expected_count) != Ok(count) {
            return Err(invalid(format!(
                "the pattern should match {expected_count} times, but matches {count} times"
            )));
        }
        Ok(Value::from(replaced))
    });
    add_filter(env, "regex_search", search);
    add_filter(env, "regex_findall", find_all);
    add_filter(env, "regex_escape", |value, args| {
        let text = text_of(value)?;
        let special: &str = match args.text("re_type")?.as_deref() {
            // The characters that Python's `re.escape` escapes.
            None | Some("python") => "()[]{}?*+-|^$\\.&~# \t\n\r\u{b}\u{c}",
            Some("posix_basic") => "].[^$*\\",
            Some(other) => {
                return Err(invalid(format!(
                    "unknown `re_type` `{other}`; use python or posix_basic"
                )));
            }
        };
        let mut out = String::with_capacity(text.len());
        for letter in text.chars() {
            if special.contains(letter) {
                out.push('\\');
            }
            out.push(letter);
        }
        Ok(Value::from(out))
    });
    add_test(env, "match", |value, args| matches(value, args, Some("match")));
    add_test(env, "search", |value, args| matches(value, args, Some("search")));
    add_test(env, "regex", |value, args| matches(value, args, None));
}

fn compile(pattern: &str, args: &mut FilterArgs) -> Result<Pattern, Error> {
    let ignore_case = args.flag("ignorecase", false)?;
    let multi_line = args.flag("multiline", false)?;
    Pattern::new(pattern, RegexFlags { ignore_case, multi_line, dot_all: false }).map_err(invalid)
}

/// Returns whether the text matches: anywhere, at its start, or in full, depending on `kind`.
fn matches(value: &Value, args: &mut FilterArgs, kind: Option<&str>) -> Result<bool, Error> {
    let text = text_of(value)?;
    let pattern = args.text("pattern")?.unwrap_or_default();
    let pattern = compile(&pattern, args)?;
    let kind = match kind {
        Some(kind) => kind.to_owned(),
        None => args.text("match_type")?.unwrap_or_else(|| "search".to_owned()),
    };
    let found = pattern.search(&text).map_err(invalid)?;
    let found = found
        .and_then(|found| found.get(0).map(|full_match| (full_match.start(), full_match.end())));
    Ok(match kind.as_str() {
        "match" => found.is_some_and(|(start, _)| start == 0),
        "fullmatch" => found == Some((0, text.len())),
        _ => found.is_some(),
    })
}

/// Replaces up to `max_count` matches (all if 0) and returns the text and the number of
/// replacements.
fn replace(
    pattern: &Pattern,
    text: &str,
    replacement: &str,
    max_count: usize,
) -> Result<(String, usize), Error> {
    if max_count == 0 {
        return pattern.replace_all(text, replacement).map_err(invalid);
    }
    let all_captures = pattern.find_all(text).map_err(invalid)?;
    let mut out = String::with_capacity(text.len());
    let mut last = 0;
    let mut count = 0;
    for captures in all_captures.iter().take(max_count) {
        let Some(full_match) = captures.get(0) else { continue };
        out.push_str(text.get(last..full_match.start()).unwrap_or_default());
        out.push_str(&crate::pattern::expand(captures, replacement));
        last = full_match.end();
        count += 1;
    }
    out.push_str(text.get(last..).unwrap_or_default());
    Ok((out, count))
}

/// Returns the first match, the list of the requested groups (`'\\1'`), or none if there is no
/// match.
fn search(value: &Value, args: &mut FilterArgs) -> Result<Value, Error> {
    let text = text_of(value)?;
    let pattern = args.required_text("regex")?;
    let groups = args.rest();
    let pattern = compile(&pattern, args)?;
    let Some(captures) = pattern.search(&text).map_err(invalid)? else {
        return Ok(Value::from(()));
    };
    if groups.is_empty() {
        return Ok(Value::from(captures.get(0).map_or("", |full_match| full_match.as_str())));
    }
    let mut texts = Vec::new();
    for group in &groups {
        let name = text_of(group)?;
        let name = name.strip_prefix('\\').ok_or_else(|| {
            invalid(format!(
                "a group reference in `regex_search` must be `\\\\1` or `\\\\g<name>`, not \
                 `{name}`"
            ))
        })?;
        let name = name.strip_prefix("g<").map_or(name, |name| name.trim_end_matches('>'));
        let count = pattern.groups().count();
        let part = match name.parse::<usize>() {
            Ok(index) if index < count => captures.get(index),
            Err(_) if pattern.groups().flatten().any(|group_name| group_name == name) => {
                captures.name(name)
            }
            _ => return Err(invalid(format!("the regular expression has no group `{name}`"))),
        };
        texts.push(part.map_or_else(|| Value::from(()), |part| Value::from(part.as_str())));
    }
    Ok(Value::from(texts))
}

/// Returns all matches: strings for a pattern with at most one group, otherwise tuples of strings.
fn find_all(value: &Value, args: &mut FilterArgs) -> Result<Value, Error> {
    let text = text_of(value)?;
    let pattern = args.required_text("regex")?;
    let multi_line = args.flag("multiline", false)?;
    let ignore_case = args.flag("ignorecase", false)?;
    let flags = RegexFlags { multi_line, ignore_case, dot_all: false };
    let pattern = Pattern::new(&pattern, flags).map_err(invalid)?;
    let count = pattern.groups().count();
    let found = pattern.find_all(&text).map_err(invalid)?;
    let items = found.iter().map(|found| {
        let group = |index: usize| Value::from(found.get(index).map_or("", |part| part.as_str()));
        match count {
            1 => group(0),
            2 => group(1),
            _ => Value::from(minijinja::value::Tuple::new((1..count).map(group).collect())),
        }
    });
    Ok(items.collect())
}
