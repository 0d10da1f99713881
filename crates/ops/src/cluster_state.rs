//! Per-cluster state on the control node: the token and the client bundle, stored with mode 0600
//! under `$XDG_CONFIG_HOME/k3sup-rs/clusters/NAME`.

use std::path::{Path, PathBuf};

use etcetera::BaseStrategy;
use k3sup_rs_ansible::inventory::Inventory;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::pki::files;
use k3sup_rs_core::pki::token::generate_password;
use k3sup_rs_core::secret::Secret;

/// Returns the state directory of the cluster `name`.
pub fn directory(name: &str) -> Result<PathBuf, Failure> {
    let base = etcetera::choose_base_strategy().map_err(|error| {
        Failure::new(ExitCode::Error, format!("cannot determine the home directory: {error}"))
    })?;
    Ok(base.config_dir().join("k3sup-rs/clusters").join(name))
}

/// Returns the file that stores the cluster's token when the inventory has none.
pub fn token_file(name: &str) -> Result<PathBuf, Failure> {
    Ok(directory(name)?.join("token"))
}

/// Returns the file that stores a new token until all hosts have it.
fn next_token_file(name: &str) -> Result<PathBuf, Failure> {
    Ok(directory(name)?.join("token.next"))
}

/// Returns the token of an unfinished rotation, else the requested one, else a generated one. The
/// token is stored before any host is changed, so that it survives an interrupted run.
pub(crate) fn next_token(name: &str, requested: Option<Secret>) -> Result<Secret, Failure> {
    let path = next_token_file(name)?;
    let stored = files::read_private(&path).map_err(|error| io_failure(&path, &error))?;
    let stored = stored.filter(|text| !text.trim().is_empty()).map(|text| Secret::new(text.trim()));
    match (stored, requested) {
        (Some(stored), Some(requested)) if stored != requested => {
            let message = format!("a rotation to another token is unfinished ({})", path.display());
            Err(Failure::new(ExitCode::Refused, message)
                .hint("finish that rotation first: run the same command without --new-token-file"))
        }
        (Some(stored), _) => Ok(stored),
        (None, requested) => {
            let new = match requested {
                Some(requested) => requested,
                None => generate_password()
                    .map_err(|error| Failure::new(ExitCode::Error, error.to_string()))?,
            };
            private_directory(name)?;
            files::write_private(&path, new.expose().as_bytes())
                .map_err(|error| io_failure(&path, &error))?;
            Ok(new)
        }
    }
}

/// Replaces the stored token with the new one, and returns the path of the old token's backup.
pub(crate) fn commit_next_token(name: &str) -> Result<PathBuf, Failure> {
    let (path, next) = (token_file(name)?, next_token_file(name)?);
    let old = path.with_file_name(format!("token.old-{}", crate::journal::now_unix_s()));
    match std::fs::rename(&path, &old) {
        // An earlier attempt was interrupted after this rename.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
        other => other.map_err(|error| io_failure(&path, &error))?,
    }
    std::fs::rename(&next, &path).map_err(|error| io_failure(&next, &error))?;
    Ok(old)
}

/// Returns the inventory's token, else the stored one, or `None` if there is neither.
pub fn known_token(inventory: &Inventory) -> Result<Option<Secret>, Failure> {
    if inventory.token.is_some() {
        return Ok(inventory.token.clone());
    }
    let next = next_token_file(&inventory.cluster_name)?;
    if next.exists() {
        let message = "a token rotation is unfinished: some hosts may already have the new token";
        return Err(Failure::new(ExitCode::Refused, message)
            .hint("finish it: run `k3sup-rs token rotate` with the same inventory"));
    }
    let path = token_file(&inventory.cluster_name)?;
    let text = files::read_private(&path).map_err(|error| io_failure(&path, &error))?;
    Ok(text.filter(|text| !text.trim().is_empty()).map(|text| Secret::new(text.trim())))
}

/// Like [`known_token`], but generates and stores a token if there is none. That token is never
/// overwritten, because the cluster's backups are unusable without it.
pub fn token(inventory: &Inventory) -> Result<Secret, Failure> {
    if let Some(token) = known_token(inventory)? {
        return Ok(token);
    }
    let path = token_file(&inventory.cluster_name)?;
    let token =
        generate_password().map_err(|error| Failure::new(ExitCode::Error, error.to_string()))?;
    private_directory(&inventory.cluster_name)?;
    files::write_private(&path, token.expose().as_bytes())
        .map_err(|error| io_failure(&path, &error))?;
    Ok(token)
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
pub fn private_directory(name: &str) -> Result<PathBuf, Failure> {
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
    failure.hint("make this path readable and writable by your user only")
}
