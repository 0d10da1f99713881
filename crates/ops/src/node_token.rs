//! Reads the join token from a K3s server.

use std::path::Path;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_protocol::Facts;
use k3sup_rs_protocol::layout::{Distribution, Layout, Role};
use k3sup_rs_ssh::Session;

use crate::client::HostClient;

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
    let tokens = HostClient::borrowing(session).read_files(files.into()).await?;
    if let Some(token) = tokens.into_iter().flatten().next() {
        return Ok(Secret::new(String::from_utf8_lossy(&token).trim()));
    }
    Err(Failure::new(ExitCode::HostFailed, format!("no token found in {server}"))
        .hint("install a server with `k3sup-rs install`"))
}
