//! The tokens that restores have kept on the servers. They open the snapshots from before and
//! after each restore.

use k3sup_rs_core::pki::Token;

use crate::client::{ClientResult, HostClient};

/// The consequence of a failure of [`archived`].
pub(crate) const UNKNOWN_ARCHIVE: &str = "the tokens of earlier restores are unknown";

const PREFIX: &str = "restore-token-";

/// Returns the file, below a server's data directory, that keeps the token with the short `hash`.
pub(crate) fn archive_path(hash: &str) -> String {
    format!("server/{PREFIX}{hash}")
}

/// Returns a server's archived tokens.
pub(crate) async fn archived(
    client: &mut HostClient<'_>,
    data_dir: &str,
) -> ClientResult<Vec<Token>> {
    let paths = client
        .list_dir(format!("{data_dir}/server"))
        .await?
        .into_iter()
        .filter(|name| name.starts_with(PREFIX));
    let files =
        client.read_files(paths.map(|name| format!("{data_dir}/server/{name}")).collect()).await?;
    Ok(files
        .iter()
        .flatten()
        .flat_map(|text| Token::parse(&String::from_utf8_lossy(text)))
        .collect())
}
