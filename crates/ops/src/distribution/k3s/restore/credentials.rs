//! The certificates, keys and token of a K3s server during a restore.
//!
//! K3s keeps them both in the store and in `server/tls` and `server/cred`, and refuses to start
//! when a file differs from the store and is newer (`pkg/cluster/bootstrap.go`,
//! `ReconcileBootstrapData`, since October 2021). After a token, CA or key rotation that is true
//! for an earlier snapshot, so the files are replaced together with the store.
//!
//! `stamp` is the timestamp part of the restore ID, which appears in the names of backups. `is_own`
//! is set for a K3s that k3sup-rs installed.

use bytes::Bytes;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::pki::Token;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_protocol::k3s::installed::{K3sInstallation, without_flags};
use k3sup_rs_protocol::{Change, FileContent};

use crate::client::{make_directory, put_file, put_private_file};
use crate::restore::server::RestoreServer;

/// The entries of the `server` directory that belong to the store's contents.
const ENTRIES: [&str; 5] = ["tls", "cred", "token", "node-token", "agent-token"];

/// The files in `server/cred` with the keys that encrypt Secrets.
const ENCRYPTION_FILES: [&str; 2] = ["encryption-config.json", "encryption-state.json"];

/// Copies the entries that exist into the new directory `$1`, atomically and with their modification times.
/// A link to a directory is copied as a directory, because the reset changes its contents.
const BACKUP_SCRIPT: &str = r#"backup=$1; shift
rm -rf "$backup.part"; mkdir -m 700 "$backup.part"
for entry; do
  if [ -d "$entry" ]; then cp -a "$entry/." "$backup.part/$entry"
  elif [ -e "$entry" ] || [ -L "$entry" ]; then cp -a "$entry" "$backup.part/"; fi
done
sync -f "$backup.part"; mv "$backup.part" "$backup""#;

/// Copies the entries back from the directory `$1`, which is removed last so that this can be repeated.
const RESTORE_BACKUP_SCRIPT: &str = r#"backup=$1; shift
for entry; do
  if [ -e "$backup/$entry" ] || [ -L "$backup/$entry" ]; then cp -a "$backup/$entry" .; fi
done
sync -f .; rm -rf "$backup.part"; mv "$backup" "$backup.part"; rm -rf "$backup.part""#;

/// Returns the directory, below the data directory, with a server's credentials from before the restore `stamp`.
pub(super) fn backup_directory(stamp: &str) -> String {
    format!("server/credentials-old-{stamp}")
}

impl RestoreServer {
    async fn has_backup(&mut self, stamp: &str) -> Result<bool, Failure> {
        Ok(self.client.exists(self.data_path(&backup_directory(stamp))).await?)
    }

    /// Returns the path of the hard link that preserves the binary until the restore `stamp` ends.
    pub(super) fn binary_backup(&self, stamp: &str) -> String {
        format!("{}.old-{stamp}", self.location.layout.binary)
    }

    /// Saves the credentials and the binary for a rollback, unless that was done already. An empty host gets an
    /// empty backup, so that a rollback makes it empty again.
    pub(super) async fn back_up(&mut self, stamp: &str) -> Result<(), Failure> {
        if self.has_backup(stamp).await? {
            return Ok(());
        }
        let target = self.location.layout.binary.clone();
        // This fails only where there is no binary, or where a restore cannot replace it either.
        let _ = self
            .client
            .apply(vec![Change::HardLink { path: self.binary_backup(stamp), target }])
            .await;
        let backup = self.data_path(&backup_directory(stamp));
        self.run_script(BACKUP_SCRIPT, &[&[backup.as_str()], &ENTRIES[..]].concat()).await
    }

    /// Undoes all changes to the credentials and the binary since [`Self::back_up`]. Returns whether there was a
    /// backup.
    pub(super) async fn restore_backup(&mut self, stamp: &str) -> Result<bool, Failure> {
        if !self.has_backup(stamp).await? {
            return Ok(false);
        }
        let (path, target) = (self.location.layout.binary.clone(), self.binary_backup(stamp));
        if self.client.exists(target.clone()).await? {
            self.client.apply(vec![Change::HardLink { path, target }]).await?;
        }
        let backup = self.data_path(&backup_directory(stamp));
        self.remove_credentials().await?;
        self.run_script(RESTORE_BACKUP_SCRIPT, &[&[backup.as_str()], &ENTRIES[..]].concat())
            .await?;
        Ok(true)
    }

    /// Removes the credentials of a server that is going to join: it receives those of the cluster.
    pub(super) async fn remove_credentials(&mut self) -> Result<(), Failure> {
        let remove = |entry| Change::Remove { path: self.data_path(&format!("server/{entry}")) };
        Ok(self.client.apply(ENTRIES.map(remove).to_vec()).await?)
    }

    /// Reads the keys that encrypt Secrets, by file name. There are none if encryption is off.
    pub(super) async fn encryption_files(&mut self) -> Result<Vec<(&'static str, Bytes)>, Failure> {
        let mut files = Vec::new();
        for name in ENCRYPTION_FILES {
            let content =
                self.client.read_file(self.data_path(&format!("server/cred/{name}"))).await?;
            files.extend(content.map(|content| (name, content)));
        }
        Ok(files)
    }

    /// Gives a joining server the first server's encryption keys. A snapshot from before encryption was enabled has
    /// none, and each server would generate its own (`pkg/daemons/control/deps/deps.go`). The files are dated
    /// 1970, so keys in the snapshot take precedence.
    pub(super) async fn write_encryption_files(
        &mut self,
        files: &[(&str, Bytes)],
    ) -> Result<(), Failure> {
        let directory = self.data_path("server/cred");
        let mut changes = Vec::new();
        for (name, content) in files {
            let path = format!("{directory}/{name}");
            changes.extend([
                make_directory(directory.clone(), 0o700),
                put_private_file(path.clone(), FileContent::Bytes(content.clone())),
                Change::SetTimes { path, accessed: None, modified: Some(1) },
            ]);
        }
        Ok(self.client.apply(changes).await?)
    }

    /// Lets K3s start although its agent token differs from the store's. A reset writes the
    /// configured tokens into `cred/passwd` after it has extracted that file (`pkg/etcd/etcd.go`,
    /// `Reset`). playbooks/k3s/passwd-file.yml covers the starts after the first.
    pub(super) async fn backdate_passwords(&mut self) -> Result<(), Failure> {
        let path = self.data_path("server/cred/passwd");
        if self.client.exists(path.clone()).await? {
            self.client
                .apply(vec![Change::SetTimes { path, accessed: None, modified: Some(1) }])
                .await?;
        }
        Ok(())
    }

    /// Returns whether the token or the CA differs, or may differ, from the one before the restore
    /// `stamp`.
    pub(super) async fn has_new_credentials(&mut self, stamp: &str) -> Result<bool, Failure> {
        let previous_token =
            self.read_token(self.data_path(&format!("{}/token", backup_directory(stamp)))).await?;
        Ok(previous_token.is_none()
            || previous_token != self.read_token(self.data_path("server/token")).await?)
    }

    /// Makes the next start of the service succeed with the data that it has now.
    ///
    /// A server that joins another one gets `join_url` first: with `cluster-init` and no data it
    /// would create a second cluster if its host rebooted. Any other server is only changed if its
    /// token is wrong.
    pub(super) async fn configure_start(
        &mut self,
        password: &Secret,
        join_url: Option<&str>,
    ) -> Result<(), Failure> {
        let Some(installed) = self.k3s_installation().cloned() else { return Ok(()) };
        if join_url.is_none() && self.has_token(&installed, password).await? {
            return Ok(());
        }
        let token_file = self.location.layout.token_file.clone();
        let drop_ins = format!("{}.d", installed.config_file);
        let write_text = |path: String, write_text: String| {
            put_private_file(path, FileContent::Bytes(write_text.into()))
        };
        let mut changes = Vec::new();
        if !self.client.exists(drop_ins.clone()).await? {
            let path = drop_ins.clone();
            changes.push(make_directory(path, 0o755));
        }
        changes.push(write_text(token_file.clone(), format!("{}\n", password.expose())));
        if !installed.is_own {
            // The same file as that of `token rotate` (playbooks/k3s/token-file.yml).
            let setting = format!(
                "# Written by k3sup-rs: the token in the installer's files is an older one.\ntoken-file: {token_file}\n"
            );
            changes.push(write_text(format!("{drop_ins}/zz-k3sup-rs-token.yaml"), setting));
        }
        if let Some(url) = join_url {
            let setting = format!(
                "# Written by k3sup-rs: this server joins a restored cluster.\nserver: {url}\n"
            );
            changes.push(write_text(format!("{drop_ins}/bootstrap.yaml"), setting));
        }
        changes.extend(self.without_token_flags(&installed).await?);
        Ok(self.client.apply(changes).await?)
    }

    /// Returns the changes that remove token flags from the command line, where they would override the files.
    async fn without_token_flags(
        &mut self,
        installed: &K3sInstallation,
    ) -> Result<Vec<Change>, Failure> {
        let (path, command) = &installed.command;
        let new_command = without_flags(command, &["token".to_owned(), "token-file".to_owned()]);
        let (Some(file), true) = (self.client.stat(path.clone()).await?, new_command != *command)
        else {
            return Ok(Vec::new());
        };
        let write = put_file(path.clone(), FileContent::Bytes(new_command.into()), file.mode);
        Ok(vec![write, Change::ReloadUnits])
    }

    /// Returns whether every token that the service may start with has this password and pins no CA
    /// other than the one on disk.
    async fn has_token(
        &mut self,
        installed: &K3sInstallation,
        password: &Secret,
    ) -> Result<bool, Failure> {
        let managed_token = self.read_token(self.location.layout.token_file.clone()).await?;
        if installed.is_own && managed_token.is_none() {
            return Ok(false);
        }
        let mut tokens = Vec::from_iter(managed_token);
        tokens.extend(installed.setting("token").and_then(|text| Token::parse(text).ok()));
        if let Some(path) = installed.setting("token-file") {
            tokens.extend(self.read_token(path.to_owned()).await?);
        }
        if tokens.is_empty() {
            // Without a configured token, K3s reads the one that it wrote (`pkg/util/token.go`).
            tokens.extend(self.read_token(self.data_path("server/token")).await?);
        }
        let ca_hash = self.client.disk(&self.location).await?.and_then(|disk| disk.ca_hash);
        let is_valid = |token: &Token| {
            token.password == *password && (token.ca_hash.is_none() || token.ca_hash == ca_hash)
        };
        Ok(!tokens.is_empty() && tokens.iter().all(is_valid))
    }
}
