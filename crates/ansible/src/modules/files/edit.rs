//! Shared code for modules that edit a text file: read the file, edit it on the control node, and
//! replace it atomically.
//!
//! The boolean passed to `path_read`, `path` and `resolve_links` selects whether the host also
//! returns the file's SHA-256 hash.

use bytes::Bytes;
use k3sup_rs_cluster::protocol::{Change, PathKind, Read, ReadResult};
use k3sup_rs_core::limits::OUTPUT_BYTES_MAX;
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use super::content::{self, DesiredContent, DesiredFile, parse_validate_command};
use super::paths::{observe_path, parent};
use crate::modules::args::{Attributes, State, text};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, PlanError, path_read, unexpected_response,
};

/// The arguments common to all modules that edit a text file.
#[derive(Deserialize)]
pub(crate) struct EditArgs {
    #[serde(alias = "dest", alias = "destfile", alias = "name")]
    pub(crate) path: String,
    #[serde(default)]
    pub(crate) backup: bool,
    pub(crate) validate: Option<String>,
}

impl EditArgs {
    /// Returns the arguments for `path` with default options.
    pub(crate) fn for_path(path: &str) -> Self {
        Self { path: path.to_owned(), backup: false, validate: None }
    }
}

/// Returns the reads for the file's attributes and content.
pub(crate) fn observe(args: &Map<String, Json>) -> Vec<Read> {
    let path = text(args, &["path", "dest", "destfile", "name"]);
    observe_path(path, |path| vec![path_read(path, true), file_read(path)])
}

pub(crate) fn file_read(path: &str) -> Read {
    Read::File { path: path.to_owned(), bytes_max: OUTPUT_BYTES_MAX as u64 }
}

/// A text file on the host.
pub(crate) struct EditableFile {
    /// The path after following symbolic links.
    pub(crate) path: String,
    /// The content, or `None` if the file does not exist.
    pub(crate) content: Option<String>,
    /// Whether the file is not UTF-8, in which case each character represents one byte.
    bytewise: bool,
}

impl EditableFile {
    /// Opens `file` for editing. Returns `None` if the file does not exist and `state` is absent.
    /// With `create`, a missing file is treated as empty.
    pub(crate) fn open_for_edit(
        input: &ModuleInput,
        host_state: &HostState,
        file: &EditArgs,
        state: State,
        create: bool,
    ) -> Result<Option<Self>, PlanError> {
        let editable = Self::open(host_state, &host_state.expand_path(input, &file.path)?)?;
        match (&editable.content, state) {
            (None, State::Absent) => Ok(None),
            (None, State::Present) if !create => {
                let reason =
                    format!("{} does not exist; set `create: true` to create it", editable.path);
                Err(PlanError::failed(reason))
            }
            _ => Ok(Some(editable)),
        }
    }

    /// Reads the text file at `path`.
    pub(crate) fn open(host_state: &HostState, path: &str) -> Result<Self, PlanError> {
        let (path, existing) = host_state.resolve_links(path, true)?;
        if existing.is_some_and(|facts| facts.kind == PathKind::Directory) {
            return Err(PlanError::failed(format!("{path} is a directory")));
        }
        let bytes = match host_state.get(&file_read(&path))? {
            ReadResult::File(bytes) => bytes,
            other => return Err(unexpected_response(other)),
        };
        let (text, bytewise) = match bytes.as_ref().map(|bytes| std::str::from_utf8(bytes)) {
            None => (None, false),
            Some(Ok(text)) => (Some(text.to_owned()), false),
            Some(Err(_)) => {
                let bytes = bytes.as_deref().unwrap_or_default();
                (Some(bytes.iter().copied().map(char::from).collect()), true)
            }
        };
        Ok(Self { path, content: text, bytewise })
    }

    /// Plans the changes that replace the content with `after`. A new file that contains a secret
    /// defaults to mode 0600, unless the playbook is user-supplied (`ones_own`).
    pub(crate) fn plan_write(
        self,
        input: &ModuleInput,
        host_state: &HostState,
        args: &EditArgs,
        after: String,
    ) -> Result<ModulePlan, PlanError> {
        let bytes = if self.bytewise {
            let bytes: Result<Vec<u8>, _> = after.chars().map(u8::try_from).collect();
            bytes.map_err(|_| {
                PlanError::failed(format!(
                    "{} is not UTF-8, so only Latin-1 characters can be written to it",
                    self.path
                ))
            })?
        } else {
            after.into_bytes()
        };
        let bytes = Bytes::from(bytes);
        let secret = ["line", "block", "content", "value", "values", "replace", "key"]
            .iter()
            .any(|key| input.is_secret(key));
        let is_new = self.content.is_none();
        let path = self.path.clone();
        let desired = DesiredFile {
            path: self.path,
            content: if secret {
                DesiredContent::Secret(bytes)
            } else {
                DesiredContent::Bytes(bytes)
            },
            attributes: Attributes::from_input(input)?,
            mode_new: if secret && !input.ones_own { 0o600 } else { 0o644 },
            backup: args.backup,
            force: true,
            validate: parse_validate_command(args.validate.as_deref())?,
        };
        let mut plan = content::plan(input, host_state, desired)?;
        plan.result.clear();
        if is_new && host_state.path(parent(&path), false)?.is_none() {
            let path = parent(&path).to_owned();
            let create_directory =
                Change::MakeDirectory { path, mode: 0o755, owner: None, group: None };
            plan.changes.insert(0, create_directory);
        }
        Ok(plan)
    }

    /// Plans only mode and owner corrections, leaving the content unchanged.
    pub(crate) fn plan_unchanged(
        self,
        input: &ModuleInput,
        host_state: &HostState,
    ) -> Result<ModulePlan, PlanError> {
        let mut plan = ModulePlan::default();
        if let Some(facts) = host_state.path(&self.path, true)? {
            Attributes::from_input(input)?.plan_correction(&mut plan, &self.path, facts);
        }
        Ok(plan)
    }
}

/// Splits `text` into lines, keeping the line endings.
pub(crate) fn lines(text: &str) -> Vec<String> {
    text.split_inclusive('\n').map(str::to_owned).collect()
}

/// Returns `line` without its line ending.
pub(crate) fn trim_line_ending(line: &str) -> &str {
    line.trim_end_matches(['\r', '\n'])
}

/// Appends a newline to the last of `lines` if it has none.
pub(crate) fn ensure_final_newline(lines: &mut [String]) {
    if let Some(last) = lines.last_mut().filter(|last| !last.ends_with('\n')) {
        last.push('\n');
    }
}
