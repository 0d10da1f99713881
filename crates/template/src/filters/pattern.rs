//! Filters and tests with Python's regular expressions.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;

use minijinja::value::Value;
use minijinja::{Environment, Error};

use super::{FilterArgs, add_filter, add_test, invalid, text_of};
use crate::limits::{self, Size};
use crate::pattern::{Pattern, RegexFlags};

/// The maximum number of compiled patterns that a thread keeps.
const CACHED_PATTERNS_MAX: usize = 256;

pub(super) fn register(env: &mut Environment<'static>) {
    add_filter(env, "regex_replace", |value, args| {
        let text = text_of(value)?;
        let (pattern, replacement) = (args.text("pattern")?, args.text("replacement")?);
        let pattern = compile(&pattern.unwrap_or_default(), args)?;
        let max_count = match args.integer("count")? {
            None | Some(0) => usize::MAX,
            Some(count) => usize::try_from(count).unwrap_or(0),
        };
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

/// Compiles `pattern` with the flags in the next two arguments.
fn compile(pattern: &str, args: &mut FilterArgs) -> Result<Rc<Pattern>, Error> {
    compile_cached(pattern, flags(args)?)
}

fn flags(args: &mut FilterArgs) -> Result<RegexFlags, Error> {
    let ignore_case = args.flag("ignorecase", false)?;
    Ok(RegexFlags { ignore_case, multi_line: args.flag("multiline", false)?, dot_all: false })
}

/// Compiles `pattern` once, although `select` and `map` use it for each item, and tasks for each host.
fn compile_cached(pattern: &str, flags: RegexFlags) -> Result<Rc<Pattern>, Error> {
    type Cache = HashMap<(String, bool, bool), Rc<Pattern>>;
    thread_local! {
        static CACHE: RefCell<Cache> = RefCell::default();
    }
    CACHE.with_borrow_mut(|cache| {
        let key = (pattern.to_owned(), flags.ignore_case, flags.multi_line);
        if let Some(compiled) = cache.get(&key) {
            return Ok(Rc::clone(compiled));
        }
        if cache.len() >= CACHED_PATTERNS_MAX {
            cache.clear();
        }
        let compiled = Rc::new(Pattern::new(pattern, flags).map_err(invalid)?);
        Ok(Rc::clone(cache.entry(key).or_insert(compiled)))
    })
}

/// Returns whether the text matches: anywhere, at its start, or in full, depending on `kind`.
fn matches(value: &Value, args: &mut FilterArgs, kind: Option<&str>) -> Result<bool, Error> {
    let text = text_of(value)?;
    let pattern = args.next("pattern")?.unwrap_or_else(|| Value::from(""));
    let (pattern, flags) = (super::string_of(&pattern)?, flags(args)?);
    let kind = match kind {
        Some(kind) => kind.to_owned(),
        None => args.text("match_type")?.unwrap_or_else(|| "search".to_owned()),
    };
    match kind.as_str() {
        "search" => compile_cached(pattern, flags)?.matches(&text),
        "match" => compile_cached(pattern, flags)?
            .search(&text)
            .map(|found| found.and_then(|found| found.get(0)).is_some_and(|all| all.start() == 0)),
        "fullmatch" => Pattern::anchored(pattern, flags).and_then(|whole| whole.matches(&text)),
        _ => Err(format!("`match_type` must be search, match or fullmatch, not `{kind}`")),
    }
    .map_err(invalid)
}

/// Replaces up to `max_count` matches and returns the text and the number of replacements.
fn replace(
    pattern: &Pattern,
    text: &str,
    replacement: &str,
    max_count: usize,
) -> Result<(String, usize), Error> {
    let (mut out, mut appended) = (String::with_capacity(text.len()), Ok(()));
    let count = pattern.replace(text, replacement, max_count, |part| {
        appended = limits::append(&mut out, &[part]);
        appended.is_ok()
    });
    appended?;
    Ok((out, count.map_err(invalid)?))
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
    let pattern = compile_cached(&pattern, flags)?;
    let count = pattern.groups().count();
    let mut size = Size::default();
    let items = pattern.find_iter(&text).map(|found| {
        let found = found.map_err(invalid)?;
        let group = |index: usize| Value::from(found.get(index).map_or("", |part| part.as_str()));
        let item = if count > 2 {
            super::tuple((1..count).map(group).collect())
        } else {
            group(count - 1)
        };
        size.add_value(&item).map(|()| item)
    });
    items.collect()
}
