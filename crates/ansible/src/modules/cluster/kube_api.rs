//! The access to the Kubernetes API that the `kube_*` modules share.

use k3sup_rs_protocol::{
    ApiAction, ApiAnswer, ApiQuery, Change, KubernetesApi, ObjectChange, ObjectChangeKind, Read,
    ReadResult,
};
use serde::Deserialize as _;

use crate::modules::diff::{Diff, DiffSide};
use crate::modules::types::{HostState, ModuleInput, ModulePlan, PlanError, unexpected_response};

/// The Kubernetes API of the server on which a task runs.
pub(super) struct Api<'a> {
    endpoint: KubernetesApi,
    host_state: &'a HostState,
}

impl<'a> Api<'a> {
    /// Takes the endpoint from the argument `api`, which the runner sets.
    pub(super) fn of(input: &ModuleInput, host_state: &'a HostState) -> Result<Self, PlanError> {
        let endpoint = input.args.get("api").and_then(|api| KubernetesApi::deserialize(api).ok());
        let endpoint = endpoint.ok_or_else(|| {
            PlanError::failed("this module must run on a server that has a Kubernetes API")
        })?;
        Ok(Self { endpoint, host_state })
    }

    pub(super) fn kubeconfig(&self) -> &str {
        &self.endpoint.kubeconfig
    }

    pub(super) fn read(&self, query: ApiQuery) -> Read {
        Read::Kubernetes { api: self.endpoint.clone(), query }
    }

    pub(super) fn change(&self, action: ApiAction) -> Change {
        Change::Kubernetes { api: self.endpoint.clone(), action }
    }

    /// Returns the part of the answer to `query` that `select` picks.
    pub(super) fn ask<T>(
        &self,
        query: ApiQuery,
        select: impl FnOnce(&'a ApiAnswer) -> Option<T>,
    ) -> Result<T, PlanError> {
        let result = self.host_state.get(&self.read(query))?;
        let answer =
            if let ReadResult::Kubernetes(answer) = result { select(answer) } else { None };
        answer.ok_or_else(|| unexpected_response(result))
    }

    /// Returns the objects that differ from what `query` describes.
    pub(super) fn changes(&self, query: ApiQuery) -> Result<&'a [ObjectChange], PlanError> {
        self.ask(query, |answer| match answer {
            ApiAnswer::Changes(changes) => Some(changes.as_slice()),
            _ => None,
        })
    }
}

/// Describes `changes` in `plan`. Recording the ownership of an object does not count as a change.
pub(super) fn describe_changes(plan: &mut ModulePlan, changes: &[ObjectChange], shows_diff: bool) {
    plan.changed = Some(false);
    for ObjectChange { object, kind, before, after } in changes {
        let reason = match kind {
            ObjectChangeKind::Create => "is missing",
            ObjectChangeKind::Update => "differs",
            ObjectChangeKind::Delete => "has left the inventory",
            ObjectChangeKind::Keep(_) | ObjectChangeKind::Record | ObjectChangeKind::Invalid(_) => {
                continue;
            }
        };
        plan.changed = Some(true);
        plan.reasons.push(format!("{object} {reason}"));
        if shows_diff {
            let side =
                |text: &Option<String>| text.clone().map_or(DiffSide::Absent, DiffSide::Text);
            plan.diffs.push(Diff {
                path: object.clone(),
                before: side(before),
                after: side(after),
            });
        }
    }
}
