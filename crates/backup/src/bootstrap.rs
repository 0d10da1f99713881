//! Opens the bootstrap data of K3s: its CAs and keys, which it stores encrypted with its token.
//!
//! The format is that of K3s's `pkg/cluster/encrypt.go` and `pkg/bootstrap`.

use std::num::NonZeroU32;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k3sup_rs_cluster::k3s::token::short_hash;
use k3sup_rs_core::secret::Secret;
use ring::pbkdf2;
use serde_json::Value as Json;
use zeroize::Zeroizing;

use crate::Pair;
use crate::encryption::open_aes_gcm;

/// The start of the keys of bootstrap data. The hash of the token follows.
const PREFIX: &str = "/bootstrap/";

const ROUNDS: NonZeroU32 = NonZeroU32::MIN.saturating_add(4095);

/// The parts of the bootstrap data that are needed to read objects.
#[derive(Debug)]
pub struct K3sBootstrap {
    /// The `EncryptionConfiguration`, if Secrets are encrypted.
    pub encryption_config: Option<Secret>,
}

/// Returns whether a store holds bootstrap data of K3s.
pub fn is_present(pairs: &[Pair]) -> bool {
    pairs.iter().any(|(key, _)| key.starts_with(PREFIX.as_bytes()))
}

/// Opens the bootstrap data with one of the tokens' `passwords`. Returns `None` if none matches.
pub fn open(pairs: &[Pair], passwords: &[Secret]) -> Result<Option<K3sBootstrap>, String> {
    // Early releases encrypted the data with the empty token if none was configured.
    for password in passwords.iter().chain([&Secret::default()]) {
        let key = format!("{PREFIX}{}", short_hash(password));
        if let Some((_, value)) = pairs.iter().find(|(other, _)| *other == key.as_bytes()) {
            let opened = decrypt(value, password).map(Some);
            return opened.ok_or_else(|| format!("the bootstrap data in {key} is damaged"));
        }
    }
    Ok(None)
}

fn decrypt(value: &[u8], password: &Secret) -> Option<K3sBootstrap> {
    let (salt, sealed) = std::str::from_utf8(value).ok()?.split_once(':')?;
    let mut key = Zeroizing::new([0; 32]);
    let password = password.expose().as_bytes();
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA1, ROUNDS, salt.as_bytes(), password, &mut *key);
    let plaintext = Zeroizing::new(open_aes_gcm(&*key, &STANDARD.decode(sealed).ok()?, &[])?);
    let files: Json = serde_json::from_slice(&plaintext).ok()?;
    let Some(file) = files.get("EncryptionConfig") else {
        return Some(K3sBootstrap { encryption_config: None });
    };
    // Early releases stored the content alone, later ones with a timestamp.
    let content = STANDARD.decode(file.get("Content").unwrap_or(file).as_str()?).ok()?;
    Some(K3sBootstrap { encryption_config: Some(Secret::new(String::from_utf8(content).ok()?)) })
}

#[cfg(test)]
mod tests {
    use ring::aead;
    use serde_json::json;

    use super::*;

    fn sealed(password: &str, files: &Json) -> Vec<Pair> {
        let mut key = [0; 32];
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA1, ROUNDS, b"salt", password.as_bytes(), &mut key);
        let key = aead::LessSafeKey::new(aead::UnboundKey::new(&aead::AES_256_GCM, &key).unwrap());
        let (nonce, mut data) = ([7; 12], files.to_string().into_bytes());
        let unique = aead::Nonce::assume_unique_for_key(nonce);
        key.seal_in_place_append_tag(unique, aead::Aad::empty(), &mut data).unwrap();
        let value = format!("salt:{}", STANDARD.encode([&nonce[..], &data].concat()));
        vec![(format!("{PREFIX}{}", short_hash(&Secret::new(password))).into(), value.into())]
    }

    #[test]
    fn both_layouts_open_with_the_right_token_only() {
        let (right, wrong) = (Secret::new("right"), Secret::new("wrong"));
        for file in
            [json!("e30="), json!({ "Timestamp": "2025-01-01T00:00:00Z", "Content": "e30=" })]
        {
            let mut pairs = sealed("right", &json!({ "EncryptionConfig": file }));
            let tokens = [wrong.clone(), right.clone()];
            let opened = open(&pairs, &tokens).unwrap().unwrap();
            assert_eq!(opened.encryption_config.unwrap().expose(), "{}");
            assert!(open(&pairs, &tokens[..1]).unwrap().is_none());
            pairs[0].1.truncate(33);
            assert!(open(&pairs, &tokens).unwrap_err().ends_with("is damaged"));
        }
    }
}
