//! Builds TLS configurations from the files named by etcd's flags. As in etcd, changed files are
//! reloaded while the member runs.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::pki::authority::{Authority, CertificatePurpose, LeafSpec};
use k3sup_rs_core::pki::inspect::CertificateInfo;
use k3sup_rs_core::pki::tls::{ALPN_HTTP, ClientAuth, ReloadableCert, TrustRoots};
use k3sup_rs_core::pki::{KeyPairPem, PkiError, files, policy, tls};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_store::raft::{Identify, PeerClaim, PeerTls};
use rustls::version::{TLS12, TLS13};
use rustls::{ServerConfig, SupportedProtocolVersion};

use super::config::{EtcdTlsSettings, EtcdTlsVersions};
use super::urls::MemberUrl;
use crate::node::records::unix_now;

/// The interval at which the files are checked for changes.
const RELOAD_INTERVAL: Duration = Duration::from_secs(5);

/// A generated certificate with fewer days left is regenerated.
const DAYS_LEFT_MIN: u64 = 30;

/// The loaded certificates and CAs for either clients or peers, with their source files.
pub(crate) struct LoadedTls {
    security: EtcdTlsSettings,
    /// The server certificate.
    server_cert: CertificateFiles,
    /// The client certificate, if it differs from the server certificate.
    client_cert: Option<CertificateFiles>,
    roots: Option<Arc<TrustRoots>>,
}

/// A certificate in use, and its files.
struct CertificateFiles {
    cert: PathBuf,
    key: PathBuf,
    resolver: Arc<ReloadableCert>,
}

impl CertificateFiles {
    fn open(cert: &Path, key: &Path) -> Result<Self, Failure> {
        let pair = read_pair(cert, key)?;
        let resolver = ReloadableCert::new(&pair).map_err(|error| pki_failure(cert, &error))?;
        Ok(Self { cert: cert.to_owned(), key: key.to_owned(), resolver })
    }

    fn reload(&self) -> Result<(), Failure> {
        let pair = read_pair(&self.cert, &self.key)?;
        self.resolver.replace(&pair).map_err(|error| pki_failure(&self.cert, &error))
    }
}

impl LoadedTls {
    /// Reads the files. With auto TLS, generates a certificate for the hosts of `urls` in the
    /// directory `generated`. Returns `None` if there is no certificate.
    pub(crate) fn open(
        security: &EtcdTlsSettings,
        urls: &[MemberUrl],
        generated: &Path,
    ) -> Result<Option<Self>, Failure> {
        let (cert, key) = match (&security.cert, &security.key) {
            (Some(cert), Some(key)) => (cert.clone(), key.clone()),
            _ if security.auto => generate_certificate(urls, generated)?,
            _ => return Ok(None),
        };
        let server_cert = CertificateFiles::open(&cert, &key)?;
        let client_cert = match (&security.client_cert, &security.client_key) {
            (Some(cert), Some(key)) if security.cert.as_ref() != Some(cert) => {
                Some(CertificateFiles::open(cert, key)?)
            }
            _ => None,
        };
        let roots = match &security.trusted_ca {
            Some(path) => Some(
                TrustRoots::new(&read_file(path)?).map_err(|error| pki_failure(path, &error))?,
            ),
            None => None,
        };
        if let Some(path) = &security.policy.revocation_list {
            policy::revoked_serials(path).map_err(|error| pki_failure(path, &error))?;
        }
        Ok(Some(Self { security: security.clone(), server_cert, client_cert, roots }))
    }

    /// Returns the configuration for incoming client connections. As in etcd, setting a CA requires
    /// every client to present a certificate signed by it.
    pub(crate) fn server(&self) -> Result<Arc<ServerConfig>, Failure> {
        self.server_config(&ALPN_HTTP)
    }

    /// Returns the configuration for connections between members.
    pub(crate) fn peer_tls(&self) -> Result<PeerTls, Failure> {
        let resolver = self.client_cert.as_ref().unwrap_or(&self.server_cert).resolver.clone();
        let client = match &self.roots {
            Some(roots) => tls::client_with_roots(roots.clone(), Some(resolver), &[]),
            None if self.security.auto => tls::client_without_verification(Some(resolver), &[]),
            None => TrustRoots::from_system_store()
                .and_then(|roots| tls::client_with_roots(roots, Some(resolver), &[])),
        };
        let client = client.map_err(|error| pki_failure(&self.server_cert.cert, &error))?;
        Ok(PeerTls { server: self.server_config(&[])?, client, identify: self.common_name_check() })
    }

    fn server_config(&self, alpn: &[&[u8]]) -> Result<Arc<ServerConfig>, Failure> {
        let versions: &[&'static SupportedProtocolVersion] = match self.security.versions {
            EtcdTlsVersions::Both => rustls::DEFAULT_VERSIONS,
            EtcdTlsVersions::Tls12 => &[&TLS12],
            EtcdTlsVersions::Tls13 => &[&TLS13],
        };
        let client_trust = self.roots.clone().map(|roots| (roots, ClientAuth::Required));
        let (certificate, policy) =
            (self.server_cert.resolver.clone(), self.security.policy.clone());
        tls::server_with_policy(versions, certificate, client_trust, alpn, policy)
            .map_err(|error| pki_failure(&self.server_cert.cert, &error))
    }

    /// Returns the check of a peer certificate's common name, if names are restricted.
    fn common_name_check(&self) -> Option<Identify> {
        let allowed = self.security.allowed_cn.clone();
        if allowed.is_empty() {
            return None;
        }
        Some(Arc::new(move |der| {
            let facts = CertificateInfo::from_der(der).ok()?;
            allowed.contains(&facts.common_name).then(PeerClaim::default)
        }))
    }

    /// Reloads changed files until the future is dropped.
    pub(crate) async fn watch(self) {
        let mut loaded_times = self.modification_times();
        loop {
            tokio::time::sleep(RELOAD_INTERVAL).await;
            let current_times = self.modification_times();
            if current_times == loaded_times {
                continue;
            }
            match self.reload() {
                Ok(()) => {
                    tracing::info!("certificates changed and were reloaded");
                    loaded_times = current_times;
                }
                // The files may be only partly written.
                Err(failure) => {
                    tracing::warn!(
                        "cannot reload the certificates, keeping the previous ones: {}",
                        failure.message
                    );
                }
            }
        }
    }

    fn reload(&self) -> Result<(), Failure> {
        self.server_cert.reload()?;
        self.client_cert.as_ref().map_or(Ok(()), CertificateFiles::reload)?;
        if let (Some(roots), Some(path)) = (&self.roots, &self.security.trusted_ca) {
            roots.replace(&read_file(path)?).map_err(|error| pki_failure(path, &error))?;
        }
        Ok(())
    }

    /// Returns the modification time of each file.
    fn modification_times(&self) -> Vec<Option<std::time::SystemTime>> {
        let pairs = std::iter::once(&self.server_cert).chain(&self.client_cert);
        let paths = pairs.flat_map(|pair| [&pair.cert, &pair.key]).chain(&self.security.trusted_ca);
        paths.map(|path| fs::metadata(path).and_then(|metadata| metadata.modified()).ok()).collect()
    }
}

/// Generates a certificate signed by a throwaway CA whose key is discarded. The certificate is
/// reused on the next start.
fn generate_certificate(
    urls: &[MemberUrl],
    directory: &Path,
) -> Result<(PathBuf, PathBuf), Failure> {
    let (cert, key) = (directory.join("cert.pem"), directory.join("key.pem"));
    let is_valid = |pem: String| {
        CertificateInfo::from_pem(&pem)
            .is_ok_and(|facts| facts.days_left(unix_now()) >= DAYS_LEFT_MIN)
    };
    if key.exists() && fs::read_to_string(&cert).is_ok_and(is_valid) {
        return Ok((cert, key));
    }
    let leaf = LeafSpec {
        common_name: "etcd".to_owned(),
        organization: Some("etcd".to_owned()),
        sans: urls.iter().map(|url| url.host.clone()).collect(),
        purpose: CertificatePurpose::Peer,
    };
    let generated = Authority::create("etcd").and_then(|ca| {
        let pair = ca.issue(&leaf)?;
        Ok((pair.certificate + ca.certificate(), pair.key))
    });
    let (certificate, secret) = generated.map_err(|error| pki_failure(&cert, &error))?;
    let result = files::create_private_directory(directory)
        .and_then(|()| files::write_private(&cert, certificate.as_bytes()))
        .and_then(|()| files::write_private(&key, secret.expose().as_bytes()));
    result.map_err(|error| Failure::new(ExitCode::Error, error.to_string()))?;
    Ok((cert, key))
}

fn read_file(path: &Path) -> Result<String, Failure> {
    fs::read_to_string(path)
        .map_err(|error| Failure::new(ExitCode::BadInput, format!("{}: {error}", path.display())))
}

fn read_pair(cert: &Path, key: &Path) -> Result<KeyPairPem, Failure> {
    Ok(KeyPairPem { certificate: read_file(cert)?, key: Secret::new(read_file(key)?) })
}

fn pki_failure(path: &Path, error: &PkiError) -> Failure {
    Failure::new(ExitCode::BadInput, format!("{}: {error}", path.display()))
}
