//! Source positions, and diagnostics at those positions.

use std::fmt;
use std::sync::{Arc, LazyLock};

use regex::Regex;

use crate::secret::MASK;

/// The start of the message about a repeated key.
pub(super) const DUPLICATE_KEY: &str = "duplicate key";

/// A position in a named file. Cheap to clone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SourcePosition {
    /// The file name, as the user gave it.
    pub file: Arc<str>,
    /// The 1-based line.
    pub line: usize,
    /// The 1-based column, in characters.
    pub column: usize,
}

impl SourcePosition {
    /// Creates the position `line`:`column` (both 1-based) in `file`.
    pub fn new(file: impl Into<Arc<str>>, line: usize, column: usize) -> Self {
        Self { file: file.into(), line, column }
    }

    /// Creates a finding at this position. The message may quote a file between backticks, so
    /// secrets are hidden there, and control characters are escaped.
    pub fn finding(&self, message: impl Into<String>) -> SourceDiagnostic {
        let message: String = message.into();
        SourceDiagnostic {
            file: Arc::clone(&self.file),
            line: self.line,
            column: self.column,
            message: escape_control_chars(hide_quoted_secrets(&message)),
            hint: None,
        }
    }
}

/// Hides what follows the name of a secret between backticks. One slip, such as `token:abc` for
/// `token: abc`, turns a secret into part of a name or of another value, which messages quote.
fn hide_quoted_secrets(message: &str) -> String {
    static ASSIGNMENT: LazyLock<Option<Regex>> = LazyLock::new(|| {
        let name = "token|pass(?:word|wd|phrase)?|secret|[_-]key|datastore[_-]endpoint";
        Regex::new(&format!(r"(?is)((?:{name})(?:\s*[:=]\s*|\s+))[^\s.…].*")).ok()
    });
    let parts = message.split('`').enumerate().map(|(index, part)| {
        // Most quotes are single names, which need no pattern.
        let is_suspect = index % 2 == 1 && part.contains([':', '=', ' ']);
        match is_suspect.then(|| ASSIGNMENT.as_ref()).flatten() {
            Some(pattern) if !part.starts_with("k3sup-rs ") => {
                pattern.replace(part, format!("${{1}}{MASK}"))
            }
            _ => part.into(),
        }
    });
    parts.collect::<Vec<_>>().join("`")
}

impl fmt::Display for SourcePosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.file, self.line, self.column)
    }
}

impl fmt::Debug for SourcePosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Escapes the control characters in `text`, so that a file cannot control the terminal.
fn escape_control_chars(text: String) -> String {
    if !text.contains(char::is_control) {
        return text;
    }
    text.chars()
        .map(|c| if c.is_control() { c.escape_debug().to_string() } else { c.to_string() })
        .collect()
}

/// An error or warning at a position in a file. Never contains a secret.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[error("{file}:{line}:{column}: {message}")]
pub struct SourceDiagnostic {
    /// The file name, as the user gave it.
    pub file: Arc<str>,
    /// The 1-based line.
    pub line: usize,
    /// The 1-based column, in characters.
    pub column: usize,
    /// The description of the problem, in lower case and without a final period.
    pub message: String,
    /// Advice on fixing the problem.
    pub hint: Option<String>,
}

impl SourceDiagnostic {
    /// Returns whether this finding reports a repeated key in a mapping.
    pub fn is_duplicate_key(&self) -> bool {
        self.message.starts_with(DUPLICATE_KEY)
    }

    /// Adds a hint.
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Returns the position of the finding.
    pub fn mark(&self) -> SourcePosition {
        SourcePosition::new(Arc::clone(&self.file), self.line, self.column)
    }
}

/// Formats the findings one per line, sorted by file and line, each with its hint in parentheses.
pub fn report(diagnostics: &[SourceDiagnostic]) -> String {
    let mut sorted: Vec<_> = diagnostics.iter().collect();
    sorted.sort();
    sorted.dedup();
    let lines: Vec<_> = sorted
        .into_iter()
        .map(|diagnostic| match &diagnostic.hint {
            Some(hint) => format!("{diagnostic} ({hint})"),
            None => diagnostic.to_string(),
        })
        .collect();
    lines.join("\n")
}

/// Returns the candidate closest to `name`, if its edit distance is small relative to the length of
/// `name`.
pub fn did_you_mean<'a>(
    name: &str,
    candidates: impl IntoIterator<Item = &'a str>,
) -> Option<&'a str> {
    let edits_max = (name.chars().count() / 3).max(1);
    candidates
        .into_iter()
        .map(|candidate| (edit_distance(name, candidate), candidate))
        .filter(|(edits, _)| *edits <= edits_max)
        .min_by_key(|(edits, _)| *edits)
        .map(|(_, candidate)| candidate)
}

/// Returns the number of insertions, deletions, substitutions and swaps that turn `a` into `b`.
pub fn edit_distance(a: &str, b: &str) -> usize {
    strsim::damerau_levenshtein(a, b)
}
