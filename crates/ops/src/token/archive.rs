//! The tokens that restores have kept on the servers. They open the snapshots from before and
//! after each restore.

use k3sup_rs_core::pki::Token;

use crate::client::HostClient;

const PREFIX: &str = "restore-token-";

/// Returns the file, below a server's data directory, that keeps the token with the short `hash`.
pub(crate) fn archive_path(hash: &str) -> String {
    format!("server/{PREFIX}{hash}")
}

/// Returns those of a server's archived tokens that can be read.
pub(crate) async fn archived(client: &mut HostClient<'_>, data_dir: &str) -> Vec<Token> {
    let directory = format!("{data_dir}/server");
    let names = client.list_dir(directory.clone()).await.unwrap_or_default();
    let mut tokens = Vec::new();
    for name in names.iter().filter(|name| name.starts_with(PREFIX)) {
        if let Ok(text) = client.read_text(format!("{directory}/{name}")).await {
            tokens.extend(Token::parse(&text));
        }
    }
    tokens
}
