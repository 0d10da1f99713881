//! Determines the token of a restored cluster.
//!
//! A snapshot only works with the token that its cluster had, so a restore across a token rotation
//! starts the cluster with the earlier token, and then rotates it to the current one. No token is
//! ever deleted from the control node.

use k3sup_rs_cluster::fence::{Fence, FenceOperation};
use k3sup_rs_cluster::k3s::token::short_hash;
use k3sup_rs_cluster::restore::RestoreIntent;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::pki::Token;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_protocol::snapshots::SnapshotView;
use k3sup_rs_protocol::{FileContent, SecretText};

use super::job::RestoreJob;
use super::servers::RestoreServers;
use crate::snapshot::token::opens;
use crate::token::{
    LocalTokens, TokenStore, archive_path, archived, generate, parse, rotate, survey,
};
use crate::{Context, cluster_state, failures};

/// Returns the inventory's token, or else the stored one.
fn configured_token(inventory: &Inventory) -> Result<Option<Token>, Failure> {
    let local = LocalTokens::new(inventory, true)?;
    Ok(local.configured()?.or(local.store.current()?))
}

/// Returns the tokens on the control node and on the servers. `stamp` is the timestamp of the
/// restore whose backup of the credentials is searched too, and is empty for a restore that has not
/// started.
async fn candidates(
    job: &RestoreJob<'_>,
    servers: &mut RestoreServers<'_>,
    stamp: &str,
) -> Result<Vec<Token>, Failure> {
    let mut tokens = LocalTokens::new(&job.inventory, true)?.all()?;
    let backup_token_path =
        job.distribution.credentials_backup(stamp).map(|backup| format!("{backup}/token"));
    for server in &mut servers.connected {
        for relative_path in std::iter::once("server/token").chain(backup_token_path.as_deref()) {
            tokens.extend(server.read_token(server.data_path(relative_path)).await?);
        }
        let kept = archived(&mut server.client, &server.location.layout.data_dir).await;
        tokens
            .extend(job.context.or_warn(kept, crate::token::UNKNOWN_ARCHIVE).into_iter().flatten());
    }
    Ok(tokens)
}

/// Finds the token of a snapshot. `bundled` is the one that came with it. For a snapshot that works
/// with any, such as one of a stand-alone etcd, the cluster keeps its `current` one or gets a new one.
pub(super) async fn for_snapshot(
    job: &RestoreJob<'_>,
    servers: &mut RestoreServers<'_>,
    view: &SnapshotView,
    bundled: Option<&Secret>,
    current: Option<Token>,
) -> Result<Token, Failure> {
    let requires_token =
        view.token_hash.is_some() || !job.distribution.bootstrap_keys(view).is_empty();
    let is_usable = |token: &Token| !requires_token || opens(view, &token.password);
    // A token in the inventory is never passed over for one that the user did not name.
    let configured = job.inventory.token.as_ref().map(parse).transpose()?;
    let mut tokens = Vec::from_iter(configured.or(current));
    tokens.extend(bundled.map(parse).transpose()?);
    if requires_token && job.inventory.token.is_none() {
        tokens.extend(candidates(job, servers, "").await?);
    }
    let message = match tokens.iter().find(|token| is_usable(token)) {
        Some(token) => return Ok(token.clone()),
        None if !requires_token => return generate(),
        None if tokens.is_empty() => {
            "the token of the snapshot's cluster is required, but no token was found"
        }
        None => "the token is not the one that the cluster had when the snapshot was taken",
    };
    let file = cluster_state::token_file(&job.inventory.cluster_name)?;
    let file = file.display();
    Err(Failure::new(ExitCode::BadInput, message)
        .hint(if job.inventory.token.is_some() {
            format!("only the inventory's `token` was tried; an earlier one may be in {file} or beside it")
        } else {
            format!("a token that `up` has generated is in {file}; put your copy of that file there")
        })
        .hint(
            "a snapshot from before a token rotation needs the token of that time: pass it as \
             `-e token=…` or `-e @FILE`",
        )
        .hint("nothing was stopped or changed"))
}

/// Returns the token that the servers have now, or else the inventory's.
pub(super) async fn current(
    job: &RestoreJob<'_>,
    servers: &mut RestoreServers<'_>,
    first: &str,
) -> Result<Option<Token>, Failure> {
    let local = LocalTokens::new(&job.inventory, true)?;
    let mut on_servers = Vec::new();
    for server in &mut servers.connected {
        let mut token = server.read_token(server.data_path("server/token")).await?;
        if token.is_none() {
            token = server.read_token(server.location.layout.token_file.clone()).await?;
        }
        if let Some(token) = token {
            on_servers.insert(if server.name == first { 0 } else { on_servers.len() }, token);
        }
    }
    let Some(token) = on_servers.first() else { return local.configured() };
    if on_servers.iter().chain(&local.all()?).all(|other| other.password == token.password) {
        return Ok(Some(token.clone()));
    }
    let inventory = job.leave_out.iter().fold(job.inventory.clone(), |it, name| it.without(name));
    let survey = survey(job.context, &inventory).await?;
    let configured = local.configured()?.filter(|it| survey.is_on_a_server(&it.password));
    Ok(Some(survey.token().or(configured.as_ref()).unwrap_or(token).clone()))
}

/// Returns the error for data whose token is neither on its servers nor in the inventory.
pub(super) fn missing() -> Failure {
    Failure::new(ExitCode::BadInput, "cannot find the cluster's token: no server has server/token")
        .hint("pass the token as -e @FILE with `token: …` in it")
}

/// Finds the token that the cluster has after `intent`, which `fence` (the restore's marker file on
/// the servers) recorded when the restore started.
pub(super) async fn for_fence(
    job: &RestoreJob<'_>,
    servers: &mut RestoreServers<'_>,
    intent: &RestoreIntent,
    fence: &Fence,
) -> Result<Option<Token>, Failure> {
    let hash = if intent.operation == FenceOperation::Rollback {
        &fence.past_token_hash
    } else {
        &fence.token_hash
    };
    let Some(hash) = hash else {
        let current = current(job, servers, &intent.first).await?;
        return Ok(current.or(configured_token(&job.inventory)?));
    };
    let tokens = candidates(job, servers, fence.stamp()).await?;
    let matching_token = tokens.into_iter().find(|token| short_hash(&token.password) == *hash);
    matching_token.map(Some).ok_or_else(|| {
        let message = format!(
            "cannot find the token that operation {} needs (the token's SHA-256 starts \
                 with {hash})",
            intent.id
        );
        Failure::new(ExitCode::BadInput, message).hint(
            "run this on the machine that started the restore, or pass the token as `-e \
                 @FILE`",
        )
    })
}

/// Returns the current token, if the restore of `fence` needs another one that the user has not named.
pub(super) async fn displaced(
    job: &RestoreJob<'_>,
    servers: &mut RestoreServers<'_>,
    intent: &RestoreIntent,
    fence: &Fence,
) -> Result<Option<Token>, Failure> {
    if intent.operation != FenceOperation::Restore || job.inventory.token.is_some() {
        return Ok(None);
    }
    let current = match &fence.past_token_hash {
        Some(hash) if fence.token_hash.as_ref() == Some(hash) => None,
        Some(hash) => {
            let tokens = candidates(job, servers, "").await?;
            tokens.into_iter().find(|token| short_hash(&token.password) == *hash)
        }
        // The hosts are empty.
        None => configured_token(&job.inventory)?,
    };
    Ok(current.filter(|token| fence.token_hash != Some(short_hash(&token.password))))
}

/// Rotates the token of a restored cluster to the one that it had before.
pub(super) async fn reinstate(
    context: &Context,
    token: &Token,
    leave_out: &[String],
) -> Result<(), Failure> {
    let mut context = context.with_options(|options| options.assume_yes = true);
    context.left_out = leave_out.to_vec();
    let rotation = rotate(&context, Some(token.password.clone())).await;
    rotation.map(drop).map_err(|failure| {
        let summary = "the data is restored, but the snapshot's earlier token is still valid";
        failures::prefixed(summary, failure).hint("then run `k3sup-rs token rotate`")
    })
}

/// Stores `token` on the control node and on the servers, so that any control node can resume the
/// restore or roll it back.
pub(super) async fn archive(
    job: &RestoreJob<'_>,
    servers: &mut RestoreServers<'_>,
    token: &Token,
) -> Result<(), Failure> {
    TokenStore::of(&job.inventory.cluster_name)?.keep(token)?;
    let path = archive_path(&short_hash(&token.password));
    for server in servers.connected.iter_mut().filter(|server| !job.is_left_out(&server.name)) {
        server.write_file(&path, FileContent::Secret(SecretText(token.text()))).await?;
    }
    Ok(())
}

/// Makes `token` the one that later commands use. It is stored without a CA hash, since the CA may have changed.
/// Returns a warning if the inventory names a token that no longer works.
pub(super) fn make_current(
    inventory: &Inventory,
    token: &Token,
    ca_hash: Option<&str>,
) -> Result<Option<String>, Failure> {
    let is_usable = |other: &Token| {
        let is_other_ca = other
            .ca_hash
            .as_deref()
            .zip(ca_hash)
            .is_some_and(|(configured, actual)| configured != actual);
        other.password == token.password && !is_other_ca
    };
    let cluster = &inventory.cluster_name;
    let path = cluster_state::token_file(cluster)?;
    let store = TokenStore::of(cluster)?;
    let configured = inventory.token.as_ref().map(parse).transpose()?;
    if !store.current()?.as_ref().or(configured.as_ref()).is_some_and(is_usable) {
        store.set_current(token)?;
    }
    store.clear_pending()?;
    Ok(configured.filter(|configured| !is_usable(configured)).map(|_| {
        format!(
            "`token` in the inventory is no longer the cluster's token: replace it with \
                 the one in {}",
            path.display()
        )
    }))
}
