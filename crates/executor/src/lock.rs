//! The operation lock: a file on the host that records who is working on the cluster and until
//! when.
//!
//! The lock is acquired with `O_EXCL`. Before every change, the session checks that it still owns
//! the file, so a run that lost the lock makes no further changes. All times use this host's clock.

use std::path::{Path, PathBuf};
use std::{fs, io};

use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::{HostError, HostErrorKind, LockHolder};

use crate::files;

/// The lock is renewed after this fraction of its TTL has elapsed, rather than on every change.
const RENEW_AFTER_DIVISOR: u64 = 4;

/// The lock state of one session. Initially no lock is held.
#[derive(Debug, Default)]
pub(crate) struct LockGuard {
    held: Option<HeldLock>,
}

#[derive(Debug)]
struct HeldLock {
    path: PathBuf,
    holder: LockHolder,
    ttl_ms: u64,
}

impl LockGuard {
    /// Acquires the lock, or renews it if `holder.id` already holds it. With `steal`, another run's
    /// lock is taken over even if it has not expired.
    pub(crate) fn acquire(
        &mut self,
        path: &str,
        mut holder: LockHolder,
        ttl_ms: u64,
        steal: bool,
    ) -> HostResult<()> {
        let path = files::absolute(path)?.to_owned();
        if let Some(directory) = path.parent() {
            files::make_private_directory(directory)?;
        }
        let now = files::unix_ms();
        holder.since_unix_ms = now;
        holder.expires_unix_ms = now.saturating_add(ttl_ms);
        // Retry if the conflicting lock was cleared or released in the meantime.
        for _ in 0..3 {
            match files::create_new(&path, &encode(&holder)) {
                Ok(()) => {
                    self.held = Some(HeldLock { path, holder, ttl_ms });
                    return Ok(());
                }
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(HostError::io("create the lock", path.display(), &error)),
            }
            match read_holder(&path)? {
                Some(other) if other.id == holder.id => {
                    holder.since_unix_ms = other.since_unix_ms;
                    files::replace_private(&path, &encode(&holder))?;
                    self.held = Some(HeldLock { path, holder, ttl_ms });
                    return Ok(());
                }
                Some(other) if !steal && now < other.expires_unix_ms => {
                    return Err(locked_error(&path, &other));
                }
                Some(other) => remove_if_held_by(&path, &other)?,
                None => {}
            }
        }
        Err(HostError::new(
            HostErrorKind::Locked,
            format!("other runs are competing for the lock {}", path.display()),
        ))
    }

    /// Verifies, before a change, that this session still holds any lock that it acquired, and
    /// renews that lock.
    pub(crate) fn check(&mut self) -> HostResult<()> {
        let Some(held) = &mut self.held else { return Ok(()) };
        match read_holder(&held.path)? {
            Some(holder) if holder.id == held.holder.id => {}
            Some(other) => return Err(locked_error(&held.path, &other)),
            None => {
                let path = held.path.display();
                let message = format!("the lock {path} was removed; no further changes are made");
                return Err(HostError::new(HostErrorKind::Locked, message));
            }
        }
        let now = files::unix_ms();
        let remaining_ms = held.holder.expires_unix_ms.saturating_sub(now);
        if remaining_ms < held.ttl_ms - held.ttl_ms / RENEW_AFTER_DIVISOR {
            held.holder.expires_unix_ms = now.saturating_add(held.ttl_ms);
            files::replace_private(&held.path, &encode(&held.holder))?;
        }
        Ok(())
    }

    /// Releases the lock if `id` holds it.
    pub(crate) fn release(&mut self, path: &str, id: &str) -> HostResult<()> {
        let path = files::absolute(path)?;
        if self.held.as_ref().is_some_and(|held| held.path == path && held.holder.id == id) {
            self.held = None;
        }
        match read_holder(path)? {
            Some(holder) if holder.id == id => remove_if_held_by(path, &holder),
            _ => Ok(()),
        }
    }
}

fn encode(holder: &LockHolder) -> Vec<u8> {
    serde_json::to_vec_pretty(holder).unwrap_or_default()
}

/// Returns the lock's holder, or `None` if the lock is free. An unparsable file counts as held by
/// an unknown owner until the user inspects it or breaks the lock.
fn read_holder(path: &Path) -> HostResult<Option<LockHolder>> {
    match fs::read(path) {
        Ok(text) => Ok(Some(serde_json::from_slice(&text).unwrap_or_else(|_| LockHolder {
            owner: "an unknown owner (the lock file is damaged)".to_owned(),
            expires_unix_ms: u64::MAX,
            ..LockHolder::default()
        }))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(HostError::io("read the lock", path.display(), &error)),
    }
}

/// Removes the lock file only if it belongs to `expected`. The file is renamed and then reread, so
/// that when two runs clear a stale lock, neither removes the other's new lock.
fn remove_if_held_by(path: &Path, expected: &LockHolder) -> HostResult<()> {
    let temporary = files::temporary_beside(path)?;
    match fs::rename(path, &temporary) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(HostError::io("clear the lock", path.display(), &error)),
    }
    let moved_holder = read_holder(&temporary)?;
    if moved_holder.as_ref().is_some_and(|holder| holder.id != expected.id) {
        // This is another run's new lock: restore it, unless a third run has acquired the lock in
        // the meantime.
        let _ = fs::hard_link(&temporary, path);
    }
    fs::remove_file(&temporary)
        .map_err(|error| HostError::io("remove", temporary.display(), &error))
}

fn locked_error(path: &Path, holder: &LockHolder) -> HostError {
    let format_time = |unix_ms: u64| {
        let since = std::time::UNIX_EPOCH.checked_add(std::time::Duration::from_millis(unix_ms));
        since.map_or_else(
            || "?".to_owned(),
            |time| humantime::format_rfc3339_seconds(time).to_string(),
        )
    };
    let (path, owner) = (path.display(), &holder.owner);
    let message = if holder.since_unix_ms == 0 {
        format!("the lock {path} is held by {owner}")
    } else {
        let (since, until) =
            (format_time(holder.since_unix_ms), format_time(holder.expires_unix_ms));
        let seconds = files::unix_ms().saturating_sub(holder.since_unix_ms) / 1000;
        let age = humantime::format_duration(std::time::Duration::from_secs(seconds));
        let purpose = &holder.purpose;
        format!(
            "the lock {path} is held by {owner} for `{purpose}` since {since} ({age} ago), until \
             {until} unless renewed"
        )
    };
    HostError::new(HostErrorKind::Locked, message).hint(
        "wait for the run that holds the lock to finish; if you know that it is dead, use \
             --break-lock",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holder(id: &str) -> LockHolder {
        LockHolder {
            id: id.to_owned(),
            owner: format!("{id}@laptop pid 1"),
            purpose: "up".to_owned(),
            ..LockHolder::default()
        }
    }

    #[test]
    fn second_run_is_rejected_with_the_holder() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("run/lock");
        let path = path.to_str().unwrap();
        let (mut ada, mut bob) = (LockGuard::default(), LockGuard::default());
        ada.acquire(path, holder("ada"), 60_000, false).unwrap();
        let error = bob.acquire(path, holder("bob"), 60_000, false).unwrap_err();
        assert_eq!(error.kind, HostErrorKind::Locked);
        assert!(error.message.contains("ada@laptop pid 1 for `up` since 2"), "{error}");
        ada.check().unwrap();
        ada.acquire(path, holder("ada"), 60_000, false).unwrap();
        bob.release(path, "bob").unwrap();
        ada.release(path, "ada").unwrap();
        bob.acquire(path, holder("bob"), 60_000, false).unwrap();
    }

    #[test]
    fn check_fails_after_losing_the_lock() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        let text = path.to_str().unwrap();
        let (mut ada, mut bob) = (LockGuard::default(), LockGuard::default());
        ada.acquire(text, holder("ada"), 60_000, false).unwrap();
        bob.acquire(text, holder("bob"), 60_000, true).unwrap();
        assert_eq!(ada.check().unwrap_err().kind, HostErrorKind::Locked);
        std::fs::remove_file(&path).unwrap();
        assert_eq!(bob.check().unwrap_err().kind, HostErrorKind::Locked);
    }

    #[test]
    fn an_old_lock_is_taken_over_and_a_damaged_one_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        let text = path.to_str().unwrap();
        let (mut ada, mut bob) = (LockGuard::default(), LockGuard::default());
        ada.acquire(text, holder("ada"), 0, false).unwrap();
        bob.acquire(text, holder("bob"), 60_000, false).unwrap();
        std::fs::write(&path, "{").unwrap();
        assert!(ada.acquire(text, holder("ada"), 60_000, false).is_err());
        ada.acquire(text, holder("ada"), 60_000, true).unwrap();
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1, "no temporary file is left");
    }

    #[test]
    fn only_one_concurrent_run_acquires_the_lock() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock").to_str().unwrap().to_owned();
        let winners: usize = std::thread::scope(|scope| {
            let tries: Vec<_> = (0..16)
                .map(|n| {
                    let path = path.clone();
                    scope.spawn(move || {
                        let mine = holder(&n.to_string());
                        LockGuard::default().acquire(&path, mine, 60_000, false).is_ok()
                    })
                })
                .collect();
            tries.into_iter().map(|t| usize::from(t.join().unwrap())).sum()
        });
        assert_eq!(winners, 1);
    }
}
