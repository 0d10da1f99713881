//! The ways in which hosts differ from an inventory, and the procedure for each.

use std::net::IpAddr;

use k3sup_rs_cluster::checks::{Check, Finding, Severity};
use k3sup_rs_cluster::layout::Role;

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
    pub(crate) procedure: String,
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
    fn on(kind: DiscrepancyKind, host: &str, message: String, procedure: String) -> Self {
        Self { kind, host: Some(host.to_owned()), message, procedure }
    }

    /// `cluster` is the name that `--from-cluster` needs.
    pub(super) fn foreign(kind: DiscrepancyKind, host: &str, cluster: &str, reason: &str) -> Self {
        let procedure = format!(
            "correct the addresses in the inventory. To move {host} here, first run `k3sup-rs \
             remove` with its own cluster's inventory; only if that cluster no longer exists, erase \
             it with `k3sup-rs reset --limit {host} --from-cluster {cluster}`"
        );
        Self::on(kind, host, format!("{host} belongs to another cluster: {reason}"), procedure)
    }

    pub(super) fn other_distribution(host: &str, cluster: &str) -> Self {
        Self::on(
            DiscrepancyKind::OtherDistribution,
            host,
            format!("{host} is a node of cluster {cluster}, which has the other `distribution`"),
            "set `distribution` as it was, and check that no file of variables is missing; a \
             cluster cannot change its distribution without a `k3sup-rs reset` under the old one"
                .to_owned(),
        )
    }

    pub(super) fn renamed_cluster(recorded: &str, name: &str) -> Self {
        Self {
            kind: DiscrepancyKind::RenamedCluster,
            host: None,
            message: format!(
                "these hosts are cluster {recorded}, but the inventory's cluster is {name}"
            ),
            procedure: format!(
                "if the inventory is a copy, give its hosts their own addresses. Otherwise set \
                 `cluster_name: {recorded}`, which may be in a file or a commit that is missing here, or \
                 rename the cluster with `k3sup-rs up --from-cluster {recorded}`"
            ),
        }
    }

    pub(super) fn wrong_machine(host: &str, node: &str) -> Self {
        Self::on(
            DiscrepancyKind::WrongMachine,
            host,
            format!("the machine that the inventory calls {host} has the node {node:?}"),
            format!(
                "correct ansible_host of {host} in the inventory (a node keeps its name when it \
                 moves); then run `k3sup-rs up`"
            ),
        )
    }

    pub(super) fn clone_of(host: &str, node: &str) -> Self {
        Self::on(
            DiscrepancyKind::Clone,
            host,
            format!("{host} is a clone: it has the data of {node}, which is on another machine"),
            format!(
                "if ansible_host of {host} is right, erase the copy with `k3sup-rs reset --limit \
                 {host}`, which leaves the cluster alone; then run `k3sup-rs up`"
            ),
        )
    }

    pub(super) fn runs_elsewhere(host: &str, address: IpAddr) -> Self {
        Self::on(
            DiscrepancyKind::RunsElsewhere,
            host,
            format!("{host} is running at {address}, but the inventory names another machine"),
            format!(
                "correct ansible_host of {host} in the inventory or, to give the node to the other \
                 machine, switch the old one off; then run `k3sup-rs up`"
            ),
        )
    }

    pub(super) fn renamed_host(host: &str, node: &str, is_only_server: bool) -> Self {
        let steps = if is_only_server {
            "save a snapshot, change the name, and run `k3sup-rs restore --snapshot latest`"
                .to_owned()
        } else {
            format!("run `k3sup-rs remove {node}`, change the name, and run `k3sup-rs up`")
        };
        Self::on(
            DiscrepancyKind::RenamedHost,
            host,
            format!("{host} was renamed in the inventory: its node is {node}"),
            format!(
                "call it {node} again, also in any `node-name` setting. A new name makes a new node, \
                 without the local volumes of the old one; for that, then {steps}"
            ),
        )
    }

    pub(super) fn changed_role(host: &str, installed: Role, wanted: Role) -> Self {
        let ((is, old_group), (would_be, new_group)) = (role_names(installed), role_names(wanted));
        Self::on(
            DiscrepancyKind::ChangedRole,
            host,
            format!("the role of {host} has changed: it is {is}, but {would_be} in the inventory"),
            format!(
                "put it back into `{old_group}`. To change its role, then run `k3sup-rs remove \
                 {host}`, which deletes its data, move it to `{new_group}`, and run `k3sup-rs up`"
            ),
        )
    }

    pub(super) fn reinstalled(host: &str, role: Role) -> Self {
        let procedure = match role {
            Role::Server => {
                "`k3sup-rs up` joins it again; without a quorum, run `k3sup-rs recover`".to_owned()
            }
            _ => format!("if `k3sup-rs up` cannot join it, run `k3sup-rs replace {host}`"),
        };
        let message = format!("{host} was reinstalled: the cluster lists it, but it has no node");
        Self::on(DiscrepancyKind::Reinstalled, host, message, procedure)
    }

    /// `subject` is the node or its member.
    pub(super) fn missing(kind: DiscrepancyKind, subject: &str, node: &str) -> Self {
        Self {
            kind,
            host: None,
            message: format!("{subject} is not in the inventory and is kept"),
            procedure: format!(
                "add its host to the inventory, which may be an outdated copy; if it is to leave \
                 the cluster, then run `k3sup-rs remove {node}`"
            ),
        }
    }

    /// Returns the discrepancy as a finding of `doctor`.
    pub(crate) fn finding(&self) -> Finding {
        let (check, severity, value) = match self.kind {
            kind if kind.is_conflict() => (Check::Identity, Severity::Bad, "conflict"),
            _ => (Check::Members, Severity::Warning, "unknown-member"),
        };
        Finding {
            check,
            host: self.host.clone(),
            severity,
            value: value.to_owned(),
            message: self.message.clone(),
            why: "every command acts on the hosts as the inventory describes them",
            action: Some(self.procedure.clone()),
            forceable: false,
            fixable: false,
        }
    }
}
