//! How the snapshots of a server stand: what `status` shows and warns of.

use serde::{Deserialize, Serialize};

/// How the snapshots of one server stand.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SnapshotStanding {
    /// The server.
    pub node: String,
    /// When they are taken, as cron has it; empty when they are not.
    pub schedule: String,
    /// The newest good one on the server's own disk.
    pub last: Option<String>,
    /// When that was taken, seconds since 1970.
    pub last_unix_s: Option<u64>,
    /// When the newest one reached S3, seconds since 1970; `None` without S3 too.
    pub uploaded_unix_s: Option<u64>,
    /// When the next one is due, seconds since 1970.
    pub next_unix_s: Option<u64>,
    /// One should have been taken by now and was not.
    pub overdue: bool,
    /// Why the last try failed; `None` when it did not.
    pub problem: Option<String>,
    /// Why S3 does not have one that it should have.
    pub not_in_s3: Option<String>,
    /// Why it is unknown what S3 has.
    pub s3_error: Option<String>,
}

impl SnapshotStanding {
    /// What a person should know, one line each.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.overdue {
            let last = self.last.as_deref().unwrap_or("none");
            warnings.push(format!("{}: a snapshot is overdue (last good one: {last})", self.node));
        }
        if let Some(why) = &self.not_in_s3 {
            let last = self.uploaded_unix_s.map_or("none", |_| "an older one");
            warnings.push(format!(
                "{}: its newest snapshot is on its own disk only, S3 has {last}: {why}",
                self.node
            ));
        }
        if let Some(problem) = self.problem.as_ref().filter(|_| self.problem != self.not_in_s3) {
            warnings.push(format!("{}: the last snapshot failed: {problem}", self.node));
        }
        if let Some(why) = &self.s3_error {
            warnings.push(format!("{}: the snapshots in S3 cannot be listed: {why}", self.node));
        }
        warnings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_that_did_not_arrive_is_told_once_and_as_what_it_is() {
        let why = Some("S3 refuses".to_owned());
        let standing = SnapshotStanding {
            node: "s1".to_owned(),
            problem: why.clone(),
            not_in_s3: why,
            ..SnapshotStanding::default()
        };
        assert_eq!(
            standing.warnings(),
            ["s1: its newest snapshot is on its own disk only, S3 has none: S3 refuses"]
        );
    }
}
