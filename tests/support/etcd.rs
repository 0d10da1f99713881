//! etcd's own programs: `etcdctl` in several versions, and a real
//! `etcd` to compare with.

use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use k3sup_rs_store::rpc::client::{Client, connect};

use super::{prerequisites, subnet, wait_for};

/// The timeout for every `etcdctl` call, long enough for an overloaded machine. It is a flag
/// because most commands ignore the corresponding environment variable.
pub const COMMAND_TIMEOUT: &str = "--command-timeout=120s";

/// Flags that raise a member's request timeout (5 s plus twice the election timeout) from 7 s to 25
/// s. Meant for single members, which hold only one election.
pub const SLOW_ELECTIONS: [&str; 2] = ["--election-timeout=10000", "--heartbeat-interval=1000"];

/// Returns every `etcdctl` to test with: those in `K3SUP_TEST_ETCDCTL`, separated by colons, or else the one that
/// `cargo xtask tools` installs. The last one must be of etcd 3.5. `PATH` is not searched: it may hold any version.
pub fn clients() -> Vec<PathBuf> {
    let clients = match std::env::var_os("K3SUP_TEST_ETCDCTL").filter(|list| !list.is_empty()) {
        Some(list) => std::env::split_paths(&list).collect(),
        None => vec![prerequisites::in_target("etcd-tools/usr/bin/etcdctl")],
    };
    clients.iter().for_each(prerequisites::file);
    clients
}

/// Returns a program of etcd 3.5: `etcd`, `etcdctl` or `etcdutl`. They are next to the last of the [`clients`].
pub fn etcd_program(name: &str) -> PathBuf {
    let program = clients().pop().expect("a client").with_file_name(name);
    prerequisites::file(&program);
    program
}

/// A real single-member etcd without TLS, killed when dropped.
pub struct Etcd {
    child: Child,
    _dir: tempfile::TempDir,
    /// The client URL.
    pub url: String,
}

impl Etcd {
    /// Starts etcd on an unused loopback address.
    pub fn start() -> Self {
        Self::start_in(tempfile::tempdir().expect("temporary directory"), &subnet::address())
    }

    /// Starts etcd at `address`, with its data in `dir`.
    pub fn start_in(dir: tempfile::TempDir, address: &str) -> Self {
        Self::start_with(dir, address, &[])
    }

    /// Like [`Self::start_in`], with additional flags.
    pub fn start_with(dir: tempfile::TempDir, address: &str, flags: &[&str]) -> Self {
        let etcd = etcd_program("etcd");
        let (url, peer) = (format!("http://{address}:2379"), format!("http://{address}:2380"));
        let log = std::fs::File::create(dir.path().join("log")).expect("log file");
        let child = Command::new(etcd)
            .env_clear()
            .args(["--name", "real", "--initial-cluster", &format!("real={peer}")])
            .args(["--listen-client-urls", &url, "--advertise-client-urls", &url])
            .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
            .arg("--data-dir")
            .arg(dir.path().join("data"))
            .args(flags)
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("log file"))
            .stderr(log)
            .spawn()
            .expect("etcd starts");
        let mut etcd = Self { child, _dir: dir, url };
        wait_for("etcd listens", || {
            assert!(etcd.child.try_wait().expect("etcd's state").is_none(), "etcd ended");
            // Probe by connecting: binding the port would keep etcd from binding it.
            TcpStream::connect(format!("{address}:2379")).ok()
        });
        etcd
    }

    /// Returns a client of this etcd.
    pub fn client(&self) -> Client {
        connect(std::slice::from_ref(&self.url), None).expect("a client")
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// An `etcdctl` program with its endpoints and credentials.
pub struct Etcdctl {
    /// The program.
    pub program: PathBuf,
    /// The endpoints, separated by commas.
    pub endpoints: String,
    /// The directory with `ca.crt`, `client.crt` and `client.key`.
    pub bundle: Option<PathBuf>,
}

impl Etcdctl {
    /// Returns the command, with a clean environment.
    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.env_clear().env("ETCDCTL_API", "3").env("ETCDCTL_ENDPOINTS", &self.endpoints);
        // The same as `COMMAND_TIMEOUT`, because authentication counts as dialling.
        command.envs([("ETCDCTL_DIAL_TIMEOUT", "120s"), ("ETCDCTL_KEEPALIVE_TIMEOUT", "120s")]);
        // `watch` and `lock` run programs.
        command.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        if let Some(bundle) = &self.bundle {
            let file = |name: &str| Path::new(bundle).join(name);
            command
                .env("ETCDCTL_CACERT", file("ca.crt"))
                .env("ETCDCTL_CERT", file("client.crt"))
                .env("ETCDCTL_KEY", file("client.key"));
        }
        command.arg(COMMAND_TIMEOUT).args(args).stdin(Stdio::null());
        command
    }

    /// Runs a command and returns its output.
    pub fn run(&self, args: &[&str]) -> Output {
        self.command(args).output().expect("etcdctl runs")
    }

    /// Runs a command that must succeed, and returns its standard output and standard error.
    #[track_caller]
    pub fn ok(&self, args: &[&str]) -> String {
        let output = self.run(args);
        assert!(output.status.success(), "etcdctl {args:?}: {}", super::shown(&output));
        text(&output)
    }

    /// Like [`Self::ok`], but parses the output as JSON.
    #[track_caller]
    pub fn json(&self, args: &[&str]) -> serde_json::Value {
        let output = self.run(&[args, &["-w", "json"]].concat());
        assert!(output.status.success(), "etcdctl {args:?}: {}", super::shown(&output));
        serde_json::from_slice(&output.stdout).expect("JSON")
    }

    /// Like [`Self::ok`], but returns `None` if the command fails.
    pub fn try_ok(&self, args: &[&str]) -> Option<String> {
        let output = self.run(args);
        output.status.success().then(|| text(&output))
    }

    /// Like [`Self::json`], but returns `None` if the command fails.
    pub fn try_json(&self, args: &[&str]) -> Option<serde_json::Value> {
        let output = self.run(&[args, &["-w", "json"]].concat());
        serde_json::from_slice(&output.stdout).ok().filter(|_| output.status.success())
    }

    /// Runs a command that must fail, and returns its standard output and standard error.
    #[track_caller]
    pub fn refused(&self, args: &[&str]) -> String {
        let output = self.run(args);
        assert!(!output.status.success(), "etcdctl {args:?}: {}", super::shown(&output));
        text(&output)
    }
}

/// Returns standard output followed by standard error.
pub fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&*output.stdout, &*output.stderr].concat()).into_owned()
}
