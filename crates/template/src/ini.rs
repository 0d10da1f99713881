//! Reads the INI files that Ansible parses with Python's `configparser`.
//!
//! INI inventories have a different grammar and are parsed by the crate `inventory`.

/// A header, or an entry with its continuation lines.
#[derive(Debug)]
pub struct Line<'a> {
    /// The 1-based line at which it starts.
    pub number: usize,
    /// The 1-based column.
    pub column: usize,
    /// What it says.
    pub content: Content<'a>,
}

/// What a [`Line`] says.
#[derive(Debug)]
pub enum Content<'a> {
    /// The name of a section.
    Header(&'a str),
    /// A key as it is written, and its value. A line without a delimiter is a key without a value.
    Entry(&'a str, Option<String>),
}

/// Returns the headers and entries of `text`. The caller decides which of them are valid.
/// `inline_comment` starts a comment within a line.
pub fn parse<'a>(text: &'a str, inline_comment: Option<&str>) -> Vec<Line<'a>> {
    let mut lines: Vec<Line<'a>> = Vec::new();
    let mut blank_lines = 0;
    for (number, raw) in (1..).zip(text.lines()) {
        if raw.trim_start().starts_with(['#', ';']) {
            continue;
        }
        let commented = inline_comment.and_then(|start| raw.split_once(start));
        let line = commented.map_or(raw, |(line, _)| line).trim();
        if line.is_empty() {
            blank_lines += 1;
            continue;
        }
        let breaks = 1 + std::mem::take(&mut blank_lines);
        let column = 1 + raw.chars().take_while(|letter| letter.is_whitespace()).count();
        match lines.last_mut() {
            Some(Line { column: outer, content: Content::Entry(_, Some(value)), .. })
                if column > *outer =>
            {
                value.extend([&"\n".repeat(breaks), line]);
            }
            _ => lines.push(Line { number, column, content: parse_line(line) }),
        }
    }
    lines
}

fn parse_line(line: &str) -> Content<'_> {
    if let Some((name, _)) = line.strip_prefix('[').and_then(|rest| rest.rsplit_once(']')) {
        return Content::Header(name);
    }
    match line.split_once(['=', ':']) {
        Some((key, value)) => Content::Entry(key.trim_end(), Some(value.trim_start().to_owned())),
        None => Content::Entry(line, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str =
        "top=1\n[a]\n# x=1\n ; y=2\nKey = v;w ; note\n\n  more\n\nHost: db\nbare\n[b] c\n";

    fn lines(inline_comment: Option<&str>) -> Vec<String> {
        let describe = |Line { number, content, .. }| match content {
            Content::Header(name) => format!("{number} [{name}]"),
            Content::Entry(key, value) => {
                format!("{number} {key}={}", value.as_deref().unwrap_or("-"))
            }
        };
        parse(TEXT, inline_comment).into_iter().map(describe).collect()
    }

    #[test]
    fn lines_are_read_as_in_python() {
        let expected =
            ["1 top=1", "2 [a]", "5 Key=v;w\n\nmore", "9 Host=db", "10 bare=-", "11 [b]"];
        assert_eq!(lines(Some(" ;")), expected);
        assert_eq!(lines(None)[2], "5 Key=v;w ; note\n\nmore");
    }
}
