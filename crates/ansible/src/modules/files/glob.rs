//! Shell globs for file names.

/// Converts a shell glob to a regular expression that matches a whole name.
pub(crate) fn glob_to_regex(glob: &str) -> String {
    format!("(?s)^{}\\Z", glob_body(glob, "."))
}

/// Converts a shell glob to a regular expression without anchors, in which wildcards match `any`.
pub(crate) fn glob_body(glob: &str, any: &str) -> String {
    let mut out = String::new();
    let mut rest = glob.chars();
    while let Some(ch) = rest.next() {
        match ch {
            '*' => out.extend([any, "*"]),
            '?' => out.push_str(any),
            '[' => {
                let after = rest.as_str();
                let first = after.trim_prefix('!');
                // The first character of a set may be a literal closing bracket.
                let end = first.char_indices().skip(1).find(|(_, c)| *c == ']');
                let Some((end, _)) = end else {
                    out.push_str("\\[");
                    continue;
                };
                let negated = first.len() != after.len();
                let set = first.get(..end).unwrap_or_default().replace('\\', "\\\\");
                out.push_str(if negated { "[^" } else { "[" });
                out.push_str(&set);
                out.push(']');
                rest = first.get(end + 1..).unwrap_or_default().chars();
            }
            ch if ch.is_alphanumeric() || ch == '_' => out.push(ch),
            ch => out.extend(['\\', ch]),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pattern::{Pattern, RegexFlags};

    #[test]
    fn names_are_matched_as_a_shell_does() {
        let is = |glob: &str, name: &str| {
            Pattern::new(&glob_to_regex(glob), RegexFlags::default())
                .unwrap()
                .matches(name)
                .unwrap()
        };
        for (glob, name, matched) in [
            ("*.log", "a.log", true),
            ("*.log", "a.log.1", false),
            ("a?c", "abc", true),
            ("[ab]*", "bx", true),
            ("[!ab]*", "bx", false),
            ("a[", "a[", true),
            ("ä+", "ä+", true),
        ] {
            assert_eq!(is(glob, name), matched, "{glob} {name}");
        }
    }
}
