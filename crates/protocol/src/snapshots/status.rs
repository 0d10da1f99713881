//! The snapshot status of a server, which `status` displays and warns about.

use serde::{Deserialize, Serialize};

/// The snapshot status of one server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServerSnapshotStatus {
    /// The server.
    pub node: String,
    /// The cron schedule; empty if scheduled snapshots are disabled.
    pub schedule: String,
    /// The newest valid snapshot on the server's own disk.
    pub last: Option<String>,
    /// The creation time of that snapshot, in seconds since the Unix epoch.
    pub last_unix_s: Option<u64>,
    /// The time of the latest upload to S3, in seconds since the Unix epoch; `None` if there was
    /// none or S3 is not used.
    pub uploaded_unix_s: Option<u64>,
    /// The time at which the next snapshot is due, in seconds since the Unix epoch.
    pub next_unix_s: Option<u64>,
    /// Whether a scheduled snapshot was missed.
    pub overdue: bool,
    /// The reason that the last attempt failed, if it did.
    pub problem: Option<String>,
    /// The reason that an expected snapshot is missing from S3.
    pub not_in_s3: Option<String>,
    /// A sentence that says why the S3 contents are unknown, or why expired ones stay there.
    pub s3_error: Option<String>,
}

const RETENTION_FAILURE: &str = "expired snapshots stay in S3";

impl ServerSnapshotStatus {
    /// Records the result of listing the snapshots in S3.
    pub fn set_listing_failure(&mut self, reason: Option<&str>) {
        self.s3_error = reason.map(|it| format!("the snapshots in S3 cannot be listed: {it}"));
    }

    /// Records the result of deleting expired snapshots in S3.
    pub fn set_retention_failure(&mut self, reason: Option<&str>) {
        let advice = "if the bucket forbids deletion on purpose, set `snapshot.s3.retention: 0`";
        self.s3_error = reason.map(|it| format!("{RETENTION_FAILURE}: {it}; {advice}"));
    }

    /// Returns the warnings for the user, one line each.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.overdue {
            let last = self.last.as_deref().unwrap_or("none");
            warnings.push(format!("{}: a snapshot is overdue (last good one: {last})", self.node));
        }
        if let Some(reason) = &self.not_in_s3 {
            let last = self.uploaded_unix_s.map_or("none", |_| "an older one");
            warnings.push(format!(
                "{}: its newest snapshot is on its own disk only, S3 has {last}: {reason}",
                self.node
            ));
        }
        if let Some(problem) = self.problem.as_ref().filter(|_| self.problem != self.not_in_s3) {
            warnings.push(format!("{}: the last snapshot failed: {problem}", self.node));
        }
        warnings.extend(self.s3_error.as_ref().map(|it| format!("{}: {it}", self.node)));
        warnings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_upload_is_reported_once() {
        let reason = Some("S3 refuses".to_owned());
        let status = ServerSnapshotStatus {
            node: "s1".to_owned(),
            problem: reason.clone(),
            not_in_s3: reason,
            ..ServerSnapshotStatus::default()
        };
        assert_eq!(
            status.warnings(),
            ["s1: its newest snapshot is on its own disk only, S3 has none: S3 refuses"]
        );
    }
}
