//! What was seen of a host, as modules ask for it.

use std::collections::HashMap;

use super::types::PlanError;
use k3sup_rs_cluster::protocol::{Facts, HostError, Observed, Output, PackageFacts, PathFacts, Read, ServiceFacts, UserFacts};

/// What is known of a host: answers to reads.
#[derive(Clone, Debug, Default)]
pub struct World {
    seen: HashMap<Read, Result<Observed, HostError>>,
}

impl World {
    /// Notes an answer.
    pub fn insert(&mut self, read: Read, answer: Result<Observed, HostError>) {
        self.seen.insert(read, answer);
    }

    /// Whether `read` was answered.
    pub fn has(&self, read: &Read) -> bool {
        self.seen.contains_key(read)
    }

    /// The good answer to `read`, if there is one.
    pub fn peek(&self, read: &Read) -> Option<&Observed> {
        self.seen.get(read)?.as_ref().ok()
    }

    /// The answer to `read`, good or not, if there is one.
    pub fn answer(&self, read: &Read) -> Option<&Result<Observed, HostError>> {
        self.seen.get(read)
    }

    /// All reads that were answered, in an order of their own.
    pub fn reads(&self) -> Vec<Read> {
        let mut reads: Vec<Read> = self.seen.keys().cloned().collect();
        reads.sort_by_cached_key(|read| format!("{read:?}"));
        reads
    }

    /// Forgets the answers for which `stale` is true.
    pub fn forget(&mut self, mut stale: impl FnMut(&Read) -> bool) {
        self.seen.retain(|read, _| !stale(read));
    }

    /// The answer to `read`; a failed read fails the task.
    pub(super) fn get(&self, read: &Read) -> Result<&Observed, PlanError> {
        match self.seen.get(read) {
            Some(Ok(observed)) => Ok(observed),
            Some(Err(error)) => Err(PlanError::Failed(match &error.hint {
                Some(hint) => format!("{} ({hint})", error.message),
                None => error.message.clone(),
            })),
            None => Err(PlanError::Missing(vec![read.clone()])),
        }
    }

    /// Asks for all of `reads` that were not answered yet, at once.
    pub(super) fn need(&self, reads: impl Iterator<Item = Read>) -> Result<(), PlanError> {
        let missing: Vec<Read> = reads.filter(|read| !self.has(read)).collect();
        if missing.is_empty() { Ok(()) } else { Err(PlanError::Missing(missing)) }
    }

    pub(super) fn path(&self, path: &str, hash: bool) -> Result<Option<&PathFacts>, PlanError> {
        match self.get(&path_read(path, hash))? {
            Observed::Path(facts) => Ok(facts.as_ref()),
            other => Err(odd(other)),
        }
    }

    /// What is at `path`, or at the end of the links that begin there, with the path of that.
    pub(super) fn followed(
        &self,
        path: &str,
        hash: bool,
    ) -> Result<(String, Option<&PathFacts>), PlanError> {
        let found = self.path(path, hash)?;
        match found.and_then(|facts| facts.real.as_deref()) {
            Some(real) if real != path => Ok((real.to_owned(), self.path(real, hash)?)),
            _ => Ok((path.to_owned(), found)),
        }
    }

    /// What a command prints that changes nothing; it must end well.
    pub(super) fn output(&self, read: &Read) -> Result<&Output, PlanError> {
        match self.get(read)? {
            Observed::Output(output) => Ok(output),
            other => Err(odd(other)),
        }
    }

    pub(super) fn service(&self, name: &str) -> Result<&ServiceFacts, PlanError> {
        match self.get(&Read::Service { name: name.to_owned() })? {
            Observed::Service(facts) => Ok(facts),
            other => Err(odd(other)),
        }
    }

    pub(super) fn user(&self, name: &str) -> Result<Option<&UserFacts>, PlanError> {
        match self.get(&Read::User { name: name.to_owned() })? {
            Observed::User(facts) => Ok(facts.as_ref()),
            other => Err(odd(other)),
        }
    }

    pub(super) fn packages(&self, names: &[String]) -> Result<&PackageFacts, PlanError> {
        match self.get(&Read::Packages { names: names.to_vec() })? {
            Observed::Packages(facts) => Ok(facts),
            other => Err(odd(other)),
        }
    }

    pub(super) fn facts(&self) -> Result<&Facts, PlanError> {
        match self.get(&Read::Facts)? {
            Observed::Facts(facts) => Ok(facts),
            other => Err(odd(other)),
        }
    }
}

/// The read that modules use to look at a path itself, not at what it links to.
pub(super) fn path_read(path: &str, hash: bool) -> Read {
    Read::Path { path: path.to_owned(), follow: false, hash }
}

pub(super) fn odd(observed: &Observed) -> PlanError {
    PlanError::Failed(format!("the host answered something else than was asked: {observed:?}"))
}
