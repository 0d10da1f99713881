//! Cluster invariants: no acknowledged write is lost, all members hold the same data, and there is
//! no split brain.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use parking_lot::Mutex;

use super::store::{MAX_TRANSIENT_ERRORS, Pairs, Store, is_transient};
use super::{Lab, wait_for};

/// A background client that writes each of a sequence of keys once, and records the results. It
/// stops when dropped.
pub struct Writer {
    stop: Arc<AtomicBool>,
    written: Arc<Mutex<WriteLog>>,
    thread: Option<JoinHandle<()>>,
}

/// The results of a [`Writer`]'s writes.
#[derive(Clone, Debug, Default)]
pub struct WriteLog {
    /// The prefix of all keys.
    pub prefix: String,
    /// The revision of each acknowledged key. Each key's value is the key itself.
    pub acknowledged: BTreeMap<String, i64>,
    /// The error of each failed write. Such a key may or may not exist.
    pub errors: BTreeMap<String, String>,
}

impl Writer {
    /// Starts writing the keys `<prefix>/<number>` through the servers with these numbers.
    pub fn start(lab: &Lab, servers: &[usize], prefix: &str) -> Self {
        Self::over(Store::of(lab, servers), prefix)
    }

    /// Starts writing through the given client.
    pub fn over(store: Store, prefix: &str) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let first = WriteLog { prefix: prefix.to_owned(), ..WriteLog::default() };
        let written = Arc::new(Mutex::new(first));
        let thread = std::thread::spawn({
            let (stop, written, prefix) = (stop.clone(), written.clone(), prefix.to_owned());
            move || {
                for number in 0_u64.. {
                    if stop.load(Ordering::Relaxed) {
                        return;
                    }
                    let key = format!("{prefix}/{number:08}");
                    let started_at = std::time::Instant::now();
                    let result = store.put(&key, &key);
                    let mut written = written.lock();
                    match result {
                        Ok(revision) => _ = written.acknowledged.insert(key, revision),
                        Err(error) => _ = written.errors.insert(key, format!("{error:?}")),
                    }
                    drop(written);
                    super::rest(started_at, 10);
                }
            }
        });
        Self { stop, written, thread: Some(thread) }
    }

    /// Returns the results so far.
    pub fn written(&self) -> WriteLog {
        self.written.lock().clone()
    }

    /// Waits until `more` writes were acknowledged after this call.
    #[track_caller]
    pub fn wait_for_more(&self, more: usize) {
        let count = || self.written.lock().acknowledged.len();
        let before = count();
        wait_for("more acknowledged writes", || (count() >= before + more).then_some(()));
    }

    /// Stops after the current write, and returns the results.
    pub fn stop(mut self) -> WriteLog {
        self.end();
        self.written()
    }

    fn end(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            thread.join().expect("the writer ends");
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        if std::thread::panicking() {
            // The cluster may be down, so report the test's failure without waiting for the write.
            self.stop.store(true, Ordering::Relaxed);
        } else {
            self.end();
        }
    }
}

impl WriteLog {
    /// Returns the failed writes. A few [transient](is_transient) errors are tolerated and left out.
    pub fn failed(&self) -> BTreeMap<&str, &str> {
        let passing = self.errors.values().filter(|message| is_transient(message)).count();
        let counts = |message: &str| passing > MAX_TRANSIENT_ERRORS || !is_transient(message);
        let failed = self.errors.iter().filter(|(_, message)| counts(message));
        failed.map(|(key, message)| (key.as_str(), message.as_str())).collect()
    }

    /// Asserts that `pairs` has every acknowledged write, and no key that was never written.
    #[track_caller]
    pub fn assert_all_in(&self, pairs: &Pairs) {
        assert!(!self.acknowledged.is_empty(), "nothing was ever acknowledged");
        for (key, revision) in &self.acknowledged {
            let found = pairs.get(key);
            assert_eq!(found, Some(&(key.clone(), *revision)), "acknowledged and lost: {key}");
        }
        self.assert_nothing_else_in(pairs);
    }

    /// Asserts that `pairs` is the state at `revision`: exactly the writes acknowledged up to it,
    /// and possibly failed writes that are no newer.
    #[track_caller]
    pub fn assert_state_of(&self, revision: i64, pairs: &Pairs) {
        for (key, made) in &self.acknowledged {
            let expected = (*made <= revision).then(|| (key.clone(), *made));
            assert_eq!(pairs.get(key), expected.as_ref(), "{key} of {made}, state of {revision}");
        }
        self.assert_nothing_else_in(pairs);
        let later = self.errors.keys().filter_map(|key| pairs.get(key));
        assert!(later.into_iter().all(|(_, made)| *made <= revision), "later than {revision}");
    }

    #[track_caller]
    fn assert_nothing_else_in(&self, pairs: &Pairs) {
        let own = format!("{}/", self.prefix);
        let mut others = pairs.keys().filter(|key| {
            key.starts_with(&own)
                && !self.acknowledged.contains_key(*key)
                && !self.errors.contains_key(*key)
        });
        assert_eq!(others.next(), None, "found a key that was never written");
    }
}

/// The means to inspect one member.
pub struct MemberProbe {
    /// The name in failure messages.
    pub name: String,
    /// A client that connects only to this member.
    pub store: Store,
    /// The data directory.
    pub data: PathBuf,
}

/// Asserts that these are exactly the members of one cluster, that all vote, and that all hold the
/// same data. Returns the cluster ID.
#[track_caller]
pub fn assert_one(seen: &[MemberProbe]) -> u64 {
    let view = |one: &MemberProbe| {
        wait_for(&format!("{} and all its members to vote", one.name), || {
            let (cluster, members) = one.store.members().ok()?;
            let voters = members.iter().all(|member| !member.is_learner);
            let ids: BTreeSet<u64> = members.iter().map(|member| member.id).collect();
            (voters && ids.len() == seen.len()).then_some((cluster, ids))
        })
    };
    let views: Vec<_> = seen.iter().map(view).collect();
    let (cluster, _) = &views[0];
    assert!(views.iter().all(|view| *view == views[0]), "not one cluster: {views:x?}");
    let on_disk: BTreeSet<_> = seen.iter().map(|one| cluster_of(&one.data)).collect();
    assert_eq!(on_disk, BTreeSet::from([Some(*cluster)]), "the cluster IDs on disk differ");
    assert_same(seen);
    *cluster
}

/// Asserts that these members hold the same data at the current revision, and returns that
/// revision.
#[track_caller]
fn assert_same(seen: &[MemberProbe]) -> i64 {
    let revision = wait_for("a revision", || seen[0].store.revision().ok());
    let hash = |one: &MemberProbe| wait_for("a member's hash", || one.store.hash(revision).ok());
    let hashes: BTreeMap<&str, u32> =
        seen.iter().map(|one| (one.name.as_str(), hash(one))).collect();
    let different: BTreeSet<u32> = hashes.values().copied().collect();
    assert_eq!(different.len(), 1, "hashes at revision {revision} by server: {hashes:x?}");
    revision
}

/// Returns the cluster ID stored in a data directory.
fn cluster_of(data: &Path) -> Option<u64> {
    let file = data.join("server/db/etcd/identity.json");
    let identity: serde_json::Value = serde_json::from_slice(&std::fs::read(file).ok()?).ok()?;
    u64::from_str_radix(identity["cluster_id"].as_str()?, 16).ok()
}

fn seen_in(lab: &Lab, servers: &[usize]) -> Vec<MemberProbe> {
    let one = |number: &usize| {
        let name = format!("server{number}");
        let data = lab.host_dir(&name).join("var/lib/k3sup");
        MemberProbe { name, store: Store::of(lab, &[*number]), data }
    };
    servers.iter().map(one).collect()
}

/// Calls [`assert_one`] for the lab's servers with these numbers.
#[track_caller]
pub fn assert_one_cluster(lab: &Lab, servers: &[usize]) -> u64 {
    assert_one(&seen_in(lab, servers))
}

/// Returns the cluster ID stored on a lab host.
pub fn cluster_on_disk(lab: &Lab, host: &str) -> Option<u64> {
    cluster_of(&lab.host_dir(host).join("var/lib/k3sup"))
}

/// Asserts that these servers hold the same data at the current revision, and returns that
/// revision.
#[track_caller]
pub fn assert_same_everywhere(lab: &Lab, servers: &[usize]) -> i64 {
    assert_same(&seen_in(lab, servers))
}
