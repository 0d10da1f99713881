//! A small private file system for a member, which a test can fill.

use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::support::prerequisites;

/// The size in MiB: two log segments plus some headroom.
const MIB: usize = 120;

/// A tmpfs in its own mount namespace, removed when dropped.
pub(super) struct Disk {
    holder: Child,
    at: PathBuf,
}

impl Disk {
    /// Mounts the file system on a directory.
    pub(super) fn new(at: &Path) -> Self {
        prerequisites::disposable_machine();
        // `cat` exits when its input is closed, so it cannot outlive the test.
        let script = format!("mount -t tmpfs -o size={MIB}m disk \"$0\" && echo up && exec cat");
        let mut holder = Command::new("unshare")
            .args(["--mount", "sh", "-c", &script])
            .arg(at)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut said = String::new();
        BufReader::new(holder.stdout.take().unwrap()).read_line(&mut said).unwrap();
        let disk = Self { holder, at: at.to_owned() };
        assert_eq!(said, "up\n", "cannot mount a tmpfs in a new mount namespace");
        disk
    }

    /// Returns the command prefix that runs a program in the mount namespace.
    pub(super) fn prefix(&self) -> Vec<String> {
        let space = format!("--mount=/proc/{}/ns/mnt", self.holder.id());
        let directory = format!("--wd={}", self.at.parent().unwrap().display());
        ["/usr/bin/nsenter".to_owned(), space, directory, "--".to_owned()].to_vec()
    }

    /// Fills it to the last byte, or frees it again.
    pub(super) fn fill(&self, is_full: bool) {
        let script =
            if is_full { "cat /dev/zero >\"$0\" 2>/dev/null || true" } else { "rm \"$0\"" };
        let words = self.prefix();
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).args(["sh", "-c", script]).arg(self.at.join("filling"));
        assert!(command.status().unwrap().success());
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.holder.kill();
        let _ = self.holder.wait();
    }
}
