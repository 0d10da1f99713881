//! Real S3 servers, moto and MinIO, on loopback addresses.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use super::{prerequisites, subnet, wait_for};

/// The port of both servers.
const PORT: u16 = 9000;

/// A running moto server with one bucket, killed when dropped.
pub struct S3 {
    child: Child,
    /// The IP address.
    pub address: String,
    /// The bucket.
    pub bucket: &'static str,
}

impl S3 {
    /// Starts moto on an unused loopback address. `K3SUP_TEST_S3` overrides the program.
    pub fn start() -> Self {
        Self::start_with(&[])
    }

    /// Starts a server that rejects all credentials once its bucket exists.
    pub fn start_rejecting_keys() -> Self {
        Self::start_with(&[("INITIAL_NO_AUTH_ACTION_COUNT", "1")])
    }

    fn start_with(env: &[(&str, &str)]) -> Self {
        let program = prerequisites::tool("K3SUP_TEST_S3", "s3/bin/moto_server");
        let address = subnet::address();
        let child = Command::new(program)
            .args(["-H", &address, "-p", &PORT.to_string()])
            .envs(env.iter().copied())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("the S3 server starts");
        let s3 = Self { child, address, bucket: "backups" };
        wait_for("the S3 server to make a bucket", || {
            let (status, _) = s3.ask("PUT", "/backups")?;
            (status == 200).then_some(())
        });
        s3
    }

    /// Returns the address as `host:port`.
    pub fn endpoint(&self) -> String {
        format!("{}:{PORT}", self.address)
    }

    /// Returns the names of all objects.
    pub fn objects(&self) -> Vec<String> {
        let (_, text) = self.ask("GET", "/backups").expect("a list");
        let keys = text.split("<Key>").skip(1).filter_map(|part| part.split_once("</Key>"));
        keys.map(|(key, _)| key.to_owned()).collect()
    }

    /// Kills the server.
    pub fn stop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Sends a request without a body, and returns the status and the response. moto needs no
    /// signature.
    pub fn ask(&self, method: &str, path: &str) -> Option<(u16, String)> {
        let mut stream = TcpStream::connect(self.endpoint()).ok()?;
        let host = self.endpoint();
        let request = format!(
            "{method} {path} HTTP/1.1\r\nHost: {host}\r\nContent-Length: 0\r\nConnection: close\r\n\
             Authorization: AWS4-HMAC-SHA256 Credential=x/20260101/us-east-1/s3/aws4_request\r\n\r\n"
        );
        stream.write_all(request.as_bytes()).ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).ok()?;
        let status = answer.split(' ').nth(1)?.parse().ok()?;
        Some((status, answer))
    }
}

impl Drop for S3 {
    fn drop(&mut self) {
        self.stop();
    }
}

/// A running MinIO with a self-signed certificate and a bucket with Object Lock.
pub struct Minio {
    child: Child,
    /// The address, as `host:port`.
    pub endpoint: String,
    /// The path of the certificate.
    pub certificate: PathBuf,
}

/// The root user and password of [`Minio`].
pub const MINIO_KEYS: (&str, &str) = ("operator", "hunter2hunter2");

/// A Python script that creates a bucket whose objects are locked for a day.
const LOCKED_BUCKET: &str = r"
import sys, boto3
endpoint, certificate, key, secret = sys.argv[1:]
s3 = boto3.client('s3', endpoint_url=endpoint, verify=certificate, region_name='us-east-1',
                  aws_access_key_id=key, aws_secret_access_key=secret)
s3.create_bucket(Bucket='backups', ObjectLockEnabledForBucket=True)
s3.put_object_lock_configuration(Bucket='backups', ObjectLockConfiguration={
    'ObjectLockEnabled': 'Enabled', 'Rule': {'DefaultRetention': {'Mode': 'GOVERNANCE', 'Days': 1}}})
";

impl Minio {
    /// Starts MinIO on an unused loopback address, with its files in `home`. `K3SUP_TEST_MINIO`
    /// overrides the program.
    pub fn start(home: &std::path::Path) -> Self {
        let program = prerequisites::tool("K3SUP_TEST_MINIO", "s3/minio/bin/minio");
        let address = subnet::address();
        let certs = home.join("certs");
        std::fs::create_dir(&certs).expect("a directory");
        let certificate = certs.join("public.crt");
        // Create the certificate as users do: openssl marks it as a CA.
        let made = Command::new(prerequisites::program("openssl"))
            .args([
                "req",
                "-x509",
                "-newkey",
                "ec",
                "-pkeyopt",
                "ec_paramgen_curve:prime256v1",
                "-nodes",
            ])
            .args([
                "-subj",
                "/CN=minio",
                "-addext",
                &format!("subjectAltName=IP:{address}"),
                "-keyout",
            ])
            .args([&certs.join("private.key"), std::path::Path::new("-out"), &certificate])
            .output()
            .expect("openssl runs");
        assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
        let endpoint = format!("{address}:{PORT}");
        let child = Command::new(program)
            .args(["server", "--quiet", "--address", &endpoint, "--console-address"])
            .arg(format!("{address}:{}", PORT + 1))
            .arg("--certs-dir")
            .args([&certs, &home.join("data")])
            .env("MINIO_ROOT_USER", MINIO_KEYS.0)
            .env("MINIO_ROOT_PASSWORD", MINIO_KEYS.1)
            .env("MINIO_UPDATE", "off")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("MinIO starts");
        let minio = Self { child, endpoint, certificate };
        wait_for("MinIO to listen", || TcpStream::connect(&minio.endpoint).ok());
        let made = Command::new(prerequisites::in_target("s3/bin/python"))
            .args(["-c", LOCKED_BUCKET, &format!("https://{}", minio.endpoint)])
            .arg(&minio.certificate)
            .args([MINIO_KEYS.0, MINIO_KEYS.1])
            .output()
            .expect("Python runs");
        assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
        minio
    }
}

impl Drop for Minio {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
