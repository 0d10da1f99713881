//! Finds the nodes whose address changes, and the reasons not to follow the inventory.

#[cfg(test)]
mod tests;

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::problem::{self, Problem, Severity, Subject};
use k3sup_rs_core::quorum::quorum;
use k3sup_rs_protocol::installed_node::{InstalledNode, first_address};
use k3sup_rs_protocol::view::ClusterView;

use crate::safety::node_of;

/// What a reachable host and the inventory say about the host's node.
#[derive(Clone, Debug, Default)]
pub struct NodeAddresses {
    /// The name in the inventory.
    pub host: String,
    /// The name that the node should have.
    pub node: String,
    /// The address that the node should have, unless the inventory gives a DNS name.
    pub desired: Option<IpAddr>,
    /// Whether only the host's network suggests `desired`, and the inventory does not name it.
    pub is_inferred: bool,
    /// The addresses of the host's interfaces.
    pub on_host: Vec<IpAddr>,
    /// The node that is installed on the host.
    pub installed: Option<InstalledNode>,
    /// The name of the store member whose data is on the host.
    pub member: Option<String>,
    /// The member's address according to its own data, for when no server responds.
    pub on_disk: Option<IpAddr>,
    /// Whether the node is ready; `None` if it does not respond.
    pub ready: Option<bool>,
}

/// Returns the IP address in a peer URL.
pub fn address_of_url(url: &str) -> Option<IpAddr> {
    url.strip_prefix("https://")?.parse().ok().map(|socket: SocketAddr| socket.ip())
}

/// The cluster to which the nodes belong.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClusterAddresses<'a> {
    /// No longer used.
    pub names: &'a [String],
    /// The view of a responding node.
    pub view: Option<&'a ClusterView>,
    /// Whether a member cannot change its address, as in K3s.
    pub has_fixed_members: bool,
    /// The number of store servers that cannot be reached.
    pub unreachable_servers: usize,
}

/// A node that gets another address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddressChange {
    /// The name in the inventory.
    pub host: String,
    /// The old address.
    pub from: IpAddr,
    /// The new address.
    pub to: IpAddr,
    /// Whether the node cannot serve at the old address until its turn to restart.
    pub is_lost: bool,
    /// The member that must be replaced, because it cannot change its address.
    pub replaced_member: Option<String>,
}

impl fmt::Display for AddressChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the address of {} changes from {} to {}", self.host, self.from, self.to)
    }
}

/// The kind of an [`Problem<ObstacleKind>`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObstacleKind {
    /// The machine does not have the node's address.
    MissingAddress,
    /// Too few members keep their addresses to admit the others again.
    NeedsReset,
    /// The default route has another address than the node, whose address still exists.
    AmbiguousAddress,
}

/// Fails with all `obstacles`, if there are any. Their messages name the hosts.
pub fn refuse<'a>(
    obstacles: impl Iterator<Item = &'a Problem<ObstacleKind>>,
) -> Result<(), Failure> {
    problem::refuse(obstacles.cloned().map(|mut obstacle| {
        obstacle.subject = Subject::Cluster;
        obstacle
    }))
}

/// The differences between the inventory's addresses and the cluster's.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AddressPlan {
    /// The nodes that get another address.
    pub changes: Vec<AddressChange>,
    /// The reasons not to continue.
    pub obstacles: Vec<Problem<ObstacleKind>>,
}

impl AddressPlan {
    /// Compares the addresses of `nodes` with those that they had.
    pub fn new(nodes: &[NodeAddresses], cluster: &ClusterAddresses<'_>) -> Self {
        let mut plan = Self::default();
        for node in nodes {
            let recorded = node.recorded_address(cluster.view);
            match node.missing_address().or_else(|| node.ambiguous_address()) {
                Some(obstacle) => plan.obstacles.push(obstacle),
                None => plan.changes.extend(node.change(recorded, cluster.has_fixed_members)),
            }
        }
        plan.check_remaining_quorum(nodes, cluster);
        plan
    }

    /// Returns the change of `host`.
    pub fn change_of(&self, host: &str) -> Option<&AddressChange> {
        self.changes.iter().find(|change| change.host == host)
    }

    /// Returns whether the node of `host` cannot serve at its old address.
    pub fn is_lost(&self, host: &str) -> bool {
        self.change_of(host).is_some_and(|change| change.is_lost)
    }

    /// Returns whether only a cluster reset can move the servers.
    pub fn needs_reset(&self) -> bool {
        self.obstacles.iter().any(|obstacle| obstacle.check == ObstacleKind::NeedsReset)
    }

    /// Replaces members only if the others are a quorum.
    fn check_remaining_quorum(&mut self, nodes: &[NodeAddresses], cluster: &ClusterAddresses<'_>) {
        let members = || nodes.iter().filter(|node| node.member.is_some());
        let staying = members().filter(|node| self.change_of(&node.host).is_none()).count();
        let listed = cluster.view.map(|view| view.members.iter().filter(|it| it.voter).count());
        let voters = listed.unwrap_or(0).max(members().count() + cluster.unreachable_servers);
        if staying >= quorum(voters) {
            return;
        }
        let remedy = if staying + cluster.unreachable_servers >= quorum(voters) {
            Remedy::manual("switch the other servers on").then(Remedy::up())
        } else {
            Remedy::run("recover")
                .which("moves all servers, through a cluster reset that keeps the data")
        };
        for change in &mut self.changes {
            if change.replaced_member.take().is_some() {
                let message = format!(
                    "{change}, but it cannot join again: {staying} of {voters} etcd members \
                     are reachable at their old addresses, which is not a quorum"
                );
                let obstacle = Problem::of(ObstacleKind::NeedsReset, Severity::Bad, message);
                self.obstacles.push(obstacle.on(&change.host).advise(remedy.clone()));
            }
        }
    }
}

impl NodeAddresses {
    /// Returns the address under which the cluster knows the node.
    fn recorded_address(&self, view: Option<&ClusterView>) -> Option<IpAddr> {
        let of_member = || {
            let member = view?.members.iter().find(|it| node_of(&it.name) == self.node)?;
            address_of_url(member.peer_urls.first()?)
        };
        let of_node =
            || first_address(&view?.nodes.iter().find(|it| it.name == self.node)?.internal_ip);
        of_member().or(self.on_disk).or_else(of_node)
    }

    fn is_empty(&self) -> bool {
        self.installed.is_none() && self.member.is_none()
    }

    /// Returns whether `address` is neither this host's nor meant to be.
    fn is_foreign(&self, address: IpAddr) -> bool {
        !self.on_host.contains(&address) && Some(address) != self.desired
    }

    /// Returns the configured address, if it will be replaced.
    pub fn outdated_address(&self) -> Option<IpAddr> {
        let desired = self.desired?;
        self.installed.as_ref()?.address.filter(|address| *address != desired)
    }

    fn obstacle(
        &self,
        kind: ObstacleKind,
        message: String,
        remedy: Remedy,
    ) -> Problem<ObstacleKind> {
        Problem::of(kind, Severity::Bad, message).on(&self.host).advise(remedy)
    }

    fn missing_address(&self) -> Option<Problem<ObstacleKind>> {
        let installed = self.installed.as_ref()?;
        let (address, place) = match installed.unmanaged_address {
            Some(address) => (address, "node-ip in the settings of its K3s"),
            None => (self.desired?, "its node_ip in the inventory"),
        };
        let keeps_working = self.ready == Some(true) && self.outdated_address().is_none();
        let is_usable = address.is_loopback() || self.on_host.contains(&address);
        if keeps_working || is_usable || self.on_host.is_empty() {
            return None;
        }
        let host = &self.host;
        let actual: Vec<String> = self.on_host.iter().map(IpAddr::to_string).collect();
        Some(
            self.obstacle(
                ObstacleKind::MissingAddress,
                format!(
                    "{host} does not have its node's address {address}, only {}",
                    actual.join(", ")
                ),
                Remedy::manual(format!("give {host} that address, or correct {place}"))
                    .then(Remedy::up()),
            ),
        )
    }

    /// A Wi-Fi, a modem or a VPN can take the default route. That is no request to move the node.
    fn ambiguous_address(&self) -> Option<Problem<ObstacleKind>> {
        let current = self.outdated_address().filter(|it| self.on_host.contains(it))?;
        let (host, other) = (&self.host, self.desired.filter(|_| self.is_inferred)?);
        Some(self.obstacle(
            ObstacleKind::AmbiguousAddress,
            format!("the node of {host} has the address {current}, but its default route has changed or is missing, so it would now get {other}"),
            Remedy::manual(format!("set `node_ip: {current}` for {host} to keep the address, or `node_ip: {other}` to move the node")),
        ))
    }

    fn change(&self, recorded: Option<IpAddr>, has_fixed_members: bool) -> Option<AddressChange> {
        let to = self.desired.filter(|_| !self.is_empty())?;
        let from = match self.outdated_address() {
            Some(configured) => recorded.unwrap_or(configured),
            // Settings outside the inventory may give a working node any address.
            None => recorded.filter(|it| self.is_foreign(*it) && self.ready != Some(true))?,
        };
        (from != to).then(|| AddressChange {
            host: self.host.clone(),
            from,
            to,
            is_lost: self.is_foreign(from),
            replaced_member: self.member.clone().filter(|_| has_fixed_members),
        })
    }
}
