//! Makes the changes of an item conditional on the reads from which they were planned.

use k3sup_rs_ansible::modules::{self, HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError};
use k3sup_rs_protocol::{
    Change, ChangeResult, EditBase, HostError, Read, ReadResult, TaskConditions,
};

use crate::hosts::invalidation::written_path;

/// The number of conflicts after which an item requires only that its edits lose nothing. Otherwise,
/// a file that grows with every round trip could never be changed.
const STRICT_ATTEMPTS: u32 = 2;

/// The number of conflicts at which an item fails.
const CONFLICTS_MAX: u32 = 50;

/// What the latest plan of an item assumes.
#[derive(Default)]
pub(crate) struct ItemConditions {
    conditions: TaskConditions,
    conflicts: u32,
}

impl ItemConditions {
    /// Plans `input`, and records the conditions of the plan.
    pub(crate) fn plan(
        &mut self,
        spec: &ModuleSpec,
        input: &ModuleInput,
        state: &mut HostState,
    ) -> Result<ModulePlan, PlanError> {
        let (plan, reads) = state.track_reads(|state| modules::plan(spec, input, state));
        let (plan, is_strict) = (plan?, self.conflicts < STRICT_ATTEMPTS);
        self.conditions = TaskConditions::default();
        self.conditions.uses_login_umask = input.ones_own;
        let has_changes = !plan.changes.iter().all(Change::is_routine);
        for read in reads.into_iter().filter(|_| has_changes) {
            let Some(result) = state.peek(&read) else { continue };
            if let (Read::File { path, .. }, ReadResult::File(content)) = (&read, result)
                && plan.changes.iter().any(|change| written_path(change) == Some(path))
            {
                let mut base = EditBase::new(path, content.as_deref());
                base.keeps_appended = !is_strict;
                self.conditions.edits.push(base);
            }
            // An operation has reviewed its other plans, and must not replace them unseen.
            if is_strict && input.ones_own {
                self.conditions.reads.extend(result.fingerprint().map(|hash| (read, hash)));
            }
        }
        Ok(plan)
    }

    /// Drops the conditions on services. A second plan could restart one without a quorum check.
    pub(crate) fn ignore_services(&mut self) {
        self.conditions.reads.retain(|(read, _)| !matches!(read, Read::Service { .. }));
    }

    /// Returns the planned `changes`, preceded by their conditions.
    pub(crate) fn request(&self, changes: &[Change]) -> Vec<Change> {
        let TaskConditions { reads, edits, uses_login_umask, .. } = &self.conditions;
        let is_needed = *uses_login_umask || !reads.is_empty() || !edits.is_empty();
        let first = is_needed.then(|| Change::Require(Box::new(self.conditions.clone())));
        first.into_iter().chain(changes.iter().cloned()).collect()
    }

    /// Counts a conflict in `results`, and returns whether the item is to be planned again.
    pub(crate) fn record_conflict(&mut self, results: &[Result<ChangeResult, HostError>]) -> bool {
        let is_conflict = matches!(results.last(), Some(Err(error)) if error.is_conflict());
        self.conflicts += u32::from(is_conflict);
        is_conflict && self.conflicts < CONFLICTS_MAX
    }
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::ServiceFacts;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_service_is_read_again_for_a_change_but_not_for_a_reload_of_the_units() {
        let repeated_reads = |active| {
            let args = json!({ "name": "a", "state": "started", "daemon_reload": true });
            let args = args.as_object().unwrap().clone();
            let input = ModuleInput { args, ones_own: true, ..ModuleInput::default() };
            let facts = ServiceFacts { exists: true, active, ..ServiceFacts::default() };
            let (mut state, mut item) = (HostState::default(), ItemConditions::default());
            state.insert(Read::Service { name: "a".to_owned() }, Ok(ReadResult::Service(facts)));
            item.plan(modules::find("systemd").unwrap(), &input, &mut state).unwrap();
            item.conditions.reads.len()
        };
        assert_eq!((repeated_reads(false), repeated_reads(true)), (1, 0));
    }
}
