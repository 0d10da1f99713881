//! Decides which outages keep an operation from succeeding. Performs no I/O.

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::quorum::quorum;

/// What an operation needs of the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Requirement {
    /// A server can answer the control node.
    AnyServer,
    /// The targeted nodes find a quorum when they restart, one at a time.
    ServersForTargets,
    /// The targeted nodes can restart with the addresses in their files.
    Addresses,
    /// No node is down.
    AllNodes,
}

/// A reason that a node does not respond, which waiting does not remove.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    Unreachable,
    Stopped,
    Crashing,
    Frozen,
    /// The node's address is not the inventory's, or not its host's.
    Address {
        message: String,
        hint: String,
    },
}

/// One server or agent.
#[derive(Clone, Debug, Default)]
pub(super) struct Node {
    pub(super) name: String,
    pub(super) is_server: bool,
    /// Whether it has, or may have, the data of a member of the store.
    pub(super) is_member: bool,
    /// Whether it is within `--limit`, and reachable.
    pub(super) is_target: bool,
    /// Whether other nodes may still reach it, although the control node does not.
    pub(super) may_serve: bool,
    pub(super) cause: Option<Cause>,
}

impl Requirement {
    /// Returns the nodes because of which the requirement cannot be met.
    fn obstacles(self, nodes: &[Node]) -> Vec<&Node> {
        let servers = || nodes.iter().filter(|it| it.is_server);
        let is_down = |node: &&Node| node.cause.is_some() && !node.may_serve;
        let members = servers().filter(|it| it.is_member).count();
        let lost = servers().filter(is_down).filter(|it| it.is_member).count();
        let lacks_quorum = |started| members > 0 && members - lost + started < quorum(members);
        let is_obstacle = |node: &&Node| match self {
            Self::AllNodes => true,
            Self::Addresses => node.is_target && matches!(node.cause, Some(Cause::Address { .. })),
            _ if !node.is_server => false,
            Self::AnyServer => lacks_quorum(0) || servers().all(|it| it.cause.is_some()),
            Self::ServersForTargets if !nodes.iter().any(|it| it.is_target) => false,
            // The first server to restart must become ready before the next one starts.
            Self::ServersForTargets if servers().filter(is_down).any(|it| it.is_target) => {
                lacks_quorum(1)
            }
            Self::ServersForTargets => lacks_quorum(0) || servers().all(|it| is_down(&it)),
        };
        nodes.iter().filter(|it| it.cause.is_some()).filter(is_obstacle).collect()
    }

    /// Returns the error for `nodes` that cannot meet the requirement.
    pub(super) fn refusal(self, nodes: &[Node]) -> Option<Failure> {
        let obstacles = self.obstacles(nodes);
        if obstacles.is_empty() {
            return None;
        }
        let is_unreachable = self == Self::AnyServer
            || obstacles.iter().all(|it| it.cause == Some(Cause::Unreachable));
        let code = if is_unreachable { ExitCode::Unreachable } else { ExitCode::Refused };
        let summary = match self {
            Self::AnyServer => "no server answers",
            Self::ServersForTargets => "no node can start while these servers are down",
            Self::Addresses => "these nodes would not start again",
            Self::AllNodes => "this operation needs every node",
        };
        let mut failure = Failure::new(code, summary);
        for (line, hint) in obstacles.into_iter().filter_map(Node::explain) {
            failure.message = format!("{}\n{line}", failure.message);
            if !failure.hints.contains(&hint) {
                failure.hints.push(hint);
            }
        }
        Some(failure)
    }
}

impl Node {
    /// Returns the outage as a line of text, and the advice.
    fn explain(&self) -> Option<(String, String)> {
        let name = &self.name;
        let (message, hint) = match self.cause.as_ref()? {
            Cause::Unreachable => (
                "it cannot be reached",
                format!(
                    "switch {name} on, or correct its ansible_host in the inventory; then run \
                     `k3sup-rs up`"
                ),
            ),
            Cause::Stopped => ("its service is not running", RUN_UP.to_owned()),
            Cause::Frozen => ("its process is frozen", RUN_UP.to_owned()),
            Cause::Crashing => (
                "its service keeps crashing",
                format!("{RUN_UP}. If that fails, `k3sup-rs doctor` shows why"),
            ),
            Cause::Address { message, hint } => (message.as_str(), hint.clone()),
        };
        Some((format!("{name}: {message}"), hint))
    }
}

pub(super) const RUN_UP: &str = "run `k3sup-rs up` on all hosts first";

#[cfg(test)]
mod tests {
    use super::Requirement::{Addresses, AllNodes, AnyServer, ServersForTargets};
    use super::*;

    /// Judges a targeted agent and one server per letter: running, stopped, moved, or unreachable
    /// but perhaps serving. A capital marks a target.
    fn refuses(requirement: Requirement, servers: &str) -> bool {
        let server = |letter: char| Node {
            is_server: true,
            is_member: true,
            is_target: letter.is_uppercase(),
            may_serve: letter == 'u',
            cause: match letter.to_ascii_lowercase() {
                's' => Some(Cause::Stopped),
                'm' => Some(Cause::Address { message: String::new(), hint: String::new() }),
                'u' => Some(Cause::Unreachable),
                _ => None,
            },
            ..Node::default()
        };
        let agent = Node { is_target: true, ..Node::default() };
        let nodes: Vec<Node> = servers.chars().map(server).chain([agent]).collect();
        requirement.refusal(&nodes).is_some()
    }

    #[test]
    fn only_an_outage_that_decides_the_result_is_refused() {
        for (requirement, refused, allowed) in [
            (ServersForTargets, "s m rss SSS Sss", "r S u rrs rsS rsu RS"),
            (AnyServer, "S M u uuS RSS", "R RRS Ruu"),
            (Addresses, "M RRM", "S RRm"),
            (AllNodes, "RRS RRu RRM", "RRR"),
        ] {
            for (cases, expected) in [(refused, true), (allowed, false)] {
                for servers in cases.split(' ') {
                    assert_eq!(
                        refuses(requirement, servers),
                        expected,
                        "{requirement:?} {servers}"
                    );
                }
            }
        }
    }
}
