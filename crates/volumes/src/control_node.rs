//! Reads a node's repository from the control node, with nothing but what the inventory gives the node.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use k3sup_rs_core::fs::{create_private_dir, parent, remove_dir_all, write_atomic};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_protocol::SecretText;

use crate::config::local_path;
use crate::restic::{Restic, TRANSFER_TIMEOUT};
use crate::{Backup, Config, Result, at, repository};

/// An entry of the inventory's `files`.
#[non_exhaustive]
pub struct HostFile {
    path: String,
    content: Secret,
}

impl HostFile {
    /// Describes the file at `path` on a node.
    pub fn new(path: String, content: Secret) -> Self {
        Self { path, content }
    }

    /// Returns whether restic may read the file at `path` with `config`.
    pub fn is_used(config: &Config, path: &str) -> bool {
        let homes: &[&str] = match config.location().split(':').next() {
            Some("sftp") => &["/root/.ssh/", "/etc/ssh/ssh_known_hosts"],
            Some("s3") => &["/root/.aws/"],
            Some("rclone") => &["/root/.config/rclone/"],
            _ => &[],
        };
        let is_named = config.environment.values().any(|it| it.0.expose() == path);
        !path.contains("/../") && (is_named || homes.iter().any(|it| path.starts_with(it)))
    }
}

/// Read-only access to one repository. It takes no lock, and keeps no cache.
pub struct RepositoryReader {
    config: Config,
}

impl RepositoryReader {
    /// Adapts a node's `config` to this machine. The node's `files` are written below the private
    /// directory `root`, which the caller deletes.
    pub fn new(mut config: Config, restic: &Path, root: &Path, files: &[HostFile]) -> Result<Self> {
        let local = |path: &str| format!("{}{path}", root.display());
        for HostFile { path, content } in files {
            let copy = PathBuf::from(local(path));
            create_private_dir(parent(&copy))
                .and_then(|()| write_atomic(&copy, content.expose().as_bytes()))
                .map_err(at(&copy))?;
            for value in config.environment.values_mut().filter(|it| it.0.expose() == path) {
                *value = SecretText(Secret::new(local(path)));
            }
        }
        for (name, value) in
            [("HOME", local("/root")), ("PATH", std::env::var("PATH").unwrap_or_default())]
        {
            config.environment.insert(name.to_owned(), SecretText(Secret::new(value)));
        }
        config.arguments = vec!["--no-cache".to_owned()];
        if config.location().starts_with("sftp:") {
            let option = format!("sftp.args={}", ssh_arguments(files, local));
            config.arguments.extend(["-o".to_owned(), option]);
        }
        // The copy for the nodes need not be executable here.
        let program = root.join("restic");
        std::fs::copy(restic, &program)
            .and_then(|_| {
                std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o700))
            })
            .map_err(at(restic))?;
        (config.restic, config.directory) = (program.display().to_string(), root.to_owned());
        Ok(Self { config })
    }

    /// Returns the backups, oldest first, or `None` if there is no repository.
    pub async fn list(&self) -> Result<Option<Vec<Backup>>> {
        if let Some(path) = local_path(self.config.location()).filter(|it| !parent(it).is_dir()) {
            return Err(format!(
                "{} is not on this machine; mount its storage here too",
                parent(path).display()
            ));
        }
        repository::list(&Restic { config: &self.config, lock: None }).await
    }

    /// Restores `backup` into the new directory `target`, verifies its files, and deletes them again.
    pub async fn rehearse(&self, backup: &Backup, target: &Path) -> Result<()> {
        let (tree, path) = (format!("{}:{}", backup.id, backup.path), target.to_string_lossy());
        // Only root may set some attributes.
        let arguments = [
            "restore",
            "--no-lock",
            "--sparse",
            "--verify",
            "--exclude-xattr=*",
            "--target",
            &path,
            &tree,
        ];
        let result =
            Restic { config: &self.config, lock: None }.call(&arguments, TRANSFER_TIMEOUT).await;
        Self::discard(target).map_err(at(target))?;
        result.map(drop)
    }

    /// Returns the space that the file system of `path` has for restored files.
    pub fn free_bytes(path: &Path) -> std::io::Result<u64> {
        Ok(rustix::fs::statvfs(path).map(|it| it.f_bavail.saturating_mul(it.f_frsize))?)
    }

    /// Deletes restored files, also from directories that are read-only.
    pub fn discard(path: &Path) -> std::io::Result<()> {
        let mut pending = vec![path.to_owned()];
        while let Some(path) = pending.pop() {
            if path.symlink_metadata().is_ok_and(|it| it.is_dir()) {
                std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o700))?;
                pending.extend(std::fs::read_dir(&path)?.flatten().map(|it| it.path()));
            }
        }
        remove_dir_all(path)
    }
}

/// Returns the options that keep ssh from using the operator's own keys and known hosts.
fn ssh_arguments(files: &[HostFile], local: impl Fn(&str) -> String) -> String {
    let config = files.iter().find(|it| it.path == "/root/.ssh/config");
    let keys = files.iter().filter(|it| it.content.expose().contains("PRIVATE KEY"));
    format!(
        "-F '{}' -oBatchMode=yes -oIdentitiesOnly=yes -oIdentityAgent=none -oUpdateHostKeys=no \
         -o 'UserKnownHostsFile={}' -o 'GlobalKnownHostsFile={}' -oIdentityFile=none {}",
        config.map_or_else(|| "/dev/null".to_owned(), |it| local(&it.path)),
        local("/root/.ssh/known_hosts"),
        local("/etc/ssh/ssh_known_hosts"),
        keys.map(|it| format!("-i '{}'", local(&it.path))).collect::<Vec<_>>().join(" ")
    )
}
