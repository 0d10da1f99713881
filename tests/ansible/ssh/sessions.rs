//! SSH sessions with a lab host's server on loopback: client keys, host keys, the executor upload
//! and lost connections.

use std::assert_matches;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use k3sup_rs_lab::{LabHost, SSH_PORT};
use k3sup_rs_protocol::{Change, ChangeResult, CommandSpec, FileContent, Read, ReadResult};
use k3sup_rs_ssh::hostkey::{HostKeyMode, HostKeys};
use k3sup_rs_ssh::{
    ConnectOptions, Connection, Executor, Progress, RemoteError, Session, SshTarget, Target,
    connect,
};
use russh::keys::ssh_key::LineEnding;
use russh::keys::{Algorithm, EcdsaCurve, PrivateKey, PublicKey};
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};

use crate::support::build::executor;

/// A lab host in its own directory, stopped on drop.
struct Host {
    dir: tempfile::TempDir,
    address: IpAddr,
    process: Option<Child>,
}

impl Host {
    /// Starts a host. `number` selects the loopback address and must be unique per test.
    fn start(number: u8) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let address = IpAddr::from([127, 78, 1, number]);
        let mut host = Self { dir, address, process: None };
        for part in ["etc/ssh", "run", "var/log", "root", "tmp", "etc/systemd/system"] {
            let path = host.root().join(part);
            std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path).unwrap();
        }
        let lab = LabHost { lab: "test".to_owned(), name: "one".to_owned(), address: host.address };
        let definition = serde_json::to_vec(&lab).unwrap();
        std::fs::write(host.root().join("lab.json"), definition).unwrap();
        host.power_on();
        host
    }

    fn root(&self) -> PathBuf {
        self.dir.path().join("one")
    }

    fn power_on(&mut self) {
        let process = Command::new(crate::support::BINARY)
            .arg("lab-host")
            .arg(self.root())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        self.process = Some(process);
        let until = Instant::now() + Duration::from_secs(120);
        while std::net::TcpStream::connect((self.address, SSH_PORT)).is_err() {
            assert!(Instant::now() < until, "the lab host did not start");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    fn power_off(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().unwrap();
            process.wait().unwrap();
        }
    }

    /// Replaces the host key and restarts the host.
    fn change_key(&mut self, algorithm: Algorithm) {
        self.power_off();
        let key = PrivateKey::random(&mut rand::rng(), algorithm).unwrap();
        let path = self.root().join("etc/ssh/host_key");
        std::fs::write(&path, key.to_openssh(LineEnding::LF).unwrap().as_bytes()).unwrap();
        self.power_on();
    }

    fn public_key(&self) -> PublicKey {
        let text = std::fs::read_to_string(self.root().join("etc/ssh/host_key")).unwrap();
        PrivateKey::from_openssh(text).unwrap().public_key().clone()
    }

    /// Returns the executors and leftover files in the login user's cache.
    fn cache(&self) -> Vec<String> {
        let Ok(entries) = std::fs::read_dir(self.root().join("root/.cache/k3sup-rs")) else {
            return Vec::new();
        };
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }

    /// Asserts that the cache holds one executor and the stamp that records when it was verified.
    fn has_one_executor(&self) {
        let mut names = self.cache();
        names.sort_unstable();
        let stamp = names.first().map(|executor| format!("{executor}.ok"));
        assert!(names.len() == 2 && names.last() == stamp.as_ref(), "{names:?}");
    }

    fn target(&self) -> SshTarget {
        SshTarget {
            port: SSH_PORT,
            keys: vec![self.dir.path().join("client_key")],
            identities_only: true,
            ..SshTarget::new(self.address.to_string(), "tester")
        }
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.power_off();
    }
}

fn options(known_hosts: &Path, mode: HostKeyMode) -> ConnectOptions {
    let known = known_hosts.to_owned();
    ConnectOptions {
        host_keys: HostKeys {
            files: vec![known.clone()],
            learn_into: Some(known),
            share_in: None,
            hashed: false,
            mode,
        },
        executor: executor(),
        // Both ends of every handshake share this machine with the other tests.
        connect_timeout: Duration::from_secs(120),
        ..ConnectOptions::new()
    }
}

/// Connects, and returns the result with the reported progress events.
async fn reach(
    target: &SshTarget,
    options: &ConnectOptions,
) -> (Result<Box<dyn Session>, RemoteError>, Vec<Progress>) {
    let events = Mutex::new(Vec::new());
    let target = Target {
        name: "one".to_owned(),
        connection: Connection::Ssh(target.clone()),
        escalation: None,
    };
    let session =
        connect(&target, options, &|progress| events.lock().unwrap().push(progress)).await;
    (session, events.into_inner().unwrap())
}

fn pushed(events: &[Progress]) -> bool {
    events.iter().any(|progress| matches!(progress, Progress::Pushing { .. }))
}

fn command(argv: &[&str]) -> CommandSpec {
    let argv = argv.iter().map(ToString::to_string).collect();
    CommandSpec { argv, timeout_ms: 20_000, ..CommandSpec::default() }
}

#[tokio::test]
async fn the_executor_is_pushed_once_and_then_found() {
    let host = Host::start(1);
    let known = host.dir.path().join("known");
    let options = options(&known, HostKeyMode::AcceptNew);
    let (session, events) = reach(&host.target(), &options).await;
    let mut session = session.unwrap();
    assert_matches!(events.first(), Some(Progress::Connecting));
    assert_matches!(events.last(), Some(Progress::Ready));
    assert!(events.iter().any(|progress| matches!(progress, Progress::Learned { .. })));
    assert!(pushed(&events));
    assert_eq!(session.round_trips(), 0);

    let answers = session.read(vec![Read::Facts, Read::Command(command(&["id"]))]).await.unwrap();
    let [Ok(ReadResult::Facts(facts)), Ok(ReadResult::Output(id))] = answers.as_slice() else {
        panic!("{answers:?}")
    };
    assert_eq!((facts.hostname.as_str(), facts.service_manager.as_str()), ("one", "lab"));
    assert_eq!(facts.addresses, [host.address.to_string()]);
    assert!(facts.executor_path.contains(".cache/k3sup-rs/k3sup-rs-"), "{facts:?}");
    assert_eq!(facts.executor_sha256.len(), 64);
    assert_eq!(id.status, 0);
    let path = host.root().join("etc/file").to_str().unwrap().to_owned();
    let put = Change::PutFile {
        path: path.clone(),
        content: FileContent::Bytes(vec![7; 3 << 20].into()),
        mode: 0o640,
        owner: None,
        group: None,
        backup: false,
        validate: Vec::new(),
    };
    assert_eq!(session.change(vec![put]).await.unwrap(), [Ok(ChangeResult::Ok)]);
    assert_eq!(std::fs::metadata(&path).unwrap().len(), 3 << 20);
    assert_eq!(session.round_trips(), 2);
    let stat = Read::Path { path: path.clone(), follow: false, hash: false };
    let both = session.change_then_read(vec![Change::Remove { path }], vec![stat]).await.unwrap();
    assert_eq!(both, (vec![Ok(ChangeResult::Ok)], vec![Ok(ReadResult::Path(None))]));
    assert_eq!(session.round_trips(), 3);
    drop(session);

    let (session, events) = reach(&host.target(), &options).await;
    assert!(session.is_ok());
    assert!(!pushed(&events));
    assert!(!events.iter().any(|progress| matches!(progress, Progress::Learned { .. })));
    host.has_one_executor();
    let mode = std::fs::metadata(&known).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[tokio::test]
async fn a_changed_key_and_another_type_of_key_are_refused() {
    let mut host = Host::start(2);
    let known = host.dir.path().join("known");
    let options = options(&known, HostKeyMode::AcceptNew);
    reach(&host.target(), &options).await.0.unwrap();
    let before = std::fs::read(&known).unwrap();
    for algorithm in [Algorithm::Ed25519, Algorithm::Ecdsa { curve: EcdsaCurve::NistP256 }] {
        host.change_key(algorithm);
        let error = reach(&host.target(), &options).await.0.err().unwrap();
        let RemoteError::HostKey { message, hint } = &error else { panic!("{error:?}") };
        assert!(message.contains("CHANGED"), "{message}");
        assert!(message.contains(&format!("{}:1", known.display())), "{message}");
        assert_eq!(message.matches("SHA256:").count(), 2, "{message}");
        let name = format!("[{}]:{SSH_PORT}", host.address);
        let expected = format!("ssh-keygen -R '{name}' -f '{}'", known.display());
        assert!(hint.as_ref().unwrap().contains(&expected), "{hint:?}");
        assert_eq!(std::fs::read(&known).unwrap(), before);
    }
}

#[tokio::test]
#[ignore = "slow: run `cargo xtask test`"]
async fn host_key_modes_are_enforced() {
    let host = Host::start(3);
    let known = host.dir.path().join("known");
    let strict = options(&known, HostKeyMode::Yes);
    let error = reach(&host.target(), &strict).await.0.err().unwrap();
    assert_matches!(error, RemoteError::HostKey { .. });
    assert!(!known.exists());
    let (session, events) = reach(&host.target(), &options(&known, HostKeyMode::Off)).await;
    assert!(session.is_ok() && !known.exists());
    assert!(events.iter().any(|progress| matches!(progress, Progress::Warning(_))), "{events:?}");
    let name = format!("[{}]:{SSH_PORT}", host.address);
    let line = format!("{name} {}\n", host.public_key().to_openssh().unwrap());
    std::fs::write(&known, &line).unwrap();
    assert!(reach(&host.target(), &strict).await.0.is_ok());
    std::fs::write(&known, format!("@revoked {line}{line}")).unwrap();
    let off = options(&known, HostKeyMode::Off);
    let error = reach(&host.target(), &off).await.0.err().unwrap();
    assert!(error.to_string().contains("REVOKED"), "{error}");
}

#[tokio::test]
async fn a_key_that_is_not_accepted_is_named() {
    let host = Host::start(4);
    let wrong = host.dir.path().join("wrong_key");
    let key = PrivateKey::random(&mut rand::rng(), Algorithm::Ed25519).unwrap();
    std::fs::write(&wrong, key.to_openssh(LineEnding::LF).unwrap().as_bytes()).unwrap();
    std::fs::set_permissions(&wrong, std::fs::Permissions::from_mode(0o600)).unwrap();
    let options = options(&host.dir.path().join("known"), HostKeyMode::AcceptNew);
    let target = SshTarget { keys: vec![wrong.clone()], ..host.target() };
    let error = reach(&target, &options).await.0.err().unwrap();
    assert_matches!(error, RemoteError::Authentication { .. });
    assert!(error.to_string().contains(wrong.to_str().unwrap()), "{error}");
    // The right key still works after a wrong one.
    let target = SshTarget { keys: vec![wrong, host.target().keys.remove(0)], ..host.target() };
    assert!(reach(&target, &options).await.0.is_ok());
}

#[tokio::test]
async fn an_unresponsive_host_is_reported_within_the_timeout() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = options(&dir.path().join("known"), HostKeyMode::AcceptNew);
    options.connect_timeout = Duration::from_secs(3);
    // This listener accepts connections but never responds.
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = SshTarget {
        port: silent.local_addr().unwrap().port(),
        ..SshTarget::new("127.0.0.1", "tester")
    };
    let error = reach(&target, &options).await.0.err().unwrap();
    assert_matches!(&error, RemoteError::Unreachable { message, .. } if message.contains("handshake"));
    // A closed listener still accepts while another test's child process, before its `exec`, has a copy of the socket.
    let bound = tokio::net::TcpSocket::new_v4().unwrap();
    bound.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let target = SshTarget { port: bound.local_addr().unwrap().port(), ..target };
    let error = reach(&target, &options).await.0.err().unwrap();
    assert!(error.to_string().contains("refused"), "{error}");
}

/// Starts a proxy to `to` that drops a connection after forwarding `cut_after` bytes; 0 means
/// never.
async fn start_proxy(to: SocketAddr, cut_after: Arc<AtomicU64>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            let cut_after = cut_after.load(Ordering::SeqCst);
            tokio::spawn(async move {
                let mut far = TcpStream::connect(to).await.unwrap();
                let (mut near_in, mut near_out) = near.split();
                let (mut far_in, mut far_out) = far.split();
                let there = async {
                    let mut buffer = vec![0; 16 * 1024];
                    let mut left = if cut_after == 0 { u64::MAX } else { cut_after };
                    loop {
                        let length = tokio::io::AsyncReadExt::read(&mut near_in, &mut buffer).await;
                        let length = length.unwrap_or(0);
                        left = left.saturating_sub(length as u64);
                        if length == 0
                            || left == 0
                            || far_out.write_all(buffer.get(..length).unwrap()).await.is_err()
                        {
                            return;
                        }
                    }
                };
                tokio::select! {
                    () = there => {}
                    _ = tokio::io::copy(&mut far_in, &mut near_out) => {}
                }
            });
        }
    });
    address
}

#[tokio::test]
#[ignore = "slow: run `cargo xtask test`"]
async fn a_disconnect_during_the_executor_upload_leaves_no_files() {
    let host = Host::start(5);
    let size = std::fs::metadata(crate::support::BINARY).unwrap().len();
    let cut = Arc::new(AtomicU64::new(0));
    let address = start_proxy(SocketAddr::new(host.address, SSH_PORT), Arc::clone(&cut)).await;
    let options = options(&host.dir.path().join("known"), HostKeyMode::AcceptNew);
    let target =
        SshTarget { address: address.ip().to_string(), port: address.port(), ..host.target() };
    for percent in [1, 50, 99] {
        cut.store(size / 100 * percent, Ordering::SeqCst);
        // The limit is below the two-minute chunk timeout, so the error must come from the
        // disconnect.
        let limit = Duration::from_secs(110);
        let reached = tokio::time::timeout(limit, reach(&target, &options)).await;
        let error = reached.expect("the disconnect was not detected").0.err().unwrap();
        assert_matches!(error, RemoteError::Unreachable { .. });
        assert!(error.to_string().contains("pushing"), "{error}");
        // The host detects the end of its input a moment later.
        let until = Instant::now() + Duration::from_secs(120);
        while !host.cache().is_empty() {
            assert!(Instant::now() < until, "left behind: {:?}", host.cache());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    cut.store(0, Ordering::SeqCst);
    assert!(reach(&target, &options).await.0.is_ok());
    host.has_one_executor();
}

#[tokio::test]
#[ignore = "slow: run `cargo xtask test`"]
async fn a_disconnect_during_a_large_write_is_detected_and_keeps_the_old_file() {
    let host = Host::start(9);
    let cut = Arc::new(AtomicU64::new(0));
    let address = start_proxy(SocketAddr::new(host.address, SSH_PORT), Arc::clone(&cut)).await;
    let options = options(&host.dir.path().join("known"), HostKeyMode::AcceptNew);
    reach(&host.target(), &options).await.0.unwrap();
    let path = host.root().join("etc/file").to_str().unwrap().to_owned();
    std::fs::write(&path, "old").unwrap();
    cut.store(6 << 20, Ordering::SeqCst);
    let target =
        SshTarget { address: address.ip().to_string(), port: address.port(), ..host.target() };
    let mut session = reach(&target, &options).await.0.unwrap();
    let put = Change::PutFile {
        path: path.clone(),
        content: FileContent::Bytes(vec![7; 12 << 20].into()),
        mode: 0o640,
        owner: None,
        group: None,
        backup: false,
        validate: Vec::new(),
    };
    // The limit is below the response timeout, so the error must come from the disconnect.
    let made = tokio::time::timeout(Duration::from_secs(120), session.change(vec![put])).await;
    let error = made.expect("the disconnect was not detected").unwrap_err();
    assert_matches!(error, RemoteError::Unreachable { .. });
    assert_eq!(std::fs::read_to_string(&path).unwrap(), "old");
}

#[tokio::test]
async fn a_lost_host_stays_unreachable_for_the_session() {
    let mut host = Host::start(6);
    let options = options(&host.dir.path().join("known"), HostKeyMode::AcceptNew);
    let mut session = reach(&host.target(), &options).await.0.unwrap();
    // The script exits when the test's directory is removed, long after the host is lost.
    let script = format!("while test -d {}; do sleep 0.1; done", host.dir.path().display());
    let waits = CommandSpec { timeout_ms: 120_000, ..command(&["sh", "-c", &script]) };
    let slow = tokio::spawn(async move {
        let first = session.read(vec![Read::Command(waits)]).await;
        (first, session.read(vec![Read::Facts]).await)
    });
    tokio::time::sleep(Duration::from_millis(500)).await;
    host.power_off();
    let (first, second) = slow.await.unwrap();
    let error = first.unwrap_err();
    assert_matches!(error, RemoteError::Unreachable { .. });
    assert_eq!(second.unwrap_err(), error);
}

#[tokio::test]
#[ignore = "slow: run `cargo xtask test`"]
async fn twenty_first_contacts_at_once_write_twenty_lines() {
    let host = Host::start(7);
    let known = host.dir.path().join("known");
    let options = options(&known, HostKeyMode::AcceptNew);
    // A key is recorded before the login. Without a client key, no executor has to start.
    let stranger = SshTarget { keys: vec![host.dir.path().join("no_key")], ..host.target() };
    let to = SocketAddr::new(host.address, SSH_PORT);
    let mut contacts = Vec::new();
    for _ in 0..20 {
        let address = start_proxy(to, Arc::new(AtomicU64::new(0))).await;
        let target = SshTarget {
            address: address.ip().to_string(),
            port: address.port(),
            ..stranger.clone()
        };
        let options = options.clone();
        contacts.push(tokio::spawn(async move { reach(&target, &options).await.0.map(drop) }));
    }
    for contact in contacts {
        let error = contact.await.unwrap().unwrap_err();
        assert_matches!(error, RemoteError::Authentication { .. });
    }
    let text = std::fs::read_to_string(&known).unwrap();
    let mut lines: Vec<&str> = text.lines().collect();
    lines.sort_unstable();
    lines.dedup();
    assert_eq!(lines.len(), 20, "{text}");
    assert!(lines.iter().all(|line| line.split(' ').count() == 3), "{text}");
}

#[tokio::test]
async fn a_binary_for_another_machine_is_refused_before_it_is_pushed() {
    let host = Host::start(8);
    let mut bytes = std::fs::read(crate::support::BINARY).unwrap();
    // `e_machine` of elf(5): 21 is 64-bit PowerPC, on which the tests never run.
    bytes[18..20].copy_from_slice(&21_u16.to_le_bytes());
    let other = host.dir.path().join("other");
    std::fs::write(&other, bytes).unwrap();
    let mut options = options(&host.dir.path().join("known"), HostKeyMode::AcceptNew);
    options.executor = Executor::from_path(other);
    let (session, events) = reach(&host.target(), &options).await;
    let error = session.err().unwrap();
    assert_matches!(error, RemoteError::Executor { .. });
    assert!(error.to_string().contains("ppc64le"), "{error}");
    assert!(!pushed(&events) && host.cache().is_empty());
}
