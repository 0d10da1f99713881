//! Reads the INI files that Ansible parses with Python's `configparser`.
//!
//! INI inventories have a different grammar and are parsed by [`crate::inventory`].

/// The syntax of one kind of INI file.
#[derive(Clone, Copy, Debug)]
pub struct Dialect {
    /// The characters that separate a key from its value.
    delimiters: &'static [char],
    /// The characters that start a comment line.
    comment_prefixes: &'static [char],
    /// The text that starts a comment after a value.
    inline_comment: Option<&'static str>,
    /// Whether keys keep their case instead of being converted to lowercase.
    case_sensitive: bool,
    /// Whether an indented line continues the previous value.
    multiline_values: bool,
    /// Whether a line without a delimiter is a key with an empty value instead of being ignored.
    bare_keys: bool,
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
    pub const CONFIG: Self =
        Self { inline_comment: Some(" ;"), lenient_headers: true, ..Self::LOCAL_FACTS };

    /// The syntax of the files in `/etc/ansible/facts.d`.
    pub(crate) const LOCAL_FACTS: Self = Self {
        delimiters: &['=', ':'],
        comment_prefixes: &['#', ';'],
        inline_comment: None,
        case_sensitive: false,
        multiline_values: false,
        bare_keys: false,
        lenient_headers: false,
    };

    /// Returns the syntax of the `ini` lookup, which also reads Java properties files.
    pub(crate) const fn lookup(case_sensitive: bool) -> Self {
        Self {
            comment_prefixes: &['#', ';', '!'],
            case_sensitive,
            multiline_values: true,
            bare_keys: true,
            ..Self::LOCAL_FACTS
        }
    }

    /// Returns the sections of `text` in file order. Invalid lines are ignored.
    ///
    /// The first section has no name and may be empty. A repeated header starts a new section.
    pub fn parse(self, text: &str) -> Vec<Section<'_>> {
        self.parse_matching(text, |_| true)
    }

    /// Like [`Self::parse`], but skips the sections whose name `is_wanted` rejects.
    pub(crate) fn parse_matching(
        self,
        text: &str,
        is_wanted: impl Fn(Option<&str>) -> bool,
    ) -> Vec<Section<'_>> {
        let mut sections = Vec::new();
        let mut in_wanted_section = is_wanted(None);
        if in_wanted_section {
            sections.push(Section { name: None, entries: Vec::new() });
        }
        for raw in text.lines() {
            let line = raw.trim();
            if line.is_empty() || line.starts_with(self.comment_prefixes) {
                continue;
            }
            if let name @ Some(_) = self.parse_header(line) {
                in_wanted_section = is_wanted(name);
                if in_wanted_section {
                    sections.push(Section { name, entries: Vec::new() });
                }
                continue;
            }
            if !in_wanted_section {
                continue;
            }
            if self.multiline_values
                && raw.starts_with([' ', '\t'])
                && let Some((_, value)) =
                    sections.iter_mut().rev().find_map(|section| section.entries.last_mut())
            {
                value.push('\n');
                value.push_str(line);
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
        let (key, value) =
            line.split_once(self.delimiters).or(self.bare_keys.then_some((line, "")))?;
        let key = key.trim();
        let key = if self.case_sensitive { key.to_owned() } else { key.to_lowercase() };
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
    fn lookup_has_multiline_values_and_bare_keys() {
        let entries = flatten(&Dialect::lookup(true).parse_matching(TEXT, |name| name.is_some()));
        let expected = ["a.Key=v;w ; note\nmore", "a.Host=db", "a.bare=", "a.[ b ] c=", "a.k=2"];
        assert_eq!(entries, expected);
    }

    #[test]
    fn empty_and_repeated_sections_are_kept() {
        let sections = Dialect::LOCAL_FACTS.parse("[a]\n[b]\n[a]\n");
        let names: Vec<_> = sections.iter().map(|section| section.name).collect();
        assert_eq!(names, [None, Some("a"), Some("b"), Some("a")]);
    }
}
