//! Opening a bundle that `snapshot fetch` wrote, for `snapshot push` and `restore`.

use std::path::{Path, PathBuf};

use super::fetch::passphrase;
use crate::error::{ExitCode, Failure};
use crate::node::snapshots::bundle::{self, Key, Manifest};
use crate::pki::files;
use crate::secret::Secret;

/// The key that decrypts a bundle. Without one, the passphrase is asked for.
#[derive(Debug, Default, clap::Args)]
pub struct BundleKey {
    /// File with the age identity that decrypts a bundle
    #[arg(long, value_name = "FILE")]
    identity: Option<PathBuf>,
    /// File with the passphrase of a bundle
    #[arg(long, value_name = "FILE", conflicts_with = "identity")]
    passphrase_file: Option<PathBuf>,
}

impl BundleKey {
    /// Whether a key was given on the command line.
    pub(in crate::cli) fn is_given(&self) -> bool {
        self.identity.is_some() || self.passphrase_file.is_some()
    }

    /// Decrypts `file` into the directory `scratch` if it is a bundle, and returns the path of the snapshot with the
    /// bundle's manifest. Any other file is returned as it is.
    pub(in crate::cli) fn open(
        &self,
        file: &Path,
        scratch: &Path,
    ) -> Result<(PathBuf, Option<Manifest>), Failure> {
        let failed =
            |why: String| Failure::new(ExitCode::BadInput, format!("{}: {why}", file.display()));
        if !bundle::is_sealed(file).map_err(|error| failed(error.to_string()))? {
            return Ok((file.to_owned(), None));
        }
        let key = self.read()?;
        // The name in the manifest is not trusted to be a file name.
        let place = scratch.join("snapshot");
        let manifest = bundle::open(file, &key, |_| place.clone());
        manifest.map(|manifest| (place, Some(manifest))).map_err(|error| failed(error.to_string()))
    }

    fn read(&self) -> Result<Key, Failure> {
        let Some(file) = &self.identity else {
            return passphrase(self.passphrase_file.as_deref(), false);
        };
        let bad = |why: String| {
            Failure::new(ExitCode::BadInput, format!("--identity {}: {why}", file.display()))
        };
        let text = files::read_private(file).map_err(|error| bad(error.to_string()))?;
        let text = text.ok_or_else(|| bad("it is not there".to_owned()))?;
        Ok(Key::Keys(text.lines().map(Secret::new).collect()))
    }
}
