//! Temporary directories for plain snapshots and keys, which must not outlive their command.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use k3sup_rs_core::error::Failure;
use k3sup_rs_core::pki::files::create_private_directory;
use tempfile::TempDir;

use crate::cluster_state::io_failure;

/// Its input ends when this process does, however that happens.
const REMOVE_AT_END_OF_INPUT: &str = r#"trap '' HUP INT TERM; read -r _; exec rm -rf -- "$0""#;

/// A directory that only this user can read. A second process removes it, because neither a signal
/// nor `kill -9` runs a destructor.
pub(crate) struct Scratch {
    directory: TempDir,
    remover: Child,
}

impl Scratch {
    /// Creates one in the system's temporary directory.
    pub(crate) fn create() -> Result<Self, Failure> {
        Self::create_in(&std::env::temp_dir())
    }

    pub(crate) fn create_in(parent: &Path) -> Result<Self, Failure> {
        let create = || -> io::Result<Self> {
            let directory = tempfile::Builder::new().prefix(".k3sup-rs-").tempdir_in(parent)?;
            create_private_directory(directory.path())?;
            let mut remover = Command::new("/bin/sh");
            remover.args(["-c", REMOVE_AT_END_OF_INPUT]).arg(directory.path());
            // It keeps standard error open, so a caller that reads the output sees its end only after the removal.
            remover.stdin(Stdio::piped()).stdout(Stdio::null());
            // Signals to the whole job must not reach it.
            Ok(Self { remover: remover.process_group(0).spawn()?, directory })
        };
        create().map_err(|error| io_failure(parent, &error))
    }

    pub(crate) fn path(&self) -> &Path {
        self.directory.path()
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // This closes its input. If it has failed, the destructor of `directory` is left.
        let _ = self.remover.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_directory_is_removed_without_a_destructor() {
        let mut scratch = Scratch::create().unwrap();
        std::fs::write(scratch.path().join("snapshot"), "plain").unwrap();
        // The kernel does the same when the process is killed.
        drop(scratch.remover.stdin.take());
        scratch.remover.wait().unwrap();
        assert!(!scratch.path().exists());
    }
}
