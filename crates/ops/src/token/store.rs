//! The control node's copies of a cluster's tokens.
//!
//! The servers hold the token. The copies are for the day on which the servers are lost, and for
//! snapshots from before a rotation, so a token that is replaced is archived and never deleted.

use std::cmp::Reverse;
use std::path::{Path, PathBuf};

use k3sup_rs_cluster::k3s::token::short_hash;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::pki::{Token, files};
use k3sup_rs_core::secret::Secret;

use crate::cluster_state::{self, io_failure};

/// The file with the token that the cluster had when it was last seen.
const CURRENT: &str = "token";

/// The file with the new token of a rotation, until all hosts have it.
const PENDING: &str = "token.next";

/// The file with the token that a restore has yet to bring back. It lasts until [`CURRENT`] changes.
const DISPLACED: &str = "token.displaced";

/// The prefix of the files with all other tokens.
const ARCHIVE_PREFIX: &str = "token.old-";

/// The token files in a cluster's state directory.
pub(crate) struct TokenStore {
    pub(super) directory: PathBuf,
}

impl TokenStore {
    pub(crate) fn of(cluster: &str) -> Result<Self, Failure> {
        cluster_state::directory(cluster).map(|directory| Self { directory })
    }

    pub(crate) fn current(&self) -> Result<Option<Token>, Failure> {
        read(&self.directory.join(CURRENT))
    }

    pub(crate) fn pending(&self) -> Result<Option<Token>, Failure> {
        read(&self.directory.join(PENDING))
    }

    /// Returns the current token, the pending one, and the archived ones from new to old.
    pub(crate) fn all(&self) -> Result<Vec<Token>, Failure> {
        let mut archived: Vec<_> = std::fs::read_dir(&self.directory)
            .into_iter()
            .flatten()
            .flatten()
            .filter(|entry| entry.file_name().to_string_lossy().starts_with(ARCHIVE_PREFIX))
            .collect();
        archived.sort_by_cached_key(|it| Reverse(it.metadata().and_then(|it| it.modified()).ok()));
        let archived = archived.iter().filter_map(|entry| read(&entry.path()).ok()?);
        Ok(self.current()?.into_iter().chain(self.pending()?).chain(archived).collect())
    }

    /// Makes `token` the current one. Returns the file that keeps the token which it replaces.
    pub(crate) fn set_current(&self, token: &Token) -> Result<Option<PathBuf>, Failure> {
        let path = self.directory.join(CURRENT);
        let archived = match (read_text(&path)?, self.current()?) {
            (Some(text), _) if text == file_content(token) => return Ok(None),
            (_, Some(old)) if old.password == token.password => None,
            (_, Some(old)) => Some(self.archive(&old)?),
            (text, None) => text.map(|damaged| self.archive_text(&damaged)).transpose()?,
        };
        self.write(CURRENT, &file_content(token))?;
        let displaced = self.directory.join(DISPLACED);
        k3sup_rs_core::fs::remove_file(&displaced)
            .map_err(|error| io_failure(&displaced, &error))?;
        Ok(archived)
    }

    pub(super) fn set_pending(&self, token: &Token) -> Result<(), Failure> {
        self.write(PENDING, &file_content(token)).map(drop)
    }

    pub(crate) fn displaced(&self) -> Result<Option<Token>, Failure> {
        read(&self.directory.join(DISPLACED))
    }

    pub(crate) fn set_displaced(&self, token: &Token) -> Result<(), Failure> {
        self.keep(token)?;
        self.write(DISPLACED, &file_content(token)).map(drop)
    }

    /// Ends a pending rotation. Its token is archived, unless it has become the current one.
    pub(crate) fn clear_pending(&self) -> Result<(), Failure> {
        if let Some(pending) = self.pending()? {
            self.keep(&pending)?;
        }
        let path = self.directory.join(PENDING);
        k3sup_rs_core::fs::remove_file(&path).map_err(|error| io_failure(&path, &error))
    }

    /// Archives `token`, unless it is the current one. Returns the file that has it.
    pub(crate) fn keep(&self, token: &Token) -> Result<PathBuf, Failure> {
        if self.current()?.is_some_and(|current| current.password == token.password) {
            return Ok(self.directory.join(CURRENT));
        }
        self.archive(token)
    }

    fn archive(&self, token: &Token) -> Result<PathBuf, Failure> {
        self.archive_text(&file_content(token))
    }

    fn archive_text(&self, text: &Secret) -> Result<PathBuf, Failure> {
        self.write(&format!("{ARCHIVE_PREFIX}{}", short_hash(text)), text)
    }

    fn write(&self, name: &str, text: &Secret) -> Result<PathBuf, Failure> {
        let path = self.directory.join(name);
        files::create_private_directory(&self.directory)
            .and_then(|()| files::write_private(&path, text.expose().as_bytes()))
            .map_err(|error| io_failure(&path, &error))?;
        Ok(path)
    }
}

/// Returns the password alone, which stays valid when the CA changes, unless a colon in it would be
/// read as the end of a user name.
fn file_content(token: &Token) -> Secret {
    if token.password.expose().contains(':') { token.text() } else { token.password.clone() }
}

fn read(path: &Path) -> Result<Option<Token>, Failure> {
    Ok(read_text(path)?.and_then(|text| Token::parse(text.expose()).ok()))
}

fn read_text(path: &Path) -> Result<Option<Secret>, Failure> {
    let text = files::read_private(path).map_err(|error| io_failure(path, &error))?;
    Ok(text.map(|text| Secret::new(text.trim())).filter(|text| !text.is_empty()))
}
