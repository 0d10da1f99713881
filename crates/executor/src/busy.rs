//! Detects whether an executor is currently changing this host.
//!
//! Each executor holds a shared lock on its own binary while it makes changes. The lock is released
//! when the process exits, regardless of what happened to its caller, so a caller that lost its
//! connection can wait for the orphaned executor to finish.

use std::fs::File;
use std::time::{Duration, Instant};

use rustix::fs::FlockOperation;

/// The interval between checks for whether other executors have finished.
const INTERVAL: Duration = Duration::from_millis(50);

/// Marks the host as being changed until the returned file is dropped. Returns `None` if the lock
/// cannot be taken.
pub(crate) fn mark_busy() -> Option<File> {
    let file = open_own_binary()?;
    rustix::fs::flock(&file, FlockOperation::LockShared).ok()?;
    Some(file)
}

/// Waits until no executor is making changes. Returns `false` if `limit` expires first.
pub(crate) fn wait_until_idle(limit: Duration) -> bool {
    let Some(file) = open_own_binary() else { return true };
    let started_at = Instant::now();
    loop {
        // The lock is released on return, when the file is closed.
        match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Err(rustix::io::Errno::WOULDBLOCK | rustix::io::Errno::INTR) => {}
            Ok(()) | Err(_) => return true,
        }
        if started_at.elapsed() >= limit {
            return false;
        }
        std::thread::sleep(INTERVAL);
    }
}

/// Opens the running binary, which is the same file for all executors pushed to the same path.
fn open_own_binary() -> Option<File> {
    File::open("/proc/self/exe").ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_blocks_until_all_locks_are_released() {
        let busy = mark_busy().unwrap();
        let second = mark_busy();
        assert!(second.is_some(), "two executors can hold the lock at once");
        assert!(!wait_until_idle(Duration::ZERO));
        drop(second);
        let waiting = std::thread::spawn(|| wait_until_idle(Duration::from_secs(600)));
        drop(busy);
        assert!(waiting.join().unwrap());
    }
}
