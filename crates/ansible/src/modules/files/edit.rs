//! Shared code for modules that edit a text file: read the file, edit it on the control node, and
//! replace it atomically.
//!
//! The boolean passed to `path_read`, `path` and `resolve_links` selects whether the host also
//! returns the file's SHA-256 hash.

use std::collections::BTreeSet;

use bytes::Bytes;
use k3sup_rs_core::limits::OUTPUT_BYTES_MAX;
use k3sup_rs_protocol::{PathKind, Read, ReadResult};
use k3sup_rs_template::Encoding;
use serde::Deserialize;
use serde_json::{Map, Value as Json, json};

use super::content::{self, DesiredContent, DesiredFile, parse_validate_command};
use super::paths::{observe_path, parent};
use super::results::{attribute_changes, diff_field};
use crate::modules::args::{Attributes, State, text};
use crate::modules::diff::{Diff, DiffSide};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, PlanError, path_read, unexpected_response,
};

/// The start of the private-use characters that stand for the bytes of a file that are not UTF-8.
const ESCAPED_BYTES: u32 = 0x10_FF00;

/// The arguments whose values end up in the file.
const CONTENT_ARGUMENTS: [&str; 7] =
    ["line", "block", "content", "value", "values", "replace", "key"];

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
    format: TextFormat,
    /// The permission bits of a new file that replaces a link, which are those of its target.
    link_mode: Option<u32>,
}

/// The way in which a file's bytes map to the edited text.
enum TextFormat {
    Utf8,
    /// UTF-8 with invalid bytes, which are kept as the characters from [`ESCAPED_BYTES`].
    Escaped,
    Encoded(Encoding),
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
                let reason = format!(
                    "Destination {} does not exist ! Set `create: true` to create it",
                    editable.path
                );
                Err(PlanError::failed(reason))
            }
            _ => Ok(Some(editable)),
        }
    }

    /// Reads the text file at `path`.
    pub(crate) fn open(host_state: &HostState, path: &str) -> Result<Self, PlanError> {
        Self::open_encoded(host_state, path, None)
    }

    /// Reads the text file at `path`, which has the `encoding` or else is mostly UTF-8.
    pub(crate) fn open_encoded(
        host_state: &HostState,
        path: &str,
        encoding: Option<Encoding>,
    ) -> Result<Self, PlanError> {
        let (path, existing) = host_state.resolve_links(path, true)?;
        if existing.is_some_and(|facts| facts.kind == PathKind::Directory) {
            return Err(PlanError::failed(format!("Path {path} is a directory !")));
        }
        let bytes = match host_state.get(&file_read(&path))? {
            ReadResult::File(bytes) => bytes.as_deref(),
            other => return Err(unexpected_response(other)),
        };
        let (content, format) = match (bytes, encoding) {
            (None, _) => (None, TextFormat::Utf8),
            (Some(bytes), Some(encoding)) => {
                let text = encoding.decode(bytes);
                let text = text.map_err(|error| PlanError::failed(format!("{path}: {error}")))?;
                (Some(text), TextFormat::Encoded(encoding))
            }
            (Some(bytes), None) => match std::str::from_utf8(bytes) {
                Ok(text) => (Some(text.to_owned()), TextFormat::Utf8),
                Err(_) => (Some(escape_invalid_bytes(bytes)), TextFormat::Escaped),
            },
        };
        Ok(Self { path, content, format, link_mode: None })
    }

    /// Makes a write replace the link at `path`, through which the file was opened, instead of the
    /// link's target.
    pub(crate) fn replacing_link(self, host_state: &HostState, path: String) -> Self {
        let link_mode = host_state.peek_path(&self.path).map(|facts| facts.mode);
        Self { path, link_mode, ..self }
    }

    /// Plans the new content `after`, or only the attributes if it is `None`. The result gets the
    /// `diff` field, whose texts are empty outside diff mode.
    pub(crate) fn plan_edit(
        self,
        input: &ModuleInput,
        host_state: &HostState,
        args: &EditArgs,
        after: Option<String>,
    ) -> Result<ModulePlan, PlanError> {
        parse_validate_command(args.validate.as_deref())?;
        let side = |text: Option<&String>| match text.filter(|_| input.diff) {
            None => DiffSide::Absent,
            Some(_) if has_secret(input) => DiffSide::Secret,
            Some(text) => DiffSide::Text(text.clone()),
        };
        let diff = diff_field(&Diff {
            path: format!("{} (content)", self.path),
            before: side(self.content.as_ref()),
            after: side(after.as_ref().or(self.content.as_ref())),
        });
        let is_private = host_state.peek_path(&self.path).is_some_and(content::is_private);
        let private_text = self.content.clone().filter(|_| input.diff && is_private);
        let mut plan = match after {
            Some(after) => self.plan_write(input, host_state, args, after)?,
            None => self.plan_unchanged(input, host_state)?,
        };
        if let Some((old, shown)) = private_text.zip(plan.diffs.first_mut()) {
            mask_host_lines(input, shown, old);
        }
        plan.set_result("diff", diff);
        Ok(plan)
    }

    /// Plans the changes that replace the content with `after`. A new file that contains a secret
    /// defaults to mode 0600, unless the playbook is user-supplied.
    pub(crate) fn plan_write(
        self,
        input: &ModuleInput,
        host_state: &HostState,
        args: &EditArgs,
        after: String,
    ) -> Result<ModulePlan, PlanError> {
        let bytes = match &self.format {
            TextFormat::Utf8 => after.into_bytes(),
            TextFormat::Escaped => restore_invalid_bytes(&after),
            TextFormat::Encoded(encoding) => encoding
                .encode(&after)
                .map_err(|error| PlanError::failed(format!("{}: {error}", self.path)))?,
        };
        let secret = has_secret(input);
        let mode_new = if secret && !input.is_user_playbook() { 0o600 } else { 0o644 };
        let is_new = self.content.is_none();
        let path = self.path.clone();
        let desired = DesiredFile {
            path: self.path,
            content: DesiredContent::from_bytes(Bytes::from(bytes), secret),
            attributes: Attributes::from_input(input, host_state)?,
            mode_new: self.link_mode.unwrap_or(mode_new),
            backup: args.backup,
            force: true,
            validate: parse_validate_command(args.validate.as_deref())?,
        };
        let mut plan = content::plan(input, host_state, desired)?;
        plan.result.clear();
        if is_new && host_state.path(parent(&path), false)?.is_none() {
            let umask = Attributes::from_input(input, host_state)?.umask;
            let directory = Attributes { umask, ..Attributes::default() };
            plan.changes.insert(0, directory.make_directory(parent(&path)));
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
            Attributes::from_input(input, host_state)?
                .plan_correction(&mut plan, &self.path, facts);
        }
        Ok(plan)
    }
}

/// Masks all lines of `diff` that come from the file's `old` text, because an edit keeps most of them.
fn mask_host_lines(input: &ModuleInput, diff: &mut Diff, old: String) {
    let DiffSide::Text(new) = &diff.after else { return };
    // With `replace` and `backrefs`, a new line has parts of an old one.
    let has = |key: &&str| input.args.contains_key(*key);
    let is_given =
        ["line", "block", "content", "value", "values"].iter().any(has) && !has(&"backrefs");
    let kept: BTreeSet<&str> = old.lines().collect();
    let added: Vec<&str> = new.lines().filter(|line| is_given && !kept.contains(line)).collect();
    let added = added.join("\n");
    diff.before = DiffSide::Text(old);
    diff.mask_lines(&added, "");
}

fn has_secret(input: &ModuleInput) -> bool {
    CONTENT_ARGUMENTS.iter().any(|key| input.is_secret(key))
}

fn escape_invalid_bytes(bytes: &[u8]) -> String {
    let escape = |byte: &u8| char::from_u32(ESCAPED_BYTES + u32::from(*byte));
    (bytes.utf8_chunks())
        .flat_map(|chunk| chunk.valid().chars().chain(chunk.invalid().iter().filter_map(escape)))
        .collect()
}

fn restore_invalid_bytes(text: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    for ch in text.chars() {
        match u8::try_from(u32::from(ch).wrapping_sub(ESCAPED_BYTES)) {
            Ok(byte) => bytes.push(byte),
            Err(_) => bytes.extend_from_slice(ch.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    bytes
}

/// Completes the result of `lineinfile` or `blockinfile` for the file at `path`: `msg`, and `diff`
/// as a list of the content's and the attributes' differences.
pub(crate) fn set_line_result(
    plan: &mut ModulePlan,
    host_state: &HostState,
    path: &str,
    message: &str,
) {
    let [before, after] = attribute_changes(plan, path, host_state.peek_path(path));
    let header = format!("{path} (file attributes)");
    let mut attributes = json!({ "before_header": header, "after_header": header });
    let mut message = message;
    if let (Json::Object(attributes), false) = (&mut attributes, after.is_empty()) {
        attributes
            .extend([("before".to_owned(), before.into()), ("after".to_owned(), after.into())]);
        message = "ownership, perms or SE linux context changed";
    }
    let content = plan.result.remove("diff");
    plan.set_result("diff", json!([content, attributes]));
    plan.set_result("msg", message);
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
