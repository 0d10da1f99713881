//! Helpers for running other programs.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use xshell::{Cmd, Shell, cmd};

use crate::workspace;

/// Finds a program in `PATH`. An absolute path is returned if it exists.
pub(crate) fn which(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|dir| dir.join(program)).find(|file| file.is_file())
}

/// Returns whether this process runs as root.
pub(crate) fn is_root(sh: &Shell) -> Result<bool> {
    Ok(cmd!(sh, "id -u").read()? == "0")
}

/// More ways to run a [`Cmd`].
pub(crate) trait CmdExt {
    /// Runs the command with all its output on stderr, which keeps stdout free for a result.
    fn run_to_stderr(self) -> Result<()>;

    /// Runs the command without any output, and returns whether it succeeded.
    fn succeeds(self) -> bool;
}

impl CmdExt for Cmd<'_> {
    fn run_to_stderr(self) -> Result<()> {
        let line = self.to_string();
        eprintln!("$ {line}");
        let status = Command::from(self).stdin(Stdio::null()).stdout(io::stderr()).status();
        let status = status.with_context(|| format!("cannot start `{line}`"))?;
        ensure!(status.success(), "`{line}` failed ({status})");
        Ok(())
    }

    fn succeeds(self) -> bool {
        self.quiet().ignore_stdout().ignore_stderr().run().is_ok()
    }
}

/// Runs one part of a long task under a heading, and prints its duration.
pub(crate) fn step<T>(name: &str, action: impl FnOnce() -> Result<T>) -> Result<T> {
    println!("\n== {name}");
    let started_at = Instant::now();
    let result = action();
    let outcome = if result.is_ok() { "" } else { "FAILED after " };
    println!("== {name}: {outcome}{} s", started_at.elapsed().as_secs());
    result.with_context(|| format!("step `{name}` failed"))
}

/// A command that runs in the background. It is terminated if it is dropped while still running.
pub(crate) struct Job {
    name: String,
    child: Child,
    log: PathBuf,
}

impl Job {
    /// Starts `command` with its output in `target/logs/<name>.log`.
    pub(crate) fn spawn(sh: &Shell, name: &str, command: Cmd<'_>) -> Result<Self> {
        let log = workspace::target_dir(sh, "logs")?.join(format!("{name}.log"));
        let file = File::create(&log)?;
        let child = Command::from(command)
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file)
            .spawn()
            .with_context(|| format!("cannot start the job `{name}`"))?;
        Ok(Self { name: name.to_owned(), child, log })
    }

    /// Waits for the command and prints its output.
    pub(crate) fn wait(mut self) -> Result<()> {
        let status = self.child.wait()?;
        io::stdout().write_all(&fs::read(&self.log)?)?;
        ensure!(status.success(), "the job `{}` failed ({status})", self.name);
        Ok(())
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        // A job stays in our process group, so that Ctrl-C reaches it. Its processes therefore have
        // to be found one by one.
        if let Ok(None) = self.child.try_wait() {
            let pids = process_tree(self.child.id().to_string());
            let _ = Command::new("kill").args(pids).stderr(Stdio::null()).status();
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
    }
}

/// Returns `pid` followed by the IDs of its descendants.
fn process_tree(pid: String) -> Vec<String> {
    let children = Command::new("pgrep").args(["--parent", &pid]).output();
    let children = children.map_or_default(|output| output.stdout);
    let mut pids = vec![pid];
    for child in String::from_utf8_lossy(&children).lines() {
        pids.extend(process_tree(child.to_owned()));
    }
    pids
}

/// Merges the failures of independent steps into one error.
pub(crate) fn all_succeeded(results: impl IntoIterator<Item = Result<()>>) -> Result<()> {
    let errors: Vec<_> =
        results.into_iter().filter_map(Result::err).map(|error| format!("{error:#}")).collect();
    ensure!(errors.is_empty(), "{}", errors.join("\n"));
    Ok(())
}
