//! A real `sshd` on a loopback address, with temporary keys.

use std::io::Write as _;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use k3sup_rs_ssh::hostkey::{HostKeyMode, HostKeys};
use k3sup_rs_ssh::ssh::keys::KeyRing;
use k3sup_rs_ssh::{
    Become, ConnectOptions, Connection, Executor, RemoteError, Session, SshTarget, Target, connect,
};
use russh::keys::ssh_key::LineEnding;
use russh::keys::{Algorithm, PrivateKey};

pub fn key(algorithm: Algorithm) -> PrivateKey {
    PrivateKey::random(&mut rand::rng(), algorithm).unwrap()
}

/// Returns the public key in the format of `known_hosts`.
pub fn public(key: &PrivateKey) -> String {
    let text = key.public_key().to_openssh().unwrap();
    text.split(' ').take(2).collect::<Vec<_>>().join(" ")
}

/// Writes the private key to `path`, and the public key next to it.
pub fn save(key: &PrivateKey, path: &Path) {
    std::fs::write(path, key.to_openssh(LineEnding::LF).unwrap().as_bytes()).unwrap();
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600)).unwrap();
    let mut half = path.as_os_str().to_owned();
    half.push(".pub");
    std::fs::write(half, public(key)).unwrap();
}

/// A running `sshd` that accepts the key `client_key` in its directory. It is killed when dropped.
pub struct Sshd {
    pub dir: tempfile::TempDir,
    process: Child,
    pub port: u16,
}

impl Sshd {
    /// Starts a server on 127.0.0.1. `more` is appended to its configuration, with `DIR` replaced
    /// by its directory.
    pub fn start(more: &str) -> Self {
        let client = key(Algorithm::Ed25519);
        Self::with(more, "127.0.0.1", &client, |_| {})
    }

    /// Starts a server on `address` that accepts `client`. `prepare` is called first, with the
    /// directory that holds the host key.
    pub fn with(
        more: &str,
        address: &str,
        client: &PrivateKey,
        prepare: impl FnOnce(&Path),
    ) -> Self {
        let program = super::prerequisites::program("sshd");
        let dir = tempfile::tempdir().unwrap();
        // sshd requires that other users cannot write to the directories above its files.
        std::fs::set_permissions(dir.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
        // As root, sshd needs its privilege separation directory.
        if program.starts_with("/usr") && rustix::process::geteuid().is_root() {
            std::fs::create_dir_all("/run/sshd").unwrap();
        }
        let free = std::net::TcpListener::bind((address, 0));
        let free = free.unwrap_or_else(|error| panic!("cannot listen on {address}: {error}"));
        let port = free.local_addr().unwrap().port();
        drop(free);
        save(&key(Algorithm::Ed25519), &dir.path().join("host_key"));
        save(client, &dir.path().join("client_key"));
        std::fs::write(dir.path().join("authorized"), public(client)).unwrap();
        prepare(dir.path());
        let at = dir.path().display().to_string();
        let config = format!(
            "Port {port}\nListenAddress {address}\nHostKey {at}/host_key\nPidFile none\n\
             AuthorizedKeysFile {at}/authorized\nStrictModes no\nUsePAM no\n\
             PasswordAuthentication no\nPermitRootLogin yes\n{}\n",
            more.replace("DIR", &at)
        );
        std::fs::write(dir.path().join("config"), config).unwrap();
        let log = std::fs::File::create(dir.path().join("log")).unwrap();
        let process = Command::new(program)
            .args(["-D", "-e", "-f"])
            .arg(dir.path().join("config"))
            .stdin(Stdio::null())
            .stderr(log)
            .spawn()
            .unwrap();
        let mut sshd = Self { dir, process, port };
        let until = Instant::now() + Duration::from_secs(120);
        let listens = SocketAddr::new(address.parse().unwrap(), port);
        while TcpStream::connect(listens).is_err() {
            assert!(sshd.process.try_wait().unwrap().is_none(), "sshd exited: {}", sshd.log());
            assert!(Instant::now() < until, "sshd did not start in time");
            std::thread::sleep(Duration::from_millis(20));
        }
        sshd
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(self.path("log")).unwrap()
    }

    /// Returns the public host key.
    pub fn host_key(&self) -> String {
        std::fs::read_to_string(self.path("host_key.pub")).unwrap()
    }

    /// Returns a target that logs in as the current user with the accepted key.
    pub fn target(&self) -> SshTarget {
        SshTarget {
            port: self.port,
            keys: vec![self.path("client_key")],
            identities_only: true,
            ..SshTarget::new("127.0.0.1", user())
        }
    }
}

/// Returns the name of the current user.
pub fn user() -> String {
    let output = Command::new("id").arg("-un").output().unwrap();
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

impl Drop for Sshd {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

pub fn options(known: &Path, mode: HostKeyMode, executor: &str) -> ConnectOptions {
    let known = known.to_owned();
    let files = vec![known.clone()];
    ConnectOptions {
        host_keys: HostKeys { files, learn_into: Some(known), share_in: None, hashed: false, mode },
        keys: Arc::new(KeyRing::new(PathBuf::from("/nonexistent"))),
        executor: Executor::from_path(executor),
        ..ConnectOptions::new()
    }
}

pub async fn reach(
    ssh: SshTarget,
    escalation: Option<Become>,
    options: &ConnectOptions,
) -> Result<Box<dyn Session>, RemoteError> {
    let connection = Connection::Ssh(ssh);
    let target = Target { name: "host".to_owned(), connection, escalation };
    connect(&target, options, &|_| {}).await
}

/// Runs `k3sup-rs status` against a host `web` that only `~/.ssh/config` defines, and returns
/// standard error.
pub fn status(home: &Path, config: &str, variables: &str, more: &[&str], input: &str) -> String {
    std::fs::create_dir_all(home.join(".ssh")).unwrap();
    let file = home.join(".ssh/config");
    std::fs::write(&file, config).unwrap();
    std::fs::set_permissions(&file, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    let inventory = home.join("inventory.yaml");
    let text = format!("servers:\n  hosts:\n    one:\n      ansible_host: web\n{variables}");
    std::fs::write(&inventory, text).unwrap();
    let mut command = Command::new(super::BINARY);
    command.args(["status", "-i"]).arg(&inventory).args(more);
    for name in ["XDG_CONFIG_HOME", "XDG_STATE_HOME", "XDG_CACHE_HOME", "SSH_AUTH_SOCK"] {
        command.env_remove(name);
    }
    command.env("HOME", home).env("NO_COLOR", "1").stdin(Stdio::piped());
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // The process may exit without reading all of its input.
    let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(4), "no node runs there");
    String::from_utf8_lossy_owned(output.stderr)
}
