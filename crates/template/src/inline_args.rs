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
pub struct InlineArgs {
    /// The keys and values.
    pub args: Vec<(String, String)>,
    /// The words that are no arguments.
    pub rest: String,
}

/// Extracts the `key=value` pairs from `text`. With `is_command`, only the arguments in
/// `COMMAND_ARGS` are extracted.
pub fn read(text: &str, is_command: bool) -> Result<InlineArgs, &'static str> {
    let mut line = InlineArgs::default();
    let mut from = 0;
    for word in split(text)? {
        let Some((key, value)) = text.get(word.clone()).and_then(split_pair) else { continue };
        if is_command && !COMMAND_ARGS.contains(&key) {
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

/// Removes each unquoted backslash that stands alone, as Ansible does: it continued a line that
/// YAML has folded. A command keeps those before a newline, which it handles itself.
pub fn without_continuations(text: &str, is_command: bool) -> String {
    let starts: Vec<usize> = split(text).into_iter().flatten().map(|word| word.start).collect();
    let is_continuation = |at: usize| {
        let rest = text.get(at..).unwrap_or_default();
        (rest.starts_with("\\ ") || (!is_command && rest.starts_with("\\\n")))
            && starts.binary_search(&at).is_ok()
    };
    text.char_indices().filter(|(at, _)| !is_continuation(*at)).map(|(_, c)| c).collect()
}

/// Splits `key=value`. The key consists of the characters of a name, and of templates.
fn split_pair(word: &str) -> Option<(&str, &str)> {
    let mut rest = word;
    loop {
        rest = rest.trim_start_matches(|c: char| c.is_alphanumeric() || "_-.".contains(c));
        match rest.strip_prefix("{{") {
            Some(template) => rest = template.split_once("}}")?.1,
            None => break,
        }
    }
    let key = word.strip_suffix(rest).filter(|key| !key.is_empty())?;
    Some((key, rest.strip_prefix('=')?))
}

/// Splits a line into its first word and the rest.
pub fn split_first_word(text: &str) -> (String, String) {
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
    let inner = ['"', '\''].into_iter().find_map(|quote| text.strip_circumfix(quote, quote));
    inner.unwrap_or(text).to_owned()
}

/// Decodes Python's escapes, such as `\n` and `\x41`, in `text`. Other backslashes are kept.
fn unescaped(text: &str) -> String {
    let mut unescaped = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, escape)) = rest.split_once('\\') {
        let (character, after) = decode_escape(escape).unwrap_or(('\\', escape));
        unescaped.push_str(before);
        unescaped.push(character);
        rest = after;
    }
    unescaped + rest
}

/// Decodes the escape at the start of `text`, which follows a backslash, and returns the rest.
fn decode_escape(text: &str) -> Option<(char, &str)> {
    let mut chars = text.chars();
    let (letter, rest) = (chars.next()?, chars.as_str());
    let code_point = |digit_count: usize| {
        let (digits, rest) = rest.split_at_checked(digit_count)?;
        let code = digits.chars().try_fold(0, |code, c| Some(code * 16 + c.to_digit(16)?))?;
        Some((char::from_u32(code)?, rest))
    };
    let character = match letter {
        'x' => return code_point(2),
        'u' => return code_point(4),
        'U' => return code_point(8),
        'a' => '\x07',
        'b' => '\x08',
        'f' => '\x0c',
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'v' => '\x0b',
        '\\' | '\'' | '"' => letter,
        _ => return None,
    };
    Some((character, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_and_a_command_share_a_line() {
        type Case<'a> = (&'a str, bool, &'a [(&'a str, &'a str)], &'a str);
        let table: [Case<'_>; 9] = [
            ("a_{{ n | f(x=1) }}=v", false, &[("a_{{ n | f(x=1) }}", "v")], ""),
            ("{{ a | combine(x=1) }}", false, &[], "{{ a | combine(x=1) }}"),
            (r"a=\b\x41\u00e9\U0001F600\x4\d\\n", false, &[("a", "\x08Aé😀\\x4\\d\\n")], ""),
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
