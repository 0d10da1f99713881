//! The snapshot bundle: everything needed to restore a snapshot elsewhere, in one encrypted file.
//!
//! The file is in `age` format. The plaintext consists of `k3supBDL`, the manifest's length (u32,
//! little endian), the manifest (JSON) and the snapshot. The content is accepted if the snapshot's
//! hash matches the manifest; `age` itself detects any other modification.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::Path;
use std::str::FromStr as _;

use age::secrecy::SecretString;
use age::{Decryptor, Encryptor, scrypt, x25519};
use k3sup_rs_core::digest::Sha256;
use k3sup_rs_core::fs::{create_private_file, parent, sync_dir};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_protocol::layout::Distribution;
use k3sup_rs_protocol::snapshots::SnapshotView;
use serde::{Deserialize, Serialize};

use crate::node::wire::WireSecret;

/// The work factors of scrypt, as in age's reference implementation. The crate would derive both from
/// the current speed of the CPU, and a slow reader would refuse the bundle of a fast writer.
const WORK_FACTOR: u8 = 18;
const WORK_FACTOR_MAX: u8 = 22;

/// First bytes of a bundle's content.
const MAGIC: [u8; 8] = *b"k3supBDL";

/// The format written here, and the newest that can be read.
const FORMAT: u32 = 1;

/// Longest manifest, in bytes.
const MANIFEST_BYTES_MAX: u32 = 1024 * 1024;

/// The first bytes of an `age` file.
const AGE_MAGIC: &[u8] = b"age-encryption.org/";

const CHUNK_BYTES: usize = 256 * 1024;

/// A bundle's description of its snapshot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BundleManifest {
    /// Format of the bundle.
    pub format: u32,
    /// The cluster's name in its inventory.
    pub cluster_name: String,
    /// The cluster's distribution.
    pub distribution: Distribution,
    /// The snapshot; its `sha256` is that of the bytes that follow.
    pub snapshot: SnapshotView,
    /// The bundle's creation time, in seconds since the Unix epoch.
    pub bundled_unix_s: u64,
    /// The version of the program that created the bundle.
    pub version: String,
    /// The binary version of each server that reported one, by node.
    pub versions: BTreeMap<String, String>,
    /// The servers by name, each with its address.
    pub servers: BTreeMap<String, String>,
    /// The SHA-256 of the cluster's CA, if a server reported it.
    pub ca_hash: Option<String>,
    /// The cluster's token, without which a K3s snapshot is useless.
    pub token: Option<WireSecret>,
}

impl BundleManifest {
    /// Creates a manifest in the current format for `snapshot` of the cluster `name`.
    pub fn new(name: &str, distribution: Distribution, snapshot: SnapshotView) -> Self {
        Self {
            format: FORMAT,
            cluster_name: name.to_owned(),
            distribution,
            snapshot,
            bundled_unix_s: crate::node::records::unix_now(),
            version: crate::node::host::version(),
            versions: BTreeMap::new(),
            servers: BTreeMap::new(),
            ca_hash: None,
            token: None,
        }
    }
}

/// The key with which a bundle is encrypted or decrypted.
#[derive(Clone, Debug)]
pub enum BundleCryptoKey {
    /// A passphrase.
    Passphrase(Secret),
    /// `age1…` recipients for encryption, or `AGE-SECRET-KEY-1…` lines for decryption.
    Keys(Vec<Secret>),
}

/// An error from writing or opening a bundle.
#[derive(Debug, thiserror::Error)]
pub enum BundleError {
    /// Reading or writing failed.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// A key is invalid.
    #[error(
        "`{0}` is not an age key: recipients begin with age1, identities with \
             AGE-SECRET-KEY-1"
    )]
    Key(String),
    /// The key cannot decrypt the bundle.
    #[error("the bundle cannot be opened: {0}")]
    Sealed(String),
    /// The file is not a bundle, or is corrupt.
    #[error("it is not a snapshot bundle: {0}")]
    Content(String),
    /// The bundle was created by a newer version.
    #[error("the bundle has format {0}, this version reads up to {FORMAT}: use a newer version")]
    Newer(u32),
}

/// Returns whether a file is encrypted with `age`, judging by its first bytes.
pub fn is_sealed(path: &Path) -> io::Result<bool> {
    let mut header = Vec::new();
    File::open(path)?.take(AGE_MAGIC.len() as u64).read_to_end(&mut header)?;
    Ok(header == AGE_MAGIC)
}

/// Durably writes a bundle of `snapshot` to the new file `path`, with mode 0600.
///
/// # Errors
/// On failure, no new file is left behind.
pub fn seal(
    path: &Path,
    manifest: &BundleManifest,
    snapshot: &mut dyn Read,
    key: &BundleCryptoKey,
) -> Result<(), BundleError> {
    let encryptor = encryptor(key)?;
    let file = create_private_file(path)?;
    let result = write_encrypted(file, encryptor, manifest, snapshot);
    if result.is_err() {
        // Report the original error, not a cleanup failure.
        let _ = std::fs::remove_file(path);
    }
    result?;
    Ok(sync_dir(parent(path))?)
}

fn write_encrypted(
    file: File,
    encryptor: Encryptor,
    manifest: &BundleManifest,
    snapshot: &mut dyn Read,
) -> Result<(), BundleError> {
    let text = serde_json::to_vec(manifest).map_err(io::Error::other)?;
    let length = u32::try_from(text.len()).ok().filter(|length| *length <= MANIFEST_BYTES_MAX);
    let length = length.ok_or_else(|| BundleError::Content("its manifest is too long".into()))?;
    let mut out = encryptor.wrap_output(BufWriter::with_capacity(CHUNK_BYTES, file))?;
    out.write_all(&MAGIC)?;
    out.write_all(&length.to_le_bytes())?;
    out.write_all(&text)?;
    let written = io::copy(snapshot, &mut out)?;
    if written != manifest.snapshot.bytes {
        let reason = format!("received {written} of {} bytes", manifest.snapshot.bytes);
        return Err(BundleError::Content(reason));
    }
    let file = out.finish()?.into_inner().map_err(io::IntoInnerError::into_error)?;
    Ok(file.sync_all()?)
}

#[expect(deprecated, reason = "X25519 is what `age-keygen` creates by default")]
fn encryptor(key: &BundleCryptoKey) -> Result<Encryptor, BundleError> {
    match key {
        BundleCryptoKey::Passphrase(text) => {
            let mut recipient =
                scrypt::Recipient::new(SecretString::from(text.expose().to_owned()));
            recipient.set_work_factor(WORK_FACTOR);
            Encryptor::with_recipients(std::iter::once(&recipient as &dyn age::Recipient))
                .map_err(|error| BundleError::Sealed(error.to_string()))
        }
        BundleCryptoKey::Keys(keys) => {
            let recipients = keys.iter().map(|key| {
                let text = key.expose().trim();
                x25519::Recipient::from_str(text).map_err(|_| BundleError::Key(text.to_owned()))
            });
            let recipients = recipients.collect::<Result<Vec<_>, _>>()?;
            let recipients = recipients.iter().map(|key| -> &dyn age::Recipient { key });
            Encryptor::with_recipients(recipients)
                .map_err(|error| BundleError::Sealed(error.to_string()))
        }
    }
}

/// Decrypts a bundle and returns its manifest. If the snapshot's hash matches the manifest, the
/// snapshot is written with mode 0600 to the new file that `destination` returns.
///
/// # Errors
/// On failure, no new file is left behind.
pub fn open(
    path: &Path,
    key: &BundleCryptoKey,
    destination: impl FnOnce(&BundleManifest) -> std::path::PathBuf,
) -> Result<BundleManifest, BundleError> {
    let input = BufReader::with_capacity(CHUNK_BYTES, File::open(path)?);
    let decryptor =
        Decryptor::new_buffered(input).map_err(|error| BundleError::Content(error.to_string()))?;
    let mut content = decrypt(decryptor, key)?;
    let manifest = read_manifest(&mut content)?;
    let destination = destination(&manifest);
    let mut file = create_private_file(&destination)?;
    let copied = copy(&mut content, &mut file, &manifest);
    if copied.is_err() {
        let _ = std::fs::remove_file(&destination);
    }
    copied.map(|()| manifest)
}

fn decrypt<R: io::BufRead>(
    decryptor: Decryptor<R>,
    key: &BundleCryptoKey,
) -> Result<age::stream::StreamReader<R>, BundleError> {
    let to_bundle_error = |error: age::DecryptError| BundleError::Sealed(error.to_string());
    match (key, decryptor.is_scrypt()) {
        (BundleCryptoKey::Passphrase(text), true) => {
            let mut identity = scrypt::Identity::new(SecretString::from(text.expose().to_owned()));
            identity.set_max_work_factor(WORK_FACTOR_MAX);
            decryptor
                .decrypt(std::iter::once(&identity as &dyn age::Identity))
                .map_err(to_bundle_error)
        }
        (BundleCryptoKey::Keys(lines), false) => {
            let key_lines = lines.iter().map(|line| line.expose().trim());
            let key_lines = key_lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
            let identities = key_lines.map(|line| {
                // Do not include the line in the error, because it is a secret.
                x25519::Identity::from_str(line).map_err(|_| BundleError::Key("…".to_owned()))
            });
            let identities = identities.collect::<Result<Vec<_>, _>>()?;
            let identities = identities.iter().map(|key| -> &dyn age::Identity { key });
            decryptor.decrypt(identities).map_err(to_bundle_error)
        }
        (_, true) => Err(BundleError::Sealed("it requires a passphrase".to_owned())),
        (_, false) => Err(BundleError::Sealed("it requires an age identity".to_owned())),
    }
}

fn read_manifest(content: &mut impl Read) -> Result<BundleManifest, BundleError> {
    let content_error = |error: io::Error| BundleError::Content(error.to_string());
    let mut header = [0; 12];
    content.read_exact(&mut header).map_err(content_error)?;
    let (magic, length) = header.split_at(MAGIC.len());
    if magic != MAGIC {
        return Err(BundleError::Content("the bundle header is missing".to_owned()));
    }
    let length = length.try_into().map_or(u32::MAX, u32::from_le_bytes);
    if length > MANIFEST_BYTES_MAX {
        return Err(BundleError::Content("its manifest is too long".to_owned()));
    }
    let mut text = zeroize::Zeroizing::new(Vec::new());
    content.take(u64::from(length)).read_to_end(&mut text).map_err(content_error)?;
    let format = serde_json::from_slice::<serde_json::Value>(&text).ok();
    let format = format.and_then(|value| value.get("format")?.as_u64()).unwrap_or(0);
    if format > u64::from(FORMAT) {
        return Err(BundleError::Newer(u32::try_from(format).unwrap_or(u32::MAX)));
    }
    serde_json::from_slice(&text).map_err(|error| {
        let position = format!("line {} column {}", error.line(), error.column());
        BundleError::Content(format!("its manifest cannot be read at {position}"))
    })
}

/// Copies the expected number of bytes and verifies their hash.
fn copy(
    content: &mut impl Read,
    file: &mut File,
    manifest: &BundleManifest,
) -> Result<(), BundleError> {
    let content_error = |error: io::Error| BundleError::Content(error.to_string());
    let expected = manifest.snapshot.bytes;
    let mut content = content.take(expected.saturating_add(1));
    let mut hash = Sha256::default();
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut written = 0;
    loop {
        let read = content.read(&mut chunk).map_err(content_error)?;
        let Some(bytes @ [_, ..]) = chunk.get(..read) else { break };
        hash.update(bytes);
        file.write_all(bytes)?;
        written += bytes.len() as u64;
    }
    let actual_hash = hex::encode(hash.finalize());
    if written != expected || manifest.snapshot.sha256.as_ref() != Some(&actual_hash) {
        return Err(BundleError::Content("its snapshot does not match its manifest".to_owned()));
    }
    Ok(file.sync_all()?)
}

#[cfg(test)]
#[expect(deprecated, reason = "X25519 is what `age-keygen` creates by default")]
mod tests {
    use std::assert_matches;
    use std::os::unix::fs::PermissionsExt as _;
    use std::path::PathBuf;

    use age::secrecy::ExposeSecret as _;

    use super::*;

    const CONTENT: &[u8] = b"the snapshot, byte by byte";

    fn manifest() -> BundleManifest {
        let snapshot = SnapshotView {
            name: "on-demand-s1-7".to_owned(),
            bytes: CONTENT.len() as u64,
            sha256: Some(hex::encode(Sha256::digest(CONTENT))),
            ..SnapshotView::default()
        };
        let token = Some(WireSecret(Secret::new("hunter2")));
        BundleManifest { token, ..BundleManifest::new("c1", Distribution::K3s, snapshot) }
    }

    fn home() -> (tempfile::TempDir, PathBuf, PathBuf) {
        let home = tempfile::tempdir().unwrap();
        let (bundle, out) = (home.path().join("b.age"), home.path().join("out"));
        (home, bundle, out)
    }

    #[test]
    fn round_trips_only_with_the_right_key() {
        let (_home, bundle, out) = home();
        let identity = x25519::Identity::generate();
        let recipient = BundleCryptoKey::Keys(vec![Secret::new(identity.to_public().to_string())]);
        seal(&bundle, &manifest(), &mut &*CONTENT, &recipient).unwrap();
        assert!(is_sealed(&bundle).unwrap());
        assert_eq!(std::fs::metadata(&bundle).unwrap().permissions().mode() & 0o777, 0o600);
        let raw = std::fs::read(&bundle).unwrap();
        assert!(!raw.windows(7).any(|part| part == b"hunter2"));

        let other = x25519::Identity::generate();
        let keys = |identity: &x25519::Identity| {
            let text = identity.to_string().expose_secret().to_owned();
            BundleCryptoKey::Keys(vec![Secret::new("# a comment"), Secret::new(text)])
        };
        for wrong in [keys(&other), BundleCryptoKey::Passphrase(Secret::new("x"))] {
            let error = open(&bundle, &wrong, |_| out.clone()).unwrap_err();
            assert_matches!(error, BundleError::Sealed(_));
            assert!(!out.exists());
        }
        let found = open(&bundle, &keys(&identity), |_| out.clone()).unwrap();
        assert_eq!(found.token.unwrap().0.expose(), "hunter2");
        assert_eq!(found.snapshot, manifest().snapshot);
        assert_eq!(std::fs::read(&out).unwrap(), CONTENT);
        assert_eq!(std::fs::metadata(&out).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    #[ignore = "slow: run `cargo xtask test`"]
    fn passphrase_round_trips_and_damage_is_detected() {
        let (_home, bundle, out) = home();
        let key = BundleCryptoKey::Passphrase(Secret::new("correct horse"));
        seal(&bundle, &manifest(), &mut &*CONTENT, &key).unwrap();
        let wrong = BundleCryptoKey::Passphrase(Secret::new("battery"));
        assert!(open(&bundle, &wrong, |_| out.clone()).is_err());
        let content = std::fs::read(&bundle).unwrap();
        for content_error in [content.len() - 1, content.len() / 2, 10] {
            std::fs::write(&bundle, &content[..content_error]).unwrap();
            assert!(open(&bundle, &key, |_| out.clone()).is_err(), "{content_error}");
            assert!(!out.exists());
        }
        std::fs::write(&bundle, &content).unwrap();
        assert!(open(&bundle, &key, |_| out.clone()).is_ok());
    }

    #[test]
    fn a_bundle_that_lies_about_its_snapshot_is_refused() {
        let (_home, bundle, out) = home();
        let identity = x25519::Identity::generate();
        let recipient = BundleCryptoKey::Keys(vec![Secret::new(identity.to_public().to_string())]);
        let short = seal(&bundle, &manifest(), &mut &CONTENT[1..], &recipient);
        assert!(short.is_err() && !bundle.exists());
        let mut lie = manifest();
        lie.snapshot.sha256 = Some("00".repeat(32));
        seal(&bundle, &lie, &mut &*CONTENT, &recipient).unwrap();
        let key = BundleCryptoKey::Keys(vec![Secret::new(
            identity.to_string().expose_secret().to_owned(),
        )]);
        assert_matches!(open(&bundle, &key, |_| out.clone()), Err(BundleError::Content(_)));
        let newer = BundleManifest { format: 2, ..manifest() };
        std::fs::remove_file(&bundle).unwrap();
        seal(&bundle, &newer, &mut &*CONTENT, &recipient).unwrap();
        assert_matches!(open(&bundle, &key, |_| out.clone()), Err(BundleError::Newer(2)));
        assert!(!out.exists());
    }
}
