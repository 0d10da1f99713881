//! The agent's files under `<data-dir>/agent`.

use std::io;
use std::path::{Path, PathBuf};

use k3sup_rs_core::pki::inspect::{CertificateInfo, validity};
use k3sup_rs_core::pki::{KeyPairPem, files, token};
use k3sup_rs_core::secret::Secret;

use crate::node::client::LOCAL_TOKEN_FILE;
use crate::node::identity::DataDir;
use crate::node::records::unix_now;

const CA: &str = "server-ca.crt";
const CERTIFICATE: &str = "client.crt";
const KEY: &str = "client.key";

/// The agent's directory.
pub(super) struct AgentFiles {
    dir: PathBuf,
    /// The secret that the health server's status endpoint requires.
    pub(super) local_token: Secret,
    /// The path of the secret that proves ownership of the node name.
    pub(super) password_path: PathBuf,
}

impl AgentFiles {
    /// Creates the directory with mode 0700, and the local token if it does not exist.
    pub(super) fn open(data_dir: &Path) -> io::Result<Self> {
        let data = DataDir::new(data_dir);
        files::create_private_directory(data.path())?;
        let dir = data.agent();
        files::create_private_directory(&dir)?;
        files::create_private_directory(&dir.join("etc"))?;
        let path = dir.join(LOCAL_TOKEN_FILE);
        let existing = files::read_private(&path)?.filter(|text| !text.trim().is_empty());
        let local_token = if let Some(text) = existing {
            Secret::new(text.trim())
        } else {
            let generated = token::generate_password().map_err(io::Error::other)?;
            files::write_private(&path, generated.expose().as_bytes())?;
            generated
        };
        Ok(Self { dir, local_token, password_path: data.node_password() })
    }

    /// Returns the path of the saved server list.
    pub(super) fn server_list_path(&self) -> PathBuf {
        self.dir.join("etc/k3sup-agent-load-balancer.json")
    }

    /// Reads the cluster's previously verified CA.
    pub(super) fn read_ca(&self) -> io::Result<Option<String>> {
        files::read_private(&self.dir.join(CA))
    }

    /// Reads the certificate and its key.
    pub(super) fn read_key_pair(&self) -> io::Result<Option<KeyPairPem>> {
        let certificate = files::read_private(&self.dir.join(CERTIFICATE))?;
        let key = files::read_private(&self.dir.join(KEY))?;
        Ok(certificate
            .zip(key)
            .map(|(certificate, key)| KeyPairPem { certificate, key: Secret::new(key) }))
    }

    /// Saves the credentials from registration. The certificate is written last, so its presence
    /// implies that the rest exists.
    pub(super) fn save_credentials(&self, ca: &str, pair: &KeyPairPem) -> io::Result<()> {
        files::write_private(&self.dir.join(CA), ca.as_bytes())?;
        files::write_private(&self.dir.join(KEY), pair.key.expose().as_bytes())?;
        files::write_private(&self.dir.join(CERTIFICATE), pair.certificate.as_bytes())
    }

    /// Returns whether the certificate has expired or is not valid yet. Servers then end the TLS
    /// handshake, and give no response that would say so.
    pub(super) fn has_invalid_certificate(&self) -> bool {
        let pem = std::fs::read_to_string(self.dir.join(CERTIFICATE)).unwrap_or_default();
        validity(&pem).is_some_and(|period| !period.contains(&unix_now()))
    }

    /// Parses the certificate, for the status.
    pub(super) fn certificate_info(&self) -> Option<CertificateInfo> {
        CertificateInfo::from_pem(&std::fs::read_to_string(self.dir.join(CERTIFICATE)).ok()?).ok()
    }
}

/// Returns whether the agent has a certificate from an earlier run, in which case it starts without
/// a token.
pub fn is_registered(data_dir: &Path) -> bool {
    let dir = DataDir::new(data_dir).agent();
    [CA, CERTIFICATE, KEY].iter().all(|name| dir.join(name).exists())
}
