//! Private network and mount namespaces, for tests that need fixed ports, host names or mounts.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// A network and a mount namespace, removed when dropped.
pub struct Namespace {
    holder: Child,
    _hosts: tempfile::NamedTempFile,
}

impl Namespace {
    /// Creates namespaces in which `/etc/hosts` contains `hosts`. Needs root.
    pub fn new(hosts: &str) -> Self {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        std::fs::write(file.path(), hosts).expect("a hosts file");
        // `cat` exits when its input is closed, so it cannot outlive the test.
        let script = "mount --bind \"$0\" /etc/hosts && ip link set lo up && echo up && exec cat";
        let mut holder = Command::new("unshare")
            .args(["--net", "--mount", "sh", "-c", script])
            .arg(file.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("unshare");
        let mut said = String::new();
        let output = holder.stdout.take().expect("its output");
        BufReader::new(output).read_line(&mut said).expect("a line");
        let namespace = Self { holder, _hosts: file };
        assert_eq!(said, "up\n", "cannot create network and mount namespaces: run as root");
        namespace
    }

    /// Returns the command prefix that runs a program in the namespaces, in `directory`.
    pub fn prefix(&self, directory: &Path) -> Vec<String> {
        let of = |kind: &str| format!("/proc/{}/ns/{kind}", self.holder.id());
        vec![
            "/usr/bin/nsenter".to_owned(),
            format!("--net={}", of("net")),
            format!("--mount={}", of("mnt")),
            format!("--wd={}", directory.display()),
            "--".to_owned(),
        ]
    }

    /// Returns a command that runs `program` in the namespaces.
    pub fn command(&self, directory: &Path, program: &Path) -> Command {
        let words = self.prefix(directory);
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).arg(program).stdin(Stdio::null());
        command
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.holder.kill();
        let _ = self.holder.wait();
    }
}
