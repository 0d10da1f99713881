//! Migration to and from etcd, using etcd's own tools. Each side starts from the other's
//! `etcdctl snapshot save`, and must have the same revisions, hashes, leases, users and roles.

mod standalone;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::LazyLock;

use k3sup_rs_node::node::snapshots::inspect::inspect;

use crate::support;
use crate::support::etcd::{COMMAND_TIMEOUT, Etcd, Etcdctl, etcd_program, text};
use crate::support::server::Server;
use crate::support::store::{Store, retry_transient};
use crate::support::three_members::ThreeMembers;
use crate::support::{BINARY, shown, subnet, wait_for};

/// The address of the server that etcd's data is moved to. It stays the same across resets and restarts.
static SERVER: LazyLock<String> = LazyLock::new(subnet::address);

/// The revision that is compacted.
const COMPACTED: i64 = 150;

/// Returns `etcdctl` and `etcdutl`.
fn tools() -> (PathBuf, PathBuf) {
    (etcd_program("etcdctl"), etcd_program("etcdutl"))
}

fn ctl(program: &Path, url: &str) -> Etcdctl {
    Etcdctl { program: program.to_owned(), endpoints: url.to_owned(), bundle: None }
}

fn utl(program: &Path, arguments: &[&str]) -> Output {
    let output = Command::new(program).env_clear().args(arguments).output().unwrap();
    assert!(output.status.success(), "etcdutl {arguments:?}: {}", shown(&output));
    output
}

/// Writes keys, a lease, users and roles, and compacts. Returns the lease ID.
fn fill(ctl: &Etcdctl, store: &Store) -> String {
    let granted = ctl.ok(&["lease", "grant", "5000"]);
    let lease = granted.split(' ').nth(1).unwrap().to_owned();
    for number in 0..300 {
        let (key, value) = (format!("k{:03}", number * 7 % 100), "x".repeat(number * 11));
        retry_transient("a write", || store.put(&key, &value));
        if number % 10 == 0 {
            retry_transient("a deletion", || store.delete(&format!("k{:03}", number % 100)));
        }
    }
    ctl.ok(&["put", "leased", "value", &format!("--lease={lease}")]);
    ctl.ok(&["put", "large", &"y".repeat(100_000)]);
    ctl.ok(&["compaction", &COMPACTED.to_string()]);
    retry_transient("a write", || store.put("last", "one"));
    ctl.ok(&["user", "add", "root:secret"]);
    ctl.ok(&["user", "add", "reader:secret"]);
    ctl.ok(&["user", "add", "keyed", "--no-password"]);
    ctl.ok(&["role", "add", "some"]);
    ctl.ok(&["role", "grant-permission", "some", "readwrite", "k0", "k1"]);
    ctl.ok(&["user", "grant-role", "reader", "some"]);
    ctl.ok(&["user", "grant-role", "root", "root"]);
    lease
}

/// The state that a migration must preserve.
struct Content {
    revision: i64,
    pairs: support::store::Pairs,
    hashes: Vec<u32>,
    users: String,
    role: String,
}

impl Content {
    /// Asserts equality, and prints only the part that differs.
    #[track_caller]
    fn assert_same(&self, other: &Self) {
        assert_eq!(self.revision, other.revision);
        assert_eq!((&self.users, &self.role), (&other.users, &other.role));
        let keys = |content: &Self| content.pairs.keys().cloned().collect::<Vec<_>>();
        assert_eq!(keys(self), keys(other));
        for (key, pair) in &self.pairs {
            assert!(other.pairs.get(key) == Some(pair), "{key}");
        }
        assert_eq!(self.hashes, other.hashes);
    }
}

fn content(ctl: &Etcdctl, store: &Store) -> Content {
    let (revision, pairs) = retry_transient("a read", || store.all());
    let hash = |revision| retry_transient("a hash", || store.hash(revision));
    // Skip the compacted revision, for which etcd returns its hash from before the compaction.
    let hashes = (COMPACTED + 1..=revision).map(hash).collect();
    let users = ctl.ok(&["user", "list"]);
    Content { revision, pairs, hashes, users, role: ctl.ok(&["role", "get", "some"]) }
}

/// Asserts that the lease, logins, permissions and writes work after a migration.
fn works(ctl: &Etcdctl, store: &Store, lease: &str) {
    let kept = ctl.json(&["lease", "timetolive", lease, "--keys"]);
    assert_eq!(kept["granted-ttl"], 5000);
    assert_eq!(kept["keys"], serde_json::json!(["bGVhc2Vk"]));
    let refused = ctl.refused(&["get", "k000", &format!("--rev={}", COMPACTED - 1)]);
    assert!(refused.contains("has been compacted"), "{refused}");
    let next = store.put("after", "it").unwrap();
    ctl.ok(&["lease", "revoke", lease]);
    assert_eq!(ctl.ok(&["get", "leased"]), "");
    assert_eq!(store.revision().unwrap(), next + 1);
    ctl.ok(&["auth", "enable"]);
    assert_eq!(ctl.ok(&["--user=reader:secret", "put", "k01", "x"]), "OK\n");
    let refused = ctl.refused(&["--user=reader:secret", "put", "other", "x"]);
    assert!(refused.contains("permission denied"), "{refused}");
    ctl.ok(&["--user=root:secret", "auth", "disable"]);
}

#[test]
#[ignore = "needs etcd 3.5: run `cargo xtask test`"]
fn a_cluster_moves_out_to_etcd() {
    let (etcdctl, etcdutl) = tools();
    let trio = ThreeMembers::new();
    let mut members = trio.start_cluster(&[1], &[]);
    let (own, store) = (ctl(&etcdctl, &trio.url(1, 2379)), trio.store(&[1]));
    let lease = fill(&own, &store);
    let before = content(&own, &store);

    let home = tempfile::tempdir().unwrap();
    let saved = home.path().join("saved");
    own.ok(&["snapshot", "save", saved.to_str().unwrap()]);
    let ours = Command::new(BINARY)
        .args(["etcdctl", COMMAND_TIMEOUT, "--endpoints", &own.endpoints, "snapshot", "save"])
        .arg(home.path().join("ours"))
        .output()
        .unwrap();
    assert!(ours.status.success(), "{}", shown(&ours));
    members[0].kill();

    for name in ["saved", "ours"] {
        let path = home.path().join(name);
        let told = utl(&etcdutl, &["snapshot", "status", path.to_str().unwrap(), "-w", "json"]);
        let status: serde_json::Value = serde_json::from_slice(&told.stdout).unwrap();
        assert_eq!(status["revision"], before.revision);
        assert!(
            status["totalKey"].as_i64().unwrap() >= i64::try_from(before.pairs.len()).unwrap(),
            "{status}"
        );
        let view = inspect(&path).unwrap();
        assert_eq!((view.revision, view.keys), (before.revision, Some(before.pairs.len() as u64)));
    }

    let address = subnet::address();
    let restored = tempfile::tempdir().unwrap();
    let (data, peer) = (restored.path().join("data"), format!("http://{address}:2380"));
    utl(
        &etcdutl,
        &[
            "snapshot",
            "restore",
            saved.to_str().unwrap(),
            "--data-dir",
            data.to_str().unwrap(),
            "--name=real",
            &format!("--initial-cluster=real={peer}"),
            &format!("--initial-advertise-peer-urls={peer}"),
        ],
    );
    let etcd = Etcd::start_in(restored, &address);
    let (real, store) = (ctl(&etcdctl, &etcd.url), Store::plain(std::slice::from_ref(&etcd.url)));
    wait_for("etcd answers", || store.revision().ok());
    content(&real, &store).assert_same(&before);
    works(&real, &store, &lease);
    // etcd can compact and defragment the migrated data.
    real.ok(&["compaction", &before.revision.to_string()]);
    real.ok(&["defrag"]);
    assert_eq!(store.all().unwrap().1.get("last").unwrap().0, "one");
}

/// Returns the command for a single-server cluster.
fn server(data: &Path) -> Command {
    let mut command = Command::new(BINARY);
    let beside = |extension: &str| data.with_extension(extension);
    std::fs::write(beside("yaml"), "# nothing\n").unwrap();
    command
        .args(["server", "--node-name", "server1", "--token", "s3cret"])
        .args(["--bind-address", &SERVER, "--node-ip", &SERVER, "--data-dir"])
        .arg(data)
        .arg("--config")
        .arg(beside("yaml"))
        .arg("--write-kubeconfig")
        .arg(beside("bundle"))
        .stdin(Stdio::null());
    command
}

fn reset(data: &Path, from: &Path) -> Output {
    let mut command = server(data);
    command.args(["--cluster-reset", "--cluster-reset-restore-path"]).arg(from);
    command.output().unwrap()
}

/// Returns an `etcdctl` for a server, with the TLS files copied into a client bundle.
fn ctl_of(server: &Server, program: &Path, home: &Path) -> Etcdctl {
    let files = server.files();
    let bundle = home.join("client");
    std::fs::create_dir_all(&bundle).unwrap();
    for (from, to) in [(files.ca, "ca.crt"), (files.cert, "client.crt"), (files.key, "client.key")]
    {
        std::fs::copy(from, bundle.join(to)).unwrap();
    }
    let endpoints = format!("https://{}:2379", *SERVER);
    Etcdctl { program: program.to_owned(), endpoints, bundle: Some(bundle) }
}

#[test]
#[ignore = "needs etcd 3.5: run `cargo xtask test`"]
fn a_cluster_moves_in_from_etcd() {
    let (etcdctl, _) = tools();
    let etcd_home = tempfile::tempdir().unwrap();
    let db = etcd_home.path().join("data/member/snap/db");
    let etcd = Etcd::start_in(etcd_home, &subnet::address());
    let (real, store) = (ctl(&etcdctl, &etcd.url), Store::plain(std::slice::from_ref(&etcd.url)));
    wait_for("etcd answers", || store.revision().ok());
    let lease = fill(&real, &store);
    let before = content(&real, &store);

    let home = tempfile::tempdir().unwrap();
    let saved = home.path().join("saved");
    real.ok(&["snapshot", "save", saved.to_str().unwrap()]);
    // Also test a zip archive as K3s writes it, and a copy of the database without a hash.
    let zipped = home.path().join("saved.zip");
    let mut archive = zip::ZipWriter::new(File::create(&zipped).unwrap());
    archive.start_file("saved", zip::write::SimpleFileOptions::default()).unwrap();
    std::io::copy(&mut File::open(&saved).unwrap(), &mut archive).unwrap();
    archive.finish().unwrap();
    // etcd commits its database periodically.
    std::thread::sleep(std::time::Duration::from_secs(1));
    let copied = home.path().join("copied");
    std::fs::copy(&db, &copied).unwrap();
    drop(etcd);

    let bytes = std::fs::read(&saved).unwrap();
    let damaged = home.path().join("damaged");
    for length in [bytes.len() / 2, bytes.len() - 32 - 4096, bytes.len() - 1] {
        std::fs::write(&damaged, &bytes[..length]).unwrap();
        let output = reset(&home.path().join("none"), &damaged);
        assert!(!output.status.success(), "cut to {length}");
        let said = text(&output);
        let reasons = ["damage", "cut off", "truncated"];
        assert!(reasons.iter().any(|reason| said.contains(reason)), "{length}: {said}");
    }

    for (name, from) in [("one", &saved), ("two", &zipped), ("three", &copied)] {
        let data = home.path().join(name);
        let output = reset(&data, from);
        assert!(output.status.success(), "{name}: {}", shown(&output));
        let server = Server::start(server(&data), &data, &SERVER);
        let store = server.ready();
        let ctl = ctl_of(&server, &etcdctl, home.path());
        content(&ctl, &store).assert_same(&before);
        let members = store.members().unwrap().1;
        assert_eq!(members.len(), 1);
        assert!(members[0].name.starts_with("server1-"), "{members:?}");
        works(&ctl, &store, &lease);
    }
}
