//! Notes which variables and outside values the templates of a run have read.

use std::collections::{BTreeMap, HashSet};
use std::fmt;

use k3sup_rs_core::secret::Secret;
use k3sup_rs_core::yaml::SourcePosition;
use parking_lot::Mutex;

/// The variables and lookups that templates have read. It has no effect on their results.
#[derive(Default)]
pub struct InputTrace {
    variables: Mutex<HashSet<String>>,
    /// The lookups, by their name and term.
    lookups: Mutex<BTreeMap<(String, String), TracedLookup>>,
}

/// The terms of a lookup may be secret.
impl fmt::Debug for InputTrace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InputTrace").finish_non_exhaustive()
    }
}

/// What a lookup has found.
#[derive(Clone)]
pub enum LookupOutcome {
    /// No value.
    Nothing,
    /// A value.
    Value,
    /// The result of `password`, which makes up a new one if it finds nothing.
    Password(Secret),
}

/// A lookup that a template has made.
#[derive(Clone)]
pub struct TracedLookup {
    /// What it has found.
    pub outcome: LookupOutcome,
    /// Where it is written.
    pub position: Option<SourcePosition>,
    /// Whether the line at `position` has the term, and not only the lookup's name.
    is_exact: bool,
}

impl InputTrace {
    pub(super) fn add_variable(&self, name: &str) {
        let mut variables = self.variables.lock();
        if !variables.contains(name) {
            variables.insert(name.to_owned());
        }
    }

    pub(super) fn add_lookup(&self, name: &str, term: String, outcome: LookupOutcome) {
        let traced = TracedLookup { outcome: outcome.clone(), position: None, is_exact: false };
        self.lookups.lock().entry((name.to_owned(), term)).or_insert(traced).outcome = outcome;
    }

    /// Records the positions of the lookups that occur in `template`, which begins at `start`.
    pub fn locate(&self, template: &str, start: &SourcePosition) {
        for ((name, term), lookup) in self.lookups.lock().iter_mut().filter(|it| !it.1.is_exact) {
            let quoted = |word: &str| ['\'', '"'].map(|quote| format!("{word}{quote}"));
            let (names, terms) = (quoted(name), quoted(term));
            for (index, line) in template.lines().enumerate() {
                let has = |words: &[String]| words.iter().any(|word| line.contains(word));
                if has(&names) && !lookup.is_exact && (has(&terms) || lookup.position.is_none()) {
                    lookup.position =
                        Some(SourcePosition { line: start.line + index, ..start.clone() });
                    lookup.is_exact = has(&terms);
                }
            }
        }
    }

    /// Returns whether a template has read `variable`.
    pub fn has_read(&self, variable: &str) -> bool {
        self.variables.lock().contains(variable)
    }

    /// Returns the lookups, by their name and term.
    pub fn lookups(&self) -> BTreeMap<(String, String), TracedLookup> {
        self.lookups.lock().clone()
    }
}
