//! A file that shall have a content, mode and owner: what `copy`, `template`, `binary` and all that edit
//! texts share.

use bytes::Bytes;
use sha1::Digest as _;

use super::args::Attributes;
use super::diff::{Diff, Side};
use super::types::{Input, LocalFile, ModulePlan, PlanError, World, odd};
use k3sup_rs_cluster::protocol::{Change, FileContent, Observed, PathFacts, PathKind, Read, SecretText};
use k3sup_rs_core::secret::Secret;

/// Longest file that is read back for a diff, in bytes.
const DIFF_BYTES_MAX: u64 = 128 * 1024;

/// What a file shall be.
pub(super) struct Wanted {
    pub(super) path: String,
    pub(super) content: Content,
    pub(super) attributes: Attributes,
    /// Permission bits of a new file, when `attributes` have none.
    pub(super) mode_new: u32,
    pub(super) backup: bool,
    /// Overwrite what is there with another content.
    pub(super) force: bool,
    /// The command that must find the new file good; none when empty.
    pub(super) validate: Vec<String>,
}

/// What it shall hold.
pub(super) enum Content {
    Bytes(Bytes),
    Secret(Bytes),
    /// A file of the control machine that is too long to be read into memory for each host.
    Local(LocalFile),
    /// A copy of another file of the host.
    CopyOf {
        path: String,
        sha256: String,
    },
}

impl Content {
    fn sha256(&self) -> String {
        match self {
            Self::Bytes(bytes) | Self::Secret(bytes) => hex::encode(sha2::Sha256::digest(bytes)),
            Self::CopyOf { sha256, .. } => sha256.clone(),
            Self::Local(file) => file.sha256.clone(),
        }
    }

    fn side(&self) -> Side {
        match self {
            Self::Bytes(bytes) => Side::of(bytes),
            Self::Secret(_) => Side::Secret,
            Self::CopyOf { sha256, .. } | Self::Local(LocalFile { sha256, .. }) => {
                Side::Note(format!("sha256 {sha256}"))
            }
        }
    }

    fn into_change(self) -> Result<FileContent, PlanError> {
        Ok(match self {
            Self::Bytes(bytes) => FileContent::Bytes(bytes),
            Self::Secret(bytes) => match String::from_utf8(bytes.to_vec()) {
                Ok(text) => FileContent::Secret(SecretText(Secret::new(text))),
                Err(_) => return Err(PlanError::failed("a secret must be text")),
            },
            Self::CopyOf { path, sha256 } => FileContent::CopyOf { path, sha256 },
            Self::Local(LocalFile { path, sha256, size }) => {
                FileContent::Local { path, sha256, size }
            }
        })
    }
}

/// The plan that makes `wanted` true.
pub(super) fn plan(input: &Input, world: &World, wanted: Wanted) -> Result<ModulePlan, PlanError> {
    let mut plan = ModulePlan::default();
    let sha256 = wanted.content.sha256();
    let found = world.path(&wanted.path, true)?;
    if found.is_some_and(|facts| facts.kind == PathKind::Directory) {
        return Err(PlanError::failed(format!(
            "{} is a directory, a file shall be there",
            wanted.path
        )));
    }
    let mode = match (&wanted.attributes.mode, found) {
        (Some(mode), Some(facts)) => mode.apply(facts.mode, false),
        (Some(mode), None) => mode.fresh(false),
        (None, Some(facts)) if facts.kind == PathKind::File => facts.mode,
        (None, _) => wanted.mode_new,
    };
    say(&mut plan, &wanted, found, mode);
    let same = found.is_some_and(|facts| facts.sha256.as_deref() == Some(sha256.as_str()));
    if same || (found.is_some() && !wanted.force) {
        if let Some(facts) = found.filter(|_| wanted.force) {
            wanted.attributes.correct(&mut plan, &wanted.path, facts);
        }
        return Ok(plan);
    }
    if input.diff {
        let before = before(world, &wanted, mode, found)?;
        plan.diffs.push(Diff { path: wanted.path.clone(), before, after: wanted.content.side() });
    }
    let reason = match found {
        None => format!("{} is not there", wanted.path),
        Some(facts) if facts.kind != PathKind::File => {
            format!("{} is not a regular file", wanted.path)
        }
        Some(_) => format!("the content of {} differs", wanted.path),
    };
    let change = Change::PutFile {
        content: wanted.content.into_change()?,
        mode,
        owner: wanted.attributes.owner().or(found.map(|facts| facts.owner.clone())),
        group: wanted.attributes.group().or(found.map(|facts| facts.group.clone())),
        backup: wanted.backup && found.is_some(),
        validate: wanted.validate,
        path: wanted.path,
    };
    plan.change(change, reason);
    Ok(plan)
}

/// What Ansible's `copy` and `template` say of the file as it will be.
fn say(plan: &mut ModulePlan, wanted: &Wanted, found: Option<&PathFacts>, mode: u32) {
    plan.say("dest", wanted.path.as_str());
    plan.say("state", "file");
    plan.say("mode", format!("{mode:04o}"));
    if let Content::Bytes(bytes) | Content::Secret(bytes) = &wanted.content {
        plan.say("checksum", hex::encode(sha1::Sha1::digest(bytes)));
        plan.say("size", bytes.len());
    }
    if let Some(owner) = wanted.attributes.owner().or(found.map(|facts| facts.owner.clone())) {
        plan.say("owner", owner);
    }
    if let Some(group) = wanted.attributes.group().or(found.map(|facts| facts.group.clone())) {
        plan.say("group", group);
    }
}

fn before(
    world: &World,
    wanted: &Wanted,
    mode: u32,
    found: Option<&PathFacts>,
) -> Result<Side, PlanError> {
    let Some(facts) = found else { return Ok(Side::Absent) };
    match &wanted.content {
        Content::Secret(_) => return Ok(Side::Secret),
        Content::CopyOf { .. } | Content::Local(_) => {
            let sha256 = facts.sha256.as_deref().unwrap_or("unknown");
            return Ok(Side::Note(format!("sha256 {sha256}")));
        }
        Content::Bytes(_) => {}
    }
    if facts.kind != PathKind::File || facts.size > DIFF_BYTES_MAX {
        return Ok(Side::Note(format!("{:?}, {} bytes", facts.kind, facts.size)));
    }
    // What the file was may be a secret although what it will be is not: only a file that others
    // may read is shown.
    if facts.mode & 0o044 == 0 && mode & 0o044 != 0 {
        return Ok(Side::Secret);
    }
    match world.get(&Read::File { path: wanted.path.clone(), bytes_max: DIFF_BYTES_MAX })? {
        Observed::File(Some(bytes)) => Ok(Side::of(bytes)),
        Observed::File(None) => Ok(Side::Absent),
        other => Err(odd(other)),
    }
}

/// The words of `validate`. As in Ansible there is no shell, and `%s` is the file.
pub(super) fn validator(text: Option<&str>) -> Result<Vec<String>, PlanError> {
    let Some(text) = text else { return Ok(Vec::new()) };
    let words = shell_words::split(text)
        .map_err(|error| PlanError::failed(format!("argument `validate`: {error}")))?;
    if words.iter().any(|word| word.contains("%s")) {
        return Ok(words);
    }
    Err(PlanError::failed("argument `validate` must contain %s, the file to look at"))
}
