//! Helpers for the integration tests and benchmarks. [`Lab`] gives a test its own hosts,
//! directories and addresses.

#![allow(
    dead_code,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::print_stderr,
    clippy::unwrap_used,
    missing_docs,
    unreachable_pub,
    reason = "each test binary uses a part of it; tests fail by panicking, and print diagnostics"
)]

pub mod age_keys;
pub mod bucket;
pub mod build;
pub mod cluster;
pub mod drill;
pub mod etcd;
pub mod k3s;
pub mod k3s_lifecycle;
pub mod k3s_shapes;
pub mod kubernetes;
pub mod member;
pub mod mirror;
pub mod namespace;
pub mod prerequisites;
pub mod s3;
pub mod scenarios;
pub mod seed;
pub mod server;
pub mod sshd;
pub mod store;
pub mod subnet;
pub mod three_members;

use std::ffi::OsStr;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use k3sup_rs_store::rpc::client::TlsFiles;
use serde_json::Value as Json;

/// The binary under test: `K3SUP_TEST_PROGRAM` at compile time, or else the one that Cargo built
/// with the tests.
pub const BINARY: &str = match option_env!("K3SUP_TEST_PROGRAM") {
    Some(path) => path,
    None => DYNAMIC_BINARY,
};

/// The binary that Cargo built with the tests. Unlike a packaged one, it uses the system's C library.
pub const DYNAMIC_BINARY: &str = env!("CARGO_BIN_EXE_k3sup-rs");

/// Waits until no other test runs a play on this machine itself, and excludes others until the
/// result is dropped. All plays that root runs on a machine share one operator lock.
pub fn reserve_local_host() -> std::fs::File {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("local-host.lock");
    let file = std::fs::File::create(path).expect("a lock file");
    file.lock().expect("the lock");
    file
}

/// A lab with its own state directories and loopback subnet, removed when dropped.
pub struct Lab {
    /// The directory for all files of the test.
    pub dir: tempfile::TempDir,
    /// The first three octets of all addresses.
    pub net: String,
    /// The name of the cluster and of the lab.
    pub name: String,
    /// The path of the inventory.
    pub inventory: PathBuf,
}

impl Lab {
    /// Creates a lab with `servers` and `agents` on a subnet of its own.
    pub fn new(servers: usize, agents: usize) -> Self {
        let dir = tempfile::tempdir().expect("temporary directory");
        let net = subnet::allocate();
        let name = format!("lab{}", net.trim_start_matches("127.").replace('.', "-"));
        let inventory = dir.path().join("inventory.yaml");
        std::fs::write(&inventory, inventory_text(&name, &net, servers, agents))
            .expect("inventory");
        Self { dir, net, name, inventory }
    }

    /// Starts a command and kills it after `delay`. Returns true if it succeeded before then.
    /// Processes that it started on hosts keep running, as they would on real hosts.
    #[track_caller]
    pub fn killed_after(&self, args: &[&str], delay: Duration) -> bool {
        let output_text = self.dir.path().join("killed.log");
        let log = std::fs::File::create(&output_text).expect("a log");
        let args = [args, &["-i", self.inventory_path(), "--yes"]].concat();
        let mut command = self.command(args);
        let command = command.stdout(log.try_clone().expect("a log")).stderr(log);
        let mut child = command.spawn().expect("it starts");
        let until = Instant::now() + delay;
        while Instant::now() < until {
            if let Some(status) = child.try_wait().expect("its state") {
                let output_text = std::fs::read_to_string(&output_text).expect("the command's log");
                assert!(status.success(), "{status} after an earlier kill: {output_text}");
                return true;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        child.kill().expect("it is killed");
        child.wait().expect("it is gone");
        false
    }

    /// Starts a command and kills it once it has started `steps` steps. Returns false if it
    /// succeeded before then.
    #[track_caller]
    pub fn killed_at_step(&self, args: &[&str], steps: usize) -> bool {
        let mut command = self.command([args, &["-v"]].concat());
        let command = command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("it starts");
        let out = BufReader::new(child.stdout.take().expect("its output"));
        let (mut seen, mut output_text) = (0, String::new());
        for line in out.lines() {
            let line = line.expect("a line");
            // Count the command's own steps and the tasks of its playbooks.
            seen += usize::from(line.starts_with("* ") || line.contains("changed"));
            output_text.push_str(&line);
            output_text.push('\n');
            if seen >= steps {
                child.kill().expect("it is killed");
                child.wait().expect("it is gone");
                return true;
            }
        }
        let output = child.wait_with_output().expect("it ends");
        assert!(
            output.status.success(),
            "after an earlier kill: {output_text}\n{}",
            shown(&output)
        );
        false
    }

    /// Adds variables to the inventory's `all` group.
    pub fn add_vars(&self, vars: &str) {
        self.replace_in_inventory("  vars:\n", &format!("  vars:\n{vars}"));
    }

    /// Replaces text that the inventory must contain.
    #[track_caller]
    pub fn replace_in_inventory(&self, from: &str, to: &str) {
        let text = std::fs::read_to_string(&self.inventory).expect("the inventory");
        assert!(text.contains(from), "{text}");
        std::fs::write(&self.inventory, text.replace(from, to)).expect("the inventory");
    }

    /// Returns a command that runs the binary with this lab's state directories. It runs in the
    /// lab's directory, so that the repository's playbooks do not override the built-in ones.
    pub fn command<S: AsRef<OsStr>>(&self, args: impl IntoIterator<Item = S>) -> Command {
        self.command_of(BINARY.as_ref(), args)
    }

    /// Like [`Self::command`], with another build of the program.
    pub fn command_of<S: AsRef<OsStr>>(
        &self,
        program: &OsStr,
        args: impl IntoIterator<Item = S>,
    ) -> Command {
        let mut command = Command::new(program);
        command
            .args(args)
            .current_dir(self.dir.path())
            .env("K3SUP_LAB_DIR", self.dir.path().join("labs"))
            .env("XDG_CONFIG_HOME", self.dir.path().join("config"))
            .env("XDG_STATE_HOME", self.dir.path().join("state"))
            .env("XDG_CACHE_HOME", self.dir.path().join("cache"))
            .env("NO_COLOR", "1")
            .stdin(Stdio::null());
        command
    }

    /// Runs the binary and returns its output.
    pub fn run<S: AsRef<OsStr>>(&self, args: impl IntoIterator<Item = S>) -> Output {
        self.command(args).output().expect("the binary runs")
    }

    /// Runs the binary, asserts that it succeeds, and returns its standard output.
    #[track_caller]
    pub fn ok<S: AsRef<OsStr>>(&self, args: impl IntoIterator<Item = S>) -> String {
        let output = self.run(args);
        assert!(output.status.success(), "{}", shown(&output));
        String::from_utf8(output.stdout).expect("UTF-8")
    }

    /// Returns the arguments `COMMAND -i INVENTORY --yes`, followed by `more`.
    pub fn args<'a>(&'a self, subcommand: &'a str, more: &[&'a str]) -> Vec<&'a str> {
        [&[subcommand, "-i", self.inventory_path(), "--yes"], more].concat()
    }

    /// Runs a command on the inventory, asserts that it exits with `code`, and returns its output.
    #[track_caller]
    pub fn refused(&self, subcommand: &str, more: &[&str], code: i32) -> String {
        let output = self.run(self.args(subcommand, more));
        assert_eq!(output.status.code(), Some(code), "{}", shown(&output));
        shown(&output)
    }

    /// Runs a command on the inventory, with `--yes`.
    pub fn operate(&self, args: &[&str]) -> Output {
        self.run([args, &["-i", self.inventory_path(), "--yes"]].concat())
    }

    /// Like [`Self::operate`], but asserts success and returns standard output.
    #[track_caller]
    pub fn operate_ok(&self, args: &[&str]) -> String {
        self.ok([args, &["-i", self.inventory_path(), "--yes"]].concat())
    }

    /// Runs `up` with additional arguments, asserts success and returns standard output.
    #[track_caller]
    pub fn up(&self, more: &[&str]) -> String {
        self.ok(self.args("up", more))
    }

    /// Returns the path of the inventory as a string.
    pub fn inventory_path(&self) -> &str {
        self.inventory.to_str().expect("UTF-8 path")
    }

    /// Runs a `lab` subcommand on a host.
    #[track_caller]
    pub fn lab(&self, subcommand: &str, host: &str) -> String {
        self.ok(["lab", subcommand, host])
    }

    /// Returns the output of `status --output json`, or `None` if no server responds.
    pub fn status(&self) -> Option<Json> {
        let output = self.run(["status", "-i", self.inventory_path(), "--output", "json"]);
        serde_json::from_slice(&output.stdout).ok()
    }

    /// Waits until a server responds, and returns the status.
    #[track_caller]
    pub fn wait_for_status(&self) -> Json {
        wait_for("a server to answer", || self.status())
    }

    /// Waits until the cluster [is healthy](is_healthy), and returns the status.
    #[track_caller]
    pub fn wait_until_healthy(&self, servers: usize, nodes: usize) -> Json {
        wait_for("healthy voters and ready nodes", || {
            self.status().filter(|status| is_healthy(status, servers, nodes))
        })
    }

    /// Returns the address of a server. Numbers start at 1.
    pub fn server_address(&self, number: usize) -> String {
        format!("{}.{}", self.net, 10 + number)
    }

    /// Returns the directory in which `up` stores the client bundle.
    pub fn bundle(&self) -> PathBuf {
        self.dir.path().join("config/k3sup-rs/clusters").join(&self.name)
    }

    /// Returns the TLS files of a client of the cluster.
    pub fn tls(&self) -> TlsFiles {
        TlsFiles::in_bundle(&self.bundle())
    }

    /// Returns the client URLs of the servers with these numbers.
    pub fn endpoints(&self, servers: &[usize]) -> Vec<String> {
        servers.iter().map(|n| format!("https://{}:2379", self.server_address(*n))).collect()
    }

    /// Returns the root directory of a lab host.
    pub fn host_dir(&self, host: &str) -> PathBuf {
        self.dir.path().join("labs").join(&self.name).join(host)
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.show_logs();
        }
        // Best effort: the test has its result already.
        let _ = self.run(["lab", "rm", "--yes"]);
    }
}

impl Lab {
    /// Prints the last lines of every service's log.
    fn show_logs(&self) {
        for log in find_logs(&self.dir.path().join("labs")) {
            let text = std::fs::read_to_string(&log).unwrap_or_default();
            let lines: Vec<&str> = text.lines().collect();
            let tail = lines.get(lines.len().saturating_sub(15)..).unwrap_or_default();
            eprintln!("--- {}\n{}", log.display(), tail.join("\n"));
        }
    }
}

fn find_logs(dir: &Path) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(dir) else { return Vec::new() };
    let mut logs = Vec::new();
    for path in entries.flatten().map(|entry| entry.path()) {
        if path.is_dir() && !path.is_symlink() {
            logs.extend(find_logs(&path));
        } else if path.extension().is_some_and(|extension| extension == "log") {
            logs.push(path);
        }
    }
    logs
}

fn inventory_text(name: &str, net: &str, servers: usize, agents: usize) -> String {
    let hosts = |kind: &str, base: usize, count: usize| {
        let host = |n| format!("        {kind}{n}: {{ansible_host: {net}.{}}}\n", base + n);
        (1..=count).map(host).collect::<Vec<_>>().concat()
    };
    let servers = hosts("server", 10, servers);
    let agents = match agents {
        0 => String::new(),
        count => format!("    agents:\n      hosts:\n{}", hosts("agent", 20, count)),
    };
    format!(
        "all:\n  vars:\n    cluster_name: {name}\n    ansible_connection: lab\n  children:\n    \
         servers:\n      hosts:\n{servers}{agents}"
    )
}

/// Returns how many hosts the recaps in `output` show as unchanged, in their short or their verbose form.
pub fn unchanged_hosts(output: &str) -> usize {
    output.matches(" : unchanged").count() + output.matches(" changed=0").count()
}

/// Returns whether a status has exactly `servers` members, all healthy voters and one the leader,
/// and exactly `nodes` nodes, all ready.
pub fn is_healthy(status: &Json, servers: usize, nodes: usize) -> bool {
    let list = |what: &str| status[what].as_array().cloned().unwrap_or_default();
    let (members, seen) = (list("members"), list("nodes"));
    members.len() == servers
        && members.iter().all(|member| member["voter"] == true && member["healthy"] == true)
        && members.iter().any(|member| member["id"] == status["leader_id"])
        && seen.len() == nodes
        && seen.iter().all(|node| node["ready"] == true)
}

/// Returns the host of the leader in the status of a healthy cluster.
#[track_caller]
pub fn leader(status: &Json) -> String {
    let members = status["members"].as_array().expect("members");
    let leads = members.iter().find(|member| member["id"] == status["leader_id"]);
    let name = leads.and_then(|member| member["name"].as_str()).expect("a leader");
    name.rsplit_once('-').map_or(name, |(host, _)| host).to_owned()
}

/// Formats a command's exit status and output for an assertion message.
pub fn shown(output: &Output) -> String {
    format!(
        "{}\n--- stdout\n{}\n--- stderr\n{}",
        output.status,
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    )
}

/// Polls `condition` until it returns a value. The generous timeout only ends a hung test; `what`
/// names the awaited state in that failure.
#[track_caller]
pub fn wait_for<T>(what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(value) = condition() {
            return value;
        }
        assert!(started.elapsed() < Duration::from_secs(300), "timed out waiting for {what}");
        // Most conditions start a process, so a long wait polls less often.
        let pause = started.elapsed() / 8;
        std::thread::sleep(pause.clamp(Duration::from_millis(100), Duration::from_secs(1)));
    }
}

/// Pauses a background client after a call that started at `started_at`. Slower calls get longer
/// pauses, so that such clients do not starve the cluster of CPU.
pub fn rest(started_at: Instant, least_ms: u64) {
    let least = Duration::from_millis(least_ms);
    std::thread::sleep((started_at.elapsed() * 4).clamp(least, least * 20));
}
