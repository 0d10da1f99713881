//! Stand-alone members: `k3sup-rs etcd` processes.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use super::{subnet, wait_for};

/// A member's process, killed when dropped.
pub struct Member {
    /// The process.
    pub child: Child,
    log: PathBuf,
}

impl Member {
    /// Starts `program` in `directory`, with only `variables` in its environment.
    pub fn start(
        program: &Path,
        directory: &Path,
        arguments: &[&str],
        variables: &[(&str, &str)],
    ) -> Self {
        let log =
            tempfile::Builder::new().prefix("log-").tempfile_in(directory).expect("a log file");
        let (log, path) = log.keep().expect("a log file");
        let child = Command::new(program)
            .env_clear()
            .envs(variables.iter().copied())
            .args(arguments)
            .current_dir(directory)
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a log file"))
            .stderr(log)
            .spawn()
            .expect("it starts");
        Self { child, log: path }
    }

    /// Returns the member's log.
    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).expect("its log")
    }

    /// Waits until the log has etcd's ready message.
    #[track_caller]
    pub fn ready(&mut self) {
        wait_for("ready to serve client requests", || {
            let status = self.child.try_wait().expect("its state");
            assert!(status.is_none(), "the member exited: {status:?}\n{}", self.log());
            self.log().contains(r#""msg":"ready to serve client requests""#).then_some(())
        });
    }

    /// Waits until the process exits, and returns its log.
    pub fn wait_for_exit(mut self) -> String {
        wait_for("the member to exit", || self.child.try_wait().expect("its state"));
        self.log()
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&mut self) {
        self.child.kill().expect("it is killed");
        self.child.wait().expect("its end");
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("--- {}\n{}", self.log.display(), self.log());
        }
    }
}

/// A single-member cluster without TLS, in a temporary directory.
pub struct SingleMember {
    /// The process.
    pub member: Member,
    /// The client URL.
    pub url: String,
    _directory: tempfile::TempDir,
}

impl SingleMember {
    /// Starts the member on an unused loopback address, and waits until it is ready.
    pub fn start() -> Self {
        Self::start_with(&[])
    }

    /// Like [`Self::start`], with additional flags.
    pub fn start_with(flags: &[&str]) -> Self {
        let address = subnet::address();
        let directory = tempfile::tempdir().expect("temporary directory");
        let (url, peer) = (format!("http://{address}:2379"), format!("http://{address}:2380"));
        let initial = format!("real={peer}");
        let mut arguments = vec!["etcd", "--name", "real", "--initial-cluster", &initial];
        arguments.extend(["--listen-client-urls", &url, "--advertise-client-urls", &url]);
        arguments.extend(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        arguments.extend(flags);
        let mut member = Member::start(super::BINARY.as_ref(), directory.path(), &arguments, &[]);
        member.ready();
        Self { member, url, _directory: directory }
    }
}
