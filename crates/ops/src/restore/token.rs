//! Determines the token of a restored cluster.
//!
//! A snapshot only works with the token that its cluster had, so a restore across a token rotation
//! returns the cluster to the earlier token, and its rollback to the later one. No token is ever
//! deleted from the control node.

use std::path::Path;

use k3sup_rs_ansible::inventory::Inventory;
use k3sup_rs_cluster::fence::{Fence, FenceOperation};
use k3sup_rs_cluster::k3s::token::short_hash;
use k3sup_rs_cluster::restore::RestoreIntent;
use k3sup_rs_cluster::snapshots::SnapshotView;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::pki::token::generate_password;
use k3sup_rs_core::pki::{Token, files};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_node::node::secrets;

use super::job::RestoreJob;
use super::servers::RestoreServers;
use crate::cluster_state;

/// The prefix of the files, next to the cluster's token, that hold its other tokens.
const ARCHIVE_PREFIX: &str = "token.old-";

pub(crate) fn parse(text: &Secret) -> Result<Token, Failure> {
    Token::parse(text.expose())
        .map_err(|error| Failure::new(ExitCode::BadInput, format!("invalid token: {error}")))
}

fn configured_token(inventory: &Inventory) -> Result<Option<Token>, Failure> {
    cluster_state::known_token(inventory)?.as_ref().map(parse).transpose()
}

fn read(path: &Path) -> Option<Token> {
    Token::parse(&files::read_private(path).ok()??).ok()
}

/// Returns the configured or stored token, and all other tokens on the control node.
pub(crate) fn on_control_node(inventory: &Inventory) -> Result<Vec<Token>, Failure> {
    let cluster = &inventory.cluster_name;
    let mut tokens = Vec::from_iter(configured_token(inventory)?);
    tokens.extend(read(&cluster_state::token_file(cluster)?));
    let entries =
        std::fs::read_dir(cluster_state::directory(cluster)?).into_iter().flatten().flatten();
    let archived =
        entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(ARCHIVE_PREFIX));
    tokens.extend(archived.filter_map(|entry| read(&entry.path())));
    Ok(tokens)
}

/// Returns the tokens on the control node and on the servers. `stamp` is the timestamp of the
/// restore whose backup of the credentials is searched too, and is empty for a restore that has not
/// started.
async fn candidates(
    job: &RestoreJob<'_>,
    servers: &mut RestoreServers<'_>,
    stamp: &str,
) -> Result<Vec<Token>, Failure> {
    let mut tokens = on_control_node(&job.inventory)?;
    let backup_token_path =
        job.distribution.credentials_backup(stamp).map(|backup| format!("{backup}/token"));
    for server in &mut servers.connected {
        for relative_path in std::iter::once("server/token").chain(backup_token_path.as_deref()) {
            tokens.extend(server.read_token(server.data_path(relative_path)).await?);
        }
    }
    Ok(tokens)
}

/// Returns whether `token` belongs to the snapshot's cluster, or `None` if the snapshot does not
/// record that.
fn matches_snapshot(job: &RestoreJob<'_>, view: &SnapshotView, token: &Token) -> Option<bool> {
    if let Some(hash) = &view.token_hash {
        return Some(secrets::matches(hash, &token.password));
    }
    // K3s accepts any token for bootstrap data that was encrypted with the empty one (`pkg/cluster/storage.go`).
    let keys = job.distribution.bootstrap_keys(view);
    let has_bootstrap_key = |password: &Secret| keys.contains(&short_hash(password));
    (!keys.is_empty())
        .then(|| has_bootstrap_key(&token.password) || has_bootstrap_key(&Secret::default()))
}

/// Finds the token of a snapshot. `bundled` is the one that came with it. `None` if any token will do and none is known.
pub(super) async fn for_snapshot(
    job: &RestoreJob<'_>,
    servers: &mut RestoreServers<'_>,
    view: &SnapshotView,
    bundled: Option<&Secret>,
) -> Result<Option<Token>, Failure> {
    let is_usable = |token: &Token| matches_snapshot(job, view, token) != Some(false);
    let mut tokens = Vec::from_iter(configured_token(&job.inventory)?);
    tokens.extend(bundled.map(parse).transpose()?);
    // A token in the inventory is never passed over for one that the user did not name.
    if job.inventory.token.is_none() {
        tokens.extend(candidates(job, servers, "").await?);
    }
    let requires_token =
        view.token_hash.is_some() || !job.distribution.bootstrap_keys(view).is_empty();
    let message = match tokens.iter().find(|token| is_usable(token)) {
        Some(token) => return Ok(Some(token.clone())),
        None if !requires_token => return Ok(None),
        None if tokens.is_empty() => {
            "the token of the snapshot's cluster is required, but no token was found"
        }
        None => "the token is not the one that the cluster had when the snapshot was taken",
    };
    Err(Failure::new(ExitCode::BadInput, message)
        .hint(
            "a snapshot from before a token rotation needs the token of that time: pass it as \
             `-e token=…` or `-e @FILE`",
        )
        .hint("nothing was stopped or changed"))
}

/// Returns the token that the servers have now, or else the configured or stored one.
pub(super) async fn current(
    job: &RestoreJob<'_>,
    servers: &mut RestoreServers<'_>,
    first: &str,
) -> Result<Option<Token>, Failure> {
    let mut server_token = None;
    for server in &mut servers.connected {
        let token = server.read_token(server.data_path("server/token")).await?;
        server_token =
            if server.name == first { token.or(server_token) } else { server_token.or(token) };
    }
    let configured = configured_token(&job.inventory)?;
    Ok(job.distribution.current_token(server_token, configured, job.inventory.token.is_some()))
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
    let Some(hash) = hash else { return configured_token(&job.inventory) };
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

/// Generates a token for a snapshot that works with any, such as one of a stand-alone etcd.
pub(super) fn generate() -> Result<Token, Failure> {
    parse(&generate_password().map_err(|error| Failure::new(ExitCode::Error, error.to_string()))?)
}

/// Stores `token` next to the cluster's token, where a resumed restore or a rollback finds it.
pub(super) fn archive(inventory: &Inventory, token: &Token) -> Result<(), Failure> {
    let cluster = &inventory.cluster_name;
    if read(&cluster_state::token_file(cluster)?)
        .is_some_and(|stored| stored.password == token.password)
    {
        return Ok(());
    }
    let name = format!("{ARCHIVE_PREFIX}{}", short_hash(&token.password));
    write(&cluster_state::private_directory(cluster)?.join(name), &token.password)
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
    let stored = read(&path);
    let configured = inventory.token.as_ref().map(parse).transpose()?;
    if !stored.as_ref().or(configured.as_ref()).is_some_and(is_usable) {
        let directory = cluster_state::private_directory(cluster)?;
        if let Some(stored) = stored.filter(|stored| stored.password != token.password) {
            write(
                &directory.join(format!("{ARCHIVE_PREFIX}{}", short_hash(&stored.password))),
                &stored.password,
            )?;
        }
        write(&path, &token.password)?;
    }
    Ok(configured.filter(|configured| !is_usable(configured)).map(|_| {
        format!(
            "`token` in the inventory is no longer the cluster's token: replace it with \
                 the one in {}",
            path.display()
        )
    }))
}

fn write(path: &Path, password: &Secret) -> Result<(), Failure> {
    files::write_private(path, password.expose().as_bytes())
        .map_err(|error| cluster_state::io_failure(path, &error))
}
