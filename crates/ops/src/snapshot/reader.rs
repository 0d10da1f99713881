//! Brings a snapshot to the control node, and indexes its objects.

use std::path::{Path, PathBuf};

use k3sup_rs_backup::{Contents, Pair};
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::pki::Token;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_node::node::database::HashCheck;
use k3sup_rs_node::node::snapshots::api::rfc3339;
use k3sup_rs_node::node::snapshots::load::load;
use k3sup_rs_store::store::types::{KeyRange, RangeQuery};
use serde::Serialize;

use super::file::SnapshotFile;
use super::keys::{Bootstrap, GivenKeys, SnapshotKeys};
use super::stores::{SnapshotStores, StoredSnapshot, parse_s3_path};
use super::token::WRONG_BUNDLED_TOKEN;
use super::{KeySource, fetch, settings};
use crate::context::Context;
use crate::failures::bad_input;
use crate::inventory_source::{self, DEFAULT_INVENTORY};

/// The options for finding and decrypting a snapshot.
#[derive(Clone, Debug)]
pub struct SnapshotAccess {
    /// The key that decrypts a bundle.
    pub key: KeySource,
    /// Takes a named snapshot only from this server, or from [`S3`](super::S3).
    pub from: Option<String>,
    /// A file with the cluster's token. By default, the bundle's and the inventory's are tried.
    pub token_file: Option<PathBuf>,
    /// The API server's `EncryptionConfiguration`, if the snapshot does not hold it.
    pub encryption_config: Option<PathBuf>,
}

impl Default for SnapshotAccess {
    fn default() -> Self {
        Self { key: KeySource::Ask, from: None, token_file: None, encryption_config: None }
    }
}

/// The identity of a snapshot that was read.
#[derive(Clone, Debug, Serialize)]
pub struct SnapshotOrigin {
    /// Its name.
    pub name: String,
    /// The name of the server that it came from, [`S3`](super::S3), or `file`.
    #[serde(rename = "where")]
    pub place: String,
    /// Its revision.
    pub revision: i64,
    /// The time at which it was taken, in seconds since the Unix epoch; 0 if it is not recorded.
    pub created_unix_s: u64,
}

impl std::fmt::Display for SnapshotOrigin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { name, place, revision, created_unix_s } = self;
        write!(
            f,
            "snapshot {name} ({place}): revision {revision}, {}",
            describe_time(*created_unix_s)
        )
    }
}

/// Says when a snapshot was taken. An etcd database does not record that.
pub(crate) fn describe_time(created_unix_s: u64) -> String {
    match created_unix_s {
        0 => "age unknown".to_owned(),
        time => format!("taken {}", rfc3339(time)),
    }
}

/// The contents of a snapshot.
pub(crate) struct OpenSnapshot {
    pub(crate) origin: SnapshotOrigin,
    pub(crate) contents: Contents,
    pub(super) bootstrap: Bootstrap,
}

/// Reads snapshots. It reads the inventory and connects to the servers only once that is needed.
pub(crate) struct SnapshotReader<'a> {
    pub(super) context: &'a Context,
    access: SnapshotAccess,
    pub(super) given_keys: GivenKeys,
    /// The tokens on the servers, once they have been read.
    pub(super) server_tokens: Option<Vec<Token>>,
    inventory: Option<Inventory>,
    stores: Option<SnapshotStores>,
}

/// Returns whether `name` refers to a single file, and not to a snapshot of the inventory's cluster.
pub(crate) fn is_file_or_url(name: &str) -> bool {
    name.contains('/') || Path::new(name).is_file()
}

impl<'a> SnapshotReader<'a> {
    /// Creates a reader for the snapshots `names`, and refuses options that have no effect on them.
    pub(crate) fn new(
        context: &'a Context,
        access: &SnapshotAccess,
        names: &[&str],
    ) -> Result<Self, Failure> {
        if access.key.is_given() && !names.iter().any(|name| Path::new(name).is_file()) {
            return Err(bad_input(format!(
                "--passphrase-file and --identity decrypt a bundle on the control node, but there \
                 is no file {}",
                names.join(" or ")
            )));
        }
        if access.from.is_some() && names.iter().all(|name| is_file_or_url(name)) {
            return Err(bad_input(
                "--from applies to the name of a snapshot, not to a file or a URL",
            ));
        }
        let given_keys = GivenKeys::read(access)?;
        Ok(Self {
            context,
            access: access.clone(),
            given_keys,
            server_tokens: None,
            inventory: None,
            stores: None,
        })
    }

    /// Uses an inventory that the caller has read.
    pub(crate) fn with_inventory(self, inventory: &Inventory) -> Self {
        Self { inventory: Some(inventory.clone()), ..self }
    }

    /// Uses only the tokens that would outlast the servers.
    pub(crate) fn without_server_tokens(self) -> Self {
        Self { server_tokens: Some(Vec::new()), ..self }
    }

    pub(super) fn inventory(&mut self) -> Result<&Inventory, Failure> {
        let inventory = self.inventory.take().map_or_else(|| self.context.inventory(), Ok)?;
        Ok(self.inventory.insert(inventory))
    }

    /// Returns the inventory, unless the user named none and the default one does not exist.
    pub(super) fn optional_inventory(&mut self) -> Result<Option<&Inventory>, Failure> {
        let is_unnamed = self.context.options.sources() == [DEFAULT_INVENTORY];
        if self.inventory.is_none() && is_unnamed && inventory_source::is_missing(DEFAULT_INVENTORY)
        {
            return Ok(None);
        }
        self.inventory().map(Some)
    }

    pub(crate) async fn stores(&mut self) -> Result<&mut SnapshotStores, Failure> {
        let stores = if let Some(stores) = self.stores.take() {
            stores
        } else {
            SnapshotStores::open(self.context, self.inventory()?).await?
        };
        Ok(self.stores.insert(stores))
    }

    /// Finds, verifies and indexes the snapshot `name`.
    pub(crate) async fn read(&mut self, name: &str) -> Result<OpenSnapshot, Failure> {
        let file = self.fetch(name).await?;
        self.open(&file)
    }

    /// Returns the snapshot `name`: a file, an S3 URL, a name or `latest`.
    pub(crate) async fn fetch(&mut self, name: &str) -> Result<SnapshotFile, Failure> {
        let file = self.locate(name).await?;
        self.find_token(&file).await?;
        Ok(file)
    }

    async fn locate(&mut self, name: &str) -> Result<SnapshotFile, Failure> {
        if let Some(path) = name.strip_prefix("s3://") {
            let (bucket, name) = parse_s3_path(&settings(self.inventory()?)?, path)?;
            return require_intact(name, SnapshotFile::from_s3(&bucket, name).await?);
        }
        if is_file_or_url(name) {
            let file =
                require_intact(name, SnapshotFile::open(self.context, name, &self.access.key)?)?;
            if file.has_wrong_token() {
                self.context.warning(&format!("warning: {name}: {WRONG_BUNDLED_TOKEN}"));
            }
            return Ok(file);
        }
        if self.optional_inventory()?.is_none() {
            return Err(bad_input(format!("there is no file {name}, and no inventory"))
                .hint("to read a snapshot of a cluster by its name, pass -i INVENTORY"));
        }
        let (stored, problems) = self.list(name).await?;
        let from = self.access.from.as_deref();
        self.download(&fetch::select_snapshot(&stored, name, from, &problems)?).await
    }

    /// Returns the candidates for `name`, oldest first, and the errors of the locations that may have more.
    pub(crate) async fn list(
        &mut self,
        name: &str,
    ) -> Result<(Vec<StoredSnapshot>, Vec<Failure>), Failure> {
        let from = self.access.from.clone();
        let stores = self.stores().await?;
        let mut stored = stores.candidates(name).await;
        let mut problems = std::mem::take(&mut stores.problems);
        if let Some(from) = from {
            stored.retain(|it| it.place == from);
            problems.retain(|_| stored.is_empty());
        }
        Ok((stored, problems))
    }

    pub(crate) async fn download(
        &mut self,
        stored: &StoredSnapshot,
    ) -> Result<SnapshotFile, Failure> {
        let file = SnapshotFile::download(self.stores().await?, stored).await?;
        self.find_token(&file).await?;
        Ok(file)
    }

    /// Loads and indexes a snapshot. Without its token, encrypted objects are only listed.
    pub(crate) fn open(&mut self, file: &SnapshotFile) -> Result<OpenSnapshot, Failure> {
        let SnapshotFile { path, view, place, bundled_token, .. } = file;
        // The hash has been verified.
        let state = load(path, HashCheck::Skipped)?.state;
        let everything = KeyRange { key: vec![0].into(), end: vec![0].into() };
        let keys = state.range(&RangeQuery { range: everything, ..RangeQuery::default() });
        let keys = keys.map_err(|error| bad_input(format!("{}: {error}", view.name)))?;
        let pairs: Vec<Pair> = keys.kvs.into_iter().map(|pair| (pair.key, pair.value)).collect();
        let builtin = view.token_hash.as_deref().map(|hash| (state.as_ref(), hash));
        let SnapshotKeys { keyring, bootstrap } =
            self.find_keys(&view.name, &pairs, builtin, bundled_token.as_ref())?;
        if self.access.token_file.is_some() && !matches!(bootstrap.opened, Ok(true)) {
            let error = bootstrap.opened.as_ref().err();
            let reason = error.map_or_else(|| "it needs no token".to_owned(), ToString::to_string);
            self.context
                .warning(&format!("warning: --token-file is not used for {}: {reason}", view.name));
        }
        let origin = SnapshotOrigin {
            name: view.name.clone(),
            place: place.clone(),
            revision: keys.revision,
            created_unix_s: view.created_unix_s,
        };
        Ok(OpenSnapshot { origin, contents: Contents::new(pairs, keyring), bootstrap })
    }
}

fn require_intact(name: &str, file: SnapshotFile) -> Result<SnapshotFile, Failure> {
    match &file.view.problem {
        Some(problem) => Err(bad_input(format!("snapshot {name} cannot be used: {problem}"))),
        None => Ok(file),
    }
}
