//! Accepts flow collections and quoted strings whose continuation lines are indented too little.
//!
//! YAML requires these lines to be indented more than the enclosing block. Ansible's parser does
//! not, so playbooks contain pasted JSON whose closing brace stands at the margin. Leading spaces
//! have no meaning on such a line, so it is indented and the text is parsed again.

use std::borrow::Cow;
use std::collections::BTreeSet;

use saphyr_parser::{Parser, ScanError};

/// The maximum number of bytes that are parsed in all attempts together.
const PARSED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The lines to which spaces were added.
#[derive(Default)]
pub(super) struct Padding {
    lines: BTreeSet<usize>,
    width: usize,
}

impl Padding {
    /// Returns the number of spaces that were added to the 1-based `line`.
    pub(super) fn of_line(&self, line: usize) -> usize {
        if self.lines.contains(&line) { self.width } else { 0 }
    }

    fn apply(&self, text: &str) -> String {
        let lines = text.split_inclusive('\n').zip(1..);
        lines.map(|(line, number)| " ".repeat(self.of_line(number)) + line).collect()
    }

    /// Returns the line of `text` that has to be indented to get past `error`.
    fn line_to_indent(&self, text: &str, error: &ScanError) -> Option<usize> {
        // The parser reports a quoted string at its first line, which is not the one at fault.
        let is_quoted = error.info().ends_with("quoted scalar");
        let first = error.marker().line() + usize::from(is_quoted);
        let lines = text.lines().zip(1..).skip(first.saturating_sub(1));
        let mut candidates = lines.take(if is_quoted { usize::MAX } else { 1 });
        let found = candidates
            .find(|(line, number)| !line.trim().is_empty() && !self.lines.contains(number));
        found.map(|(_, number)| number).filter(|_| is_indentation_error(error.info()))
    }
}

/// Returns whether the parser's `message` is about a continuation line.
pub(super) fn is_indentation_error(message: &str) -> bool {
    matches!(
        message,
        "invalid indentation"
            | "invalid indentation in flow construct"
            | "invalid indentation in quoted scalar"
    )
}

/// Returns `text` with its continuation lines indented. Returns `None` if that does not help, as
/// for a bracket or quote that is never closed.
pub(super) fn indent_continuation_lines(text: &str) -> Option<(String, Padding)> {
    let indentation = |line: &str| line.len() - line.trim_start_matches([' ', '-']).len();
    let width = text.lines().map(indentation).max().unwrap_or_default() + 2;
    let mut padding = Padding { lines: BTreeSet::new(), width };
    let mut padded = Cow::Borrowed(text);
    let mut parsed_bytes = 0;
    while let Some(error) = Parser::new_from_str(&padded).find_map(Result::err) {
        parsed_bytes += padded.len();
        match padding.line_to_indent(text, &error) {
            Some(line) if parsed_bytes <= PARSED_BYTES_MAX => padding.lines.insert(line),
            // An error further down has a cause of its own, which the caller reports.
            None if padding.lines.last().is_some_and(|last| error.marker().line() > last + 1) => {
                break;
            }
            _ => return None,
        };
        padded = Cow::Owned(padding.apply(text));
    }
    Some((padded.into_owned(), padding))
}
