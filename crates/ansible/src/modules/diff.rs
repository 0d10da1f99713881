//! Human-readable diffs of file changes.

use std::collections::BTreeSet;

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

/// The argument in which the runner passes the former and current settings that are known to be no secrets.
pub const PUBLIC_VALUES: &str = "_k3sup_public_values";

const ENVIRONMENT_ENDING: &str = ".env";

/// Returns whether each line of the file at `path` has one setting, so that [`Diff::mask_lines`] can tell the
/// secret ones.
pub(super) fn has_settings(path: &str) -> bool {
    [".yaml", ENVIRONMENT_ENDING].iter().any(|ending| path.ends_with(ending))
}

/// Returns whether a line of a node's configuration has its name, an address or a path.
fn names_a_place(line: &str) -> bool {
    let is_place = |key: &str| {
        ["-file:", "-dir:", "-ip:", "-address:", "node-name:"].iter().any(|it| key.ends_with(it))
    };
    key_of(line).is_some_and(|key| is_yaml_key(key) && is_place(key))
}

impl Diff {
    /// Masks the lines of both sides that `public` lacks. A private file may hold a secret that the
    /// inventory no longer has, and which therefore cannot be recognised. A line of YAML also stays if its
    /// value is a switch, or one of the `public_values`.
    pub(super) fn mask_lines(&mut self, public: &str, public_values: &str) {
        let lines: BTreeSet<&str> = public.lines().map(str::trim_end).collect();
        let keys: BTreeSet<&str> = public.lines().filter_map(key_of).collect();
        let is_yaml = matches!(self.path.rsplit('.').next(), Some("yaml" | "yml"));
        let is_environment = self.path.ends_with(ENVIRONMENT_ENDING);
        let mask = |line: &str| {
            let text = line.trim_end();
            let is_known =
                |value: &str| matches!(value, "true" | "false") || has_words(public_values, value);
            let is_harmless = (is_yaml
                && (yaml_value(text).is_some_and(is_known) || names_a_place(text)))
                || (is_environment
                    && text
                        .split_once('=')
                        .is_some_and(|it| is_known(it.1.trim_matches(['"', '\'']))))
                || text.starts_with("# Written by k3sup-rs");
            if text.is_empty() || lines.contains(text) || is_harmless {
                return line.to_owned();
            }
            let key =
                key_of(text).filter(|key| keys.contains(key) || (is_yaml && is_yaml_key(key)));
            let (start, rest) = match key {
                Some(key) => text.split_at(key.len()),
                None => text.split_at(text.len() - text.trim_start().len()),
            };
            match rest.chars().next() {
                None => line.to_owned(),
                Some(' ') => format!("{start} {MASK}\n"),
                Some(_) if key.is_none_or(|key| keys.contains(key)) => format!("{start}{MASK}\n"),
                // Without a space after the colon, this is no key of YAML.
                Some(_) => format!("{MASK}\n"),
            }
        };
        for side in [&mut self.before, &mut self.after] {
            if let DiffSide::Text(text) = side {
                *text = text.split_inclusive('\n').map(&mask).collect();
            }
        }
        if self.before == self.after {
            (self.before, self.after) = (DiffSide::Secret, DiffSide::Secret);
        }
    }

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

/// Returns whether `value` occurs in `text` as a whole: as a line, an item of a list, or the value of a flag.
fn has_words(text: &str, value: &str) -> bool {
    let is_boundary = |next: Option<char>| next.is_none_or(|it| "\n \"',=[]{}".contains(it));
    text.match_indices(value).any(|(start, _)| {
        let (before, rest) = text.split_at(start);
        is_boundary(before.chars().next_back())
            && is_boundary(rest.split_at(value.len()).1.chars().next())
    })
}

/// Returns the start of `line` up to its first `:` or `=`, including that character.
fn key_of(line: &str) -> Option<&str> {
    line.split_inclusive([':', '=']).next().filter(|key| key.ends_with([':', '=']))
}

/// Returns the value of a line such as `key: value` or `- value`, without its quotes.
fn yaml_value(line: &str) -> Option<&str> {
    let after_key = || line.strip_prefix(key_of(line).filter(|it| is_yaml_key(it))?);
    let value = line.trim_start().strip_prefix("- ").or_else(|| after_key()?.strip_prefix(' '))?;
    Some(value.trim_matches(['"', '\'']))
}

fn is_yaml_key(key: &str) -> bool {
    let name = key.trim_start_matches([' ', '-']).strip_suffix(':');
    name.is_some_and(|name| name.chars().all(|it| it.is_alphanumeric() || "-_./+\"".contains(it)))
}
