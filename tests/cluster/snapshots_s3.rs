//! Snapshot copies in a real S3 server, including rejected, hanging and interrupted requests.

use std::assert_matches;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use k3sup_rs_core::secret::Secret;
use k3sup_rs_node::node::config::S3Config;
use k3sup_rs_node::node::snapshots::s3::{Bucket, S3Error};
use k3sup_rs_node::node::wire::WireSecret;
use k3sup_rs_protocol::snapshots::SnapshotView;

use crate::support::bucket::{MockS3, Quirks};
use crate::support::s3::{MINIO_KEYS, Minio, S3};
use crate::support::seed::Random;
use crate::support::{Lab, subnet};

fn config(endpoint: &str, timeout: Duration) -> S3Config {
    S3Config {
        endpoint: endpoint.to_owned(),
        bucket: "backups".to_owned(),
        folder: "lab".to_owned(),
        access_key: "key".to_owned(),
        secret_key: WireSecret(Secret::new("hunter2")),
        insecure: true,
        timeout,
        ..S3Config::default()
    }
}

/// Writes an incompressible file of `bytes` bytes, and returns its path and a snapshot view of it.
fn file(dir: &Path, bytes: usize) -> (std::path::PathBuf, SnapshotView) {
    let path = dir.join("etcd-snapshot-s1-7");
    let mut random = Random::new();
    let content: Vec<u8> = (0..bytes).map(|_| random.next().to_le_bytes()[0]).collect();
    std::fs::write(&path, content).unwrap();
    let name = "etcd-snapshot-s1-7".to_owned();
    let view = SnapshotView { name, bytes: bytes as u64, revision: 7, ..SnapshotView::default() };
    (path, view)
}

/// Starts a proxy to `to` that closes all connections once it has forwarded `bytes` bytes.
fn cut_after(address: &str, to: String, bytes: usize) -> String {
    let listener = TcpListener::bind(format!("{address}:0")).unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    let left = Arc::new(AtomicUsize::new(bytes));
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let (left, to) = (left.clone(), to.clone());
            std::thread::spawn(move || forward(client, &to, &left));
        }
    });
    endpoint
}

fn forward(mut client: TcpStream, to: &str, left: &AtomicUsize) {
    let Ok(mut server) = TcpStream::connect(to) else { return };
    let (mut back, mut answers) = (client.try_clone().unwrap(), server.try_clone().unwrap());
    std::thread::spawn(move || std::io::copy(&mut answers, &mut back));
    let mut chunk = vec![0; 64 * 1024];
    while let Ok(read @ 1..) = client.read(&mut chunk) {
        let before = left.load(Ordering::SeqCst);
        left.store(before.saturating_sub(read), Ordering::SeqCst);
        if before <= read || server.write_all(&chunk[..read]).is_err() {
            break;
        }
    }
    let _ = client.shutdown(std::net::Shutdown::Both);
    let _ = server.shutdown(std::net::Shutdown::Both);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs moto: run `cargo xtask test`"]
async fn an_upload_that_is_cut_off_leaves_no_object_and_the_file_as_it_was() {
    let s3 = S3::start();
    let home = tempfile::tempdir().unwrap();
    // The upload has three parts, and is interrupted in the second.
    let (path, view) = file(home.path(), 20 * 1024 * 1024);
    let before = std::fs::read(&path).unwrap();
    let through = cut_after(&subnet::address(), s3.endpoint(), 12 * 1024 * 1024);
    let cut = Bucket::open(&config(&through, Duration::from_secs(120))).unwrap();
    let error = cut.upload(&path, &view).await.unwrap_err();
    assert!(!error.to_string().contains("hunter2"), "{error}");
    assert_eq!(s3.objects(), Vec::<String>::new());
    assert!(std::fs::read(&path).unwrap() == before);

    let direct = Bucket::open(&config(&s3.endpoint(), Duration::from_secs(120))).unwrap();
    direct.upload(&path, &view).await.unwrap();
    let listed = direct.list().await.unwrap();
    assert_eq!(listed.len(), 1, "{listed:?}");
    assert_eq!((listed[0].bytes, listed[0].revision), (view.bytes, 7));
    let fetched = home.path().join("fetched");
    direct.download(&view.name, &fetched).await.unwrap();
    assert!(std::fs::read(&fetched).unwrap() == before);
    assert!(direct.download(&view.name, &fetched).await.is_err(), "never overwrites");
    let missing = direct.download("etcd-snapshot-s1-8", &home.path().join("x")).await.unwrap_err();
    assert_matches!(missing, S3Error::Missing { .. });
    assert!(!home.path().join("x").exists());
    direct.remove(&view.name).await.unwrap();
    direct.remove(&view.name).await.unwrap();
    assert_eq!(s3.objects(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs moto: run `cargo xtask test`"]
async fn wrong_keys_are_reported_as_denied() {
    let s3 = S3::start_rejecting_keys();
    let home = tempfile::tempdir().unwrap();
    let (path, view) = file(home.path(), 1000);
    let bucket = Bucket::open(&config(&s3.endpoint(), Duration::from_secs(120))).unwrap();
    let error = bucket.upload(&path, &view).await.unwrap_err();
    assert_matches!(error, S3Error::Denied { .. });
    assert!(!error.to_string().contains("hunter2"), "{error}");
    let error = bucket.list().await.unwrap_err();
    assert_matches!(error, S3Error::Denied { .. });
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unresponsive_server_times_out() {
    let listener = TcpListener::bind((subnet::address(), 0)).unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    let home = tempfile::tempdir().unwrap();
    let (path, view) = file(home.path(), 1000);
    let bucket = Bucket::open(&config(&endpoint, Duration::from_secs(1))).unwrap();
    let error = bucket.upload(&path, &view).await.unwrap_err();
    assert_matches!(error, S3Error::Timeout { .. });
    drop(listener);
}

/// Stores, lists, fetches and removes a snapshot of `bytes` bytes.
async fn round_trip(config: &S3Config, bytes: usize) {
    let home = tempfile::tempdir().unwrap();
    let (path, view) = file(home.path(), bytes);
    let bucket = Bucket::open(config).unwrap();
    bucket.upload(&path, &view).await.unwrap();
    let listed = bucket.list().await.unwrap();
    assert_eq!(listed.len(), 1, "{listed:?}");
    assert_eq!((listed[0].bytes, listed[0].revision), (view.bytes, 7));
    let fetched = home.path().join("fetched");
    bucket.download(&view.name, &fetched).await.unwrap();
    assert!(std::fs::read(&fetched).unwrap() == std::fs::read(&path).unwrap());
    bucket.remove(&view.name).await.unwrap();
    assert_eq!(bucket.list().await.unwrap().len(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn upload_and_removal_work_with_each_providers_quirks() {
    let plain = Quirks::default();
    for (service, quirks) in [
        ("Amazon with Object Lock", Quirks { locked: true, ..plain }),
        ("Google", Quirks { single: true, ..plain }),
        ("Backblaze with Object Lock", Quirks { locked: true, old: true, ..plain }),
    ] {
        eprintln!("{service}");
        let running = MockS3::start(quirks);
        // Test both a single-request and a multipart upload.
        for bytes in [1000, 9 * 1024 * 1024] {
            round_trip(&config(&running.endpoint, Duration::from_secs(60)), bytes).await;
        }
        assert_eq!((running.objects(), running.unfinished()), (Vec::new(), 0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_timed_out_multipart_upload_is_aborted() {
    let stuck = MockS3::start(Quirks { stuck: true, ..Quirks::default() });
    let home = tempfile::tempdir().unwrap();
    let (path, view) = file(home.path(), 9 * 1024 * 1024);
    let bucket = Bucket::open(&config(&stuck.endpoint, Duration::from_secs(2))).unwrap();
    let error = bucket.upload(&path, &view).await.unwrap_err();
    assert_matches!(error, S3Error::Timeout { .. });
    assert_eq!(stuck.unfinished(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unanswered_request_is_retried() {
    let deaf = MockS3::start(Quirks { silent: 1, ..Quirks::default() });
    round_trip(&config(&deaf.endpoint, Duration::from_secs(8)), 1000).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_mismatch_reports_the_buckets_region() {
    let quirks = Quirks { region: Some("eu-central-1"), ..Quirks::default() };
    let far = MockS3::start(quirks);
    let bucket = Bucket::open(&config(&far.endpoint, Duration::from_secs(20))).unwrap();
    let error = bucket.list().await.unwrap_err().to_string();
    let message = "the bucket is in the region eu-central-1, not in us-east-1 (etcd-s3-region)";
    assert!(error.contains(message), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MinIO: run `cargo xtask test`"]
async fn a_self_hosted_minio_is_trusted_through_its_certificate() {
    let home = tempfile::tempdir().unwrap();
    let minio = Minio::start(home.path());
    let settings = S3Config {
        insecure: false,
        endpoint_ca: minio.certificate.to_string_lossy().into_owned(),
        access_key: MINIO_KEYS.0.to_owned(),
        secret_key: WireSecret(Secret::new(MINIO_KEYS.1)),
        ..config(&minio.endpoint, Duration::from_secs(60))
    };
    // The bucket has Object Lock: deleted objects are hidden, and retained for a day.
    round_trip(&settings, 9 * 1024 * 1024).await;
    let stranger =
        S3Config { endpoint_ca: String::new(), timeout: Duration::from_secs(3), ..settings };
    let error = Bucket::open(&stranger).unwrap().list().await.unwrap_err();
    assert!(!matches!(error, S3Error::Denied { .. }), "{error}");
}

#[test]
fn the_proxy_of_the_environment_leads_to_s3() {
    let proxy = MockS3::start(Quirks::default());
    let lab = Lab::new(1, 0);
    lab.add_vars(
        "    snapshot: { s3: { endpoint: 'http://s3.behind-a-proxy.invalid', bucket: b, access_key: k, secret_key: s } }\n",
    );
    let listed = |proxy: &str| {
        let mut command = lab.command(["snapshot", "ls", "-i", lab.inventory_path()]);
        command.env("http_proxy", proxy).output().unwrap()
    };
    let output = listed(&format!("http://{}", proxy.endpoint));
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(!message.contains("S3 cannot"), "{message}");
    let output = listed(&format!("http://{}:1", subnet::address()));
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(message.contains("S3 cannot list"), "{message}");
}
