//! Tracks the path of one host through a program: includes, roles, `rescue` and `always`.

use std::collections::{BTreeMap, BTreeSet};

use super::enclosing::RoleRun;
use super::{BlockScope, BlockSection, FlushScope, PlayProgram, TaskStep};

/// The failure state of one host, which determines its path through a [`PlayProgram`].
#[derive(Clone, Debug, Default)]
pub struct HostFlow {
    entered: BTreeSet<usize>,
    /// The blocks of the roles that ended early.
    ended_roles: BTreeSet<usize>,
    /// The occurrences of roles that have run a task, by the numbers of their blocks.
    roles_run: BTreeMap<usize, RoleRun>,
    body_failed: BTreeSet<usize>,
    rescue_failed: BTreeSet<usize>,
    always_failed: BTreeSet<usize>,
    has_failed: bool,
}

/// The outcome of a task failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureOutcome {
    /// A block's `rescue` handles the failure, and the host continues there.
    Rescued,
    /// The failure is not rescued: the host has failed and runs only `always` sections.
    Nobody,
}

impl HostFlow {
    /// Marks the host as running the included `block`.
    pub fn enter(&mut self, block: usize) {
        self.entered.insert(block);
    }

    /// Ends this run of the role of `step` for the host.
    pub fn end_role(&mut self, step: &TaskStep) {
        self.ended_roles.extend(step.role_run.as_ref().map(|run| run.block));
    }

    /// Records that `step` was not skipped. Its role then counts as run, and later copies of the
    /// role are skipped unless they allow duplicates.
    pub fn record_task_run(&mut self, step: &TaskStep) {
        if let Some(run) = &step.role_run {
            self.roles_run.entry(run.block).or_insert_with(|| run.clone());
        }
    }

    /// Returns whether the host has failed permanently.
    pub fn is_dead(&self) -> bool {
        self.has_failed
    }

    /// Removes the host without running any `always` section, as after a lost connection.
    pub fn leave(&mut self) {
        self.has_failed = true;
        self.body_failed.clear();
        self.rescue_failed.clear();
    }

    /// Makes a failed host run the handlers at the end of a section, as for `force_handlers`.
    pub fn force_handlers(&mut self, flush: &FlushScope) {
        self.body_failed.extend(flush.0.iter().map(|scope| scope.block));
    }

    /// Forgets the host's failure, so that it continues after `step`.
    pub fn recover(&mut self, step: &TaskStep) {
        if std::mem::take(&mut self.has_failed) {
            for scope in &step.scopes {
                match scope.section {
                    BlockSection::Body => self.body_failed.remove(&scope.block),
                    BlockSection::Rescue => self.rescue_failed.remove(&scope.block),
                    BlockSection::Always => self.always_failed.remove(&scope.block),
                    BlockSection::Included => continue,
                };
            }
        }
    }

    /// Records that the task of `step` failed on this host. If the task failed on another host and
    /// that is fatal, only the blocks count that this host is in as well.
    pub fn fail(&mut self, program: &PlayProgram, step: &TaskStep) -> FailureOutcome {
        let is_inside = |scope: &&BlockScope| match scope.section {
            BlockSection::Included => self.entered.contains(&scope.block),
            BlockSection::Rescue => self.body_failed.contains(&scope.block),
            BlockSection::Body | BlockSection::Always => true,
        };
        let depth = step.scopes.iter().take_while(is_inside).count();
        for scope in step.scopes.iter().take(depth).rev() {
            // A role that did not reach its end runs again.
            self.roles_run.remove(&scope.block);
            match scope.section {
                BlockSection::Body => {
                    self.body_failed.insert(scope.block);
                    if program.rescues.get(scope.block).copied().unwrap_or(false) {
                        return FailureOutcome::Rescued;
                    }
                }
                BlockSection::Rescue => {
                    self.rescue_failed.insert(scope.block);
                }
                BlockSection::Always => {
                    self.always_failed.insert(scope.block);
                }
                BlockSection::Included => {}
            }
        }
        self.has_failed = true;
        FailureOutcome::Nobody
    }

    /// Returns whether this host runs the task of `step`.
    pub fn runs(&self, step: &TaskStep) -> bool {
        let is_duplicate = step.role_run.as_ref().is_some_and(|run| {
            let is_same = |other: &RoleRun| {
                other.role.key == run.role.key && other.loop_vars == run.loop_vars
            };
            !run.role.allows_duplicates
                && !self.roles_run.contains_key(&run.block)
                && self.roles_run.values().any(is_same)
        });
        if is_duplicate || step.scopes.iter().any(|scope| self.ended_roles.contains(&scope.block)) {
            return false;
        }
        // The `always` of a failed block runs regardless of the state of the enclosing blocks.
        let pending_always = step.scopes.iter().rposition(|scope| {
            scope.section == BlockSection::Always && self.body_failed.contains(&scope.block)
        });
        let scopes = match pending_always {
            Some(start) => step.scopes.get(start..).unwrap_or_default(),
            None if self.has_failed => return false,
            None => &step.scopes,
        };
        scopes.iter().all(|scope| match scope.section {
            BlockSection::Body => !self.body_failed.contains(&scope.block),
            BlockSection::Rescue => {
                self.body_failed.contains(&scope.block)
                    && !self.rescue_failed.contains(&scope.block)
            }
            BlockSection::Always => !self.always_failed.contains(&scope.block),
            BlockSection::Included => self.entered.contains(&scope.block),
        })
    }
}
