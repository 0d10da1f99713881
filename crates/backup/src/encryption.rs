//! Decrypts the values that an API server has encrypted at rest.
//!
//! Such a value is `k8s:enc:PROVIDER:v1:KEY_NAME:` followed by a nonce and the ciphertext
//! (`k8s.io/apiserver/pkg/storage/value/encrypt`).

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockModeDecrypt, KeyIvInit};
use crypto_secretbox::XSalsa20Poly1305;
use crypto_secretbox::aead::{Aead as _, KeyInit as _};
use k3sup_rs_core::secret::Secret;
use ring::aead;
use serde_json::Value as Json;
use zeroize::Zeroizing;

use crate::contents::is_encoded_object;
use crate::json;

/// The first bytes of an encrypted value.
pub(crate) const MAGIC: &[u8] = b"k8s:enc:";

/// Decrypts a payload with a key. The third argument is the value's key in the store.
type Cipher = fn(&[u8], &[u8], &[u8]) -> Option<Vec<u8>>;

const PROVIDERS: [(&str, Cipher); 3] =
    [("aescbc", open_aes_cbc), ("aesgcm", open_aes_gcm), ("secretbox", open_secretbox)];

#[derive(Clone)]
struct Key {
    /// The start of the values that this key has encrypted.
    prefix: String,
    cipher: Cipher,
    secret: Zeroizing<Vec<u8>>,
}

/// The keys of one or more `EncryptionConfiguration`s.
#[derive(Clone, Default)]
pub struct Keyring {
    keys: Vec<Key>,
    /// The reason why the cluster's own keys are missing.
    unavailable: Option<String>,
}

impl Keyring {
    /// Adds the keys of an `EncryptionConfiguration` in YAML or JSON.
    pub fn add(&mut self, configuration: &Secret) -> Result<(), String> {
        // The parser's message may quote a key.
        let document = k3sup_rs_core::yaml::parse("", configuration.expose()).ok();
        let configuration = document.map_or_default(|it| it.root().to_json());
        if json::text(&configuration, "/kind") != "EncryptionConfiguration" {
            return Err("it is not an EncryptionConfiguration".to_owned());
        }
        let resources = json::items(&configuration, "/resources");
        for provider in resources.iter().flat_map(|it| json::items(it, "/providers")) {
            self.add_provider(provider)?;
        }
        Ok(())
    }

    fn add_provider(&mut self, provider: &Json) -> Result<(), String> {
        for (provider_name, cipher) in PROVIDERS {
            for key in json::items(provider, &format!("/{provider_name}/keys")) {
                let name = json::text(key, "/name");
                let secret = STANDARD.decode(json::text(key, "/secret"));
                let secret = secret.map_err(|_| format!("its key {name} is not in base64"))?;
                let prefix = format!("k8s:enc:{provider_name}:v1:{name}:");
                self.keys.push(Key { prefix, cipher, secret: Zeroizing::new(secret) });
            }
        }
        Ok(())
    }

    /// Adds the keys of `other`.
    pub fn extend(&mut self, other: &Self) {
        self.keys.extend_from_slice(&other.keys);
    }

    /// Records why the cluster's keys are missing, for the error of a value that needs them.
    pub fn set_unavailable(&mut self, reason: String) {
        self.unavailable = Some(reason);
    }

    /// Returns the plaintext of the `value` that is stored under `store_key`.
    pub(crate) fn open<'a>(
        &self,
        store_key: &[u8],
        value: &'a [u8],
    ) -> Result<Cow<'a, [u8]>, String> {
        let Some(rest) = value.strip_prefix(MAGIC) else { return Ok(Cow::Borrowed(value)) };
        let plaintext = self.keys.iter().find_map(|key| {
            let payload = value.strip_prefix(key.prefix.as_bytes())?;
            // CBC is not authenticated, so a wrong key of the same name can yield valid padding.
            (key.cipher)(&key.secret, payload, store_key).filter(|it| is_encoded_object(it))
        });
        plaintext.map(Cow::Owned).ok_or_else(|| {
            let mut parts = rest.split(|byte| *byte == b':').map(String::from_utf8_lossy);
            let (provider, name) = (parts.next().unwrap_or_default(), parts.nth(1));
            match &self.unavailable {
                _ if provider == "kms" => "it is encrypted by a KMS plugin".to_owned(),
                Some(reason) => format!("it is encrypted, and {reason}"),
                None => format!(
                    "it is encrypted with the {provider} key `{}`, and no known key decrypts it; \
                     pass --encryption-config FILE",
                    name.unwrap_or_default()
                ),
            }
        })
    }
}

fn open_aes_cbc(key: &[u8], payload: &[u8], _: &[u8]) -> Option<Vec<u8>> {
    fn open<D: KeyIvInit + BlockModeDecrypt>(key: &[u8], payload: &[u8]) -> Option<Vec<u8>> {
        let (iv, ciphertext) = payload.split_at_checked(16)?;
        let mut buffer = ciphertext.to_vec();
        let length =
            D::new_from_slices(key, iv).ok()?.decrypt_padded::<Pkcs7>(&mut buffer).ok()?.len();
        buffer.truncate(length);
        Some(buffer)
    }
    match key.len() {
        16 => open::<cbc::Decryptor<aes::Aes128>>(key, payload),
        24 => open::<cbc::Decryptor<aes::Aes192>>(key, payload),
        _ => open::<cbc::Decryptor<aes::Aes256>>(key, payload),
    }
}

/// Decrypts a nonce followed by a ciphertext and its tag.
pub(crate) fn open_aes_gcm(key: &[u8], payload: &[u8], associated: &[u8]) -> Option<Vec<u8>> {
    let algorithm = if key.len() == 16 { &aead::AES_128_GCM } else { &aead::AES_256_GCM };
    let key = aead::LessSafeKey::new(aead::UnboundKey::new(algorithm, key).ok()?);
    let (nonce, ciphertext) = payload.split_first_chunk()?;
    let (nonce, mut buffer) = (aead::Nonce::assume_unique_for_key(*nonce), ciphertext.to_vec());
    let length = key.open_in_place(nonce, aead::Aad::from(associated), &mut buffer).ok()?.len();
    buffer.truncate(length);
    Some(buffer)
}

fn open_secretbox(key: &[u8], payload: &[u8], _: &[u8]) -> Option<Vec<u8>> {
    let (nonce, ciphertext) = payload.split_first_chunk::<24>()?;
    XSalsa20Poly1305::new_from_slice(key).ok()?.decrypt(nonce.into(), ciphertext).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn keyring(secrets: &[&str]) -> Keyring {
        let mut keyring = Keyring::default();
        for secret in secrets {
            let keys = json!({ "keys": [{ "name": "k", "secret": STANDARD.encode(secret) }] });
            let providers = PROVIDERS.map(|(name, _)| json!({ name: keys }));
            let config = json!({ "kind": "EncryptionConfiguration", "resources": [{ "providers": providers }] });
            keyring.add(&Secret::new(config.to_string())).unwrap();
        }
        keyring
    }

    #[test]
    fn values_that_kube_apiserver_encrypted_open_with_the_right_key_only() {
        let (right, wrong) =
            ("0123456789abcdef0123456789abcdef", "1123456789abcdef0123456789abcdef");
        let values = [
            (
                "secrets",
                "azhzOmVuYzphZXNjYmM6djE6azpMQ/5CbFwQeh6N1XryYZHq90TE103dWiunUdYeu94faHqiNAxX6Z4t\
                 jOkW2dyRobZXW1awh8Y0Tk1pO19/j1Yj4cYp3o01zOZD455zRF/UaEOtZEMWCK08+XfgIOof7FBox+Cy\
                 gcdjKFRX6CggmB7bJq6R+U6HMSxa75yrM4QfXIyJbvtHagiEalYgEFVSNkHMhqDp5Uv3j6H44q017Sxq\
                 pLaRTf2IXlSBA0FvFpzcDsklW6DoWYzu6XQP+Grvqtg=",
            ),
            (
                "configmaps",
                "azhzOmVuYzphZXNnY206djE6azrLF43lwiQaU3kEjQkknKaqdHX0TAgfI5ne5QqFQofpIsoccXLJPwem\
                 Lgo2ZGMiof5AKZrXd7dmxXUgcnpIUutomVrs1ohixM4gQSntCU5k0Yv8bF+yXw3PpAny4dtEriHvrwtn\
                 nQxstc0vedFea8rHsdc/HXoaEsS6cQtDlQ==",
            ),
            (
                "serviceaccounts",
                "azhzOmVuYzpzZWNyZXRib3g6djE6azoMbTl9hvN+lRx0sHB/uyM7asx47QWg7Vx871/qVEBfDGc9E6yQ\
                 ah4RJwUt5JHLLtt9A7urV6wnEbpmzyaUMbHGT34tmmPjMh14uxquyj4UdpPrsLvfClJB5FD8At0XUkEB\
                 bWviiLR31Ndq5fezCFI2HhsCCqNdIaaR65MSil7NvkR+GMj7RUK+bn2v6+HB",
            ),
        ];
        for (collection, value) in values {
            let (key, value) =
                (format!("/registry/{collection}/default/a"), STANDARD.decode(value).unwrap());
            let plaintext = keyring(&[wrong, right]).open(key.as_bytes(), &value).unwrap();
            assert!(String::from_utf8_lossy(&plaintext).contains("default"), "{collection}");
            assert!(keyring(&[wrong]).open(key.as_bytes(), &value).is_err(), "{collection}");
        }
    }
}
