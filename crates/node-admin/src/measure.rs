//! Reads a node's certificates from disk and fetches its metrics.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use k3sup_rs_core::error::chain;
use k3sup_rs_core::pki::inspect::CertificateInfo;
use k3sup_rs_node::node::client;
use k3sup_rs_node::node::http::{Connector, HttpError};
use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::view::CertificateView;
use k3sup_rs_protocol::{HostError, MetricsSource};

/// The directories that hold certificates, relative to the data directory of the built-in node or
/// K3s.
const DIRECTORIES: [&str; 8] = [
    "server/tls",
    "server/tls/etcd",
    "server/tls/kube-controller-manager",
    "server/tls/next",
    "server/tls/next/etcd",
    "server/tls/previous",
    "server/tls/previous/etcd",
    "agent",
];

const ENCRYPTION_CONFIG: &str = "server/cred/encryption-config.json";

/// The files besides certificates and keys that K3s compares with the datastore when it starts
/// (`pkg/daemons/config/types.go`, `ControlRuntimeBootstrap`).
const SHARED_SECRETS: [&str; 4] = [
    ENCRYPTION_CONFIG,
    "server/cred/encryption-state.json",
    "server/cred/ipsec.psk",
    "server/cred/passwd",
];

/// The CA bundle, which only duplicates certificates from other files.
const BUNDLE: &str = "server-ca-bundle.crt";

/// The maximum size of a certificate file. Larger files are ignored.
const FILE_BYTES_MAX: u64 = 256 * 1024;

/// The timeout for fetching metrics.
const METRICS_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the first certificate of every `.crt` file, sorted by file name. Unreadable files are
/// skipped.
pub fn certificates(data_dir: &str) -> Vec<CertificateView> {
    let root = Path::new(data_dir);
    let mut files: Vec<PathBuf> =
        DIRECTORIES.iter().flat_map(|dir| certificate_files(&root.join(dir))).collect();
    files.sort();
    files.iter().filter_map(|file| read_certificate(root, file)).collect()
}

/// Lists the certificates, keys and [`SHARED_SECRETS`], and whether each is well-formed.
pub(crate) fn credential_files(data_dir: &str) -> Vec<(String, bool)> {
    let root = Path::new(data_dir);
    let mut files = Vec::new();
    for directory in DIRECTORIES {
        for entry in fs::read_dir(root.join(directory)).into_iter().flatten().flatten() {
            let path = entry.path();
            let is_valid: fn(&str) -> bool = match path.extension().and_then(|it| it.to_str()) {
                Some("crt") => |text| CertificateInfo::from_pem(text).is_ok(),
                Some("key") => |text| text.matches(" KEY-----").count() >= 2,
                _ => continue,
            };
            let is_damaged =
                fs::read(&path).is_ok_and(|it| !is_valid(&String::from_utf8_lossy(&it)));
            files.push((format!("{directory}/{}", entry.file_name().display()), !is_damaged));
        }
    }
    for file in SHARED_SECRETS {
        let Ok(bytes) = fs::read(root.join(file)) else { continue };
        let is_intact = if file == ENCRYPTION_CONFIG {
            serde_json::from_slice::<serde_json::Value>(&bytes).is_ok()
        } else {
            !bytes.is_empty() && !bytes.contains(&0)
        };
        files.push((file.to_owned(), is_intact));
    }
    files.sort();
    files
}

/// Lists the regular `.crt` files in `dir`. Symlinks are skipped because they duplicate other
/// files.
fn certificate_files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let regular = entries.filter(|entry| {
        entry.file_name() != BUNDLE && entry.file_type().is_ok_and(|kind| kind.is_file())
    });
    let paths = regular.map(|entry| entry.path());
    paths.filter(|path| path.extension().is_some_and(|extension| extension == "crt")).collect()
}

fn read_certificate(root: &Path, file: &Path) -> Option<CertificateView> {
    if fs::metadata(file).ok()?.len() > FILE_BYTES_MAX {
        return None;
    }
    let facts = CertificateInfo::from_pem(&fs::read_to_string(file).ok()?).ok()?;
    Some(CertificateView {
        file: file.strip_prefix(root).ok()?.to_string_lossy().into_owned(),
        subject: facts.common_name,
        issuer: facts.issuer,
        not_after_unix_s: facts.not_after_unix_s,
    })
}

/// Fetches the metrics text. Returns `None` if the node does not respond.
pub(crate) async fn metrics(source: &MetricsSource) -> HostResult<Option<String>> {
    match source {
        MetricsSource::Embedded { data_dir, authority } => {
            let result = client::metrics(Path::new(data_dir), authority).await;
            result.map_err(|error| HostError::other(chain(&error)))
        }
        MetricsSource::Plain { authority } => {
            let connector = Connector::plain(METRICS_TIMEOUT);
            match connector.ask(authority, "GET", "/metrics", None, &[]).await {
                Ok(response) if response.status < 300 => Ok(Some(response.text())),
                Ok(response) => Err(HostError::other(format!(
                    "the metrics endpoint {authority} responded with status {}",
                    response.status
                ))),
                Err(HttpError::Connect(_)) => Ok(None),
                Err(error) => Err(HostError::other(chain(&error))),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_are_found_where_nodes_keep_them() {
        let dir = tempfile::tempdir().unwrap();
        let key = rcgen::KeyPair::generate().unwrap();
        let pem = rcgen::CertificateParams::new(vec!["x".to_owned()]).unwrap();
        let pem = pem.self_signed(&key).unwrap().pem();
        for file in ["server/tls/etcd/a.crt", "agent/b.crt", "agent/b.key", "elsewhere/c.crt"] {
            let path = dir.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, &pem).unwrap();
        }
        fs::write(dir.path().join("agent/broken.crt"), "no certificate").unwrap();
        std::os::unix::fs::symlink("b.crt", dir.path().join("agent/link.crt")).unwrap();
        let found = certificates(dir.path().to_str().unwrap());
        let files: Vec<&str> =
            found.iter().map(|read_certificate| read_certificate.file.as_str()).collect();
        assert_eq!(files, ["agent/b.crt", "server/tls/etcd/a.crt"]);
        assert!(found.iter().all(|read_certificate| read_certificate.not_after_unix_s > 0));
        assert!(certificates("/no/such/directory").is_empty());
    }

    #[test]
    fn a_truncated_or_zeroed_secret_is_damaged() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("server/cred")).unwrap();
        for (file, text, is_intact) in [
            (ENCRYPTION_CONFIG, r#"{"resources":[]}"#, true),
            (ENCRYPTION_CONFIG, r#"{"resour"#, false),
            ("server/cred/passwd", "x,node,node,k3s:agent\n", true),
            ("server/cred/passwd", "", false),
            ("server/cred/ipsec.psk", "\0\0", false),
        ] {
            fs::write(dir.path().join(file), text).unwrap();
            let found = credential_files(dir.path().to_str().unwrap());
            assert!(found.contains(&(file.to_owned(), is_intact)), "{text}: {found:?}");
        }
    }

    #[tokio::test]
    async fn metrics_are_none_without_a_node() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = dir.path().to_str().unwrap().to_owned();
        let authority = "127.0.0.1:1".to_owned();
        let embedded = MetricsSource::Embedded { data_dir, authority: authority.clone() };
        assert_eq!(metrics(&embedded).await, Ok(None));
        assert_eq!(metrics(&MetricsSource::Plain { authority }).await, Ok(None));
    }
}
