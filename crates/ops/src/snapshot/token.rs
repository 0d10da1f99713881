//! Finds the token that opens a snapshot: the one that its cluster had when it was taken.

use k3sup_rs_cluster::k3s::token::short_hash;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::pki::Token;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_node::node::secrets;
use k3sup_rs_protocol::snapshots::SnapshotView;

use crate::context::Context;
use crate::server::ServerSession;
use crate::token::{self, LocalTokens};

/// The problem of a bundle whose token is wrong.
pub(super) const WRONG_BUNDLED_TOKEN: &str = "the bundle's token does not open its snapshot: keep \
    the token that the cluster had at that time, and fetch a new bundle";

/// Returns whether `password` opens the verified snapshot `view`. Any opens one that needs none.
pub(crate) fn opens(view: &SnapshotView, password: &Secret) -> bool {
    if let Some(hash) = &view.token_hash {
        return secrets::matches(hash, password);
    }
    // K3s accepts any token for bootstrap data that was encrypted with the empty one
    // (`pkg/cluster/storage.go`).
    let has_key = |password: &Secret| view.bootstrap_keys.contains(&short_hash(password));
    view.bootstrap_keys.is_empty() || has_key(password) || has_key(&Secret::default())
}

/// Like [`opens`], for the token in a bundle's manifest.
pub(super) fn bundle_opens(view: &SnapshotView, bundled: Option<&Secret>) -> bool {
    let token = bundled.and_then(|text| Token::parse(text.expose()).ok());
    opens(view, &token.map_or_default(|token| token.password))
}

/// Returns the cluster's token, and then all others on the servers and on the control node.
pub(super) async fn candidates(
    context: &Context,
    inventory: &Inventory,
) -> Result<Vec<Token>, Failure> {
    let survey = token::refresh(context, inventory).await?;
    let local = LocalTokens::new(inventory, true)?.all()?;
    let connector = context.connector(inventory)?;
    let archives = inventory.servers().map(async |host| {
        let mut server = ServerSession::open(inventory, &connector, host).await?;
        token::archived(&mut server.client, &server.location.layout.data_dir).await
    });
    let archives = futures::future::join_all(archives).await.into_iter();
    let archived =
        archives.filter_map(|tokens| context.or_warn(tokens, token::UNKNOWN_ARCHIVE)).flatten();
    Ok(survey
        .token()
        .cloned()
        .into_iter()
        .chain(survey.on_servers)
        .chain(local)
        .chain(archived)
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_opens_with_its_own_token_only() {
        let (right, wrong) = (Secret::new("right"), Secret::new("wrong"));
        let plain = SnapshotView::default();
        let built_in = SnapshotView { token_hash: secrets::hash(&right).ok(), ..plain.clone() };
        let k3s = SnapshotView { bootstrap_keys: vec![short_hash(&right)], ..plain.clone() };
        for view in [built_in, k3s] {
            assert!(bundle_opens(&view, Some(&right)));
            assert!(!bundle_opens(&view, Some(&wrong)) && !bundle_opens(&view, None));
        }
        assert!(bundle_opens(&plain, None));
    }
}
