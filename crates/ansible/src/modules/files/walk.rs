//! Lists a directory tree on the host, optionally through symbolic links.

use k3sup_rs_protocol::{PathFacts, Read, ReadResult};

use crate::modules::types::{HostState, PlanError, unexpected_response};

/// The maximum directory depth that is read.
pub(crate) const DEPTH_MAX: u32 = 64;

/// The options for listing a tree.
#[derive(Clone, Copy)]
pub(crate) struct Walk {
    /// The maximum depth; 1 means the direct children.
    pub(crate) depth: u32,
    /// Whether to descend through links. Dangling and circular links are not followed.
    pub(crate) follow: bool,
    /// Whether regular files are hashed.
    pub(crate) hash: bool,
}

/// A path in a tree.
pub(crate) struct WalkEntry<'a> {
    /// The path relative to the root, which itself has an empty name.
    pub(crate) name: String,
    /// The absolute path, in which the followed links are resolved.
    pub(crate) path: &'a str,
    pub(crate) facts: &'a PathFacts,
    /// The path and metadata of the target, if this is a link that was followed.
    pub(crate) target: Option<(&'a str, &'a PathFacts)>,
}

impl<'a> WalkEntry<'a> {
    /// Returns the target of a followed link, or else the entry itself.
    pub(crate) fn resolved(&self) -> (&'a str, &'a PathFacts) {
        self.target.unwrap_or((self.path, self.facts))
    }
}

impl Walk {
    /// Returns the first read for the tree at `root`.
    pub(crate) fn read(self, root: &str) -> Read {
        Read::Tree { path: root.to_owned(), depth: self.depth, follow: false, hash: self.hash }
    }

    /// Returns `root` and everything below it, parents first, or nothing if it does not exist. A
    /// link at `root` is always followed.
    pub(crate) fn entries<'a>(
        self,
        host_state: &'a HostState,
        root: &str,
    ) -> Result<Vec<WalkEntry<'a>>, PlanError> {
        let mut missing = Vec::new();
        let entries = self.list(host_state, root, &[], &mut missing)?;
        if missing.is_empty() { Ok(entries) } else { Err(PlanError::Missing(missing)) }
    }

    /// Lists `root`, which was reached through `links`. The trees that have not been read yet are
    /// added to `missing`, so that one request reads them all.
    fn list<'a>(
        self,
        host_state: &'a HostState,
        root: &str,
        links: &[&str],
        missing: &mut Vec<Read>,
    ) -> Result<Vec<WalkEntry<'a>>, PlanError> {
        let listing = match host_state.get(&self.read(root)) {
            Ok(ReadResult::Tree(listing)) => listing.as_deref().unwrap_or_default(),
            Ok(other) => return Err(unexpected_response(other)),
            Err(PlanError::Missing(reads)) => {
                missing.extend(reads);
                &[]
            }
            Err(error) => return Err(error),
        };
        let mut entries = Vec::new();
        for (path, facts) in listing {
            let Some(name) = relative_to(root, path) else { continue };
            let links = [links, &[path.as_str()]].concat();
            let is_circular =
                |real: &str| links.iter().any(|link| relative_to(real, link).is_some());
            let mut linked = match facts.real.as_deref() {
                Some(real) if self.follow && !is_circular(real) => {
                    let depth = self.depth.saturating_sub(depth_of(name));
                    Self { depth, ..self }.list(host_state, real, &links, missing)?
                }
                _ => Vec::new(),
            }
            .into_iter();
            let target = linked.next().map(|target| target.resolved());
            entries.push(WalkEntry { name: name.to_owned(), path, facts, target });
            entries.extend(
                linked.map(|entry| WalkEntry { name: format!("{name}/{}", entry.name), ..entry }),
            );
        }
        Ok(entries)
    }
}

/// Returns the number of components of the relative path `name`.
pub(crate) fn depth_of(name: &str) -> u32 {
    let components = name.split('/').filter(|part| !part.is_empty());
    u32::try_from(components.count()).unwrap_or(u32::MAX)
}

/// Returns `path` relative to `root`, if it is `root` or lies below it.
pub(crate) fn relative_to<'a>(root: &str, path: &'a str) -> Option<&'a str> {
    let rest = path.strip_prefix(root.trim_end_matches('/'))?;
    if rest.is_empty() { Some(rest) } else { rest.strip_prefix('/') }
}

impl HostState {
    /// Returns `root` and everything below it as the host has listed it, or nothing if it does not
    /// exist. With `hash`, the metadata of regular files includes their SHA-256 hash.
    pub(crate) fn tree(&self, root: &str, hash: bool) -> Result<&[(String, PathFacts)], PlanError> {
        match self.get(&Walk { depth: DEPTH_MAX, follow: false, hash }.read(root))? {
            ReadResult::Tree(entries) => Ok(entries.as_deref().unwrap_or_default()),
            other => Err(unexpected_response(other)),
        }
    }
}
