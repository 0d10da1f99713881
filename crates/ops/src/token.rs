//! Shows and rotates the token with which nodes join a cluster. The playbook runs with
//! `Purpose::Tend`, which marks a change to a running cluster.

use std::path::{Path, PathBuf};

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::pki::{Token, files, token};
use k3sup_rs_core::secret::Secret;

use crate::playbook_run::{PlaybookRun, Purpose};
use crate::{Context, cluster_state, distribution};

/// The playbook that gives all nodes the new token.
pub(crate) const PLAYBOOK: &str = "token-rotate.yml";

/// The result of a token rotation.
#[derive(Debug, Default)]
pub struct TokenRotation {
    /// The file that keeps the previous token, unless the inventory holds the token.
    pub old_token_file: Option<PathBuf>,
}

/// Replaces the cluster's token with `new_token`, the inventory's token, or a generated one.
pub async fn rotate(
    context: &Context,
    new_token: Option<Secret>,
) -> Result<TokenRotation, Failure> {
    context.refuse_selection("a node that keeps the old token could not start again")?;
    let inventory = context.inventory()?;
    if inventory.token.is_some() && new_token.is_some() {
        let message = "the token is set in the inventory, so the new token must be set there too";
        return Err(Failure::new(ExitCode::BadInput, message)
            .hint("change `token` in the inventory and omit --new-token-file"));
    }
    let distribution = distribution::select(inventory.distribution);
    distribution.check_token_rotation(context, &inventory, new_token.as_ref()).await?;
    let playbook = PlaybookRun::new(PLAYBOOK, Purpose::Tend);
    if context.options.check {
        playbook.on(inventory).run_to_success(context).await?;
        return Ok(TokenRotation::default());
    }
    let cluster = &inventory.cluster_name;
    let restarts = distribution.descriptor().token_rotation_restarts;
    let restart = if restarts { ", and all nodes are restarted" } else { "" };
    context.confirm(&format!(
        "Replace the token of cluster {cluster}? The old one stops working{restart}"
    ))?;
    let next_token = match &inventory.token {
        Some(token) => token.clone(),
        None => cluster_state::next_token(cluster, new_token)?,
    };
    playbook.with_token(next_token).run_to_success(context).await?;
    let old_token_file =
        inventory.token.is_none().then(|| cluster_state::commit_next_token(cluster));
    Ok(TokenRotation { old_token_file: old_token_file.transpose()? })
}

/// Reads the password of the token in the file at `path`.
pub fn read_password(path: &Path) -> Result<Secret, Failure> {
    let text =
        std::fs::read_to_string(path).map_err(|error| cluster_state::io_failure(path, &error))?;
    let token = Token::parse(&text).map_err(|error| {
        Failure::new(ExitCode::BadInput, format!("{}: {error}", path.display()))
    })?;
    Ok(token.password)
}

/// Returns the cluster's token, in its full form if the CA is known.
pub fn show(context: &Context) -> Result<Token, Failure> {
    let inventory = context.inventory()?;
    let Some(secret) = cluster_state::known_token(&inventory)? else {
        let message = format!("cluster {} has no token yet", inventory.cluster_name);
        return Err(Failure::new(ExitCode::Error, message).hint("`k3sup-rs up` generates one"));
    };
    let token = Token::parse(secret.expose())
        .map_err(|error| Failure::new(ExitCode::BadInput, error.to_string()))?;
    with_ca_hash(token, &inventory.cluster_name)
}

/// Returns `token` in its full form, prefixed with the CA hash, if the client bundle has the CA.
pub(crate) fn with_ca_hash(token: Token, cluster: &str) -> Result<Token, Failure> {
    let path = cluster_state::directory(cluster)?.join("ca.crt");
    let ca =
        files::read_private(&path).map_err(|error| cluster_state::io_failure(&path, &error))?;
    Ok(match (ca, &token.ca_hash) {
        (Some(ca), None) => {
            let signing_ca = token::split(&ca).first().copied().unwrap_or(&ca).to_owned();
            Token::full(&signing_ca, "server", token.password)
        }
        _ => token,
    })
}
