//! Parses inline `key=value` arguments such as `src=a dest="/b c"`, and the remaining free-form
//! command.

use std::ops::Range;

/// The arguments that may appear inline in a command.
const COMMAND_ARGS: &[&str] = &[
    "creates",
    "removes",
    "chdir",
    "executable",
    "warn",
    "stdin",
    "stdin_add_newline",
    "strip_empty_ends",
];

/// The inline arguments and the rest of a line.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct InlineArgs {
    pub(super) args: Vec<(String, String)>,
    pub(super) rest: String,
}

/// Extracts the `key=value` pairs from `text`. With `is_command`, only the arguments in
/// `COMMAND_ARGS` are extracted.
pub(super) fn read(text: &str, is_command: bool) -> Result<InlineArgs, &'static str> {
    let mut line = InlineArgs::default();
    let mut from = 0;
    for word in split(text)? {
        let Some((key, value)) = text.get(word.clone()).and_then(|word| word.split_once('='))
        else {
            continue;
        };
        let is_name = !key.is_empty()
            && key.chars().all(|c| c.is_alphanumeric() || matches!(c, '_' | '-' | '.'));
        if !is_name || (is_command && !COMMAND_ARGS.contains(&key)) {
            continue;
        }
        line.args.push((key.to_owned(), unquoted(&unescaped(value))));
        line.rest.push_str(text.get(from..word.start).unwrap_or_default());
        from = word.end;
    }
    line.rest.push_str(text.get(from..).unwrap_or_default());
    line.rest = line.rest.trim().to_owned();
    Ok(line)
}

/// Splits a line into its first word and the rest.
pub(super) fn split_first_word(text: &str) -> (String, String) {
    let text = text.trim();
    match split(text).ok().and_then(|words| words.first().cloned()) {
        Some(word) => {
            let rest = text.get(word.end..).unwrap_or_default().trim();
            (text.get(word).unwrap_or_default().to_owned(), rest.to_owned())
        }
        None => (text.to_owned(), String::new()),
    }
}

/// Splits `text` into words. Whitespace inside quotes or template braces does not split.
fn split(text: &str) -> Result<Vec<Range<usize>>, &'static str> {
    let mut words = Vec::new();
    let mut start = None;
    let mut quote = None;
    let mut braces = 0_u32;
    let mut chars = text.char_indices().peekable();
    while let Some((index, c)) = chars.next() {
        let next = chars.peek().map(|(_, next)| *next);
        match c {
            '\\' if next.is_some() => {
                start.get_or_insert(index);
                chars.next();
                continue;
            }
            '{' if quote.is_none() && matches!(next, Some('{' | '%' | '#')) => braces += 1,
            '}' | '%' | '#' if braces > 0 && next == Some('}') => braces -= 1,
            '"' | '\'' if braces == 0 => {
                if quote == Some(c) {
                    quote = None;
                } else if quote.is_none() {
                    quote = Some(c);
                }
            }
            _ => {}
        }
        if c.is_whitespace() && quote.is_none() && braces == 0 {
            words.extend(start.take().map(|start| start..index));
        } else {
            start.get_or_insert(index);
        }
    }
    if quote.is_some() || braces > 0 {
        return Err("unclosed quote or template brace");
    }
    words.extend(start.map(|start| start..text.len()));
    Ok(words)
}

/// Removes the quotes around `text`.
fn unquoted(text: &str) -> String {
    let inner =
        ['"', '\''].into_iter().find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote));
    inner.unwrap_or(text).to_owned()
}

/// Decodes escapes such as `\n` and `\t` in `text`.
fn unescaped(text: &str) -> String {
    let mut unescaped = String::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        if c != '\\' {
            unescaped.push(c);
            continue;
        }
        match chars.next() {
            Some('n') => unescaped.push('\n'),
            Some('t') => unescaped.push('\t'),
            Some('r') => unescaped.push('\r'),
            Some(quoted @ ('\\' | '\'' | '"')) => unescaped.push(quoted),
            Some(other) => unescaped.extend(['\\', other]),
            None => unescaped.push('\\'),
        }
    }
    unescaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_and_a_command_share_a_line() {
        type Case<'a> = (&'a str, bool, &'a [(&'a str, &'a str)], &'a str);
        let table: [Case<'_>; 6] = [
            ("src=a dest=\"/b c\"", false, &[("src", "a"), ("dest", "/b c")], ""),
            (
                "path={{ a | default('x y') }}/b",
                false,
                &[("path", "{{ a | default('x y') }}/b")],
                "",
            ),
            ("main.yml x=1", false, &[("x", "1")], "main.yml"),
            ("line='a\\tb'", false, &[("line", "a\tb")], ""),
            (
                "A=1 B=\"two  words\"; echo $A chdir=/tmp",
                true,
                &[("chdir", "/tmp")],
                "A=1 B=\"two  words\"; echo $A",
            ),
            ("for i in 1 2; do\n  echo $i\ndone", true, &[], "for i in 1 2; do\n  echo $i\ndone"),
        ];
        for (text, command, args, rest) in table {
            let line = read(text, command).unwrap();
            let found: Vec<(&str, &str)> =
                line.args.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
            assert_eq!((found.as_slice(), line.rest.as_str()), (args, rest), "{text}");
        }
        assert!(read("msg=\"open", false).is_err());
    }
}
