//! The ways in which hosts differ from an inventory, and the procedure for each.

use std::fmt;
use std::net::IpAddr;

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::{Check, Problem, Severity, Subject};
use k3sup_rs_protocol::layout::Role;

/// The situation that a [`Discrepancy`] names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiscrepancyKind {
    /// The host records another cluster.
    OtherCluster,
    /// The host is a member of a store whose majority runs outside the inventory.
    OtherMembers,
    /// The agent is ready, although no server of the inventory has a node.
    OtherServers,
    /// The host has a node of the other distribution.
    OtherDistribution,
    /// All hosts match, but they know the cluster by another name.
    RenamedCluster,
    /// The host has the node of another host of the inventory.
    WrongMachine,
    /// The host has a copy of a node that exists on another machine.
    Clone,
    /// The host's node is running on another machine.
    RunsElsewhere,
    /// The host's node has a name that is not in the inventory.
    RenamedHost,
    /// The host's node has another role.
    ChangedRole,
    /// The cluster lists the node, but its host is empty.
    Reinstalled,
    /// The store has a member that is not in the inventory.
    MissingServer,
    /// The cluster has another node that is not in the inventory.
    MissingNode,
}

impl DiscrepancyKind {
    /// Returns whether the inventory contradicts a host. The other discrepancies stop no command.
    pub(crate) fn is_conflict(self) -> bool {
        !matches!(self, Self::Reinstalled | Self::MissingServer | Self::MissingNode)
    }

    /// Returns whether the host is part of another cluster than the inventory's.
    pub(crate) fn is_foreign(self) -> bool {
        matches!(self, Self::OtherCluster | Self::OtherMembers | Self::OtherServers)
    }
}

/// One difference between the hosts and the inventory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Discrepancy {
    pub(crate) kind: DiscrepancyKind,
    /// The name in the inventory; `None` if the discrepancy is not about one of its hosts.
    pub(crate) host: Option<String>,
    pub(crate) message: String,
    pub(crate) procedure: Remedy,
}

/// The text of a warning: the difference and its remedy.
impl fmt::Display for Discrepancy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.message, self.procedure)
    }
}

/// Returns the noun for a host with `role`, and its group.
fn role_names(role: Role) -> (&'static str, &'static str) {
    match role {
        Role::Server => ("a server", "servers"),
        Role::Agent => ("an agent", "agents"),
        Role::LoadBalancer => ("a load balancer", "loadbalancers"),
    }
}

impl Discrepancy {
    fn on(kind: DiscrepancyKind, host: &str, message: String, procedure: Remedy) -> Self {
        Self { kind, host: Some(host.to_owned()), message, procedure }
    }

    /// `cluster` is the name that `--from-cluster` needs.
    pub(super) fn foreign(kind: DiscrepancyKind, host: &str, cluster: &str, reason: &str) -> Self {
        let leave =
            Remedy::manual("take it out with the command `remove` and its own cluster's inventory");
        let erase = Remedy::run(&format!("reset --limit {host} --from-cluster {cluster}"));
        let procedure = Remedy::manual("correct the addresses in the inventory")
            .or(leave.when(&format!("{host} is to move here")))
            .or(erase.which("erases it").when("that cluster no longer exists"));
        Self::on(kind, host, format!("{host} belongs to another cluster: {reason}"), procedure)
    }

    pub(super) fn other_distribution(host: &str, cluster: &str) -> Self {
        Self::on(
            DiscrepancyKind::OtherDistribution,
            host,
            format!("{host} is a node of cluster {cluster}, which has the other `distribution`"),
            Remedy::manual(
                "set `distribution` as it was, and check that no file of variables is missing",
            )
            .because(
                "only a `k3sup-rs reset` under the old one lets a cluster change its distribution",
            ),
        )
    }

    pub(super) fn renamed_cluster(recorded: &str, name: &str) -> Self {
        Self {
            kind: DiscrepancyKind::RenamedCluster,
            host: None,
            message: format!(
                "these hosts are cluster {recorded}, but the inventory's cluster is {name}"
            ),
            procedure: Remedy::manual("give its hosts their own addresses")
                .when("the inventory is a copy")
                .or(Remedy::manual(format!("otherwise set `cluster_name: {recorded}`"))
                    .which("may be in a file or a commit that is missing here"))
                .or(Remedy::run(&format!("up --from-cluster {recorded}")).to("rename the cluster")),
        }
    }

    pub(super) fn wrong_machine(host: &str, node: &str) -> Self {
        Self::on(
            DiscrepancyKind::WrongMachine,
            host,
            format!("the machine that the inventory calls {host} has the node {node:?}"),
            Remedy::manual(format!(
                "correct ansible_host of {host} in the inventory (a node keeps its name when it \
                 moves)"
            ))
            .then(Remedy::up()),
        )
    }

    pub(super) fn clone_of(host: &str, node: &str) -> Self {
        Self::on(
            DiscrepancyKind::Clone,
            host,
            format!("{host} is a clone: it has the data of {node}, which is on another machine"),
            Remedy::run(&format!("reset --limit {host}"))
                .which("erases the copy and leaves the cluster alone")
                .then(Remedy::up())
                .when(&format!("ansible_host of {host} is right")),
        )
    }

    pub(super) fn runs_elsewhere(host: &str, address: IpAddr) -> Self {
        Self::on(
            DiscrepancyKind::RunsElsewhere,
            host,
            format!("{host} is running at {address}, but the inventory names another machine"),
            Remedy::manual(format!(
                "correct ansible_host of {host} in the inventory or, to give the node to the other \
                 machine, switch the old one off"
            ))
            .then(Remedy::up()),
        )
    }

    pub(super) fn renamed_host(host: &str, node: &str, is_only_server: bool) -> Self {
        let (before, after) = if is_only_server {
            (Remedy::run("snapshot save"), Remedy::run("restore latest"))
        } else {
            (Remedy::run(&format!("remove {node}")), Remedy::up())
        };
        let rename = Remedy::manual("go back to the old name first")
            .then(before)
            .then(Remedy::manual("change the name"))
            .then(after.which("makes a new node, without the local volumes of the old one"));
        Self::on(
            DiscrepancyKind::RenamedHost,
            host,
            format!("{host} was renamed in the inventory: its node is {node}"),
            Remedy::manual(format!("call it {node} again, also in any `node-name` setting"))
                .or(rename.when("the new name is intended")),
        )
    }

    /// `wanted` is the node name that the inventory gives both `host` and another host.
    pub(super) fn taken_name(host: &str, node: &str, wanted: &str) -> Self {
        Self::on(
            DiscrepancyKind::RenamedHost,
            host,
            format!(
                "{host} has the node {node}, but the inventory gives it the node name {wanted}, which another host has"
            ),
            Remedy::manual(format!(
                "remove the `node-name` setting of {host}, or set it to {node}"
            ))
            .then_again(),
        )
    }

    pub(super) fn changed_role(host: &str, installed: Role, wanted: Role) -> Self {
        let ((is, old_group), (would_be, new_group)) = (role_names(installed), role_names(wanted));
        let change = Remedy::manual(format!("put it back into `{old_group}` first"))
            .then(Remedy::run(&format!("remove {host}")).which("deletes its data"))
            .then(Remedy::manual(format!("move it to `{new_group}`")))
            .then(Remedy::up());
        Self::on(
            DiscrepancyKind::ChangedRole,
            host,
            format!("the role of {host} has changed: it is {is}, but {would_be} in the inventory"),
            Remedy::manual(format!("put it back into `{old_group}`"))
                .or(change.when("the new role is intended")),
        )
    }

    pub(super) fn reinstalled(host: &str, role: Role) -> Self {
        let procedure = Remedy::up().which("joins it again").or(match role {
            Role::Server => Remedy::run("recover").when("there is no quorum"),
            _ => Remedy::replace(host).when("that fails"),
        });
        let message = format!("{host} was reinstalled: the cluster lists it, but it has no node");
        Self::on(DiscrepancyKind::Reinstalled, host, message, procedure)
    }

    /// `subject` is the node or its member.
    pub(super) fn missing(kind: DiscrepancyKind, subject: &str, node: &str) -> Self {
        let remove = Remedy::manual("add the host first, unless it no longer exists")
            .then(Remedy::run(&format!("remove {node}")));
        Self {
            kind,
            host: None,
            message: format!("{subject} is not in the inventory and is kept"),
            procedure: Remedy::manual(
                "add its host to the inventory, which may be an outdated copy",
            )
            .or(remove.when("it is to leave the cluster")),
        }
    }

    /// Returns the discrepancy as a finding of `doctor`.
    pub(crate) fn finding(&self) -> Problem {
        let (check, severity, value) = match self.kind {
            kind if kind.is_conflict() => (Check::Identity, Severity::Bad, "conflict"),
            _ => (Check::Members, Severity::Warning, "unknown-member"),
        };
        let mut problem = Problem::failure(check, value, &self.message).rated(severity);
        problem.subject = self.host.clone().map_or(Subject::Cluster, Subject::Host);
        problem
            .advise(self.procedure.clone())
            .with_impact("every command acts on the hosts as the inventory describes them")
    }
}
