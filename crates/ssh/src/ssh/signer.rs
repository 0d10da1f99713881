//! Signs with the private key that a server has accepted, using the agent or a file. A file is
//! decrypted only at this point.

use std::path::Path;

use russh::keys::agent::AgentIdentity;
use russh::keys::agent::client::AgentClient;
use russh::keys::signature::Signer as _;
use russh::keys::ssh_encoding::Encode as _;
use russh::keys::ssh_key::Signature;
use russh::keys::ssh_key::private::KeypairData;
use russh::keys::{HashAlg, PrivateKey};
use tokio::net::UnixStream;

use super::keys::KeyRing;

/// The source of a signature.
pub(super) enum Signer<'a> {
    Agent(&'a mut AgentClient<UnixStream>, &'a AgentIdentity),
    File(&'a KeyRing, &'a Path),
}

/// The reason that signing failed.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct SignError(String);

impl From<russh::SendError> for SignError {
    fn from(_: russh::SendError) -> Self {
        Self("the connection is closed".to_owned())
    }
}

impl russh::Signer for Signer<'_> {
    type Error = SignError;

    async fn auth_sign(
        &mut self,
        presented_identity: &AgentIdentity,
        hash: Option<HashAlg>,
        data: Vec<u8>,
    ) -> Result<Vec<u8>, SignError> {
        match self {
            // The agent may hold only the plain key of the presented certificate.
            Self::Agent(agent, identity) => {
                let signed = agent.sign_request(identity, hash, data).await;
                signed.map_err(|error| SignError(format!("the agent failed to sign: {error}")))
            }
            Self::File(keys, path) => {
                let key = keys.load(path).await.map_err(SignError)?;
                if key.public_key().key_data() != presented_identity.public_key().key_data() {
                    let reason = format!(
                        "{}: the public key file next to this private key belongs to a \
                             different key",
                        path.display()
                    );
                    return Err(SignError(reason));
                }
                sign(&key, hash, data)
                    .map_err(|error| SignError(format!("{}: {error}", path.display())))
            }
        }
    }
}

/// Returns `data` with its signature appended.
fn sign(
    key: &PrivateKey,
    hash: Option<HashAlg>,
    mut data: Vec<u8>,
) -> Result<Vec<u8>, Box<dyn std::error::Error + Send + Sync>> {
    let signature: Signature = match key.key_data() {
        KeypairData::Rsa(pair) => (pair, hash).try_sign(&data)?,
        pair => pair.try_sign(&data)?,
    };
    signature.encode_prefixed(&mut data)?;
    Ok(data)
}
