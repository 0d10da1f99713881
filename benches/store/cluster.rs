//! The clusters to measure: ours, etcd and no-op servers, on loopback addresses and the same disk.
//! Each is killed when dropped.

#![allow(dead_code, reason = "each benchmark uses only part of this module")]

use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use k3sup_rs_core::pki::{Authority, CertificatePurpose, LeafSpec};
use k3sup_rs_store::rpc::client::TlsFiles;

/// The default client address of etcdctl and etcd.
pub(crate) const ETCDCTL_DEFAULT: &str = "127.0.0.1:2379";

/// The first argument that makes the `store` benchmark run as a no-op server.
pub(crate) const NO_OP_COMMAND: &str = "no-op-server";

/// The protection of client and peer connections.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transport {
    Plain,
    MutualTls,
}

impl Transport {
    fn scheme(self) -> &'static str {
        match self {
            Self::Plain => "http",
            Self::MutualTls => "https",
        }
    }
}

/// A running cluster.
pub(crate) struct Cluster {
    members: Vec<Process>,
    pub(crate) endpoints: Vec<String>,
    /// The client certificate, which `http` endpoints do not use.
    pub(crate) tls: TlsFiles,
    /// Holds the data; removed when dropped.
    dir: tempfile::TempDir,
}

/// A server's process, and the command that restarts it. It is killed when dropped.
pub(crate) struct Process {
    command: Command,
    log: PathBuf,
    child: Child,
}

impl Process {
    /// Starts `command` with its output appended to `log`.
    pub(crate) fn start(mut command: Command, log: &Path) -> Self {
        let child = spawn(&mut command, log);
        Self { command, log: log.to_owned(), child }
    }

    /// Returns the CPU time used so far.
    pub(crate) fn cpu(&self) -> Duration {
        cpu(self.child.id())
    }

    /// Returns the resident memory in MiB.
    pub(crate) fn rss_mib(&self) -> f64 {
        status_kib(self.child.id(), "VmRSS:") / 1024.0
    }

    /// Returns the peak resident memory in MiB.
    pub(crate) fn peak_mib(&self) -> f64 {
        status_kib(self.child.id(), "VmHWM:") / 1024.0
    }

    /// Panics with the process's output if it has exited.
    pub(crate) fn assert_running(&mut self) {
        if let Some(status) = self.child.try_wait().expect("its status") {
            let output = std::fs::read_to_string(&self.log).unwrap_or_default();
            panic!("{} ended with {status}:\n{output}", self.command.get_program().display());
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Cluster {
    /// Creates a cluster without members, with `count` endpoints in `127.76.<subnet>.0/24`.
    fn empty(subnet: u8, count: usize, transport: Transport) -> Self {
        let dir = directory();
        let hosts: Vec<_> = (1..=count).map(|n| format!("127.76.{subnet}.1{n}")).collect();
        let url = |host| format!("{}://{host}:2379", transport.scheme());
        let endpoints = hosts.iter().map(url).collect();
        Self { members: Vec::new(), endpoints, tls: certificate(dir.path(), hosts), dir }
    }

    /// Resident memory of all members, in MiB.
    pub(crate) fn rss_mib(&self) -> f64 {
        self.members.iter().map(Process::rss_mib).sum()
    }

    /// Returns the sum of the members' peak resident memory, in MiB.
    pub(crate) fn peak_mib(&self) -> f64 {
        self.members.iter().map(Process::peak_mib).sum()
    }

    /// Rotates the members and their endpoints so that the one at index `at` comes first.
    pub(crate) fn move_to_front(&mut self, at: usize) {
        self.members.rotate_left(at);
        self.endpoints.rotate_left(at);
    }

    /// Kills the member with this endpoint index.
    pub(crate) fn kill(&mut self, at: usize) {
        let member = &mut self.members[at].child;
        member.kill().expect("killed");
        member.wait().expect("gone");
    }

    /// CPU time of all members so far.
    pub(crate) fn cpu(&self) -> Duration {
        self.members.iter().map(Process::cpu).sum()
    }

    /// Returns the total bytes that the members have written to disk.
    pub(crate) fn written(&self) -> u64 {
        self.members.iter().map(|member| written(member.child.id())).sum()
    }

    /// Returns the disk space allocated to the members' files, in bytes.
    pub(crate) fn files_bytes(&self) -> u64 {
        blocks(self.dir.path())
    }

    /// Stops all members with SIGTERM, as `systemctl stop` does.
    pub(crate) fn stop(&mut self) {
        for member in &self.members {
            let pid = rustix::process::Pid::from_child(&member.child);
            rustix::process::kill_process(pid, rustix::process::Signal::TERM).expect("told");
        }
        for member in &mut self.members {
            member.child.wait().expect("gone");
        }
    }

    /// Restarts the stopped or killed members with their data, and waits until they listen.
    pub(crate) fn start(&mut self) {
        for member in &mut self.members {
            if member.child.try_wait().expect("its status").is_some() {
                member.child = spawn(&mut member.command, &member.log);
            }
        }
        self.wait_until_listening();
    }

    fn wait_until_listening(&mut self) {
        for (member, endpoint) in self.members.iter_mut().zip(&self.endpoints) {
            wait("a member to listen", || {
                member.assert_running();
                TcpStream::connect(address(endpoint)).is_ok()
            });
        }
    }
}

/// Returns the `host:port` of an endpoint.
pub(crate) fn address(endpoint: &str) -> &str {
    endpoint.split_once("://").expect("a URL").1
}

/// CPU time that a process has used, user and system.
pub(crate) fn cpu(pid: u32) -> Duration {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let fields: Vec<&str> =
        stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
    let ticks = |at: usize| fields.get(at).and_then(|n| n.parse::<u64>().ok()).unwrap_or(0);
    // `utime` and `stime`, indexed from after the process name. Linux always reports them in 1/100
    // s.
    Duration::from_millis((ticks(11) + ticks(12)) * 10)
}

fn written(pid: u32) -> u64 {
    let io = std::fs::read_to_string(format!("/proc/{pid}/io")).unwrap_or_default();
    let line = io.lines().find_map(|line| line.strip_prefix("write_bytes: "));
    line.and_then(|bytes| bytes.parse().ok()).unwrap_or(0)
}

/// Returns the disk space allocated to all files below `path`, in bytes.
fn blocks(path: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt as _;
    let Ok(facts) = path.symlink_metadata() else { return 0 };
    let below = std::fs::read_dir(path).into_iter().flatten().flatten();
    facts.blocks() * 512 + below.map(|entry| blocks(&entry.path())).sum::<u64>()
}

fn status_kib(pid: u32, name: &str) -> f64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find(|line| line.starts_with(name)).unwrap_or_default();
    line.split_whitespace().nth(1).and_then(|kib| kib.parse().ok()).unwrap_or(0.0)
}

/// A directory on the disk under test: `BENCH_DIR`, else the target directory.
fn directory() -> tempfile::TempDir {
    let base = std::env::var_os("BENCH_DIR").map(PathBuf::from);
    let base = base.unwrap_or_else(|| Path::new(env!("CARGO_MANIFEST_DIR")).join("target"));
    tempfile::tempdir_in(base).expect("a directory for the data")
}

fn program() -> String {
    std::env::var("BENCH_BINARY").unwrap_or_else(|_| env!("CARGO_BIN_EXE_k3sup-rs").to_owned())
}

/// Starts `count` members of the built-in node, which always uses mutual TLS.
pub(crate) fn ours(count: usize) -> Cluster {
    let dir = directory();
    let mut cluster = Cluster {
        members: Vec::new(),
        endpoints: (1..=count).map(|n| format!("https://127.76.0.1{n}:2379")).collect(),
        tls: TlsFiles { ca: PathBuf::new(), cert: PathBuf::new(), key: PathBuf::new() },
        dir,
    };
    let root = cluster.dir.path().to_owned();
    let tls = root.join("node1/server/tls");
    for n in 1..=count {
        let address = format!("127.76.0.1{n}");
        let data = root.join(format!("node{n}"));
        let mut command = Command::new(program());
        command.args(["server", "--node-name", &format!("node{n}"), "--node-ip", &address]);
        command.args(["--bind-address", &address]).arg("--data-dir").arg(&data);
        let token = root.join("token");
        if n == 1 {
            command.arg("--cluster-init");
        } else {
            command.args(["--server", "https://127.76.0.11:6443"]).arg("--token-file").arg(&token);
        }
        cluster.members.push(Process::start(command, &root.join(format!("node{n}.log"))));
        let client = format!("{address}:2379");
        wait("a member to listen", || TcpStream::connect(&client).is_ok());
        if n == 1 {
            std::fs::copy(data.join("server/token"), &token).expect("the token");
        }
    }
    cluster.tls = TlsFiles {
        ca: tls.join("server-ca.crt"),
        cert: tls.join("client-admin.crt"),
        key: tls.join("client-admin.key"),
    };
    cluster
}

/// Starts one stand-alone member, ours or etcd's, without TLS at etcdctl's default address.
pub(crate) fn alone(mut command: Command) -> Cluster {
    let dir = directory();
    command.arg("--data-dir").arg(dir.path().join("data"));
    let member = Process::start(command, &dir.path().join("log"));
    wait("a member to listen", || TcpStream::connect(ETCDCTL_DEFAULT).is_ok());
    Cluster {
        members: vec![member],
        endpoints: vec![format!("http://{ETCDCTL_DEFAULT}")],
        tls: TlsFiles { ca: PathBuf::new(), cert: PathBuf::new(), key: PathBuf::new() },
        dir,
    }
}

/// Starts `count` stand-alone members of our store, with the same flags as etcd.
pub(crate) fn standalone(count: usize, transport: Transport) -> Cluster {
    let mut cluster = Cluster::empty(0, count, transport);
    cluster.start_with_etcd_flags(&[&program(), "etcd"], "member");
    cluster
}

/// Like [`standalone`] for another build, at the addresses that etcd would have.
pub(crate) fn baseline(program: &str, count: usize, transport: Transport) -> Cluster {
    let mut cluster = Cluster::empty(1, count, transport);
    cluster.start_with_etcd_flags(&[program, "etcd"], "member");
    cluster
}

/// Returns the version of the etcd in PATH, or `None` if etcd is not installed.
pub(crate) fn etcd_version() -> Option<String> {
    let output = Command::new("etcd").arg("--version").output().ok()?;
    let text = String::from_utf8_lossy(&output.stdout);
    Some(text.lines().next()?.trim_start_matches("etcd Version: ").to_owned())
}

/// Starts `count` etcd members with mutual TLS, or returns `None` if etcd is not installed.
pub(crate) fn etcd(count: usize) -> Option<Cluster> {
    etcd_with(count, Transport::MutualTls)
}

/// Starts `count` etcd members, or returns `None` if etcd is not installed.
pub(crate) fn etcd_with(count: usize, transport: Transport) -> Option<Cluster> {
    etcd_version()?;
    let mut cluster = Cluster::empty(1, count, transport);
    cluster.start_with_etcd_flags(&["etcd"], "etcd");
    Some(cluster)
}

/// Starts `count` independent no-op servers. They are copies of the running benchmark, which must
/// handle [`NO_OP_COMMAND`].
pub(crate) fn no_op(count: usize, transport: Transport) -> Cluster {
    let mut cluster = Cluster::empty(2, count, transport);
    for (n, endpoint) in cluster.endpoints.iter().enumerate() {
        let mut command = Command::new(std::env::current_exe().expect("the benchmark's path"));
        command.args([NO_OP_COMMAND, address(endpoint)]);
        if transport == Transport::MutualTls {
            command.args([&cluster.tls.ca, &cluster.tls.cert, &cluster.tls.key]);
        }
        cluster.members.push(Process::start(command, &cluster.dir().join(format!("{n}.log"))));
    }
    cluster.wait_until_listening();
    cluster
}

/// Returns the peer URL of the member with this client URL.
fn peer_url(endpoint: &str) -> String {
    endpoint.replace(":2379", ":2380")
}

impl Cluster {
    /// Returns the value of `--initial-cluster`.
    fn initial_cluster(&self) -> String {
        let one = |(n, endpoint): (usize, &String)| format!("etcd{n}={}", peer_url(endpoint));
        (1..).zip(&self.endpoints).map(one).collect::<Vec<_>>().join(",")
    }

    /// Starts `program` for each member, on its data in `<data>1`, `<data>2`, …, and waits until
    /// all listen.
    fn start_with_etcd_flags(&mut self, program: &[&str], data: &str) {
        let (root, peers) = (self.dir.path(), self.initial_cluster());
        for (n, client) in (1..).zip(&self.endpoints) {
            let peer = peer_url(client);
            let mut command = Command::new(program[0]);
            command.args(&program[1..]).args(["--logger", "zap"]);
            command.args(["--name", &format!("etcd{n}"), "--initial-cluster", &peers]);
            command.args(["--listen-client-urls", client, "--advertise-client-urls", client]);
            command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
            command.arg("--data-dir").arg(root.join(format!("{data}{n}")));
            if client.starts_with("https://") {
                command.args(["--client-cert-auth", "--peer-client-cert-auth"]);
                for prefix in ["--", "--peer-"] {
                    command.arg(format!("{prefix}trusted-ca-file")).arg(&self.tls.ca);
                    command.arg(format!("{prefix}cert-file")).arg(&self.tls.cert);
                    command.arg(format!("{prefix}key-file")).arg(&self.tls.key);
                }
            }
            self.members.push(Process::start(command, &root.join(format!("{data}{n}.log"))));
        }
        self.wait_until_listening();
    }

    /// Restores `snapshot` as etcd's manual describes, without pauses: stops all members, restores
    /// their data in parallel, and starts them. The members become ours if `is_ours`, and else etcd's.
    pub(crate) fn restore_as_etcd(&mut self, snapshot: &Path, is_ours: bool) {
        self.members.clear();
        let ours = program();
        let words = |name| [ours.as_str()].into_iter().filter(|_| is_ours).chain([name]).collect();
        let (etcdctl, etcd): (Vec<_>, Vec<_>) = (words("etcdctl"), words("etcd"));
        let (root, peers) = (self.dir.path(), self.initial_cluster());
        let restore = |n: usize| {
            let mut command = Command::new(etcdctl[0]);
            command.args(&etcdctl[1..]);
            command.env("ETCDCTL_API", "3").args(["snapshot", "restore"]).arg(snapshot);
            command.args(["--name", &format!("etcd{n}"), "--initial-cluster", &peers]);
            command.args(["--initial-advertise-peer-urls", &peer_url(&self.endpoints[n - 1])]);
            command.arg("--data-dir").arg(root.join(format!("restored{n}")));
            spawn(&mut command, &root.join(format!("restore{n}.log")))
        };
        let running: Vec<Child> = (1..=self.endpoints.len()).map(restore).collect();
        for mut one in running {
            assert!(one.wait().expect("it ends").success(), "the restore failed");
        }
        self.start_with_etcd_flags(&etcd, "restored");
    }

    /// Returns the directory that holds the members' files.
    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }
}

/// Creates one certificate in `dir` for all `hosts` and roles, because identity is not being
/// measured. Kubernetes accepts it as an administrator's.
pub(crate) fn certificate(dir: &Path, mut hosts: Vec<String>) -> TlsFiles {
    // Members also check a peer's source address, which is 127.0.0.1 on loopback.
    hosts.push("127.0.0.1".to_owned());
    let authority = Authority::create("bench").expect("a CA");
    let leaf = LeafSpec {
        common_name: "bench".to_owned(),
        organization: Some("system:masters".to_owned()),
        sans: hosts,
        purpose: CertificatePurpose::Peer,
    };
    let pair = authority.issue(&leaf).expect("a leaf");
    let files =
        TlsFiles { ca: dir.join("ca.crt"), cert: dir.join("x.crt"), key: dir.join("x.key") };
    std::fs::write(&files.ca, authority.certificate()).expect("written");
    std::fs::write(&files.cert, &pair.certificate).expect("written");
    std::fs::write(&files.key, pair.key.expose()).expect("written");
    files
}

fn spawn(command: &mut Command, log: &Path) -> Child {
    let log = std::fs::File::options().create(true).append(true).open(log).expect("a log");
    let errors = log.try_clone().expect("a log");
    command.stdin(Stdio::null()).stdout(log).stderr(errors).spawn().expect("it starts")
}

pub(crate) fn wait(what: &str, mut done: impl FnMut() -> bool) {
    let started = Instant::now();
    while !done() {
        assert!(started.elapsed() < Duration::from_secs(60), "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}
