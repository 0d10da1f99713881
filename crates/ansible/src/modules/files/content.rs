//! Plans a file's content, mode and owner. Shared by `copy`, `template`, `binary` and the modules
//! that edit text files.
//!
//! The `true` passed to `HostState::path` requests the file's SHA-256 hash. The `false` passed to
//! `Mode::apply` means that the path is not a directory.

use bytes::Bytes;
use k3sup_rs_cluster::logs::is_credential_file;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_protocol::{Change, FileContent, PathFacts, PathKind, Read, ReadResult, SecretText};
use sha1::Digest as _;

use crate::modules::args::Attributes;
use crate::modules::diff::{Diff, DiffSide, PUBLIC_VALUES, has_settings};
use crate::modules::types::{
    HostState, LocalFile, ModuleInput, ModulePlan, PlanError, unexpected_response,
};

/// The maximum size of a file that is read for a diff, in bytes.
const DIFF_BYTES_MAX: u64 = 128 * 1024;

/// The desired state of a file.
pub(crate) struct DesiredFile {
    pub(crate) path: String,
    pub(crate) content: DesiredContent,
    pub(crate) attributes: Attributes,
    /// The permission bits of a new file, if `attributes` has no mode.
    pub(crate) mode_new: u32,
    pub(crate) backup: bool,
    /// Whether to overwrite an existing file whose content differs.
    pub(crate) force: bool,
    /// The command that validates the new file, or empty for no validation.
    pub(crate) validate: Vec<String>,
}

/// The desired content of a file.
#[derive(Clone)]
pub(crate) enum DesiredContent {
    Bytes(Bytes),
    Secret(Bytes),
    /// A file on the control node that is too large to load into memory for each host.
    Local(LocalFile),
    /// A copy of another file on the host.
    CopyOf {
        path: String,
        sha256: String,
    },
}

impl DesiredContent {
    /// Returns `bytes` as content that is masked if it is `secret`.
    pub(crate) fn from_bytes(bytes: Bytes, secret: bool) -> Self {
        if secret { Self::Secret(bytes) } else { Self::Bytes(bytes) }
    }

    /// Returns the MD5 hash in hex, unless the content is a large file on the control node.
    pub(crate) fn md5(&self, host_state: &HostState) -> Result<Option<String>, PlanError> {
        Ok(match self {
            Self::Bytes(bytes) | Self::Secret(bytes) => Some(hex::encode(md5::Md5::digest(bytes))),
            Self::CopyOf { path, .. } => Some(host_state.digest(path, "md5")?.to_owned()),
            Self::Local(_) => None,
        })
    }

    /// Returns whether the `existing` file has this content.
    pub(crate) fn is_in(&self, existing: Option<&PathFacts>) -> bool {
        existing.and_then(|facts| facts.sha256.as_ref()).is_some_and(|hash| *hash == self.sha256())
    }

    fn sha256(&self) -> String {
        match self {
            Self::Bytes(bytes) | Self::Secret(bytes) => hex::encode(sha2::Sha256::digest(bytes)),
            Self::CopyOf { sha256, .. } => sha256.clone(),
            Self::Local(file) => file.sha256.clone(),
        }
    }

    fn diff_side(&self) -> DiffSide {
        match self {
            Self::Bytes(bytes) => DiffSide::from_bytes(bytes),
            Self::Secret(_) => DiffSide::Secret,
            Self::CopyOf { sha256, .. } | Self::Local(LocalFile { sha256, .. }) => {
                DiffSide::Note(format!("sha256 {sha256}"))
            }
        }
    }

    fn into_file_content(self) -> FileContent {
        match self {
            Self::Bytes(bytes) => FileContent::Bytes(bytes),
            Self::Secret(bytes) => match std::str::from_utf8(&bytes) {
                Ok(text) => FileContent::Secret(SecretText(Secret::new(text))),
                // Plans and diffs give only the length of binary content.
                Err(_) => FileContent::Bytes(bytes),
            },
            Self::CopyOf { path, sha256 } => FileContent::CopyOf { path, sha256 },
            Self::Local(LocalFile { path, sha256, size }) => {
                FileContent::Local { path, sha256, size }
            }
        }
    }
}

/// Plans the changes that bring the file to the `desired` state.
pub(crate) fn plan(
    input: &ModuleInput,
    host_state: &HostState,
    desired: DesiredFile,
) -> Result<ModulePlan, PlanError> {
    let existing = host_state.path(&desired.path, true)?;
    plan_over(input, host_state, desired, existing)
}

/// Like [`plan`], for a path whose metadata is already known to be `existing`.
pub(crate) fn plan_over(
    input: &ModuleInput,
    host_state: &HostState,
    desired: DesiredFile,
    existing: Option<&PathFacts>,
) -> Result<ModulePlan, PlanError> {
    let mut plan = ModulePlan::default();
    if existing.is_some_and(|facts| facts.kind == PathKind::Directory) {
        return Err(PlanError::failed(format!(
            "{} is a directory, but a file is expected",
            desired.path
        )));
    }
    let mode = match (&desired.attributes.mode, existing) {
        (Some(mode), Some(facts)) if facts.kind != PathKind::Link => mode.apply(facts.mode, false),
        (None, Some(facts)) if facts.kind == PathKind::File => facts.mode,
        _ => desired.attributes.new_file_mode(desired.mode_new),
    };
    set_file_result(&mut plan, &desired, existing, mode);
    if desired.content.is_in(existing) || (existing.is_some() && !desired.force) {
        if let Some(facts) = existing.filter(|_| desired.force) {
            desired.attributes.plan_correction(&mut plan, &desired.path, facts);
        }
        return Ok(plan);
    }
    if input.diff {
        let public_values = input.args.get(PUBLIC_VALUES).and_then(serde_json::Value::as_str);
        // The node's settings are public line by line, even if one of them is a secret.
        let settings = match &desired.content {
            DesiredContent::Secret(bytes)
                if public_values.is_some()
                    && !input.is_user_playbook()
                    && has_settings(&desired.path) =>
            {
                Some(DesiredContent::Bytes(bytes.clone()))
            }
            _ => None,
        };
        let hidden = DesiredContent::Secret(Bytes::new());
        let is_credential = mode & 0o004 == 0 && is_credential_file(desired.path.as_ref());
        let content =
            settings.as_ref().unwrap_or(if is_credential { &hidden } else { &desired.content });
        let before = before(host_state, &desired.path, content, existing)?;
        let mut diff = Diff { path: desired.path.clone(), before, after: content.diff_side() };
        if settings.is_some() {
            diff.mask_lines("", public_values.unwrap_or_default());
        } else if existing.is_some_and(is_private) && matches!(diff.before, DiffSide::Text(_)) {
            diff.mask_lines(&diff.after.display_text(), public_values.unwrap_or_default());
        }
        plan.diffs.push(diff);
    }
    let reason = match existing {
        None => format!("{} does not exist", desired.path),
        Some(facts) if facts.kind != PathKind::File => {
            format!("{} is not a regular file", desired.path)
        }
        Some(_) => format!("the content of {} differs", desired.path),
    };
    let change = Change::PutFile {
        content: desired.content.into_file_content(),
        mode,
        owner: desired.attributes.owner(),
        group: desired.attributes.group(),
        backup: desired.backup && existing.is_some(),
        validate: desired.validate,
        path: desired.path,
    };
    plan.change(change, reason);
    Ok(plan)
}

/// Adds the result fields that Ansible's `copy` and `template` report for the final file.
fn set_file_result(
    plan: &mut ModulePlan,
    desired: &DesiredFile,
    existing: Option<&PathFacts>,
    mode: u32,
) {
    plan.set_result("dest", desired.path.as_str());
    plan.set_result("state", "file");
    plan.set_result("mode", format!("0{mode:03o}"));
    if let DesiredContent::Bytes(bytes) | DesiredContent::Secret(bytes) = &desired.content {
        plan.set_result("checksum", hex::encode(sha1::Sha1::digest(bytes)));
        plan.set_result("size", bytes.len());
    }
    if let Some(owner) = desired.attributes.owner().or(existing.map(|facts| facts.owner.clone())) {
        plan.set_result("owner", owner);
    }
    if let Some(group) = desired.attributes.group().or(existing.map(|facts| facts.group.clone())) {
        plan.set_result("group", group);
    }
}

/// Returns whether a file is not readable by all users. Built-in playbooks put secrets only into such files.
pub(super) fn is_private(facts: &PathFacts) -> bool {
    facts.mode & 0o004 == 0
}

fn before(
    host_state: &HostState,
    path: &str,
    desired: &DesiredContent,
    existing: Option<&PathFacts>,
) -> Result<DiffSide, PlanError> {
    let Some(facts) = existing else { return Ok(DiffSide::Absent) };
    match desired {
        DesiredContent::Secret(_) => return Ok(DiffSide::Secret),
        DesiredContent::CopyOf { .. } | DesiredContent::Local(_) => {
            let sha256 = facts.sha256.as_deref().unwrap_or("unknown");
            return Ok(DiffSide::Note(format!("sha256 {sha256}")));
        }
        DesiredContent::Bytes(_) => {}
    }
    if facts.kind != PathKind::File || facts.size > DIFF_BYTES_MAX {
        return Ok(DiffSide::Note(format!("{:?}, {} bytes", facts.kind, facts.size)));
    }
    match host_state
        .get_untracked(&Read::File { path: path.to_owned(), bytes_max: DIFF_BYTES_MAX })?
    {
        ReadResult::File(Some(bytes)) => Ok(DiffSide::from_bytes(bytes)),
        ReadResult::File(None) => Ok(DiffSide::Absent),
        other => Err(unexpected_response(other)),
    }
}

/// Splits `validate` into arguments. As in Ansible, no shell is used, and `%s` is replaced by the
/// file path.
pub(crate) fn parse_validate_command(text: Option<&str>) -> Result<Vec<String>, PlanError> {
    let Some(text) = text.filter(|text| !text.is_empty()) else { return Ok(Vec::new()) };
    let words = shell_words::split(text)
        .map_err(|error| PlanError::failed(format!("argument `validate`: {error}")))?;
    if words.iter().any(|word| word.contains("%s")) {
        return Ok(words);
    }
    Err(PlanError::failed(format!("validate must contain %s: {text} (%s is the file to validate)")))
}
