//! Finds the keys that decrypt the Secrets in a snapshot.
//!
//! Both distributions keep those keys in their bootstrap data, encrypted with the cluster's token.
//! The snapshot decides which kind of data is opened, because there may be no inventory.

use std::path::Path;

use k3sup_rs_backup::{Keyring, Pair, bootstrap};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_node::node::kubernetes::ClusterKeys;
use k3sup_rs_node::node::secrets;
use k3sup_rs_store::store::state::State;

use super::file::SnapshotFile;
use super::reader::{SnapshotAccess, SnapshotReader};
use super::token::{candidates, opens};
use crate::token::{self, LocalTokens};

/// The outcome of opening a snapshot's bootstrap data.
pub(super) struct Bootstrap {
    /// `Ok(false)` if the snapshot has no such data, and the reason if it cannot be opened.
    pub(super) opened: Result<bool, BootstrapError>,
    /// The `EncryptionConfiguration` that the user gave, or else the snapshot's own.
    pub(super) encryption_config: Option<Secret>,
}

/// The reason why a snapshot's bootstrap data cannot be opened.
#[derive(Debug, thiserror::Error)]
pub(super) enum BootstrapError {
    #[error("the cluster's token is needed: pass -i INVENTORY or --token-file FILE")]
    NoToken,
    #[error(
        "the token is not the one that the cluster had when the snapshot was taken: pass that one \
         with --token-file FILE"
    )]
    WrongToken,
    #[error("{}", .0.message)]
    UnreadableTokens(Failure),
    #[error("{0}")]
    Damaged(String),
}

pub(super) struct SnapshotKeys {
    pub(super) keyring: Keyring,
    pub(super) bootstrap: Bootstrap,
}

/// The contents of the files that the user named. They are read once, because they may be pipes.
#[derive(Default)]
pub(super) struct GivenKeys {
    password: Option<Secret>,
    encryption_config: Option<Secret>,
    keyring: Keyring,
}

impl GivenKeys {
    pub(super) fn read(access: &SnapshotAccess) -> Result<Self, Failure> {
        let invalid = |option: &str, file: &Path, reason: String| {
            Failure::new(ExitCode::BadInput, format!("{option} {}: {reason}", file.display()))
        };
        let read = |file: &Path| {
            let text = std::fs::read_to_string(file).map_err(|error| error.to_string())?;
            Ok(Secret::new(text.trim_end()))
        };
        let mut keys = Self::default();
        if let Some(file) = &access.token_file {
            let token = read(file).and_then(|text| token::parse(&text).map_err(|it| it.message));
            keys.password =
                Some(token.map_err(|reason| invalid("--token-file", file, reason))?.password);
        }
        if let Some(file) = &access.encryption_config {
            let added =
                read(file).and_then(|text| keys.keyring.add(keys.encryption_config.insert(text)));
            added.map_err(|reason| invalid("--encryption-config", file, reason))?;
        }
        Ok(keys)
    }
}

/// The state of a built-in node's snapshot, and the hash of its token.
type BuiltInState<'a> = (&'a State, &'a str);

impl SnapshotReader<'_> {
    /// Reads the servers' tokens if no other token opens `file`.
    pub(super) async fn find_token(&mut self, file: &SnapshotFile) -> Result<(), Failure> {
        let is_open = |password: &Secret| opens(&file.view, password);
        if is_open(&Secret::default())
            || self.passwords(file.bundled_token.as_ref()).iter().flatten().any(is_open)
        {
            return Ok(());
        }
        self.read_server_tokens().await
    }

    /// Reads the servers' tokens once, if there is an inventory and the user has named no token.
    pub(super) async fn read_server_tokens(&mut self) -> Result<(), Failure> {
        let context = self.context;
        if self.server_tokens.is_none()
            && self.given_keys.password.is_none()
            && let Ok(Some(inventory)) = self.optional_inventory()
            && inventory.token.is_none()
        {
            self.server_tokens = Some(candidates(context, inventory).await?);
        }
        Ok(())
    }

    /// Returns the keys for the store `name`. A missing token is an error only once a key is needed.
    pub(super) fn find_keys(
        &mut self,
        name: &str,
        pairs: &[Pair],
        builtin: Option<BuiltInState<'_>>,
        bundled_token: Option<&Secret>,
    ) -> Result<SnapshotKeys, Failure> {
        let has_data = builtin.is_some() || bootstrap::is_present(pairs);
        let own_config = if has_data {
            let passwords = self.passwords(bundled_token).map_err(BootstrapError::UnreadableTokens);
            passwords.and_then(|passwords| open(pairs, builtin, &passwords))
        } else {
            Ok(None)
        };
        let mut keyring = self.given_keys.keyring.clone();
        match &own_config {
            Ok(Some(config)) => keyring.add(config).map_err(|reason| {
                Failure::new(
                    ExitCode::BadInput,
                    format!("{name}: its encryption settings: {reason}"),
                )
            })?,
            Ok(None) => {}
            Err(reason) => keyring.set_unavailable(reason.to_string()),
        }
        let encryption_config =
            self.given_keys.encryption_config.clone().or_else(|| own_config.as_ref().ok()?.clone());
        let opened = own_config.map(|_| has_data);
        Ok(SnapshotKeys { keyring, bootstrap: Bootstrap { opened, encryption_config } })
    }

    /// Returns the password of the token that the user named, or else those of the tokens that a
    /// full restore would find.
    fn passwords(&mut self, bundled_token: Option<&Secret>) -> Result<Vec<Secret>, Failure> {
        if let Some(password) = &self.given_keys.password {
            return Ok(vec![password.clone()]);
        }
        let mut tokens = Vec::from_iter(bundled_token.map(token::parse).transpose()?);
        tokens.extend(self.server_tokens.iter().flatten().cloned());
        match self.optional_inventory() {
            Ok(Some(inventory)) => match &inventory.token {
                Some(configured) => tokens.push(token::parse(configured)?),
                None => tokens.extend(LocalTokens::new(inventory, true)?.all()?),
            },
            Err(failure) if tokens.is_empty() => return Err(failure),
            Ok(None) | Err(_) => {}
        }
        Ok(tokens.into_iter().map(|token| token.password).collect())
    }
}

/// Opens the bootstrap data, and returns its `EncryptionConfiguration` if it has one.
fn open(
    pairs: &[Pair],
    builtin: Option<BuiltInState<'_>>,
    passwords: &[Secret],
) -> Result<Option<Secret>, BootstrapError> {
    // A built-in node that was restored from a snapshot of K3s has both kinds of data.
    if let Some((state, hash)) = builtin {
        if let Some(password) = passwords.iter().find(|password| secrets::matches(hash, password)) {
            let keys = ClusterKeys::from_state(state, password).map_err(BootstrapError::Damaged)?;
            return Ok(keys.map(|keys| keys.encryption_config()));
        }
    } else if let Some(data) = bootstrap::open(pairs, passwords).map_err(BootstrapError::Damaged)? {
        return Ok(data.encryption_config);
    }
    Err(if passwords.is_empty() { BootstrapError::NoToken } else { BootstrapError::WrongToken })
}
