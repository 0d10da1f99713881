//! Regular expressions with the syntax of Python's `re`, which playbooks use.

use fancy_regex::{Regex, RegexBuilder};

/// A match and its capture groups.
pub type Captures<'t> = fancy_regex::Captures<'t, str>;

/// A compiled regular expression.
#[derive(Clone, Debug)]
pub struct Pattern(Regex);

/// Python's regex flags. Inline flags in the pattern (`(?i)`) also apply.
#[derive(Clone, Copy, Debug, Default)]
pub struct RegexFlags {
    /// `re.MULTILINE`: `^` and `$` match at every line.
    pub multi_line: bool,
    /// `re.DOTALL`: a dot also matches a newline.
    pub dot_all: bool,
    /// `re.IGNORECASE`.
    pub ignore_case: bool,
}

impl Pattern {
    /// Compiles `pattern`.
    pub fn new(pattern: &str, flags: RegexFlags) -> Result<Self, String> {
        let multi_line = flags.multi_line || has_flag(pattern, 'm');
        RegexBuilder::new(&translate(pattern, multi_line))
            .multi_line(flags.multi_line)
            .dot_matches_new_line(flags.dot_all)
            .case_insensitive(flags.ignore_case)
            .build()
            .map(Self)
            .map_err(|error| format!("bad regular expression `{pattern}`: {error}"))
    }

    /// Returns the first match in `text`.
    pub fn search<'t>(&self, text: &'t str) -> Result<Option<Captures<'t>>, String> {
        self.0.captures(text).map_err(|error| error.to_string())
    }

    /// Returns whether `text` contains a match.
    pub fn matches(&self, text: &str) -> Result<bool, String> {
        self.0.is_match(text).map_err(|error| error.to_string())
    }

    /// Returns the names of the groups, starting with the whole match.
    pub fn groups(&self) -> impl Iterator<Item = Option<&str>> {
        self.0.capture_names()
    }

    /// Returns all matches in `text` in order, like Python's `finditer`.
    pub fn find_all<'t>(&self, text: &'t str) -> Result<Vec<Captures<'t>>, String> {
        let mut matches = Vec::new();
        let mut position = 0;
        while position <= text.len() {
            let next =
                self.0.captures_from_pos(text, position).map_err(|error| error.to_string())?;
            let Some(captures) = next else { break };
            let Some(whole_match) = captures.get(0) else { break };
            position = whole_match.end();
            if whole_match.start() == whole_match.end() {
                let rest = text.get(position..).and_then(|rest| rest.chars().next());
                position += rest.map_or(1, char::len_utf8);
            }
            matches.push(captures);
        }
        Ok(matches)
    }

    /// Replaces every match in `text` with `replacement`, in which `\1`, `\g<1>` and `\g<name>`
    /// refer to groups. Also returns the number of matches.
    pub fn replace_all(&self, text: &str, replacement: &str) -> Result<(String, usize), String> {
        let matches = self.find_all(text)?;
        let mut out = String::with_capacity(text.len());
        let mut last = 0;
        for captures in &matches {
            let Some(whole_match) = captures.get(0) else { continue };
            out.push_str(text.get(last..whole_match.start()).unwrap_or_default());
            out.push_str(&expand(captures, replacement));
            last = whole_match.end();
        }
        out.push_str(text.get(last..).unwrap_or_default());
        Ok((out, matches.len()))
    }
}

/// Expands the group references in `template` from `captures`. An unmatched group is empty.
pub fn expand(captures: &Captures<'_>, template: &str) -> String {
    let mut out = String::with_capacity(template.len());
    let mut rest = template;
    while let Some((before, after)) = rest.split_once('\\') {
        out.push_str(before);
        let digits = after.bytes().take_while(u8::is_ascii_digit).count().min(2);
        if digits > 0 {
            let (number, tail) = after.split_at(digits);
            let group = number.parse().ok().and_then(|number: usize| captures.get(number));
            out.push_str(group.map_or("", |group| group.as_str()));
            rest = tail;
        } else if let Some((name, tail)) =
            after.strip_prefix("g<").and_then(|group| group.split_once('>'))
        {
            let group = match name.parse::<usize>() {
                Ok(number) => captures.get(number),
                Err(_) => captures.name(name),
            };
            out.push_str(group.map_or("", |group| group.as_str()));
            rest = tail;
        } else {
            let escaped = after.chars().next();
            rest = after.get(escaped.map_or(0, char::len_utf8)..).unwrap_or_default();
            match escaped {
                Some('n') => out.push('\n'),
                Some('t') => out.push('\t'),
                Some('r') => out.push('\r'),
                Some('\\') | None => out.push('\\'),
                Some(other) => out.extend(['\\', other]),
            }
        }
    }
    out.push_str(rest);
    out
}

/// Returns whether the pattern sets `flag` globally: `(?im)…`.
fn has_flag(pattern: &str, flag: char) -> bool {
    let flags = pattern.strip_prefix("(?").and_then(|rest| rest.split_once(')'));
    flags.is_some_and(|(flags, _)| {
        flags.chars().all(|c| c.is_ascii_lowercase()) && flags.contains(flag)
    })
}

/// Translates a Python pattern to the syntax of the regex engine.
fn translate(python: &str, multi_line: bool) -> String {
    let mut out = String::with_capacity(python.len() + 8);
    let mut chars = python.chars().peekable();
    // Inside `[…]`: the number of characters seen so far.
    let mut class: Option<usize> = None;
    while let Some(c) = chars.next() {
        match (c, &mut class) {
            ('\\', in_class) => {
                let Some(next) = chars.next() else {
                    out.push_str("\\\\");
                    break;
                };
                if let Some(length) = in_class {
                    *length += 1;
                }
                match next {
                    'Z' if in_class.is_none() => out.push_str("\\z"),
                    '<' | '>' | '\'' | '"' | '/' | ' ' | '_' | '=' | ',' | ':' | ';' | '@'
                    | '!' | '%' | '`' => out.push(next),
                    next => out.extend(['\\', next]),
                }
            }
            (']', Some(length)) if *length > 0 => {
                out.push(']');
                class = None;
            }
            ('^', Some(0)) if out.ends_with('[') => out.push('^'),
            (c, Some(length)) => {
                *length += 1;
                // Python treats the characters for nested classes and set operations as literals.
                if matches!(c, '[' | ']' | '&' | '~') {
                    out.push('\\');
                }
                out.push(c);
            }
            ('[', None) => {
                out.push('[');
                class = Some(0);
            }
            // Python's `$` also matches before a trailing newline.
            ('$', None) if !multi_line => out.push_str("(?=\\n?\\z)"),
            ('(', None) => {
                out.push('(');
                let rest: String = chars.clone().take(4).collect();
                if rest.starts_with("?P=") {
                    let name: String = chars.by_ref().skip(3).take_while(|c| *c != ')').collect();
                    out.pop();
                    out.extend(["\\k<", &name, ">"]);
                }
            }
            (c, None) => out.push(c),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pattern(text: &str) -> Pattern {
        Pattern::new(text, RegexFlags::default()).unwrap()
    }

    #[test]
    fn patterns_match_as_in_python() {
        for (text, subject, matches) in [
            ("^a$", "a\n", true),
            ("^a$", "a\nb", false),
            (r"^a\Z", "a\n", false),
            (r"x(?!y)", "xy xz", true),
            (r"(?P<q>['\x22]).*(?P=q)", "say 'it'", true),
            (r"[[]x]", "[x]", true),
            ("[]a]b", "]b", true),
            ("[^]]b", "]b", false),
            (r"\<b\>", "a <b>", true),
            ("a{x}", "a{x}", true),
            (r"\${HOME}", "${HOME}", true),
            ("(?m)^b$", "a\nb\nc", true),
            (r"[a&&b]", "&", true),
        ] {
            assert_eq!(pattern(text).matches(subject), Ok(matches), "{text} in {subject:?}");
        }
        assert!(Pattern::new("(a", RegexFlags::default()).unwrap_err().contains("(a"));
    }

    #[test]
    fn groups_are_put_into_the_replacement() {
        for (text, subject, replacement, result) in [
            (r"(\w+)=(\d)", "a=1 b=2", r"\2=\1", "1=a 2=b"),
            (r"(?P<n>\d)", "7", r"\g<n>0\g<1>", "707"),
            ("(a)|b", "ab", r"<\1>", "<a><>"),
            (".*", "abc", "X", "XX"),
            ("x*", "äb", "-", "-ä-b-"),
            ("a", "a", r"\\\n\d", "\\\n\\d"),
        ] {
            let replaced = pattern(text).replace_all(subject, replacement).unwrap();
            assert_eq!(replaced.0, result, "{text} in {subject}");
        }
    }
}
