//! The one order in which every rolling operation takes the servers.

use k3sup_rs_protocol::layout::ServerComponents;
use k3sup_rs_protocol::view::ClusterView;

use super::{is_leader, member_of};

/// The facts that decide a server's place in a rolling operation.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the facts are independent")]
pub struct ServerCondition {
    runs_store: bool,
    /// Whether the store lacks this server's vote.
    pub is_missing_member: bool,
    /// Whether its API server works, if it has one.
    pub has_working_api: bool,
    /// Whether all its other components work.
    pub works: bool,
    /// Whether an earlier run has changed the server without verifying the result.
    pub has_unverified_change: bool,
    is_member: bool,
    is_leader: bool,
}

impl ServerCondition {
    /// Describes a server with these `components` that has no known fault.
    pub fn new(components: ServerComponents) -> Self {
        Self {
            runs_store: components.store,
            is_missing_member: false,
            has_working_api: true,
            works: true,
            has_unverified_change: false,
            is_member: false,
            is_leader: false,
        }
    }

    /// Adds what `view` says about the member of `node`.
    #[must_use]
    pub fn in_view(self, view: Option<&ClusterView>, node: &str) -> Self {
        let Some((view, member)) = view.and_then(|it| Some((it, member_of(it, node)?))) else {
            return self;
        };
        Self {
            is_missing_member: !member.healthy,
            is_member: true,
            is_leader: is_leader(view, member),
            ..self
        }
    }

    /// Returns a key by which a stable sort orders the servers. The rules, strongest first:
    ///
    /// 1. Servers with the store precede those without. At every start, these fetch the cluster's
    ///    credentials and compare their settings there, so they cannot have a new token or setting
    ///    first (K3s `pkg/cluster/bootstrap.go`, `shouldBootstrapLoad`).
    /// 2. A missing member goes first, because stopping any other needs its vote.
    /// 3. Broken servers precede working ones: stopping them costs least, and may repair them.
    /// 4. An unverified change is verified before it reaches a further server.
    /// 5. The leader is the last of the members, so that the leadership moves only once.
    pub fn rank(self) -> [bool; 7] {
        [
            !self.runs_store,
            !self.is_missing_member,
            self.has_working_api,
            self.works,
            !self.has_unverified_change,
            self.is_member,
            self.is_leader,
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns every combination of the facts about a server with or without the store.
    fn conditions(store: bool) -> impl Iterator<Item = ServerCondition> {
        (0..64_u8).map(move |bits| {
            let bit = |index: u8| bits >> index & 1 == 1;
            ServerCondition {
                is_missing_member: store && bit(0),
                has_working_api: bit(1),
                works: bit(2),
                has_unverified_change: bit(3),
                is_member: store && bit(4),
                is_leader: store && bit(5),
                ..ServerCondition::new(ServerComponents { store, api: true })
            }
        })
    }

    #[test]
    fn in_any_condition_the_store_precedes_a_server_that_runs_only_the_api() {
        let last_store = conditions(true).map(ServerCondition::rank).max();
        assert!(last_store < conditions(false).map(ServerCondition::rank).min());
    }

    #[test]
    fn a_missing_member_precedes_all_others() {
        let (missing, others): (Vec<_>, Vec<_>) =
            conditions(true).partition(|server| server.is_missing_member);
        let ranks = |servers: Vec<ServerCondition>| servers.into_iter().map(ServerCondition::rank);
        assert!(ranks(missing).max() < ranks(others).min());
    }
}
