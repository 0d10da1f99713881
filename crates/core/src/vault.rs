//! The `ansible-vault` format: AES-256 in counter mode, keys derived from a password with PBKDF2,
//! and an HMAC over the ciphertext. Supports decryption, and encryption for the `vault` filter.
//!
//! The module does not access files or obtain passwords.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, Mutex};

use aes::Aes256;
use ctr::Ctr128BE;
use ctr::cipher::{KeyIvInit, StreamCipher};
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use zeroize::Zeroizing;

use crate::secret::Secret;

/// The prefix of encrypted data.
pub const HEADER: &str = "$ANSIBLE_VAULT;";

/// The text that takes the place of a secret in a validation without keys.
pub const STAND_IN: &str = "k3sup-stand-in";

/// Rounds of PBKDF2, fixed by the format.
const ROUNDS: u32 = 10_000;

/// The AES block size in bytes, to which the plaintext is padded.
const BLOCK: usize = 16;

/// The line width of encrypted data.
const WIDTH: usize = 80;

/// The reason that decryption failed. Contains no secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VaultError {
    /// No password was provided.
    #[error(
        "the data is encrypted and no vault password was given; use \
             --vault-password-file, --vault-id or --ask-vault-pass"
    )]
    NoPassword,
    /// None of the passwords is correct.
    #[error("none of the vault passwords can decrypt the data")]
    WrongPassword,
    /// The data is corrupt or in another format.
    #[error("it is not valid ansible-vault data: {0}")]
    Malformed(&'static str),
}

/// A password with the label that `--vault-id LABEL@…` gave it.
#[derive(Clone)]
struct LabeledPassword {
    label: String,
    password: Secret,
}

/// The passwords of a run, in the order in which they are tried.
#[derive(Clone, Default)]
pub struct Vault {
    keys: Vec<LabeledPassword>,
    /// What could not be decrypted, if [`STAND_IN`] may take its place. Clones share it.
    skipped: Option<Arc<Mutex<BTreeSet<String>>>>,
}

/// Shows only the labels.
impl fmt::Debug for Vault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.keys.iter().map(|key| &key.label)).finish()
    }
}

/// Returns whether `bytes` are a vault-encrypted file.
pub fn is_encrypted(bytes: &[u8]) -> bool {
    bytes.starts_with(HEADER.as_bytes())
}

impl Vault {
    /// Adds a password. An unlabeled password uses the label `default`.
    pub fn add(&mut self, label: &str, password: Secret) {
        self.keys.push(LabeledPassword { label: label.to_owned(), password });
    }

    /// Lets those who read an inventory go on without the secrets that they cannot decrypt.
    pub fn skipping(self) -> Self {
        Self { skipped: Some(Arc::default()), ..self }
    }

    /// Notes that `what` cannot be decrypted, and returns whether to go on without it.
    pub fn skip(&self, what: &str) -> bool {
        let skipped = self.skipped.as_ref().and_then(|all| all.lock().ok());
        skipped.map(|mut all| all.insert(what.to_owned())).is_some()
    }

    /// Returns what has been skipped.
    pub fn skipped(&self) -> BTreeSet<String> {
        self.skipped.as_ref().and_then(|all| all.lock().ok()).map_or_default(|all| all.clone())
    }

    /// Returns whether there are no passwords.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Decrypts `encrypted`, whose plaintext must be UTF-8.
    pub fn open(&self, encrypted: &str) -> Result<Secret, VaultError> {
        std::str::from_utf8(&self.open_bytes(encrypted)?)
            .map(Secret::new)
            .map_err(|_| VaultError::Malformed("the plaintext is not UTF-8"))
    }

    /// Decrypts `encrypted`. Passwords with the label in its header are tried first.
    pub fn open_bytes(&self, encrypted: &str) -> Result<Zeroizing<Vec<u8>>, VaultError> {
        let ciphertext = VaultCiphertext::parse(encrypted)?;
        if self.keys.is_empty() {
            return Err(VaultError::NoPassword);
        }
        let has_label =
            |key: &&LabeledPassword| ciphertext.label.as_deref() == Some(key.label.as_str());
        let mut keys = self
            .keys
            .iter()
            .filter(has_label)
            .chain(self.keys.iter().filter(|key| !has_label(key)));
        keys.find_map(|key| ciphertext.decrypt(&key.password)).ok_or(VaultError::WrongPassword)
    }
}

/// Encrypts `plain` in the `ansible-vault` format. `salt` must be 32 random bytes.
pub fn seal(plain: &Secret, password: &Secret, salt: &[u8], label: Option<&str>) -> String {
    let keys = DerivedKeys::new(password, salt);
    let mut bytes = Zeroizing::new(plain.expose().as_bytes().to_vec());
    let padding = BLOCK - bytes.len() % BLOCK;
    bytes.extend(std::iter::repeat_n(u8::try_from(padding).unwrap_or_default(), padding));
    keys.cipher().apply_keystream(&mut bytes);
    let mac = keys.mac(&bytes).finalize().into_bytes();
    let body = hex::encode([hex::encode(salt), hex::encode(mac), hex::encode(&*bytes)].join("\n"));
    let mut text = match label {
        Some(label) => format!("{HEADER}1.2;AES256;{label}\n"),
        None => format!("{HEADER}1.1;AES256\n"),
    };
    for line in body.as_bytes().chunks(WIDTH) {
        text.extend(line.iter().map(|byte| char::from(*byte)));
        text.push('\n');
    }
    text
}

/// Parsed vault-encrypted data.
struct VaultCiphertext {
    label: Option<String>,
    salt: Vec<u8>,
    mac: Vec<u8>,
    bytes: Zeroizing<Vec<u8>>,
}

impl VaultCiphertext {
    fn parse(text: &str) -> Result<Self, VaultError> {
        let mut lines = text.trim().lines().map(str::trim);
        let header = lines.next().and_then(|line| line.strip_prefix(HEADER));
        let mut fields =
            header.ok_or(VaultError::Malformed("the vault header is missing"))?.split(';');
        let version = fields.next().unwrap_or_default();
        if !matches!(version, "1.1" | "1.2") || fields.next() != Some("AES256") {
            return Err(VaultError::Malformed(
                "only versions 1.1 and 1.2 with AES256 are supported",
            ));
        }
        let damaged_error = || VaultError::Malformed("it is damaged");
        let body = hex::decode(lines.collect::<String>()).map_err(|_| damaged_error())?;
        let mut parts = body.split(|byte| *byte == b'\n').map(hex::decode);
        let mut next_part = || parts.next().and_then(Result::ok).ok_or_else(damaged_error);
        let (salt, mac, bytes) = (next_part()?, next_part()?, next_part()?);
        Ok(Self {
            label: fields.next().map(str::to_owned),
            salt,
            mac,
            bytes: Zeroizing::new(bytes),
        })
    }

    /// Decrypts the data. Returns `None` if the password is wrong.
    fn decrypt(&self, password: &Secret) -> Option<Zeroizing<Vec<u8>>> {
        let keys = DerivedKeys::new(password, &self.salt);
        keys.mac(&self.bytes).verify_slice(&self.mac).ok()?;
        let mut bytes = self.bytes.clone();
        keys.cipher().apply_keystream(&mut bytes);
        let padding = usize::from(*bytes.last()?);
        let length = bytes.len().checked_sub(padding).filter(|_| (1..=BLOCK).contains(&padding))?;
        bytes.truncate(length);
        Some(bytes)
    }
}

/// The keys derived from a password and a salt.
struct DerivedKeys {
    cipher: Zeroizing<[u8; 32]>,
    /// The HMAC key, zero-padded to the hash's block size as HMAC requires.
    mac: Zeroizing<[u8; 64]>,
    counter: [u8; BLOCK],
}

impl DerivedKeys {
    fn new(password: &Secret, salt: &[u8]) -> Self {
        let mut bytes = Zeroizing::new([0; 80]);
        pbkdf2::pbkdf2_hmac::<Sha256>(password.expose().as_bytes(), salt, ROUNDS, bytes.as_mut());
        let mut keys = Self {
            cipher: Zeroizing::default(),
            mac: Zeroizing::new([0; 64]),
            counter: [0; BLOCK],
        };
        let mac = keys.mac.iter_mut().take(32);
        let key_bytes = keys.cipher.iter_mut().chain(mac).chain(&mut keys.counter);
        key_bytes.zip(bytes.iter()).for_each(|(slot, byte)| *slot = *byte);
        keys
    }

    fn cipher(&self) -> Ctr128BE<Aes256> {
        Ctr128BE::new((&*self.cipher).into(), (&self.counter).into())
    }

    fn mac(&self, bytes: &[u8]) -> Hmac<Sha256> {
        let mut mac = Hmac::new((&*self.mac).into());
        mac.update(bytes);
        mac
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    /// Written by `ansible-vault encrypt` 2.19.
    const WRITTEN: &str = "$ANSIBLE_VAULT;1.1;AES256
          30323837633761616530323261656431333463666337346239623161363863616336343066333834
          6265613561643338613730393436343734326534663664370a633439663064633565316436636631
          30323236393434326439303531376433383564303736356263393466643937663363303835393034
          3936643666386631320a313164306564326666653339333437363231646362376364363838616631
          3737
";

    fn vault(passwords: &[(&str, &str)]) -> Vault {
        let mut vault = Vault::default();
        for (label, password) in passwords {
            vault.add(label, Secret::new(*password));
        }
        vault
    }

    #[test]
    fn opens_what_ansible_wrote() {
        let right = vault(&[("default", "another"), ("default", "only for this case")]);
        assert_eq!(right.open(WRITTEN).unwrap().expose(), "open sesame");
        assert_eq!(vault(&[]).open(WRITTEN), Err(VaultError::NoPassword));
        assert_eq!(vault(&[("a", "b")]).open(WRITTEN), Err(VaultError::WrongPassword));
        assert_matches!(right.open("$ANSIBLE_VAULT;1.1;AES256\n30"), Err(VaultError::Malformed(_)));
    }

    #[test]
    fn encryption_round_trips() {
        let (plain, password) = (Secret::new("sixteen letters!"), Secret::new("p"));
        let sealed = seal(&plain, &password, &[7; 32], Some("prod"));
        assert!(sealed.starts_with("$ANSIBLE_VAULT;1.2;AES256;prod\n"));
        assert_eq!(vault(&[("dev", "x"), ("prod", "p")]).open(&sealed), Ok(plain));
    }
}
