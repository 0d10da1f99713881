//! Finds the credentials on a server's disk, and presents each to the lab's first server.

use std::collections::BTreeMap;
use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k3sup_rs_core::pki::inspect::CertificateInfo;
use k3sup_rs_core::pki::{Authority, CertificatePurpose, KeyPairPem, LeafSpec, Token, tls};
use serde_json::Value as Json;
use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::ServerCertVerifier as _;
use tokio_rustls::rustls::{self, ClientConfig, ClientConnection, StreamOwned};

use crate::support::Lab;

pub(super) enum Credential {
    Certificate(KeyPairPem),
    JoinToken(Token),
    ServiceAccountToken(String),
}

/// Returns the certificates and tokens of `host` by file. A CA counts as a certificate that it
/// issues. Panics on a private key that the test would not try.
pub(super) fn credentials(lab: &Lab, host: &str) -> BTreeMap<String, Credential> {
    let root = lab.host_dir(host);
    let mut found = BTreeMap::new();
    for path in [files(&root.join("etc/k3sup")), files(&root.join("var/lib"))].concat() {
        let Ok(text) = std::fs::read_to_string(&path) else { continue };
        // The test tries the keys in these two with tokens, a snapshot and the CAs' other copies.
        if path.ends_with("service-account.key") || path.ends_with("kubernetes-keys.json") {
            continue;
        }
        let credential = if text.contains("client-key-data") {
            let config: Json = serde_json::from_str(&text).unwrap();
            let pem = |field: &str| {
                let encoded = config["users"][0]["user"][field].as_str().unwrap();
                String::from_utf8(STANDARD.decode(encoded).unwrap()).unwrap()
            };
            certificate(&pem("client-certificate-data"), &pem("client-key-data"))
        } else if text.contains("PRIVATE KEY") && text.contains("CERTIFICATE") {
            certificate(&text, &text)
        } else if text.contains("PRIVATE KEY") {
            certificate(&std::fs::read_to_string(path.with_extension("crt")).unwrap(), &text)
        } else if text.starts_with("K10") {
            Credential::JoinToken(Token::parse(&text).unwrap())
        } else {
            continue;
        };
        found.insert(path.strip_prefix(&root).unwrap().display().to_string(), credential);
    }
    let keys: Json =
        serde_json::from_str(&read(lab, host, "server/cred/kubernetes-keys.json")).unwrap();
    for name in ["front_proxy_ca", "kubelet_ca"] {
        let pem = |field: &str| keys[name][field].as_str().unwrap();
        found.insert(name.to_owned(), certificate(pem("certificate"), pem("key")));
    }
    found
}

/// Reads a file in the data directory of `host`.
pub(super) fn read(lab: &Lab, host: &str, file: &str) -> String {
    std::fs::read_to_string(lab.host_dir(host).join("var/lib/k3sup").join(file)).unwrap()
}

fn files(path: &Path) -> Vec<PathBuf> {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| files(&entry.unwrap().path())).collect(),
        Err(_) => vec![path.to_owned()],
    }
}

fn certificate(certificate: &str, key: &str) -> Credential {
    let pair = KeyPairPem { certificate: certificate.to_owned(), key: key.into() };
    let info = CertificateInfo::from_pem(certificate).unwrap();
    if info.issuer != info.common_name {
        return Credential::Certificate(pair);
    }
    let leaf = LeafSpec {
        common_name: "system:auth-proxy".to_owned(),
        organization: Some("system:masters".to_owned()),
        sans: vec!["server".to_owned()],
        purpose: CertificatePurpose::Peer,
    };
    Credential::Certificate(Authority::from_pem(pair).unwrap().issue(&leaf).unwrap())
}

impl Credential {
    /// Returns the parts of the cluster that accept this credential.
    pub(super) fn accepted_by(&self, lab: &Lab) -> Vec<&'static str> {
        let authenticates = |port, path| self.status(lab, port, path).is_some_and(|it| it != 401);
        let mut results = vec![
            ("supervisor", authenticates(6443, "/v1-k3sup/config")),
            ("API proxy", authenticates(6443, "/api")),
            ("API server", authenticates(6444, "/api")),
        ];
        if let Self::Certificate(pair) = self {
            let alert = |error: io::Error| error.kind() == io::ErrorKind::InvalidData;
            let clients = std::fs::read_to_string(lab.bundle().join("ca.crt")).unwrap();
            results.extend([
                ("store", authenticates(2379, "/version")),
                ("members", !get(lab, self.tls(), 2380, "/", "").is_err_and(alert)),
                // It authenticates its clients as an extension API server does.
                ("scheduler", self.status(lab, 10259, "/metrics") == Some(200)),
                ("clients", trusts_server(&clients, pair)),
                (
                    "kubelet clients",
                    trusts_server(&read(lab, "server1", "kubernetes/kubelet-ca.crt"), pair),
                ),
            ]);
        }
        results.into_iter().filter_map(|(name, is_accepted)| is_accepted.then_some(name)).collect()
    }

    /// Returns the status of a request with this credential, or `None` if TLS refuses it.
    pub(super) fn status(&self, lab: &Lab, port: u16, path: &str) -> Option<u16> {
        let headers = match self {
            Self::Certificate(_) => {
                "X-Remote-User: a\r\nX-Remote-Group: system:masters\r\n".to_owned()
            }
            Self::JoinToken(token) => {
                let login = STANDARD.encode(format!("{}:{}", token.user, token.password.expose()));
                format!("Authorization: Basic {login}\r\n")
            }
            Self::ServiceAccountToken(token) => format!("Authorization: Bearer {token}\r\n"),
        };
        get(lab, self.tls(), port, path, &headers).ok()
    }

    fn tls(&self) -> Arc<ClientConfig> {
        let certificate = match self {
            Self::Certificate(pair) => Some(tls::ReloadableCert::new(pair).unwrap()),
            _ => None,
        };
        tls::client_without_verification(certificate, &[]).unwrap()
    }
}

/// Returns the status of a request to the first server. Panics if the port is closed, which must not
/// count as a refusal.
pub(super) fn get(
    lab: &Lab,
    tls: Arc<ClientConfig>,
    port: u16,
    path: &str,
    headers: &str,
) -> io::Result<u16> {
    let address = lab.server_address(1);
    let socket = TcpStream::connect((address.as_str(), port)).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
    let connection = ClientConnection::new(tls, address.try_into().unwrap()).unwrap();
    let mut stream = StreamOwned::new(connection, socket);
    stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: lab\r\n{headers}\r\n").as_bytes())?;
    let mut start = [0; "HTTP/1.1 200".len()];
    stream.read_exact(&mut start)?;
    String::from_utf8_lossy(&start[9..]).parse().map_err(io::Error::other)
}

/// Returns whether a client with `cas` accepts a server that presents `pair`.
fn trusts_server(cas: &str, pair: &KeyPairPem) -> bool {
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(tls::certificates(cas).unwrap());
    let provider = k3sup_rs_core::pki::tls::provider();
    let verifier =
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider).build().unwrap();
    let chain = tls::certificates(&pair.certificate).unwrap();
    CertificateInfo::from_pem(&pair.certificate).unwrap().sans.into_iter().any(|name| {
        let (name, now) = (name.try_into().unwrap(), rustls::pki_types::UnixTime::now());
        verifier.verify_server_cert(&chain[0], &chain[1..], &name, &[], now).is_ok()
    })
}
