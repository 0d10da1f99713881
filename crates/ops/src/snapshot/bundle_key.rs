//! The keys of encrypted snapshot bundles.

use std::path::{Path, PathBuf};

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::pki::files;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_node::node::snapshots::bundle;
use k3sup_rs_node::node::snapshots::bundle::{BundleCryptoKey, BundleManifest};

use crate::context::Context;

/// The source of the key that encrypts or decrypts a bundle.
#[derive(Clone, Debug)]
pub enum KeySource {
    /// Asks the observer for a passphrase, if one is needed.
    Ask,
    /// A file with a passphrase.
    PassphraseFile(PathBuf),
    /// A file with age identities, which only decrypt.
    IdentityFile(PathBuf),
    /// The key itself.
    Key(BundleCryptoKey),
}

impl KeySource {
    /// Returns whether the caller supplied a key.
    pub(crate) fn is_given(&self) -> bool {
        !matches!(self, Self::Ask)
    }

    /// Decrypts `file` into the directory `scratch` if it is a bundle, and returns the path of the
    /// snapshot with the bundle's manifest. Any other file is returned as it is.
    pub(crate) fn open(
        &self,
        context: &Context,
        file: &Path,
        scratch: &Path,
    ) -> Result<(PathBuf, Option<BundleManifest>), Failure> {
        let input_error = |reason: String| {
            Failure::new(ExitCode::BadInput, format!("{}: {reason}", file.display()))
        };
        if !bundle::is_sealed(file).map_err(|error| input_error(error.to_string()))? {
            return Ok((file.to_owned(), None));
        }
        let key = self.read(context, false)?;
        // The name in the manifest is not trusted to be a file name.
        let path = scratch.join("snapshot");
        let open = |key: &BundleCryptoKey| bundle::open(file, key, |_| path.clone());
        open(&key)
            .or_else(|error| self.with_byte_order_mark().map_or(Err(error), |key| open(&key)))
            .map(|manifest| (path, Some(manifest)))
            .map_err(|error| input_error(error.to_string()))
    }

    /// Returns the passphrase of a file that has a byte order mark, with that mark. Bundles of
    /// d91cf300 are sealed with it.
    fn with_byte_order_mark(&self) -> Option<BundleCryptoKey> {
        let Self::PassphraseFile(file) = self else { return None };
        let text = files::read_private(file).ok()?.filter(|text| text.starts_with('\u{feff}'))?;
        Some(BundleCryptoKey::Passphrase(Secret::new(text.trim_end_matches(['\n', '\r']))))
    }

    /// Returns the key for an existing bundle or, if `is_new`, for one that is about to be created.
    pub(super) fn read(&self, context: &Context, is_new: bool) -> Result<BundleCryptoKey, Failure> {
        match self {
            Self::Ask => {
                context.observer().bundle_passphrase(is_new).map(BundleCryptoKey::Passphrase)
            }
            Self::PassphraseFile(file) => read_passphrase(file),
            Self::IdentityFile(file) => read_identities(file),
            Self::Key(key) => Ok(key.clone()),
        }
    }
}

fn read_identities(file: &Path) -> Result<BundleCryptoKey, Failure> {
    let input_error = |reason: String| {
        Failure::new(ExitCode::BadInput, format!("--identity {}: {reason}", file.display()))
    };
    let text = files::read_private(file).map_err(|error| input_error(error.to_string()))?;
    let text = text.ok_or_else(|| input_error("the file does not exist".to_owned()))?;
    Ok(BundleCryptoKey::Keys(text.trim_prefix('\u{feff}').lines().map(Secret::new).collect()))
}

fn read_passphrase(file: &Path) -> Result<BundleCryptoKey, Failure> {
    let input_error = |reason: String| {
        Failure::new(ExitCode::BadInput, format!("--passphrase-file {}: {reason}", file.display()))
    };
    let text = files::read_private(file).map_err(|error| input_error(error.to_string()))?;
    let text = text.ok_or_else(|| input_error("the file does not exist".to_owned()))?;
    let text = text.trim_prefix('\u{feff}').trim_end_matches(['\n', '\r']);
    if text.is_empty() {
        return Err(input_error("the file is empty".to_owned()));
    }
    Ok(BundleCryptoKey::Passphrase(Secret::new(text)))
}
