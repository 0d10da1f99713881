//! The keys that all API servers of a cluster share, and that must outlive certificates and hosts.
//!
//! The store holds them encrypted with the cluster's token, so a snapshot and the token restore
//! them, while a snapshot alone reveals no Secret. Each server also keeps a copy on its disk, for
//! the case that the token was rotated while it was offline. docs/storage.md has the format.

use std::num::NonZeroU32;
use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k3sup_rs_core::pki::authority::generate_key;
use k3sup_rs_core::pki::{Authority, KeyPairPem, files};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_store::store::state::State;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};
use serde_json::json;
use zeroize::Zeroizing;

use crate::node::context::ServerContext;
use crate::node::identity::DataDir;
use crate::node::join::token_password;
use crate::node::records::{ClusterSettingsRecord, SETTINGS};
use crate::node::wire::WireSecret;

const FORMAT: &str = "1";

/// The work factor of PBKDF2-HMAC-SHA256, which slows down guessing a token that a person chose.
const ITERATIONS: NonZeroU32 = NonZeroU32::MIN.saturating_add(99_999);

const SALT_BYTES: usize = 16;

/// The shared keys of a cluster's API servers.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ClusterKeys {
    /// A random name, by which a copy can be recognized without the token.
    id: String,
    /// The key that signs the tokens of service accounts, as PEM.
    pub(super) service_account: WireSecret,
    /// The key that encrypts Secrets, in base64.
    encryption: WireSecret,
    /// The CA of the proxies that may name a request's user.
    pub(super) front_proxy_ca: StoredAuthority,
    /// The CA of the kubelets' serving certificates. Nodes choose the names in those, so they must
    /// not come from the CA that clients trust for servers.
    pub(super) kubelet_ca: StoredAuthority,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct StoredAuthority {
    pub(super) certificate: String,
    key: WireSecret,
}

impl StoredAuthority {
    fn create(name: &str) -> Result<Self, String> {
        let KeyPairPem { certificate, key } =
            Authority::create(name).map_err(|error| error.to_string())?.pair().clone();
        Ok(Self { certificate, key: WireSecret(key) })
    }

    pub(super) fn pair(&self) -> KeyPairPem {
        KeyPairPem { certificate: self.certificate.clone(), key: self.key.0.clone() }
    }
}

impl ClusterKeys {
    /// Decrypts the keys in `state` with the password of the cluster's token. Returns `None` if the
    /// cluster has never run Kubernetes.
    ///
    /// # Errors
    /// Fails if the token is not the one that the cluster had at that time.
    pub fn from_state(state: &State, token_password: &Secret) -> Result<Option<Self>, String> {
        let settings = state
            .system(SETTINGS)
            .and_then(|json| serde_json::from_slice::<ClusterSettingsRecord>(&json).ok());
        let sealed = settings.and_then(|settings| settings.kubernetes_keys);
        sealed.map(|sealed| Self::open(&sealed, token_password)).transpose()
    }

    /// Returns the API server's `EncryptionConfiguration` as JSON. Its second provider reads the
    /// Secrets of an imported snapshot that were not encrypted.
    pub fn encryption_config(&self) -> Secret {
        let secretbox =
            json!({ "secretbox": { "keys": [{ "name": "key1", "secret": self.encryption }] } });
        let config = json!({
            "apiVersion": "apiserver.config.k8s.io/v1",
            "kind": "EncryptionConfiguration",
            "resources": [{ "resources": ["secrets"], "providers": [secretbox, { "identity": {} }] }],
        });
        Secret::new(config.to_string())
    }

    /// Returns the cluster's keys, and creates them if this is the first server to run Kubernetes.
    pub(super) async fn establish(context: &ServerContext) -> Result<Self, String> {
        context.ready().await?;
        let settings =
            context.records.settings().ok_or("the cluster has not written its settings yet")?;
        let data = context.keys.data();
        let keys = if let Some(sealed) = &settings.kubernetes_keys {
            Self::recover(sealed, data)?
        } else {
            // After the restore of a snapshot from before Kubernetes, pods still have their tokens.
            let keys = read_copy(data).map_or_else(Self::generate, Ok)?;
            let password = stored_password(data)?;
            if !crate::node::secrets::matches(&settings.server_secret, &password) {
                return Err(
                    "this server's token is outdated, so another server must create the keys"
                        .to_owned(),
                );
            }
            let updated = ClusterSettingsRecord {
                kubernetes_keys: Some(keys.seal(&password)?),
                ..settings.clone()
            };
            context
                .records
                .replace_settings(&updated, &settings)
                .await
                .map_err(|error| error.to_string())?;
            keys
        };
        files::write_private(&copy_path(data), &keys.to_bytes()?)
            .map_err(|error| error.to_string())?;
        Ok(keys)
    }

    /// Returns the keys in `sealed`, encrypted for the token that replaces this server's.
    pub(crate) fn reseal(
        sealed: &str,
        data: &DataDir,
        new_password: &Secret,
    ) -> Result<String, String> {
        Self::recover(sealed, data)?.seal(new_password)
    }

    /// Returns the keys in `sealed`, from this server's copy or with its token.
    fn recover(sealed: &str, data: &DataDir) -> Result<Self, String> {
        match read_copy(data) {
            Some(keys) if sealed.split('$').nth(1) == Some(&keys.id) => Ok(keys),
            _ => Self::open(sealed, &stored_password(data)?),
        }
    }

    fn generate() -> Result<Self, String> {
        Ok(Self {
            id: hex::encode(random::<8>()?),
            service_account: WireSecret(generate_key().map_err(|error| error.to_string())?.0),
            encryption: WireSecret(Secret::new(STANDARD.encode(random::<32>()?))),
            front_proxy_ca: StoredAuthority::create("k3sup-request-header-ca")?,
            kubelet_ca: StoredAuthority::create("k3sup-kubelet-ca")?,
        })
    }

    fn to_bytes(&self) -> Result<Zeroizing<Vec<u8>>, String> {
        serde_json::to_vec(self).map(Zeroizing::new).map_err(|error| error.to_string())
    }

    fn seal(&self, password: &Secret) -> Result<String, String> {
        let (salt, mut bytes) = (random::<SALT_BYTES>()?, self.to_bytes()?);
        let sealed = cipher(password, &salt)?.seal_in_place_append_tag(
            nonce(),
            Aad::from(&self.id),
            &mut *bytes,
        );
        sealed.map_err(|_| "cannot encrypt the cluster's keys")?;
        Ok(format!("{FORMAT}${}${}${}", self.id, STANDARD.encode(salt), STANDARD.encode(&*bytes)))
    }

    fn open(sealed: &str, password: &Secret) -> Result<Self, String> {
        const UNREADABLE: &str =
            "the cluster's Kubernetes keys are damaged, or from a newer version";
        let parts: Vec<&str> = sealed.split('$').collect();
        let [FORMAT, id, salt, text] = parts.as_slice() else { return Err(UNREADABLE.to_owned()) };
        let decode = |text: &str| STANDARD.decode(text).map(Zeroizing::new).map_err(|_| UNREADABLE);
        let mut bytes = decode(text)?;
        let plain =
            cipher(password, &decode(salt)?)?.open_in_place(nonce(), Aad::from(id), &mut bytes);
        let plain =
            plain.map_err(|_| "the token does not decrypt the cluster's Kubernetes keys")?;
        serde_json::from_slice(plain).map_err(|_| UNREADABLE.to_owned())
    }
}

fn cipher(password: &Secret, salt: &[u8]) -> Result<LessSafeKey, String> {
    let mut key = Zeroizing::new([0; 32]);
    ring::pbkdf2::derive(
        ring::pbkdf2::PBKDF2_HMAC_SHA256,
        ITERATIONS,
        salt,
        password.expose().as_bytes(),
        &mut *key,
    );
    UnboundKey::new(&AES_256_GCM, &*key)
        .map(LessSafeKey::new)
        .map_err(|_| "cannot derive a key".to_owned())
}

/// Each salt gives a key that encrypts one message, so the nonce can be fixed.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

fn random<const N: usize>() -> Result<[u8; N], String> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|error| format!("cannot get random bytes: {error}"))?;
    Ok(bytes)
}

fn copy_path(data: &DataDir) -> PathBuf {
    data.credentials().join("kubernetes-keys.json")
}

fn read_copy(data: &DataDir) -> Option<ClusterKeys> {
    serde_json::from_str(&Zeroizing::new(files::read_private(&copy_path(data)).ok()??)).ok()
}

fn stored_password(data: &DataDir) -> Result<Secret, String> {
    let text = files::read_private(&data.token()).map_err(|error| error.to_string())?;
    let text = Secret::new(text.ok_or("this server has no token file")?.trim());
    Ok(token_password(&text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_token_or_a_matching_copy_yields_the_keys() {
        let (old, new) = (Secret::new("old-token"), Secret::new("new-token"));
        let keys = ClusterKeys::generate().unwrap();
        let sealed = keys.seal(&old).unwrap();
        assert!(!sealed.contains(keys.encryption.0.expose()));
        assert!(ClusterKeys::open(&sealed, &new).unwrap_err().contains("does not decrypt"));

        let directory = tempfile::tempdir().unwrap();
        let data = DataDir::new(directory.path());
        files::create_private_directory(&data.credentials()).unwrap();
        files::write_private(
            &copy_path(&data),
            &ClusterKeys::generate().unwrap().to_bytes().unwrap(),
        )
        .unwrap();
        assert!(
            ClusterKeys::reseal(&sealed, &data, &new).is_err(),
            "the copy is another cluster's"
        );
        files::write_private(&copy_path(&data), &keys.to_bytes().unwrap()).unwrap();
        let resealed = ClusterKeys::reseal(&sealed, &data, &new).unwrap();
        assert_eq!(
            ClusterKeys::open(&resealed, &new).unwrap().encryption_config(),
            keys.encryption_config()
        );
    }

    /// Keys that a release has stored must open in every later one.
    #[test]
    fn format_1_opens() {
        let sealed = include_str!("fixtures/cluster-keys-1.txt").trim();
        let keys = ClusterKeys::open(sealed, &Secret::new("fixture-token")).unwrap();
        assert!(Authority::from_pem(keys.kubelet_ca.pair()).is_ok() && sealed.contains(&keys.id));
    }
}
