//! The user's private keys. Each file is read, and its passphrase requested, once for all hosts.

use std::collections::HashMap;
use std::fmt;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use k3sup_rs_core::secret::Secret;
use russh::keys::{Algorithm, PrivateKey, decode_secret_key};
use tokio::sync::Mutex;
use zeroize::Zeroizing;

use super::public::with_suffix;

/// File names that OpenSSH tries (`IdentityFile` of `ssh_config(5)`). Only an agent can use the hardware-backed
/// ones here.
const DEFAULT_KEY_NAMES: [&str; 5] =
    ["id_ed25519", "id_ed25519_sk", "id_ecdsa", "id_ecdsa_sk", "id_rsa"];

/// The number of passphrase attempts, as with OpenSSH's `NumberOfPasswordPrompts`.
const PASSPHRASES_MAX: usize = 3;

/// A callback that prompts for a key file's passphrase, and returns `None` if it cannot prompt. It
/// may block.
pub type AskPassphrase = dyn Fn(&Path) -> Option<Secret> + Send + Sync;

/// Private keys by file.
pub struct KeyRing {
    directory: PathBuf,
    agent: Option<PathBuf>,
    prompt: Option<Arc<AskPassphrase>>,
    // The lock is held while the user is prompted, so that many hosts cause only one prompt.
    keys: Mutex<HashMap<PathBuf, Result<Arc<PrivateKey>, String>>>,
}

impl fmt::Debug for KeyRing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyRing").field("directory", &self.directory).finish_non_exhaustive()
    }
}

impl KeyRing {
    /// Creates a key ring that looks for the default key files in `directory`. It uses no agent and
    /// cannot decrypt keys.
    pub fn new(directory: PathBuf) -> Self {
        Self { directory, agent: None, prompt: None, keys: Mutex::default() }
    }

    /// Sets the socket of the agent, which is tried first.
    pub fn with_agent(mut self, socket: Option<PathBuf>) -> Self {
        self.agent = socket;
        self
    }

    /// Sets the callback that provides passphrases for encrypted keys.
    pub fn with_passphrases(mut self, prompt: Arc<AskPassphrase>) -> Self {
        self.prompt = Some(prompt);
        self
    }

    /// Returns the agent's socket.
    pub(super) fn agent(&self) -> Option<&Path> {
        self.agent.as_deref()
    }

    /// Returns the default key files for which the private or public key exists.
    pub(super) fn default_files(&self) -> Vec<PathBuf> {
        let paths = DEFAULT_KEY_NAMES.iter().map(|name| self.directory.join(name));
        paths.filter(|path| path.exists() || with_suffix(path, ".pub").exists()).collect()
    }

    /// Loads the key in a file, or returns why it cannot be used.
    pub(super) async fn load(&self, path: &Path) -> Result<Arc<PrivateKey>, String> {
        let mut keys = self.keys.lock().await;
        if let Some(cached) = keys.get(path) {
            return cached.clone();
        }
        let (file, prompt) = (path.to_owned(), self.prompt.clone());
        let read = tokio::task::spawn_blocking(move || read(&file, prompt.as_deref())).await;
        let loaded = read.unwrap_or_else(|error| Err(error.to_string())).map(Arc::new);
        keys.insert(path.to_owned(), loaded.clone());
        loaded
    }
}

/// Returns the key in a file if it can be used without a passphrase.
pub(super) fn read_unencrypted(path: &Path) -> Option<PrivateKey> {
    read(path, None).ok()
}

fn read(path: &Path, prompt: Option<&AskPassphrase>) -> Result<PrivateKey, String> {
    let describe_error = |error: &dyn fmt::Display| format!("{}: {error}", path.display());
    let metadata = std::fs::metadata(path).map_err(|error| describe_error(&error))?;
    if metadata.mode() & 0o077 != 0 {
        let mode = metadata.mode() & 0o7777;
        return Err(describe_error(&format!(
            "refusing to use the key because others can read it (mode {mode:04o}); run \
                 chmod 600 on it"
        )));
    }
    let text = std::fs::read_to_string(path)
        .map(Zeroizing::new)
        .map_err(|error| describe_error(&error))?;
    match decode_secret_key(&text, None) {
        Ok(key)
            if matches!(key.algorithm(), Algorithm::SkEd25519 | Algorithm::SkEcdsaSha2NistP256) =>
        {
            Err(describe_error(&"the key is hardware-backed; add it to ssh-agent"))
        }
        Ok(key) => Ok(key),
        Err(russh::keys::Error::KeyIsEncrypted) => {
            let mut reason =
                "the key is encrypted and no passphrase is available; add it to ssh-agent";
            for _ in 0..PASSPHRASES_MAX {
                let Some(passphrase) = prompt.and_then(|prompt| prompt(path)) else { break };
                match decode_secret_key(&text, Some(passphrase.expose())) {
                    Ok(key) => return Ok(key),
                    Err(_) => reason = "the passphrase is wrong",
                }
            }
            Err(describe_error(&reason))
        }
        Err(error) => Err(describe_error(&error)),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use russh::keys::ssh_key::LineEnding;

    use super::*;

    fn write(path: &Path, key: &PrivateKey, mode: u32) {
        std::fs::write(path, key.to_openssh(LineEnding::LF).unwrap().as_bytes()).unwrap();
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).unwrap();
    }

    fn key() -> PrivateKey {
        PrivateKey::random(&mut rand::rng(), Algorithm::Ed25519).unwrap()
    }

    #[tokio::test]
    async fn a_key_that_others_may_read_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("id_ed25519");
        write(&path, &key(), 0o644);
        let ring = KeyRing::new(dir.path().to_owned());
        assert_eq!(ring.default_files(), std::slice::from_ref(&path));
        assert!(ring.load(&path).await.unwrap_err().contains("mode 0644"));
        write(&path, &key(), 0o600);
        assert!(KeyRing::new(dir.path().to_owned()).load(&path).await.is_ok());
    }

    #[tokio::test]
    async fn an_encrypted_key_is_asked_for_once() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("id_ed25519");
        let plain = key();
        let locked = plain.encrypt(&mut rand::rng(), "open sesame").unwrap();
        write(&path, &locked, 0o600);
        let without = KeyRing::new(dir.path().to_owned());
        assert!(without.load(&path).await.unwrap_err().contains("encrypted"));
        let prompt_count = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&prompt_count);
        let ring = KeyRing::new(dir.path().to_owned()).with_passphrases(Arc::new(move |_| {
            count.fetch_add(1, Ordering::SeqCst);
            Some("open sesame".into())
        }));
        for _ in 0..2 {
            let opened = ring.load(&path).await.unwrap();
            assert_eq!(opened.public_key().key_data(), plain.public_key().key_data());
        }
        assert_eq!(prompt_count.load(Ordering::SeqCst), 1);
        let wrong = KeyRing::new(dir.path().to_owned())
            .with_passphrases(Arc::new(|_| Some("guess".into())));
        assert!(wrong.load(&path).await.unwrap_err().contains("wrong"));
    }
}
