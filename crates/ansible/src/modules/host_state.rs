//! The observed state of a host, which modules query.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use k3sup_rs_protocol::{
    Facts, HostError, Output, PackageFacts, PathFacts, PathKind, Read, ReadResult, ServiceFacts,
    UserFacts,
};

use super::types::{ModuleInput, PlanError};

/// The observed state of a host: the results of reads.
#[derive(Clone, Debug, Default)]
pub struct HostState {
    results: HashMap<Read, Result<ReadResult, HostError>>,
    used: UsedReads,
    /// The errors of the failed reads that [`Self::peek`] has passed over. Clones share them.
    passed_over: Arc<Mutex<BTreeSet<String>>>,
}

/// The reads that have been looked up, while they are being tracked.
#[derive(Debug, Default)]
struct UsedReads(Mutex<Option<HashSet<Read>>>);

impl UsedReads {
    fn lock(&self) -> MutexGuard<'_, Option<HashSet<Read>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Clone for UsedReads {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl HostState {
    /// Calls `plan`, and also returns the reads whose results it has looked up.
    pub fn track_reads<T>(&mut self, plan: impl FnOnce(&Self) -> T) -> (T, HashSet<Read>) {
        *self.used.lock() = Some(HashSet::new());
        let planned = plan(self);
        (planned, self.used.lock().take().unwrap_or_default())
    }

    /// Like [`Self::get`], for a result that is only shown, and on which no change depends.
    pub(super) fn get_untracked(&self, read: &Read) -> Result<&ReadResult, PlanError> {
        let used = self.used.lock().take();
        let result = self.get(read);
        *self.used.lock() = used;
        result
    }

    /// Records the result of a read.
    pub fn insert(&mut self, read: Read, result: Result<ReadResult, HostError>) {
        self.results.insert(read, result);
    }

    /// Returns whether `read` has a result.
    pub fn has(&self, read: &Read) -> bool {
        self.results.contains_key(read)
    }

    /// Returns the result of `read` if it succeeded. A failure is kept for [`Self::take_passed_over`].
    pub fn peek(&self, read: &Read) -> Option<&ReadResult> {
        let note = |error: &&HostError| {
            let mut errors = self.passed_over.lock().unwrap_or_else(PoisonError::into_inner);
            // A node that restarts fails to answer, and is asked again.
            errors.extend((!read.is_of_node()).then(|| error.message.clone()));
        };
        self.answer(read)?.as_ref().inspect_err(note).ok()
    }

    /// Returns the errors of the reads that a caller of [`Self::peek`] has done without.
    pub fn take_passed_over(&self) -> BTreeSet<String> {
        std::mem::take(&mut self.passed_over.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns the result of `read`, successful or not, if there is one.
    pub fn answer(&self, read: &Read) -> Option<&Result<ReadResult, HostError>> {
        if let Some(used) = &mut *self.used.lock() {
            used.insert(read.clone());
        }
        self.results.get(read)
    }

    /// Returns all reads that have a result, in a deterministic order.
    pub fn reads(&self) -> Vec<Read> {
        let mut reads: Vec<Read> = self.results.keys().cloned().collect();
        reads.sort_by_cached_key(|read| format!("{read:?}"));
        reads
    }

    /// Drops the results of the reads for which `is_stale` returns true, and the results that may
    /// describe the same files under another name: hard links, and symbolic links.
    pub fn forget(&mut self, mut is_stale: impl FnMut(&Read) -> bool) {
        let stale: Vec<_> = self.results.extract_if(|read, _| is_stale(read)).collect();
        if !stale.iter().any(|(read, _)| matches!(read, Read::Path { .. })) {
            return;
        }
        let inode = |facts: &PathFacts| (facts.inode.device, facts.inode.number);
        let stale_facts = stale.iter().filter_map(|(_, result)| path_facts(result));
        let inodes: HashSet<_> =
            stale_facts.filter(|facts| facts.inode.number != 0).map(inode).collect();
        let is_alias =
            |facts: &PathFacts| facts.kind == PathKind::Link || inodes.contains(&inode(facts));
        let aliases: Vec<_> =
            self.results.extract_if(|_, result| path_facts(result).is_some_and(is_alias)).collect();
        let paths: HashSet<&String> = (stale.iter().chain(&aliases))
            .filter_map(|(read, _)| match read {
                Read::Path { path, .. } => Some(path),
                _ => None,
            })
            .collect();
        self.results.retain(|read, _| match read {
            Read::File { path, .. } | Read::Digest { path, .. } | Read::Details { path, .. } => {
                !paths.contains(path)
            }
            _ => true,
        });
    }

    /// Returns the result of `read`. A failed read fails the task.
    pub(super) fn get(&self, read: &Read) -> Result<&ReadResult, PlanError> {
        match self.answer(read) {
            Some(Ok(observed)) => Ok(observed),
            Some(Err(error)) => Err(PlanError::Failed(match &error.hint {
                Some(hint) => format!("{} ({hint})", error.message),
                None => error.message.clone(),
            })),
            None => Err(PlanError::Missing(vec![read.clone()])),
        }
    }

    /// Requests, in one batch, all of `reads` that have no result yet.
    pub(super) fn require_reads(&self, reads: impl Iterator<Item = Read>) -> Result<(), PlanError> {
        let missing: Vec<Read> = reads.filter(|read| !self.has(read)).collect();
        if missing.is_empty() { Ok(()) } else { Err(PlanError::Missing(missing)) }
    }

    pub(super) fn path(&self, path: &str, hash: bool) -> Result<Option<&PathFacts>, PlanError> {
        match self.get(&path_read(path, hash))? {
            ReadResult::Path(facts) => Ok(facts.as_ref()),
            other => Err(unexpected_response(other)),
        }
    }

    /// Returns the metadata of `path` if it has been read already, with or without a hash.
    pub(super) fn peek_path(&self, path: &str) -> Option<&PathFacts> {
        [true, false].into_iter().find_map(|hash| path_facts(self.answer(&path_read(path, hash))?))
    }

    /// Returns a file's hash in hex, or an empty string if it does not exist.
    pub(super) fn digest(&self, path: &str, algorithm: &str) -> Result<&str, PlanError> {
        match self.get(&digest_read(path, algorithm))? {
            ReadResult::Text(digest) => Ok(digest),
            other => Err(unexpected_response(other)),
        }
    }

    /// Follows the links at `path` and returns the resolved path and its metadata. With `hash`, the
    /// metadata of a regular file includes its SHA-256 hash.
    pub(super) fn resolve_links(
        &self,
        path: &str,
        hash: bool,
    ) -> Result<(String, Option<&PathFacts>), PlanError> {
        let path_facts = self.path(path, hash)?;
        match path_facts.and_then(|facts| facts.real.as_deref()) {
            Some(real) if real != path => Ok((real.to_owned(), self.path(real, hash)?)),
            _ => Ok((path.to_owned(), path_facts)),
        }
    }

    /// Returns the output of a read-only command. Fails if the command could not be run.
    pub(super) fn output(&self, read: &Read) -> Result<&Output, PlanError> {
        match self.get(read)? {
            ReadResult::Output(output) => Ok(output),
            other => Err(unexpected_response(other)),
        }
    }

    pub(super) fn service(&self, name: &str) -> Result<&ServiceFacts, PlanError> {
        match self.get(&Read::Service { name: name.to_owned() })? {
            ReadResult::Service(facts) => Ok(facts),
            other => Err(unexpected_response(other)),
        }
    }

    pub(super) fn user(&self, name: &str) -> Result<Option<&UserFacts>, PlanError> {
        match self.get(&Read::User { name: name.to_owned() })? {
            ReadResult::User(facts) => Ok(facts.as_ref()),
            other => Err(unexpected_response(other)),
        }
    }

    pub(super) fn packages(&self, names: &[String]) -> Result<&PackageFacts, PlanError> {
        match self.get(&Read::Packages { names: names.to_vec() })? {
            ReadResult::Packages(facts) => Ok(facts),
            other => Err(unexpected_response(other)),
        }
    }

    /// Returns the name of the user that the task runs as.
    pub(super) fn task_user<'a>(&'a self, input: &'a ModuleInput) -> Result<&'a str, PlanError> {
        match &input.user {
            Some(user) => Ok(user),
            None => Ok(&self.facts()?.user),
        }
    }

    /// Returns the umask that the login and the privilege escalation give to the task's user.
    pub(super) fn login_umask(&self) -> Result<u32, PlanError> {
        let observed = self.get(&Read::LoginUmask)?;
        match observed {
            ReadResult::Umask(umask) => Ok(*umask),
            _ => Err(unexpected_response(observed)),
        }
    }

    pub(super) fn facts(&self) -> Result<&Facts, PlanError> {
        match self.get(&Read::Facts)? {
            ReadResult::Facts(facts) => Ok(facts),
            other => Err(unexpected_response(other)),
        }
    }
}

fn path_facts(result: &Result<ReadResult, HostError>) -> Option<&PathFacts> {
    match result {
        Ok(ReadResult::Path(facts)) => facts.as_ref(),
        _ => None,
    }
}

/// Returns the read for a path itself, without following a link. With `hash`, the host also
/// computes the SHA-256 hash of a regular file.
pub(super) fn path_read(path: &str, hash: bool) -> Read {
    Read::Path { path: path.to_owned(), follow: false, hash }
}

pub(super) fn digest_read(path: &str, algorithm: &str) -> Read {
    Read::Digest { path: path.to_owned(), algorithm: algorithm.to_owned() }
}

pub(super) fn unexpected_response(observed: &ReadResult) -> PlanError {
    PlanError::Failed(format!("unexpected response from the host: {observed:?}"))
}
