//! An HTTPS server with the layout of Kubernetes's download site.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use sha2::{Digest as _, Sha256};
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use tokio_rustls::rustls::{ServerConfig, ServerConnection, StreamOwned};

use super::kubernetes;

/// A mirror of the releases that the tests have. It serves until the test process ends.
pub struct Mirror {
    /// The value for `kubernetes_artifact_url`.
    pub url: String,
    /// The value for `SSL_CERT_FILE`.
    pub certificate: PathBuf,
}

impl Mirror {
    /// Starts a mirror, and writes its certificate into `dir`. It also serves `dir/mirror`.
    pub fn start(dir: &Path) -> Self {
        let key = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a key");
        let certificate = dir.join("mirror.crt");
        std::fs::write(&certificate, key.cert.pem()).expect("the certificate");
        let private = PrivateKeyDer::try_from(key.signing_key.serialize_der()).expect("PKCS #8");
        let config = ServerConfig::builder_with_provider(k3sup_rs_core::pki::tls::provider())
            .with_safe_default_protocol_versions()
            .and_then(|it| {
                it.with_no_client_auth().with_single_cert(vec![key.cert.der().clone()], private)
            });
        let config = Arc::new(config.expect("a TLS configuration"));
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let url = format!("https://{}", listener.local_addr().expect("its address"));
        let files = dir.join("mirror");
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let connection = ServerConnection::new(config.clone()).expect("a connection");
                // The client reports a failed request.
                let _ = respond(&files, StreamOwned::new(connection, stream));
            }
        });
        Self { url, certificate }
    }
}

fn respond(
    files: &Path,
    mut stream: StreamOwned<ServerConnection, TcpStream>,
) -> std::io::Result<()> {
    let lines = BufReader::new(&mut stream).lines().map_while(Result::ok);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let body = head.first().and_then(|request| content(files, request.split(' ').nth(1)?));
    let status = if body.is_some() { "200 OK" } else { "404 Not Found" };
    let body = body.unwrap_or_default();
    write!(stream, "HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n", body.len())?;
    stream.write_all(&body)?;
    stream.flush()
}

/// Returns the file in `files` or at `/VERSION/bin/linux/ARCHITECTURE/PROGRAM`, or its `.sha256` file.
fn content(files: &Path, path: &str) -> Option<Vec<u8>> {
    if let Some(program) = path.strip_suffix(".sha256") {
        return Some(hex::encode(Sha256::digest(content(files, program)?)).into_bytes());
    }
    if let Ok(content) = std::fs::read(files.join(path.trim_start_matches('/'))) {
        return Some(content);
    }
    let (version, rest) = path.strip_prefix('/')?.split_once("/bin/linux/")?;
    std::fs::read(kubernetes::programs(version).join(rest.split_once('/')?.1)).ok()
}
