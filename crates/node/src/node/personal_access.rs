//! Withdraws the access of `cluster_users` from earlier data, before an API server can honour a credential that has
//! been revoked since. `restore` then gives the other users theirs back.

use std::io;

use k3sup_rs_cluster::fence::FenceOperation;
use k3sup_rs_kube::access::is_binding_key;
use k3sup_rs_store::store::state::State;
use k3sup_rs_store::store::types::{Command, DeleteRange, KeyRange, RangeQuery};

use super::context::ServerContext;
use super::fence;

/// Returns the commands that delete the users' bindings from `state`.
pub(super) fn withdrawals(state: &State) -> io::Result<Vec<Command>> {
    let mut commands = Vec::new();
    for kind in ["clusterrolebindings", "rolebindings"] {
        // `0` follows `/`.
        let (key, end) = (format!("/registry/{kind}/").into(), format!("/registry/{kind}0").into());
        let query = RangeQuery { range: KeyRange { key, end }, ..RangeQuery::default() };
        let found = state.range(&query).map_err(io::Error::other)?;
        let keys = found.kvs.into_iter().map(|pair| pair.key).filter(|key| is_binding_key(key));
        commands.extend(keys.map(|key| {
            let range = KeyRange { key, ..KeyRange::default() };
            Command::DeleteRange(DeleteRange { range, ..DeleteRange::default() })
        }));
    }
    Ok(commands)
}

/// Deletes the bindings if a rollback is starting this server. That brings back the log of each member, so unlike a
/// restore, it cannot edit the data beforehand.
pub(super) async fn withdraw_in_rollback(context: &ServerContext) -> io::Result<()> {
    let fence = fence::read(context.keys.data())?;
    if fence.is_some_and(|fence| fence.operation == FenceOperation::Rollback) {
        context.consensus.read_barrier().await.map_err(io::Error::other)?;
        for command in withdrawals(&context.state)? {
            context.consensus.propose(command).await.map_err(io::Error::other)?;
        }
    }
    Ok(())
}
