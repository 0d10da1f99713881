//! The conditions of a task's changes. The executor refuses changes that were planned from outdated
//! reads, and the control node then plans the task again.

use k3sup_rs_core::digest::Sha256;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{HostError, HostErrorKind, PathFacts, Read, ReadResult};

/// The conditions of the changes that follow them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TaskConditions {
    /// The reads to repeat before the first change, each with its [`ReadResult::fingerprint`].
    pub reads: Vec<(Read, [u8; 32])>,
    /// The files to compare once more, just before each is replaced.
    pub edits: Vec<EditBase>,
    /// Whether programs run with the umask of the login, and not with 022.
    pub uses_login_umask: bool,
}

/// The content of a file from which its new content was derived.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EditBase {
    /// Absolute path.
    pub path: String,
    /// Whether text that was appended since is added to the new content, and is not a conflict.
    pub keeps_appended: bool,
    /// The length and the hash of the content, unless the file did not exist.
    content: Option<(usize, [u8; 32])>,
}

impl EditBase {
    /// Describes the file at `path`, which had `content`.
    pub fn new(path: &str, content: Option<&[u8]>) -> Self {
        let content = content.map(|bytes| (bytes.len(), Sha256::digest(bytes)));
        Self { path: path.to_owned(), keeps_appended: false, content }
    }

    /// Returns what the `current` content adds to the edit, or `None` if it conflicts with the edit.
    pub fn addition<'a>(&self, current: Option<&'a [u8]>) -> Option<&'a [u8]> {
        if self.content.is_none() && current.is_none() {
            return Some(&[]);
        }
        let (length, hash) = self.content?;
        let (start, rest) = current?.split_at_checked(length)?;
        (Sha256::digest(start) == hash && (self.keeps_appended || rest.is_empty())).then_some(rest)
    }
}

impl ReadResult {
    /// Returns a hash of the result without its times and process IDs, or `None` if it describes
    /// something other than the host's files, accounts, packages and services.
    pub fn fingerprint(&self) -> Option<[u8; 32]> {
        let path = |it: &PathFacts| {
            json!([it.kind, it.mode, it.inode.uid, it.inode.gid, it.sha256, it.target, it.real])
        };
        let essentials = match self {
            Self::Path(facts) => json!(facts.as_ref().map(path)),
            Self::Tree(all) => all.iter().flatten().map(|it| json!([it.0, path(&it.1)])).collect(),
            Self::File(content) => json!(content.as_deref().map(Sha256::digest)),
            Self::Output(output) => json!([output.status, Sha256::digest(&output.stdout)]),
            Self::Service(service) => json!([service.exists, service.active, service.enabled]),
            Self::Names(names) => json!(names),
            Self::Text(text) => json!(text),
            Self::User(user) => json!(user),
            Self::Packages(packages) => json!(packages),
            _ => return None,
        };
        Some(Sha256::digest(essentials.to_string().as_bytes()))
    }
}

impl HostError {
    /// Creates the error for a `subject` that does not meet its [`TaskConditions`].
    pub fn conflict(subject: &str) -> Self {
        let error = Self::other(format!("{subject} has changed since it was read"));
        Self { kind: HostErrorKind::Conflict, ..error }
            .hint("stop the program that keeps changing it, then run again")
    }

    /// Returns whether the error is a [`Self::conflict`].
    pub fn is_conflict(&self) -> bool {
        self.kind == HostErrorKind::Conflict
    }
}
