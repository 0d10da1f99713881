//! Regular expressions with the syntax of Python's `re`, which playbooks use.

use std::borrow::Cow;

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

    /// Compiles `pattern` so that it matches only a whole text, like Python's `fullmatch`.
    pub fn anchored(pattern: &str, flags: RegexFlags) -> Result<Self, String> {
        // The group could balance a stray parenthesis, so compile the pattern alone first.
        Self::new(pattern, flags)?;
        let flags = RegexFlags { multi_line: flags.multi_line || has_flag(pattern, 'm'), ..flags };
        let end_of_comment = if has_flag(pattern, 'x') { "\n" } else { "" };
        Self::new(&format!(r"\A(?:{pattern}{end_of_comment})\Z"), flags)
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
    pub fn find_iter<'t>(
        &self,
        text: &'t str,
    ) -> impl Iterator<Item = Result<Captures<'t>, String>> {
        let mut position = Some(0);
        std::iter::from_fn(move || {
            let captures = match self.0.captures_from_pos(text, position.take()?) {
                Ok(captures) => captures?,
                Err(error) => return Some(Err(error.to_string())),
            };
            let whole_match = captures.get(0)?;
            position = if whole_match.start() == whole_match.end() {
                let next = text.get(whole_match.end()..).and_then(|rest| rest.chars().next());
                next.map(|next| whole_match.end() + next.len_utf8())
            } else {
                Some(whole_match.end())
            };
            Some(Ok(captures))
        })
    }

    /// Checks that `replacement` has only valid escapes, and refers only to existing groups.
    pub fn check_replacement(&self, replacement: &str) -> Result<(), String> {
        let has_group = |name: &str| match name.parse::<usize>() {
            Ok(number) => number < self.groups().count(),
            Err(_) => self.groups().any(|group| group == Some(name)),
        };
        replacement_parts(replacement).try_for_each(|part| match part {
            ReplacementPart::Group(name) if !has_group(name) => {
                Err(format!("invalid group reference `{name}` in the replacement"))
            }
            ReplacementPart::BadEscape(escape) => {
                Err(format!("bad escape `{escape}` in the replacement; double the backslash"))
            }
            _ => Ok(()),
        })
    }

    /// Replaces every match in `text` with `replacement`, in which `\1`, `\g<1>` and `\g<name>`
    /// refer to groups. Also returns the number of matches.
    pub fn replace_all(&self, text: &str, replacement: &str) -> Result<(String, usize), String> {
        let mut out = String::with_capacity(text.len());
        let count = self.replace(text, replacement, usize::MAX, |part| {
            out.push_str(part);
            true
        })?;
        Ok((out, count))
    }

    /// Replaces up to `max_count` matches and returns their number. The result is passed to `write`
    /// in parts, until that returns false.
    pub fn replace(
        &self,
        text: &str,
        replacement: &str,
        max_count: usize,
        mut write: impl FnMut(&str) -> bool,
    ) -> Result<usize, String> {
        self.check_replacement(replacement)?;
        let (mut last, mut count) = (0, 0);
        for captures in self.find_iter(text).take(max_count) {
            let captures = captures?;
            let Some(whole_match) = captures.get(0) else { continue };
            if !write(text.get(last..whole_match.start()).unwrap_or_default())
                || !replacement_parts(replacement).all(|part| write(&part.expand(&captures)))
            {
                return Ok(count);
            }
            (last, count) = (whole_match.end(), count + 1);
        }
        write(text.get(last..).unwrap_or_default());
        Ok(count)
    }
}

/// A part of the replacement for a match.
#[derive(Clone, Copy)]
enum ReplacementPart<'a> {
    Text(&'a str),
    Character(char),
    /// The name or number of a group.
    Group(&'a str),
    /// An escape that Python rejects.
    BadEscape(&'a str),
}

impl<'a> ReplacementPart<'a> {
    /// Parses the part at the start of `text`, and returns it with its length.
    fn parse(text: &'a str) -> (Self, usize) {
        let prefix = |length: usize| text.get(..length).unwrap_or(text);
        let Some(escape) = text.strip_prefix('\\') else {
            let length = text.find('\\').unwrap_or(text.len());
            return (Self::Text(prefix(length)), length);
        };
        if let Some((name, _)) = escape.strip_prefix("g<").and_then(|rest| rest.split_once('>')) {
            return (Self::Group(name), name.len() + 4);
        }
        let digits = |radix, most| {
            let count = escape.chars().take(most).take_while(|c| c.is_digit(radix)).count();
            escape.get(..count).unwrap_or_default()
        };
        let (octal, number) = (digits(8, 3), digits(10, 2));
        if octal.len() == 3 || octal.starts_with('0') {
            let length = octal.len() + 1;
            let code = u8::from_str_radix(octal, 8);
            return (
                code.map_or(Self::BadEscape(prefix(length)), |code| Self::Character(code.into())),
                length,
            );
        }
        if !number.is_empty() {
            return (Self::Group(number), number.len() + 1);
        }
        let Some(letter) = escape.chars().next() else { return (Self::BadEscape(text), 1) };
        let length = letter.len_utf8() + 1;
        let mut controls = "abfnrtv\\".chars().zip("\x07\x08\x0c\n\r\t\x0b\\".chars());
        let part = match controls.find(|(name, _)| *name == letter) {
            Some((_, control)) => Self::Character(control),
            None if letter.is_ascii_alphabetic() => Self::BadEscape(prefix(length)),
            None => Self::Text(prefix(length)),
        };
        (part, length)
    }

    fn expand(self, captures: &Captures<'a>) -> Cow<'a, str> {
        match self {
            Self::Text(text) | Self::BadEscape(text) => text.into(),
            Self::Character(letter) => letter.to_string().into(),
            Self::Group(name) => {
                let group = name.parse().map_or_else(|_| captures.name(name), |n| captures.get(n));
                group.map_or("", |group| group.as_str()).into()
            }
        }
    }
}

fn replacement_parts(mut rest: &str) -> impl Iterator<Item = ReplacementPart<'_>> {
    std::iter::from_fn(move || {
        let (part, length) = (!rest.is_empty()).then(|| ReplacementPart::parse(rest))?;
        rest = rest.get(length..)?;
        Some(part)
    })
}

/// Expands the group references in `template` from `captures`. An unmatched group is empty.
pub fn expand(captures: &Captures<'_>, template: &str) -> String {
    replacement_parts(template).map(|part| part.expand(captures)).collect()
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
            ("a", "a", r"\\\n\.\0\101", "\\\n\\.\0A"),
        ] {
            let replaced = pattern(text).replace_all(subject, replacement).unwrap();
            assert_eq!(replaced.0, result, "{text} in {subject}");
        }
        for replacement in [r"\d", r"\2", r"\g<name>", "\\"] {
            assert!(pattern("(a)").replace_all("b", replacement).is_err(), "{replacement}");
        }
    }
}
