//! Human-readable diffs of file changes.

use k3sup_rs_core::secret::MASK;
use serde::Serialize;
use similar::TextDiff;

/// A file before and after a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Diff {
    /// The path of the file.
    pub path: String,
    /// The current state.
    pub before: DiffSide,
    /// The state after the change.
    pub after: DiffSide,
}

/// One side of a [`Diff`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum DiffSide {
    /// The file does not exist.
    Absent,
    /// Text content.
    Text(String),
    /// A description in place of content, for a binary, a directory or attributes.
    Note(String),
    /// Secret content, which is masked.
    Secret,
}

impl DiffSide {
    /// Returns `bytes` as text, or a note with their size if they are binary.
    pub(super) fn from_bytes(bytes: &[u8]) -> Self {
        match std::str::from_utf8(bytes) {
            Ok(text) if !text.contains('\0') => Self::Text(text.to_owned()),
            _ => Self::Note(format!("binary, {} bytes", bytes.len())),
        }
    }

    pub(super) fn display_text(&self) -> String {
        match self {
            Self::Absent => String::new(),
            Self::Text(text) => text.clone(),
            Self::Note(note) => format!("({note})\n"),
            Self::Secret => format!("{MASK}\n"),
        }
    }
}

impl Diff {
    /// Returns the unified diff, with `--- before` and `+++ after` headers.
    pub fn unified(&self) -> String {
        let after = match (&self.before, &self.after) {
            (DiffSide::Secret, DiffSide::Secret) => format!("{MASK} (changed)\n"),
            _ => self.after.display_text(),
        };
        let before = self.before.display_text();
        let title = |label: &str, side: &DiffSide| match side {
            DiffSide::Absent => format!("{label}: (absent)"),
            _ => format!("{label}: {}", self.path),
        };
        TextDiff::from_lines(&before, &after)
            .unified_diff()
            .context_radius(3)
            .header(&title("before", &self.before), &title("after", &self.after))
            .to_string()
    }
}
