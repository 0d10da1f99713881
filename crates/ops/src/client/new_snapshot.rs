//! Parses a server's reply to the request to save a snapshot.

use k3sup_rs_cluster::snapshots::SnapshotName;
use k3sup_rs_protocol::ChangeResult;

use super::ErrorCause;

/// A snapshot that a server has saved.
pub(crate) struct NewSnapshot {
    /// The name of its file.
    pub(crate) name: String,
    /// Its path, if the server reported one.
    pub(crate) path: Option<String>,
    /// An error that occurred although the file was saved.
    pub(crate) warning: Option<String>,
}

impl NewSnapshot {
    /// Parses the reply.
    pub(super) fn from_response(response: Option<ChangeResult>) -> Result<Self, ErrorCause> {
        match response {
            Some(ChangeResult::Snapshot(saved)) => {
                let name = saved.path.rsplit('/').next().unwrap_or_default().to_owned();
                let warning = saved.s3_error.map(|reason| format!("{name} is not in S3: {reason}"));
                Ok(Self { name, path: Some(saved.path), warning })
            }
            Some(ChangeResult::Output(output)) => {
                let stdout = String::from_utf8_lossy(&output.stdout);
                let stderr = String::from_utf8_lossy(&output.stderr);
                let name = stdout.lines().chain(stderr.lines()).find_map(parse_saved_name);
                let name = name.ok_or_else(|| ErrorCause::SnapshotNotSaved {
                    stderr: stderr.trim().to_owned(),
                })?;
                let warning = (output.status != 0).then(|| stderr.trim().replace("error: ", ""));
                Ok(Self { name: name.to_owned(), path: None, warning })
            }
            _ => Err(ErrorCause::UnexpectedReply),
        }
    }
}

/// Returns the name in `Snapshot NAME saved.`.
fn parse_saved_name(line: &str) -> Option<&str> {
    let (name, _) = line.split_once("Snapshot ")?.1.split_once(" saved.")?;
    SnapshotName::parse(name).map(|_| name)
}
