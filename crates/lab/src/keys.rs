//! Manages the lab's SSH keys: a key for each host, the user's client key and `known_hosts`.

use std::fs;
use std::net::IpAddr;
use std::path::Path;

use k3sup_rs_core::fs::write_atomic;
use russh::keys::ssh_key::LineEnding;
use russh::keys::{Algorithm, PrivateKey};

use super::paths::{HostPaths, create_private_dir};
use super::{LabError, SSH_PORT};

/// Reads a key, generating it first if it does not exist.
pub(super) fn read_or_generate(path: &Path) -> Result<PrivateKey, LabError> {
    let key_error = |error: &dyn std::fmt::Display| LabError::Key {
        path: path.to_owned(),
        reason: error.to_string(),
    };
    if path.exists() {
        let text = fs::read_to_string(path).map_err(LabError::io(path))?;
        return PrivateKey::from_openssh(&text).map_err(|error| key_error(&error));
    }
    if let Some(dir) = path.parent() {
        create_private_dir(dir)?;
    }
    let key =
        PrivateKey::random(&mut rand::rng(), Algorithm::Ed25519).map_err(|e| key_error(&e))?;
    let text = key.to_openssh(LineEnding::LF).map_err(|error| key_error(&error))?;
    write_atomic(path, text.as_bytes()).map_err(LabError::io(path))?;
    Ok(key)
}

/// Records `key` in the lab's `known_hosts` as the only key for the host's address.
pub(super) fn add_known_host(
    paths: &HostPaths,
    address: IpAddr,
    key: &PrivateKey,
) -> Result<(), LabError> {
    let file = paths.known_hosts();
    let name = format!("[{address}]:{SSH_PORT} ");
    let public = key
        .public_key()
        .to_openssh()
        .map_err(|error| LabError::Key { path: paths.host_key(), reason: error.to_string() })?;
    let line = format!("{name}{public}");
    let old = fs::read_to_string(&file).unwrap_or_default();
    if old.lines().any(|existing_line| existing_line == line) {
        return Ok(());
    }
    let mut lines: Vec<&str> =
        old.lines().filter(|existing_line| !existing_line.starts_with(&name)).collect();
    lines.push(&line);
    let text = lines.join("\n") + "\n";
    write_atomic(&file, text.as_bytes()).map_err(LabError::io(&file))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_known_by_its_newest_key_only() {
        let dir = tempfile::tempdir().unwrap();
        let paths = HostPaths::from_root(&dir.path().join("lab/server1"));
        let address: IpAddr = "127.77.0.11".parse().unwrap();
        let first = read_or_generate(&paths.host_key()).unwrap();
        add_known_host(&paths, address, &first).unwrap();
        add_known_host(&paths, "127.77.0.12".parse().unwrap(), &first).unwrap();
        fs::remove_file(paths.host_key()).unwrap();
        let second = read_or_generate(&paths.host_key()).unwrap();
        add_known_host(&paths, address, &second).unwrap();
        let text = fs::read_to_string(paths.known_hosts()).unwrap();
        assert_eq!(text.lines().count(), 2);
        assert!(text.contains(&second.public_key().to_openssh().unwrap()));
        assert_eq!(read_or_generate(&paths.host_key()).unwrap(), second);
    }
}
