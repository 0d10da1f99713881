//! Reads the INI files that Ansible parses with Python's `configparser`.
//!
//! INI inventories have a different grammar and are parsed by [`crate::inventory`].

/// The syntax of one kind of INI file.
#[derive(Clone, Copy, Debug)]
pub struct Dialect {
    /// The text that starts a comment after a value.
    inline_comment: Option<&'static str>,
    /// Whether a header may have spaces around its name and text after it.
    lenient_headers: bool,
}

/// A section of an INI file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Section<'a> {
    /// The name in the header, or `None` for the entries before the first header.
    pub name: Option<&'a str>,
    /// The keys and values in file order, including repeated keys.
    pub entries: Vec<(String, String)>,
}

impl Dialect {
    /// The syntax of `ansible.cfg`.
    pub const CONFIG: Self = Self { inline_comment: Some(" ;"), lenient_headers: true };

    /// The syntax of the files in `/etc/ansible/facts.d`.
    pub(crate) const LOCAL_FACTS: Self = Self { inline_comment: None, lenient_headers: false };

    /// Returns the sections of `text` in file order. Invalid lines are ignored.
    ///
    /// The first section has no name and may be empty. A repeated header starts a new section.
    pub fn parse(self, text: &str) -> Vec<Section<'_>> {
        let mut sections = vec![Section { name: None, entries: Vec::new() }];
        for line in text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';'])) {
            if let name @ Some(_) = self.parse_header(line) {
                sections.push(Section { name, entries: Vec::new() });
            } else if let Some(section) = sections.last_mut() {
                section.entries.extend(self.parse_entry(line));
            }
        }
        sections
    }

    /// Returns the section name if `line` is a header.
    fn parse_header(self, line: &str) -> Option<&str> {
        let rest = line.strip_prefix('[')?;
        if self.lenient_headers {
            rest.split(']').next().map(str::trim)
        } else {
            rest.strip_suffix(']')
        }
    }

    /// Splits `line` into a key and a value.
    fn parse_entry(self, line: &str) -> Option<(String, String)> {
        let (key, value) = line.split_once(['=', ':'])?;
        let key = key.trim().to_lowercase();
        let value_and_comment = self.inline_comment.and_then(|start| value.split_once(start));
        let value = value_and_comment.map_or(value, |(value, _)| value);
        Some((key, value.trim().to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str =
        "top=1\n[a]\n# x=1\n; y=2\n!z=3\nKey = v;w ; note\n  more\nHost: db\nbare\n[ b ] c\nk=2\n";

    fn flatten(sections: &[Section<'_>]) -> Vec<String> {
        let mut lines = Vec::new();
        for Section { name, entries } in sections {
            let name = name.unwrap_or("-");
            lines.extend(entries.iter().map(|(key, value)| format!("{name}.{key}={value}")));
        }
        lines
    }

    #[test]
    fn config_has_inline_comments_and_lenient_headers() {
        let entries = flatten(&Dialect::CONFIG.parse(TEXT));
        assert_eq!(entries, ["-.top=1", "a.!z=3", "a.key=v;w", "a.host=db", "b.k=2"]);
    }

    #[test]
    fn local_facts_have_lowercase_keys_and_colons() {
        let entries = flatten(&Dialect::LOCAL_FACTS.parse(TEXT));
        assert_eq!(entries, ["-.top=1", "a.!z=3", "a.key=v;w ; note", "a.host=db", "a.k=2"]);
    }

    #[test]
    fn empty_and_repeated_sections_are_kept() {
        let sections = Dialect::LOCAL_FACTS.parse("[a]\n[b]\n[a]\n");
        let names: Vec<_> = sections.iter().map(|section| section.name).collect();
        assert_eq!(names, [None, Some("a"), Some("b"), Some("a")]);
    }
}
