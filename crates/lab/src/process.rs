//! Identifies processes by PID and start time, so that a reused PID is never mistaken for the
//! original process.

use std::fs;
use std::path::Path;
use std::time::Duration;

use k3sup_rs_core::fs::write_atomic;
use rustix::process::{Pid, Signal, kill_process_group};

use super::LabError;

/// A process that a pid file names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ProcessHandle {
    pub(super) pid: u32,
    start_ticks: u64,
}

impl ProcessHandle {
    /// Returns the running process with this PID.
    pub(super) fn from_pid(pid: u32) -> Option<Self> {
        Some(Self { pid, start_ticks: start_time(pid)? })
    }

    /// Returns the process that a pid file names, if it is still running.
    pub(super) fn from_file(path: &Path) -> Option<Self> {
        let text = fs::read_to_string(path).ok()?;
        let (pid, start_ticks) = text.trim().split_once(' ')?;
        let process = Self { pid: pid.parse().ok()?, start_ticks: start_ticks.parse().ok()? };
        process.is_alive().then_some(process)
    }

    /// Writes the pid file.
    pub(super) fn write(self, path: &Path) -> Result<(), LabError> {
        let text = format!("{} {}\n", self.pid, self.start_ticks);
        write_atomic(path, text.as_bytes()).map_err(LabError::io(path))
    }

    /// Returns whether the process is still running.
    pub(super) fn is_alive(self) -> bool {
        start_time(self.pid) == Some(self.start_ticks)
    }

    /// Sends a signal to the process group. Does nothing if the process has exited.
    pub(super) fn signal_group(self, signal: Signal) {
        if let (true, Some(pid)) = (self.is_alive(), raw_pid(self.pid)) {
            // The process may exit between the check and the signal, which is harmless.
            let _ = kill_process_group(pid, signal);
        }
    }

    /// Sends a signal to this process only.
    pub(super) fn signal(self, signal: Signal) {
        if let (true, Some(pid)) = (self.is_alive(), raw_pid(self.pid)) {
            // The process may exit between the check and the signal, which is harmless.
            let _ = rustix::process::kill_process(pid, signal);
        }
    }

    /// Waits for the process to exit. Returns `false` if it is still running after `limit`.
    pub(super) fn wait_for_exit(self, limit: Duration) -> bool {
        let deadline = std::time::Instant::now() + limit;
        while self.is_alive() {
            if std::time::Instant::now() >= deadline {
                return false;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        true
    }
}

/// Kills the remaining members of a process group whose leader has just exited.
pub(super) fn kill_group(leader: u32) {
    if let Some(pid) = raw_pid(leader) {
        // Usually the group is already empty.
        let _ = kill_process_group(pid, Signal::KILL);
    }
}

fn raw_pid(pid: u32) -> Option<Pid> {
    i32::try_from(pid).ok().and_then(Pid::from_raw)
}

/// Returns the start time in clock ticks since boot, which is field 22 of `/proc/PID/stat`
/// (proc(5)). The command name in field 2 may contain spaces and parentheses, so fields are counted
/// from the last `)`. A zombie counts as exited.
fn start_time(pid: u32) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let (_, rest) = stat.rsplit_once(')')?;
    let mut fields = rest.split_whitespace();
    if fields.next()? == "Z" {
        return None;
    }
    fields.nth(18)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pid_file_names_this_very_process() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pid");
        let me = ProcessHandle::from_pid(std::process::id()).unwrap();
        me.write(&path).unwrap();
        assert_eq!(ProcessHandle::from_file(&path), Some(me));
    }

    #[test]
    fn reused_pid_does_not_match() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pid");
        fs::write(&path, format!("{} 1\n", std::process::id())).unwrap();
        assert_eq!(ProcessHandle::from_file(&path), None);
    }

    #[test]
    fn an_ended_process_is_gone() {
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let process = ProcessHandle::from_pid(child.id()).unwrap();
        assert!(process.is_alive());
        process.signal(Signal::KILL);
        assert!(process.wait_for_exit(Duration::from_secs(30)));
        child.wait().unwrap();
    }
}
