//! Asks Git for the commit of the inventory's checkout.

use std::fmt;
use std::process::{Command, Stdio};

use serde::{Deserialize, Serialize};

/// A commit that was checked out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Commit {
    id: String,
    /// The time of the commit, in seconds since the Unix epoch.
    unix_s: u64,
}

impl fmt::Display for Commit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.id.get(..12).unwrap_or(&self.id))
    }
}

fn git(directory: &str, arguments: &[&str]) -> Option<String> {
    let mut command = Command::new("git");
    command.args(["-C", directory]).args(arguments).stdin(Stdio::null());
    let output = command.output().ok().filter(|output| output.status.success())?;
    String::from_utf8(output.stdout).ok()
}

impl Commit {
    /// Returns the commit that is checked out in `directory`, if Git is installed and there is one.
    pub(super) fn of(directory: &str) -> Option<Self> {
        let line = git(directory, &["rev-list", "--timestamp", "--max-count=1", "HEAD", "--"])?;
        let (unix_s, id) = line.trim().split_once(' ')?;
        Some(Self { id: id.to_owned(), unix_s: unix_s.parse().ok()? })
    }

    /// Returns whether this commit lacks the work of `applied`. The times decide in a shallow clone,
    /// and if that commit was rewritten or is on another branch.
    pub(super) fn is_older_than(&self, applied: &Self, directory: &str) -> bool {
        // The ID comes from a host, and must not become an option.
        if self.id == applied.id || !applied.id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return false;
        }
        let precedes = |first: &str, second: &str| {
            git(directory, &["merge-base", "--is-ancestor", first, second]).is_some()
        };
        let is_unfetched = || {
            git(directory, &["cat-file", "-e", &applied.id]).is_none()
                && git(directory, &["rev-parse", "--is-shallow-repository"])
                    .is_some_and(|it| it.trim() == "false")
        };
        !precedes(&applied.id, &self.id)
            && (self.unix_s <= applied.unix_s
                || precedes(&self.id, &applied.id)
                || precedes(&applied.id, "@{upstream}")
                || is_unfetched())
    }
}
