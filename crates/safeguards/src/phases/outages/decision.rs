//! Decides which outages keep an operation from succeeding. Performs no I/O.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::problem::Problem;
use k3sup_rs_core::quorum::quorum;

/// What an operation needs of the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
        remedy: Remedy,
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
        let is_unreachable = self == Self::AnyServer
            || obstacles.iter().all(|it| it.cause == Some(Cause::Unreachable));
        let summary = match self {
            Self::AnyServer => "no server answers",
            Self::ServersForTargets => "no node can start while these servers are down",
            Self::Addresses => "these nodes would not start again",
            Self::AllNodes => "this operation needs every node",
        };
        let (lines, remedies): (Vec<_>, Vec<_>) =
            obstacles.into_iter().filter_map(Node::explain).unzip();
        let mut remedies = remedies.into_iter();
        let refusal = Problem::new(format!("{summary}\n{}", lines.join("\n")), remedies.next()?);
        let mut failure = Failure::from(remedies.fold(refusal, Problem::or));
        if is_unreachable {
            failure.code = ExitCode::Unreachable;
        }
        Some(failure)
    }
}

impl Node {
    /// Returns the outage as a line of text, and the advice.
    fn explain(&self) -> Option<(String, Remedy)> {
        let name = &self.name;
        let (message, remedy) = match self.cause.as_ref()? {
            Cause::Unreachable => {
                let step =
                    format!("switch {name} on, or correct its ansible_host in the inventory");
                ("it cannot be reached", Remedy::manual(step).then(Remedy::up()).then_again())
            }
            Cause::Stopped => ("its service is not running", run_up()),
            Cause::Frozen => ("its process is frozen", run_up()),
            Cause::Crashing => (
                "its service keeps crashing",
                run_up().or(Remedy::run("doctor").which("shows why").when("that fails")),
            ),
            Cause::Address { message, remedy } => (message.as_str(), remedy.clone()),
        };
        Some((format!("{name}: {message}"), remedy))
    }
}

pub(super) fn run_up() -> Remedy {
    Remedy::up().to("repair all hosts first").then_again()
}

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
                'm' => Some(Cause::Address { message: String::new(), remedy: run_up() }),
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
