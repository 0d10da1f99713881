//! Reads the join token from a K3s server.

use std::path::Path;

use k3sup_rs_cluster::layout::{Distribution, Layout, Role};
use k3sup_rs_cluster::protocol::{Facts, Read, ReadResult};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_ssh::Session;

/// Longest token file, in bytes.
const FILE_BYTES_MAX: u64 = 4096;

/// Returns the token in `data_dir`, or else in the data directory of the host's K3s.
pub async fn read(
    session: &mut dyn Session,
    facts: &Facts,
    data_dir: Option<&Path>,
) -> Result<Secret, Failure> {
    let data_dir = match data_dir {
        Some(path) => path.display().to_string(),
        None => Layout::on_host(Distribution::K3s, Role::Server, facts).data_dir,
    };
    let server = format!("{}/server", data_dir.trim_end_matches('/'));
    // K3s provides the token under both names.
    let files = ["node-token", "token"].map(|name| format!("{server}/{name}"));
    let reads = files.map(|path| Read::File { path, bytes_max: FILE_BYTES_MAX });
    let host_failure = |reason: String| Failure::new(ExitCode::HostFailed, reason);
    let responses =
        session.read(reads.to_vec()).await.map_err(|error| host_failure(error.to_string()))?;
    for response in responses {
        if let ReadResult::File(Some(token)) =
            response.map_err(|error| host_failure(error.to_string()))?
        {
            return Ok(Secret::new(String::from_utf8_lossy(&token).trim()));
        }
    }
    Err(host_failure(format!("no token found in {server}"))
        .hint("install a server with `k3sup-rs install`"))
}
