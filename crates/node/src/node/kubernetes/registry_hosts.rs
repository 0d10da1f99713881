//! Writes the directory in which containerd looks up the mirrors and certificates of a registry.

use std::path::{Path, PathBuf};
use std::{fs, io};

use k3sup_rs_core::secret::Secret;
use k3sup_rs_core::yaml;

use crate::node::config::Registries;

/// containerd's usual directory, which belongs to the user.
const USER_DIR: &str = "/etc/containerd/certs.d";

/// Translates the `registries.yaml` at `source`, if any, into `directory`. Returns containerd's
/// `config_path`, and the tables with its credentials.
pub(super) fn prepare(
    source: Option<&Path>,
    directory: PathBuf,
) -> Result<(PathBuf, Secret), String> {
    let Some(source) = source else { return Ok((USER_DIR.into(), Secret::new(String::new()))) };
    let name = source.to_string_lossy();
    let text = match fs::read_to_string(source) {
        // As on K3s, the node starts without the file. Its pods may need no new image.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            tracing::warn!("{name} does not exist, so no mirrors or credentials are used");
            String::new()
        }
        read => read.map_err(|error| format!("cannot read {name}: {error}"))?,
    };
    let registries = Registries::parse(&name, &text).map_err(|errors| yaml::report(&errors))?;
    write(&registries, &directory, Path::new(USER_DIR))
        .map_err(|error| format!("cannot write {}: {error}", directory.display()))?;
    Ok((directory, registries.credential_tables()))
}

/// containerd 2.1 reads only one directory, so the user's other registries are linked into it.
fn write(registries: &Registries, directory: &Path, user_dir: &Path) -> io::Result<()> {
    if directory.exists() {
        k3sup_rs_core::fs::remove_dir_all(directory)?;
    }
    fs::create_dir(directory)?;
    for (name, text) in registries.hosts_files() {
        fs::create_dir(directory.join(name))?;
        fs::write(directory.join(name).join("hosts.toml"), text)?;
    }
    for entry in fs::read_dir(user_dir).into_iter().flatten().flatten() {
        let link = directory.join(entry.file_name());
        if link.exists() {
            tracing::warn!("registries.yaml takes precedence over {}", entry.path().display());
        } else {
            std::os::unix::fs::symlink(entry.path(), link)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removed_mirror_disappears_and_the_users_files_stay_in_effect() {
        let root = tempfile::tempdir().unwrap();
        let (directory, user_dir) = (root.path().join("node"), root.path().join("user"));
        fs::create_dir_all(user_dir.join("own.test")).unwrap();
        fs::write(user_dir.join("own.test/hosts.toml"), "own").unwrap();
        for name in ["old.test", "own.test", "new.test"] {
            let registries =
                Registries::parse("r", &format!("mirrors: {{{name}: {{endpoint: m}}}}"));
            write(&registries.unwrap(), &directory, &user_dir).unwrap();
        }
        assert!(!directory.join("old.test").exists() && directory.join("new.test").exists());
        assert_eq!(fs::read_to_string(directory.join("own.test/hosts.toml")).unwrap(), "own");
    }
}
