//! The operation lock, which admits one operator at a time. It is a file on the servers, acquired
//! before the first change.

use std::collections::BTreeSet;

use futures::future::join_all;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::{Change, HostErrorKind, LockHolder, Read};
use rustix::process::{Pid, test_kill_process};
use sha2::{Digest, Sha256};

use super::host::HostRun;
use super::lock_renewal::HeldLocks;
use super::run_files::{HOLDER_BYTES_MAX, LOCK_PATH};
use crate::context::RunContext;
use crate::operator::owner;

/// The lifetime of a lock that is no longer renewed, in milliseconds. It exceeds the longest step,
/// which is a start that waits for a quorum.
const TTL_MS: u64 = 10 * 60 * 1000;

/// The lock, on one host, of a command that consists of several runs. In its methods, `root` is the
/// directory that acts as `/` on a lab host, and is empty on a real host.
pub struct OperationLock;

impl OperationLock {
    /// Returns the read that reports the lock's holder.
    pub fn read(root: &str) -> Read {
        Read::File { path: format!("{root}{LOCK_PATH}"), bytes_max: HOLDER_BYTES_MAX }
    }

    /// Returns the change that acquires the lock for the run `id`. `held` is the result of
    /// [`Self::read`]. A lock left by a dead process on the control node is taken over, and with
    /// `steal` so is any other.
    pub fn take(root: &str, id: &str, purpose: &str, held: Option<&[u8]>, steal: bool) -> Change {
        let holder = held.and_then(|bytes| serde_json::from_slice::<LockHolder>(bytes).ok());
        Change::Lock {
            path: format!("{root}{LOCK_PATH}"),
            holder: LockHolder {
                id: qualified_holder_id(id),
                owner: owner(),
                purpose: purpose.to_owned(),
                ..LockHolder::default()
            },
            ttl_ms: TTL_MS,
            steal: steal || holder.is_some_and(|holder| is_stale_local_lock(&holder)),
        }
    }

    /// Returns the change that releases the lock.
    pub fn release(root: &str, id: &str) -> Change {
        Change::Unlock { path: format!("{root}{LOCK_PATH}"), id: qualified_holder_id(id) }
    }

    /// Returns the user, machine and process that are recorded as the lock's owner.
    pub fn owner() -> String {
        owner()
    }
}

/// The locks that a run holds.
#[derive(Debug, Default)]
pub struct RunLock {
    /// The indices of the locked hosts.
    locked_hosts: BTreeSet<usize>,
    is_acquired: bool,
    /// The locks to renew while the run is busy.
    pub held: HeldLocks,
}

impl RunLock {
    /// Makes the next [`Self::acquire`] lock the hosts that have been observed since the last one.
    pub fn include_new_hosts(&mut self) {
        self.is_acquired = false;
    }

    /// Returns the name of each locked host, with the path of its lock.
    pub fn paths(&self, hosts: &[HostRun]) -> Vec<(String, String)> {
        let locked = self.locked_hosts.iter().filter_map(|index| hosts.get(*index));
        locked.map(|host| (host.name().to_owned(), host.run_files.lock.clone())).collect()
    }

    /// Acquires the lock, unless it is already held. An operation locks the servers, and the hosts
    /// on which it has seen a lock. A user's playbook, which may not involve any server, locks the
    /// hosts that it has observed. The first server, or else the first host, is locked first, so that
    /// exactly one of two competing operators wins. The others are then locked concurrently.
    pub async fn acquire(
        &mut self,
        context: &RunContext<'_>,
        hosts: &mut [HostRun],
    ) -> Result<(), Failure> {
        // A built-in playbook runs only commands that change nothing in check mode.
        if self.is_acquired || (context.options.check && context.conventions.has_known_effects) {
            return Ok(());
        }
        let usable = |host: &HostRun| host.run_files.has_paths() && !host.is_out;
        let is_cluster = hosts.iter().any(HostRun::is_server);
        let locks_all = !context.conventions.has_fixed_hosts
            || !hosts.iter().any(|host| host.is_server() && usable(host));
        let mut to_lock: Vec<_> = hosts.iter_mut().enumerate().collect();
        to_lock.retain(|(host_index, host)| {
            (locks_all || host.is_server() || host.run_files.holder.is_some())
                && usable(host)
                && !(is_cluster && host.implicit)
                && !self.locked_hosts.contains(host_index)
        });
        to_lock.sort_by_key(|(_, host)| !host.is_server());
        let mut to_lock = to_lock.into_iter();
        let mut failure = None;
        if let Some((host_index, first)) = to_lock.next() {
            match lock(context, first).await {
                Ok(()) => self.locked_hosts.extend([host_index]),
                Err(error) => failure = Some(error),
            }
        }
        if failure.is_none() {
            let others =
                to_lock.map(async |(host_index, host)| (host_index, lock(context, host).await));
            for (host_index, result) in join_all(others).await {
                match result {
                    Ok(()) => self.locked_hosts.extend([host_index]),
                    Err(error) => failure = failure.or(Some(error)),
                }
            }
        }
        if let Some(failure) = failure {
            self.release(context, hosts).await;
            return Err(failure);
        }
        self.is_acquired = true;
        // A playbook that changes its own login could not renew the lock in another session.
        if context.conventions.has_fixed_hosts && !context.hooks.lock_terms().is_renewed_elsewhere {
            self.held.set(hosts);
        }
        Ok(())
    }

    /// Fails if another run has taken the lock, or if no locked host can be asked. Otherwise only a
    /// change on a locked host would notice that.
    pub async fn confirm(
        &self,
        context: &RunContext<'_>,
        hosts: &mut [HostRun],
    ) -> Result<(), Failure> {
        let locked = hosts.iter_mut().enumerate();
        let locked = locked.filter(|(index, it)| self.locked_hosts.contains(index) && !it.is_out);
        let replies = join_all(locked.map(async |(_, host)| {
            // A session checks its lock before every change, also before one without an effect.
            let (user, nothing) = (host.writing_user(), Change::Require(Box::default()));
            let reply = host.apply_idempotent(context, user.as_deref(), vec![nothing]).await;
            (host.name().to_owned(), reply)
        }))
        .await;
        let is_unknown = replies.iter().all(|(_, reply)| reply.is_err());
        let problem = |(host, reply): (String, Result<Vec<HostResult<_>>, _>)| match reply {
            Ok(results) => {
                let mut errors = results.into_iter().filter_map(Result::err);
                let error = errors.find(|it| it.kind == HostErrorKind::Locked)?;
                let message = format!("this run has lost its lock on {host}: {}", error.message);
                let start = Remedy::run("start").when("that run has stopped the cluster");
                let wait = Remedy::manual("wait until the run that has taken the lock has ended");
                Some((ExitCode::Locked, message, wait.then_again().or(start.then_again())))
            }
            Err(error) => is_unknown.then(|| {
                let message = format!("cannot confirm the lock on {host}: {error}");
                let remedy = Remedy::manual(format!("make {host} reachable")).then_again();
                (ExitCode::Unreachable, message, remedy)
            }),
        };
        let Some((code, message, remedy)) = replies.into_iter().find_map(problem) else {
            return Ok(());
        };
        Err(Failure::new(code, context.masker.mask(&message))
            .hint(remedy)
            .hint("no further node was restarted"))
    }

    /// Releases the lock, unless it is borrowed. On a host that was lost, it expires by itself.
    pub async fn release(&mut self, context: &RunContext<'_>, hosts: &mut [HostRun]) {
        self.is_acquired = false;
        self.held.set(&[]);
        let locked_hosts = std::mem::take(&mut self.locked_hosts);
        let holds = |host_index: usize, host: &HostRun| {
            locked_hosts.contains(&host_index) && host.is_connected() && !is_borrowed(context, host)
        };
        let hosts =
            hosts.iter_mut().enumerate().filter(|(host_index, host)| holds(*host_index, host));
        join_all(hosts.map(async |(_, host)| {
            let path = host.run_files.lock.clone();
            let unlock = Change::Unlock { path, id: holder_id(context) };
            let user = host.writing_user();
            if let Err(error) = host.apply_idempotent(context, user.as_deref(), vec![unlock]).await
            {
                context.warn(format!("{}: cannot release the lock: {error}", host.name()));
            }
        }))
        .await;
    }
}

/// Returns whether the run's command holds the lock on `host` beyond the end of the run.
fn is_borrowed(context: &RunContext<'_>, host: &HostRun) -> bool {
    context.hooks.keeps_lock(host.name())
}

/// Returns whether the run `id` holds the lock on `host`, and is not known to have died.
pub fn is_held_by_live_run(host: &HostRun, id: &str) -> bool {
    host.run_files.holder.as_ref().zip(host.facts()).is_some_and(|(holder, facts)| {
        holder.id.split('@').next() == Some(id)
            && facts.clock_unix_ms < holder.expires_unix_ms
            && !is_stale_local_lock(holder)
    })
}

/// Acquires the lock on one host.
async fn lock(context: &RunContext<'_>, host: &mut HostRun) -> Result<(), Failure> {
    let change = Change::Lock {
        path: host.run_files.lock.clone(),
        holder: LockHolder {
            id: holder_id(context),
            owner: owner(),
            purpose: context.hooks.lock_terms().purpose.clone(),
            ..LockHolder::default()
        },
        ttl_ms: TTL_MS,
        steal: !is_borrowed(context, host)
            && (context.options.break_lock
                || host.run_files.holder.as_ref().is_some_and(is_stale_local_lock)),
    };
    if let Change::Lock { steal: true, .. } = &change
        && let Some(holder) = &host.run_files.holder
    {
        context.warn(format!(
            "{}: the lock of {} ({}) is taken over",
            host.name(),
            holder.owner,
            holder.purpose
        ));
    }
    let user = host.writing_user();
    let response = host.apply_idempotent(context, user.as_deref(), vec![change]).await;
    let name = host.name();
    let message = match response.map(|mut responses| responses.pop()) {
        Ok(Some(Ok(_))) => return Ok(()),
        Ok(Some(Err(error))) if error.kind == HostErrorKind::Locked => {
            let message = context.masker.mask(&error.message);
            return Err(Failure::new(ExitCode::Locked, format!("{name}: {message}")).hint(
                "wait for that run to finish; if it is no longer running, use --break-lock",
            ));
        }
        Ok(Some(Err(error))) => error.message,
        Ok(None) => "the host returned no result".to_owned(),
        Err(error) => error.to_string(),
    };
    let message = format!("{name}: cannot take the lock: {}", context.masker.mask(&message));
    Err(Failure::new(ExitCode::HostFailed, message))
}

/// Returns whether the lock belongs to a dead process on the control node, in which case there is
/// no need to wait for it to expire.
fn is_stale_local_lock(holder: &LockHolder) -> bool {
    let (Some((_, namespace_id)), Some((_, pid))) =
        (holder.id.rsplit_once('@'), holder.owner.rsplit_once(" pid "))
    else {
        return false;
    };
    let pid = pid.parse().ok().and_then(Pid::from_raw);
    pid_namespace_id().is_some_and(|current| current == namespace_id) && pid.is_some_and(has_exited)
}

/// A zombie still accepts signals, but has no arguments. `/proc` may hide the processes of other users.
fn has_exited(pid: Pid) -> bool {
    test_kill_process(pid) == Err(rustix::io::Errno::SRCH)
        || std::fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|it| it.is_empty())
}

/// Returns an identifier for the scope in which PIDs are comparable: this kernel boot and PID
/// namespace. Returns `None` if the system does not expose them.
fn pid_namespace_id() -> Option<String> {
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let namespace = std::fs::read_link("/proc/self/ns/pid").ok()?;
    let name = format!("{}{}", boot.trim(), namespace.display());
    Some(hex::encode(Sha256::digest(name)).split_at(16).0.to_owned())
}

/// Returns the lock holder ID, which all runs of a command share.
pub fn holder_id(context: &RunContext<'_>) -> String {
    qualified_holder_id(&context.hooks.lock_terms().id)
}

fn qualified_holder_id(id: &str) -> String {
    match pid_namespace_id() {
        Some(namespace_id) => format!("{id}@{namespace_id}"),
        None => id.to_owned(),
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use rustix::process::{WaitId, WaitIdOptions, waitid};

    use super::*;

    #[test]
    fn a_local_lock_is_stale_as_soon_as_its_process_has_exited() {
        let holder = |pid: u32| LockHolder {
            id: qualified_holder_id("run"),
            owner: format!("ada@laptop pid {pid}"),
            ..LockHolder::default()
        };
        assert!(!is_stale_local_lock(&holder(std::process::id())));
        let mut child = std::process::Command::new("true").spawn().unwrap();
        let keep_zombie = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        waitid(WaitId::Pid(Pid::from_child(&child)), keep_zombie).unwrap();
        assert!(is_stale_local_lock(&holder(child.id())));
        child.wait().unwrap();
        assert!(is_stale_local_lock(&holder(child.id())));
    }
}
