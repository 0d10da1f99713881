//! The one way to save a snapshot on a server, for every command that needs one.

use crate::cluster::snapshots::SnapshotName;
use crate::protocol::{Change, CommandSpec, Done};
use crate::run::address::Place;

/// How long the built-in node may take.
const TIMEOUT_MS: u64 = 900_000;

/// A snapshot that a server has saved.
pub(in crate::cli) struct NewSnapshot {
    /// The name of its file.
    pub(in crate::cli) name: String,
    /// Its path, if the server reported one.
    pub(in crate::cli) path: Option<String>,
    /// What went wrong although the file was saved.
    pub(in crate::cli) warning: Option<String>,
}

impl NewSnapshot {
    /// Returns the change that saves a snapshot whose name begins with `base`. It deletes no other
    /// snapshot, and saves locally even if S3 is unreachable.
    pub(in crate::cli) fn request(place: &Place, base: &str) -> Change {
        if let Some(node) = &place.k3s {
            return Change::SaveK3sSnapshot { node: node.clone(), base: base.to_owned() };
        }
        let (layout, server) = (&place.layout, format!("https://{}", place.supervisor));
        let command = [&layout.binary, "etcd-snapshot", "save", "--name", base];
        let target = ["--data-dir", &layout.data_dir, "--etcd-server", &server];
        let argv = command.into_iter().chain(target).map(str::to_owned).collect();
        Change::Run(CommandSpec { argv, timeout_ms: TIMEOUT_MS, ..CommandSpec::default() })
    }

    /// Reads the answer to [`Self::request`].
    pub(in crate::cli) fn from_answer(answer: Option<Done>) -> Result<Self, String> {
        match answer {
            Some(Done::Snapshot(saved)) => {
                let name = saved.path.rsplit('/').next().unwrap_or_default().to_owned();
                let warning = saved.s3_error.map(|why| format!("{name} is not in S3: {why}"));
                Ok(Self { name, path: Some(saved.path), warning })
            }
            Some(Done::Output(output)) => {
                let stdout = String::from_utf8_lossy(&output.stdout);
                let stderr = String::from_utf8_lossy(&output.stderr);
                let name = stdout.lines().chain(stderr.lines()).find_map(saved_name);
                let name = name.ok_or_else(|| format!("nothing was saved: {}", stderr.trim()))?;
                let warning = (output.status != 0).then(|| stderr.trim().replace("error: ", ""));
                Ok(Self { name: name.to_owned(), path: None, warning })
            }
            _ => Err("unexpected reply to the request for a snapshot".to_owned()),
        }
    }
}

/// Returns the name in `Snapshot NAME saved.`.
fn saved_name(line: &str) -> Option<&str> {
    let (name, _) = line.split_once("Snapshot ")?.1.split_once(" saved.")?;
    SnapshotName::parse(name).map(|_| name)
}
