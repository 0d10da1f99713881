//! Shell patterns with the rules of Python's `fnmatch`, which Ansible uses for names.

use glob::Pattern;

/// Compiles `pattern`. Unlike in a path's glob, `**` means `*`, and an unclosed bracket is literal.
pub fn compile(pattern: &str) -> Pattern {
    let mut letters: Vec<char> = pattern.chars().collect();
    letters.dedup_by(|letter, previous| (*letter, *previous) == ('*', '*'));
    let pattern = String::from_iter(letters);
    Pattern::new(&pattern)
        .or_else(|_| Pattern::new(&pattern.replace('[', "[[]")))
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    #[test]
    fn names_are_matched_as_in_python() {
        for (glob, name, matched) in [
            ("*.log", "a.log", true),
            ("*.log", "a.log.1", false),
            ("a?c", "abc", true),
            ("[ab]*", "bx", true),
            ("[!ab]*", "bx", false),
            ("**.log", ".a.log", true),
            ("a[", "a[", true),
            ("ä+", "ä+", true),
        ] {
            assert_eq!(super::compile(glob).matches(name), matched, "{glob} {name}");
        }
    }
}
