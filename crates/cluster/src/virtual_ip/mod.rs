//! Plans the keepalived instances with which the servers share the address `api_vip`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use k3sup_rs_protocol::{Facts, Nic, NicAddress, ServiceFacts};
use serde::Serialize;

/// The service that runs the cluster's keepalived, beside any that the user runs.
pub const SERVICE: &str = "k3sup-vip";

/// The configuration file of [`SERVICE`].
pub const CONFIG_FILE: &str = "/etc/k3sup-vip/keepalived.conf";

/// The configuration file of the host's own keepalived service.
pub const SYSTEM_CONFIG_FILE: &str = "/etc/keepalived/keepalived.conf";

/// The servers' virtual IP, and what is known about the hosts.
#[derive(Clone, Debug)]
pub struct VirtualIp<'a> {
    /// The address.
    pub address: IpAddr,
    /// The servers that have an API, in inventory order.
    pub servers: Vec<VirtualIpHost<'a>>,
    /// All other hosts.
    pub others: Vec<VirtualIpHost<'a>>,
    /// The addresses of the store's members, whether the inventory lists them or not.
    pub members: Vec<IpAddr>,
}

/// A host of a cluster with a virtual IP. A value that was not read is `None` or empty.
#[derive(Clone, Debug, Default)]
pub struct VirtualIpHost<'a> {
    /// The inventory name.
    pub name: &'a str,
    /// The variable `api_vip`.
    pub setting: Option<String>,
    /// The variable `api_vip_router_id`.
    pub router_id: Option<u8>,
    /// The node's address.
    pub address: Option<IpAddr>,
    /// The addresses that the inventory uses for something else, each with its variable.
    pub reserved: Vec<(&'static str, IpAddr)>,
    /// The port of the API.
    pub port: u16,
    /// The only address on which the API listens, if there is one.
    pub bind_address: Option<String>,
    /// The facts, if the host is reachable.
    pub facts: Option<&'a Facts>,
    /// Whether the node is ready and, with Kubernetes, an API server works.
    pub is_ready: bool,
    /// Whether the run cannot change the host, because it is outside `--limit`.
    pub is_excluded: bool,
    /// The content of [`CONFIG_FILE`].
    pub config: Option<&'a str>,
    /// The content of [`SYSTEM_CONFIG_FILE`].
    pub system_config: Option<&'a str>,
    /// The state of [`SERVICE`].
    pub service: Option<&'a ServiceFacts>,
}

/// The keepalived instance of one server: the variable `k3sup_vip`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct VrrpInstance<'a> {
    address: IpAddr,
    port: u16,
    /// The interface that gets the address.
    interface: &'a str,
    /// The node's address, from which advertisements are sent, and its interface.
    source: IpAddr,
    source_interface: &'a str,
    /// The names and addresses of the other servers.
    pub(crate) peers: Vec<(&'a str, IpAddr)>,
    router_id: u8,
    priority: usize,
    /// Whether keepalived may be stuck, because no server or several hold the address.
    must_restart: bool,
    /// Whether keepalived was stopped or crashing, in which case it cannot reload.
    was_down: bool,
}

impl<'a> VirtualIp<'a> {
    /// Returns `None` if none of `servers` sets `api_vip`.
    pub fn new(servers: Vec<VirtualIpHost<'a>>, others: Vec<VirtualIpHost<'a>>) -> Option<Self> {
        let address = servers.iter().find_map(|it| parse_address(it.setting.as_deref()?))?;
        Some(Self { address, servers, others, members: Vec::new() })
    }

    /// Returns the instance of `server`, unless that is unreachable or in another network.
    pub fn instance(&self, server: &VirtualIpHost<'a>) -> Option<VrrpInstance<'a>> {
        let (source, (nic, _)) = (server.address?, self.subnet(server)?);
        let source_nic = interface_addresses(server.facts?).find(|(_, it)| it.address == source);
        let position = self.servers.iter().position(|it| it.name == server.name)?;
        let peers = self.servers.iter().filter(|it| it.name != server.name);
        let peers = peers.filter_map(|it| Some((it.name, self.peer_address(it)?)));
        let (holders, unlisted) = (self.holders(), self.unlisted_peers());
        let count = self.servers.len() + unlisted.len();
        Some(VrrpInstance {
            address: self.address,
            port: server.port,
            interface: &nic.name,
            source,
            source_interface: &source_nic.map_or(nic, |(nic, _)| nic).name,
            peers: peers.chain(unlisted).collect(),
            router_id: self.router_id(server),
            // A backup waits longer the lower its priority, so wide steps avoid two takeovers.
            priority: 250 - position * 200 / count,
            must_restart: holders.is_empty() || (holders.len() > 1 && server.has(self.address)),
            was_down: server.service.is_some_and(|service| !service.active),
        })
    }

    /// Returns whether no reachable server has been set up for this address.
    pub fn is_new(&self) -> bool {
        !self.servers.iter().any(|server| server.is_set_up_for(self.address))
    }

    /// Returns a server outside `--limit` that sends no advertisements to `server`, so that both
    /// would take the address.
    pub fn unaware_peer(&self, server: &VirtualIpHost<'_>) -> Option<&'a str> {
        let address = server.address?;
        let is_unaware = |peer: &&VirtualIpHost<'_>| {
            peer.is_set_up_for(self.address) && !peer.is_configured_with(address)
        };
        self.servers.iter().filter(|it| it.is_excluded).find(is_unaware).map(|it| it.name)
    }

    /// Returns the hosts that have the address.
    pub(crate) fn holders(&self) -> Vec<&'a str> {
        let hosts = self.servers.iter().chain(&self.others);
        hosts.filter(|host| host.has(self.address)).map(|host| host.name).collect()
    }

    /// Returns the address of `server` whose subnet contains the virtual IP, preferably the node's.
    pub(crate) fn subnet(&self, server: &VirtualIpHost<'a>) -> Option<(&'a Nic, &'a NicAddress)> {
        interface_addresses(server.facts?)
            .filter(|(_, own)| is_neighbour(own, self.address))
            .min_by_key(|(_, own)| Some(own.address) != server.address)
    }

    pub(crate) fn router_id(&self, server: &VirtualIpHost<'_>) -> u8 {
        let [.., last_byte] = bits(self.address).0.to_be_bytes();
        server.router_id.unwrap_or(last_byte.max(1))
    }

    /// Returns the names and addresses in the servers' lists of peers.
    fn configured_peers(&self) -> impl Iterator<Item = (&'a str, IpAddr)> {
        let lines = self.servers.iter().filter_map(|it| it.config).flat_map(str::lines);
        let entries = lines.filter_map(|line| line.trim().split_once(" # "));
        entries.filter_map(|(address, name)| Some((name, address.parse().ok()?)))
    }

    /// Returns the peers that are missing from the inventory, but are still members. Without
    /// advertisements they would take the address too.
    fn unlisted_peers(&self) -> BTreeMap<&'a str, IpAddr> {
        let is_unlisted = |(name, address): &(&str, IpAddr)| {
            let mut hosts = self.servers.iter().chain(&self.others);
            self.members.contains(address)
                && hosts.all(|it| it.name != *name && it.address != Some(*address))
        };
        self.configured_peers().filter(is_unlisted).collect()
    }

    /// An offline server keeps the address that the others know, which the inventory may lack.
    fn peer_address(&self, peer: &VirtualIpHost<'_>) -> Option<IpAddr> {
        let known = self.configured_peers().find(|it| it.0 == peer.name).map(|it| it.1);
        known.filter(|_| peer.facts.is_none()).or(peer.address)
    }
}

impl VirtualIpHost<'_> {
    /// Returns the virtual IP in the host's [`CONFIG_FILE`].
    pub fn configured_address(&self) -> Option<IpAddr> {
        self.config?.lines().find_map(|line| parse_address(line.split_once(" dev ")?.0.trim()))
    }

    pub(crate) fn has(&self, address: IpAddr) -> bool {
        self.facts.is_some_and(|facts| facts.addresses.contains(&address.to_string()))
    }

    /// Returns whether `address` is the virtual IP of this host's keepalived, which keeps running
    /// if its configuration is damaged.
    pub(crate) fn is_set_up_for(&self, address: IpAddr) -> bool {
        match self.configured_address() {
            Some(configured) => configured == address,
            None => self.has(address) && self.service.is_some_and(|service| service.active),
        }
    }

    pub(crate) fn is_configured_with(&self, address: IpAddr) -> bool {
        let mut words = self.config.unwrap_or_default().split_whitespace();
        words.any(|word| parse_address(word) == Some(address))
    }
}

/// Parses an address with an optional prefix length.
pub fn parse_address(text: &str) -> Option<IpAddr> {
    text.split('/').next()?.parse().ok()
}

/// Returns whether the interface called `name` serves only containers, virtual machines or Services.
pub fn is_container_interface(name: &str) -> bool {
    let starts =
        "cilium cni docker flannel kube- lxcbr lxdbr nodelocaldns podman tunl virbr vxlan.calico";
    // Docker names a bridge after twelve digits of its network's ID, unlike `br-lan`.
    starts.split(' ').any(|start| name.starts_with(start))
        || name.strip_prefix("br-").is_some_and(|id| id.len() == 12)
}

/// Returns the first address of a host that is not on such an interface as `cni0`, and does not have the form of a virtual IP: a single
/// address within the subnet of another. The inventory cannot tell, once `api_vip` has changed.
pub fn first_own_address(facts: &Facts) -> Option<&String> {
    let is_for_containers = |address: IpAddr| {
        let mut owners = interface_addresses(facts).filter(|(_, own)| own.address == address);
        // kube-proxy repeats the node's own address on `kube-ipvs0`.
        let is_for_containers = |(nic, _): (&Nic, _)| is_container_interface(&nic.name);
        owners.next().is_some_and(is_for_containers) && owners.all(is_for_containers)
    };
    let is_virtual = |address: IpAddr| {
        let all = || interface_addresses(facts).map(|(_, own)| own);
        all().any(|own| own.address == address && host_mask(own) == 0)
            && all().any(|own| is_neighbour(own, address))
    };
    facts
        .addresses
        .iter()
        .find(|text| !text.parse().is_ok_and(|it| is_virtual(it) || is_for_containers(it)))
}

/// Returns whether `address` is the network or the broadcast address of `subnet`.
pub(crate) fn is_subnet_boundary(subnet: &NicAddress, address: IpAddr) -> bool {
    let mask = host_mask(subnet);
    [0, mask].contains(&(bits(address).0 & mask))
}

pub(crate) fn interface_addresses(facts: &Facts) -> impl Iterator<Item = (&Nic, &NicAddress)> {
    let nics = facts.machine.nics.iter().filter(|nic| nic.kind != "loopback");
    nics.flat_map(|nic| nic.addresses.iter().map(move |address| (nic, address)))
}

/// Returns whether `address` is another address in the subnet of `own`.
fn is_neighbour(own: &NicAddress, address: IpAddr) -> bool {
    let ((own_bits, own_width), (other_bits, width)) = (bits(own.address), bits(address));
    own_width == width && (1..=host_mask(own)).contains(&(own_bits ^ other_bits))
}

fn host_mask(subnet: &NicAddress) -> u128 {
    u128::MAX.unbounded_shr(128 - bits(subnet.address).1 + u32::from(subnet.prefix))
}

/// Returns the bits of `address` and their number.
fn bits(address: IpAddr) -> (u128, u32) {
    match address {
        IpAddr::V4(address) => (address.to_bits().into(), 32),
        IpAddr::V6(address) => (address.to_bits(), 128),
    }
}

#[cfg(test)]
mod tests;
