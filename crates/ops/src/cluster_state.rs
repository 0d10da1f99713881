//! Per-cluster state on the control node: copies of the token and the client bundle, stored with
//! mode 0600 under `$XDG_CONFIG_HOME/k3sup-rs/clusters/NAME`.

use std::path::{Path, PathBuf};

use etcetera::BaseStrategy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::pki::files;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_inventory::Inventory;

use crate::failures::no_home;
use crate::token::{self, TokenStore};

/// Returns the state directory of the cluster `name`.
pub fn directory(name: &str) -> Result<PathBuf, Failure> {
    let base = etcetera::choose_base_strategy().map_err(no_home)?;
    Ok(base.config_dir().join("k3sup-rs/clusters").join(name))
}

/// Returns the file that stores the cluster's token when the inventory has none.
pub fn token_file(name: &str) -> Result<PathBuf, Failure> {
    Ok(directory(name)?.join("token"))
}

/// Returns the inventory's token, else the stored one, or `None` if there is neither. Either may be
/// outdated: [`token::current`] asks the servers.
pub(crate) fn known_token(inventory: &Inventory) -> Result<Option<Secret>, Failure> {
    if inventory.token.is_some() {
        return Ok(inventory.token.clone());
    }
    let store = TokenStore::of(&inventory.cluster_name)?;
    if store.pending()?.is_some() {
        return Err(token::unfinished_rotation().into());
    }
    Ok(store.current()?.map(|token| token.text()))
}

/// Like `known_token`, but generates and stores a token if there is none. The caller must know
/// that the cluster does not exist yet.
pub fn token(inventory: &Inventory) -> Result<Secret, Failure> {
    if let Some(token) = known_token(inventory)? {
        return Ok(token);
    }
    let token = token::generate()?;
    TokenStore::of(&inventory.cluster_name)?.set_current(&token)?;
    Ok(token.password)
}

/// Removes the CA hash from the stored token, before the cluster gets a new CA.
pub(crate) fn strip_ca_hash(name: &str) -> Result<(), Failure> {
    let path = token_file(name)?;
    let stored = files::read_private(&path).map_err(|error| io_failure(&path, &error))?;
    let Some(token) = stored.and_then(|text| k3sup_rs_core::pki::Token::parse(&text).ok()) else {
        return Ok(());
    };
    files::write_private(&path, token.password.expose().as_bytes())
        .map_err(|error| io_failure(&path, &error))
}

/// Creates the cluster's state directory with mode 0700.
pub(crate) fn private_directory(name: &str) -> Result<PathBuf, Failure> {
    let dir = directory(name)?;
    files::create_private_directory(&dir).map_err(|error| io_failure(&dir, &error))?;
    Ok(dir)
}

/// Converts an I/O error on `path` into a failure.
pub fn io_failure(path: &Path, error: &std::io::Error) -> Failure {
    let failure = Failure::new(ExitCode::Error, format!("{}: {error}", path.display()));
    if error.kind() == std::io::ErrorKind::NotFound {
        return failure;
    }
    let failure = failure.hint("make this path readable and writable by your user only");
    if etcetera::home_dir().is_ok_and(|home| path.starts_with(home)) {
        return failure.hint("or set HOME to a directory that this user can write to");
    }
    failure
}
