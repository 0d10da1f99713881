//! Runs restic, and reads its JSON.

use std::fs::File;
use std::io;
use std::process::Stdio;
use std::time::Duration;

use serde_json::Value as Json;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, BufReader};
use tokio::process::Command;

use crate::json::{number, text};
use crate::{Config, Result};

/// restic's exit codes.
pub(crate) const INCOMPLETE: i32 = 3;
pub(crate) const NO_REPOSITORY: i32 = 10;
pub(crate) const LOCKED: i32 = 11;
const WRONG_PASSWORD: i32 = 12;

/// Go's text for `ENOENT`. restic reports no error number.
const ENOENT: &str = "no such file or directory";

/// The search path of programs on a node.
pub(crate) const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The time limit of a command that moves data.
pub(crate) const TRANSFER_TIMEOUT: Duration = Duration::from_hours(24);

/// Receives each report of progress. An error ends restic.
pub(crate) type Watcher<'a> = &'a dyn Fn(&str) -> Result<()>;

pub(crate) struct Restic<'a> {
    pub(crate) config: &'a Config,
    /// The node's lock. restic inherits it, so one that outlives this process still holds it.
    pub(crate) lock: Option<&'a File>,
}

/// The result of a command that has ended by itself.
pub(crate) struct Outcome {
    pub(crate) code: i32,
    /// The JSON on its standard output, without the reports of progress.
    pub(crate) messages: Vec<Json>,
    /// The cause of a failure.
    pub(crate) error: String,
    /// Whether it has reported files that it could not read, and all of them had been deleted.
    pub(crate) lacks_only_deleted_files: bool,
}

impl Outcome {
    pub(crate) fn success(self) -> Result<Vec<Json>> {
        match self.code {
            0 => Ok(self.messages),
            NO_REPOSITORY => Err("the node's repository does not exist; check `volume_backup.repository`".to_owned()),
            WRONG_PASSWORD => Err("`volume_backup.password` does not open the node's repository; use the one that created it".to_owned()),
            code => Err(format!("restic failed with status {code}: {}", self.error)),
        }
    }
}

impl Restic<'_> {
    /// Runs a command that must succeed.
    pub(crate) async fn call(&self, arguments: &[&str], timeout: Duration) -> Result<Vec<Json>> {
        self.run(arguments, timeout, &|_| Ok(())).await?.success()
    }

    /// Runs a command, again if it only met the lock of a process that has ended.
    pub(crate) async fn run(
        &self,
        arguments: &[&str],
        timeout: Duration,
        watcher: Watcher<'_>,
    ) -> Result<Outcome> {
        let outcome = self.run_once(arguments, timeout, watcher).await?;
        if outcome.code != LOCKED {
            return Ok(outcome);
        }
        self.run_once(&["unlock"], timeout, watcher).await?.success()?;
        let inspection = tokio::time::timeout(timeout, self.has_only_abandoned_locks());
        if inspection.await == Ok(Some(true)) {
            self.run_once(&["unlock", "--remove-all"], timeout, watcher).await?.success()?;
        }
        self.run_once(&[&["--retry-lock=20s"], arguments].concat(), timeout, watcher).await
    }

    /// Returns whether the repository's locks are all from this host, and no restic holds them.
    /// `unlock` keeps a lock while any process has its ID, which is likely after a power cut.
    async fn has_only_abandoned_locks(&self) -> Option<bool> {
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
        let ids = self.read(&["list", "locks"]).await?;
        for id in ids.lines() {
            let lock: Json = serde_json::from_str(&self.read(&["cat", "lock", id]).await?).ok()?;
            let stat = std::fs::read(format!("/proc/{}/stat", number(&lock, "/pid")));
            if may_run_restic(stat) || text(&lock, "/hostname") != host.trim() {
                return Some(false);
            }
        }
        Some(!ids.is_empty())
    }

    /// Returns the whole output of a command that takes no lock, if it succeeds.
    pub(crate) async fn read(&self, arguments: &[&str]) -> Option<String> {
        let output = self.command().ok()?.arg("--no-lock").args(arguments).output().await.ok()?;
        String::from_utf8(output.stdout).ok().filter(|_| output.status.success())
    }

    async fn run_once(
        &self,
        arguments: &[&str],
        timeout: Duration,
        watcher: Watcher<'_>,
    ) -> Result<Outcome> {
        let cannot_run = |error| format!("cannot run {}: {error}", self.config.restic);
        let mut child = self.command()?.args(arguments).spawn().map_err(cannot_run)?;
        let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
        let (mut messages, mut errors) = (Vec::new(), Vec::new());
        let output = for_each_line(stdout, |_, message| {
            if text(&message, "/message_type") == "status" {
                return watcher(&describe_status(&message));
            }
            messages.extend((!message.is_null()).then_some(message));
            Ok(())
        });
        let (mut has_deleted_files, mut has_unread_files) = (false, false);
        // The first error names a file or a request, and the last one says how the command ended.
        let diagnostics = for_each_line(stderr, |line, message| {
            let error =
                message.pointer("/error/message").or(message.get("message")).and_then(Json::as_str);
            if text(&message, "/message_type") == "error" {
                if error.is_some_and(|it| it.ends_with(ENOENT))
                    && ["archival", "scan"].contains(&text(&message, "/during"))
                {
                    has_deleted_files = true;
                    return Ok(());
                }
                has_unread_files = true;
            }
            errors.truncate(1);
            errors.extend(error.unwrap_or(line).lines().next().map(str::to_owned));
            Ok(())
        });
        let result =
            tokio::time::timeout(timeout, async { tokio::try_join!(output, diagnostics) }).await;
        if !matches!(result, Ok(Ok(_))) {
            child.start_kill().map_err(cannot_run)?;
        }
        let code = child.wait().await.map_err(cannot_run)?.code().unwrap_or(-1);
        result.map_err(|_| {
            let cause = errors.last().map_or("it reported no error", String::as_str);
            format!("restic did not finish within {} s: {cause}", timeout.as_secs())
        })??;
        let lacks_only_deleted_files = has_deleted_files && !has_unread_files;
        Ok(Outcome { code, messages, error: errors.join("; "), lacks_only_deleted_files })
    }

    fn command(&self) -> Result<Command> {
        crate::storage::require_mount(self.config)?;
        let lock = self.lock.map(File::try_clone).transpose().map_err(|error| error.to_string())?;
        let mut command = Command::new(&self.config.restic);
        command.args(["--json", "--cleanup-cache"]).args(&self.config.arguments);
        // A test from the control node must have the same result as a run of the service.
        command.env_clear().envs([("PATH", PATH), ("HOME", "/root"), ("RESTIC_PROGRESS_FPS", "5")]);
        command.env("RESTIC_CACHE_DIR", self.config.directory.join("cache"));
        command.envs(self.config.environment.iter().map(|(name, value)| (name, value.0.expose())));
        command.stdin(lock.map_or_else(Stdio::null, Stdio::from));
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        Ok(command)
    }
}

/// Judges a process by its `stat` file. A killed restic stays a zombie until its parent waits for it,
/// and the first process of a container may never do that for an orphan.
fn may_run_restic(stat: io::Result<Vec<u8>>) -> bool {
    match stat {
        Ok(stat) => String::from_utf8_lossy(&stat)
            .rsplit_once(") ")
            .is_none_or(|(name, state)| name.contains("restic") && !state.starts_with('Z')),
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    }
}

/// Passes each line to `handle`, with its value as JSON or null.
async fn for_each_line(
    stream: Option<impl AsyncRead + Unpin>,
    mut handle: impl FnMut(&str, Json) -> Result<()>,
) -> Result<()> {
    let Some(stream) = stream else { return Ok(()) };
    let mut lines = BufReader::new(stream).split(b'\n');
    while let Some(line) = lines.next_segment().await.map_err(|error| error.to_string())? {
        handle(&String::from_utf8_lossy(&line), serde_json::from_slice(&line).unwrap_or_default())?;
    }
    Ok(())
}

fn describe_status(status: &Json) -> String {
    let done = number(status, "/bytes_done") + number(status, "/bytes_restored");
    format!("{} of {} MiB", done >> 20, number(status, "/total_bytes") >> 20)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_cannot_be_read_keeps_its_lock() {
        assert!(may_run_restic(Err(io::ErrorKind::PermissionDenied.into())));
        assert!(!may_run_restic(Err(io::ErrorKind::NotFound.into())));
    }
}
