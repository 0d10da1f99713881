//! Determines which keys and certificates are offered to a server, and in which order. The order is
//! OpenSSH's (`pubkey_prepare`), except that explicitly configured keys come before the agent's
//! other keys, which could use up the server's attempt limit. Performs no I/O.

use std::path::PathBuf;

use russh::keys::agent::AgentIdentity;
use russh::keys::{Certificate, PublicKey};

/// The information available about a key file without decrypting it.
#[derive(Clone, Debug)]
pub(super) struct KeyFile {
    pub(super) path: PathBuf,
    /// The public key, or `None` if reading it requires the passphrase.
    pub(super) key: Option<PublicKey>,
    /// The certificate in the adjacent `KEY-cert.pub` file.
    pub(super) certificate: Option<Certificate>,
}

/// All credentials available for logging in.
#[derive(Clone, Debug, Default)]
pub(super) struct AvailableCredentials {
    /// `CertificateFile`.
    pub(super) certificates: Vec<(PathBuf, Certificate)>,
    /// `IdentityFile`, or the default key files.
    pub(super) files: Vec<KeyFile>,
    /// Whether the user configured the key files explicitly.
    pub(super) has_configured_files: bool,
    /// `IdentitiesOnly`.
    pub(super) identities_only: bool,
    /// The agent's identities, in the agent's order.
    pub(super) agent: Vec<AgentIdentity>,
}

/// The public credential that is presented to a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum PublicCredential {
    Key(PublicKey),
    Certificate(Box<Certificate>),
    /// The key of an encrypted file that must be decrypted first.
    Encrypted,
}

/// The location of a private key.
#[derive(Clone, Debug)]
pub(super) enum PrivateKeySource {
    Agent(Box<AgentIdentity>),
    File(PathBuf),
}

/// One authentication attempt.
#[derive(Clone, Debug)]
pub(super) struct AuthOffer {
    pub(super) credential: PublicCredential,
    pub(super) private_key: PrivateKeySource,
    /// A description for the error message.
    pub(super) name: String,
}

/// Returns the credentials to offer, in order.
pub(super) fn order(credentials: &AvailableCredentials) -> Vec<AuthOffer> {
    let mut offers = Vec::new();
    for (path, certificate) in &credentials.certificates {
        offers.extend(
            credentials.certificate_offer(certificate, format!("certificate {}", path.display())),
        );
    }
    let (configured_identities, others): (Vec<_>, Vec<_>) =
        credentials.agent.iter().partition(|identity| credentials.matches_key_file(identity));
    offers.extend(configured_identities.into_iter().map(agent_offer));
    let others = others.into_iter().filter(|_| !credentials.identities_only).map(agent_offer);
    let files = credentials.files.iter().flat_map(|file| credentials.file_offers(file));
    if credentials.has_configured_files {
        offers.extend(files.chain(others));
    } else {
        offers.extend(others.chain(files));
    }
    let mut seen: Vec<PublicCredential> = Vec::new();
    offers.retain(|offer| {
        let is_new =
            offer.credential == PublicCredential::Encrypted || !seen.contains(&offer.credential);
        seen.push(offer.credential.clone());
        is_new
    });
    offers
}

impl AvailableCredentials {
    /// Returns an offer for a certificate if its private key is available.
    fn certificate_offer(&self, certificate: &Certificate, name: String) -> Option<AuthOffer> {
        let matches_certificate = |key: &PublicKey| key.key_data() == certificate.public_key();
        let agent = self.agent.iter().find(|identity| matches_certificate(&identity.public_key()));
        let file =
            || self.files.iter().find(|file| file.key.as_ref().is_some_and(matches_certificate));
        let holder = match agent {
            Some(identity) => PrivateKeySource::Agent(Box::new(identity.clone())),
            None => PrivateKeySource::File(file()?.path.clone()),
        };
        Some(AuthOffer {
            credential: PublicCredential::Certificate(Box::new(certificate.clone())),
            private_key: holder,
            name,
        })
    }

    fn matches_key_file(&self, identity: &AgentIdentity) -> bool {
        let key = identity.public_key();
        let has_key = |file: &KeyFile| {
            file.key.as_ref().is_some_and(|file_key| file_key.key_data() == key.key_data())
        };
        self.files.iter().any(has_key)
    }

    /// Returns offers for a file's key and then for its adjacent certificate, which is used only if
    /// no certificate is configured.
    fn file_offers(&self, file: &KeyFile) -> impl Iterator<Item = AuthOffer> {
        let credential =
            file.key.clone().map_or(PublicCredential::Encrypted, PublicCredential::Key);
        let name = format!("key {}", file.path.display());
        let key =
            AuthOffer { credential, private_key: PrivateKeySource::File(file.path.clone()), name };
        let certificate = file.certificate.as_ref().filter(|_| self.certificates.is_empty());
        let certificate = certificate.and_then(|certificate| {
            self.certificate_offer(
                certificate,
                format!("certificate {}-cert.pub", file.path.display()),
            )
        });
        [Some(key), certificate].into_iter().flatten()
    }
}

fn agent_offer(identity: &AgentIdentity) -> AuthOffer {
    let fingerprint = identity.public_key().fingerprint(russh::keys::HashAlg::Sha256);
    let (credential, name) = match identity {
        AgentIdentity::PublicKey { key, .. } => {
            (PublicCredential::Key(key.clone()), format!("agent key {fingerprint}"))
        }
        AgentIdentity::Certificate { certificate, .. } => {
            let credential = PublicCredential::Certificate(Box::new(certificate.clone()));
            (credential, format!("agent certificate of {fingerprint}"))
        }
    };
    AuthOffer { credential, private_key: PrivateKeySource::Agent(Box::new(identity.clone())), name }
}

#[cfg(test)]
mod tests {
    use russh::keys::ssh_key::certificate::{Builder, CertType};
    use russh::keys::{Algorithm, PrivateKey};

    use super::*;

    fn key() -> PrivateKey {
        PrivateKey::random(&mut rand::rng(), Algorithm::Ed25519).unwrap()
    }

    fn certificate(of: &PrivateKey) -> Certificate {
        let mut builder =
            Builder::new([0; 16], of.public_key().key_data().clone(), 0, 1 << 40).unwrap();
        builder.cert_type(CertType::User).unwrap();
        builder.all_principals_valid().unwrap();
        builder.sign(&key()).unwrap()
    }

    fn file(name: &str, key: Option<&PrivateKey>) -> KeyFile {
        KeyFile {
            path: PathBuf::from(name),
            key: key.map(|key| key.public_key().clone()),
            certificate: None,
        }
    }

    /// Returns the names of the offers, using the labels in `keys` for agent keys.
    fn names(known: &AvailableCredentials, keys: &[(&str, &PrivateKey)]) -> Vec<String> {
        let named = |offer: AuthOffer| {
            let known = keys.iter().find(|(_, key)| {
                offer.name.contains(
                    &key.public_key().fingerprint(russh::keys::HashAlg::Sha256).to_string(),
                )
            });
            known.map_or(offer.name.clone(), |(name, _)| format!("agent {name}"))
        };
        order(known).into_iter().map(named).collect()
    }

    #[test]
    fn the_agents_keys_come_in_the_order_of_openssh() {
        let (own, other, third) = (key(), key(), key());
        let keys = [("own", &own), ("other", &other), ("third", &third)];
        let agent = [&other, &third, &own].map(|key| key.public_key().clone().into()).to_vec();
        let usual = AvailableCredentials {
            files: vec![file("id", Some(&own))],
            agent,
            ..AvailableCredentials::default()
        };
        // The default file's key is offered first, not after six others.
        assert_eq!(names(&usual, &keys), ["agent own", "agent other", "agent third"]);
        let only = AvailableCredentials { identities_only: true, ..usual.clone() };
        assert_eq!(names(&only, &keys), ["agent own"]);
        let closed = AvailableCredentials { files: vec![file("closed", None)], ..usual.clone() };
        assert_eq!(names(&closed, &keys)[3], "key closed");
        let named = AvailableCredentials { has_configured_files: true, ..closed };
        assert_eq!(names(&named, &keys)[0], "key closed");
    }

    #[test]
    fn a_certificate_needs_its_private_key_and_the_named_ones_come_first() {
        let (own, other) = (key(), key());
        let beside = KeyFile { certificate: Some(certificate(&own)), ..file("id", Some(&own)) };
        let usual = AvailableCredentials { files: vec![beside], ..AvailableCredentials::default() };
        assert_eq!(names(&usual, &[]), ["key id", "certificate id-cert.pub"]);
        let certificates = vec![
            (PathBuf::from("a-cert.pub"), certificate(&own)),
            (PathBuf::from("b-cert.pub"), certificate(&other)),
        ];
        let named = AvailableCredentials { certificates, ..usual };
        assert_eq!(names(&named, &[]), ["certificate a-cert.pub", "key id"]);
        let agent = vec![other.public_key().clone().into()];
        let held = AvailableCredentials { agent, identities_only: true, ..named };
        assert_eq!(
            names(&held, &[]),
            ["certificate a-cert.pub", "certificate b-cert.pub", "key id"]
        );
    }
}
