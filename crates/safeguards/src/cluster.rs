//! Tracks the cluster state observed on the servers' disks and nodes, and derives each host's
//! `layout`, `node_ip`, `bootstrap`, `peers`, `node` and `cluster` variables from it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k3sup_rs_cluster::addresses::AddressPlan;
use k3sup_rs_cluster::bootstrap;
use k3sup_rs_cluster::bootstrap::{Action, BootstrapPlan, Observation};
use k3sup_rs_cluster::safety::SafetyRule;
use k3sup_rs_core::limits::SUPERVISOR_PORT;
use k3sup_rs_core::pki::token::{AGENT_USER, Token, TokenError};
use k3sup_rs_core::problem::Problem;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_distribution::settings::{configured_address, configured_server_address, server_url};
use k3sup_rs_inventory::NodeSettings;
use k3sup_rs_protocol::layout::{Distribution, Role, ServerComponents, external_installation};
use k3sup_rs_protocol::view::{ClusterView, DiskView};
use k3sup_rs_protocol::{Facts, ReadResult};
use k3sup_rs_runner::hosts::fleet::{Fleet, FleetHost};
use k3sup_rs_runner::hosts::host::HostRun;
use k3sup_rs_template::{Engine, Var};
use serde_json::{Value as Json, json};

use super::address::NodeLocation;
use crate::distribution::provisioner;
use crate::node_names::hosts_with_inventory_names;
use crate::workloads::Workloads;

/// The variables that describe the whole cluster.
pub(super) const STATE_VARIABLES: &[&str] = &[
    "bootstrap",
    "cluster",
    "cluster_token",
    "doors",
    "k3sup_ready_servers",
    "node",
    "peers",
    "servers",
    "openings",
    "k3sup_firewall_rules",
    "k3sup_api_host",
    "k3sup_api_servers",
];

/// Those of them that are unknown until the hosts have been observed.
const VARS_AFTER_OBSERVATION: &[&str] = STATE_VARIABLES.split_at(7).0;

/// The variables whose names an inventory may use for its own purposes. The built-in playbooks read
/// them with the prefix `k3sup_`.
const COMMON_NAMES: [&str; 4] = ["bootstrap", "cluster", "node", "node_name"];

/// The template for the agents' join token: the agent token in the format of the cluster token, or
/// else the distribution's default.
const AGENT_TOKEN: &str = "{{ k3sup_default_agent_token if agent_token is not defined else \
    cluster_token | regex_replace('server:.*$', 'node:') ~ (agent_token | regex_replace('^K10[0-9a-f]{64}::node:', '')) \
    if '::' in cluster_token else agent_token }}";

/// The variables that are unknown until a host's facts have been gathered.
pub(super) const VARS_AFTER_FACTS: &[&str] = &["ansible_facts", "layout", "lab_root"];

/// Returns whether `name` is valid in a certificate: an IP address or a DNS name (RFC 1123).
fn is_valid_san(name: &str) -> bool {
    let label = |label: &str| {
        !label.is_empty()
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.chars().all(|character| character.is_ascii_alphanumeric() || character == '-')
    };
    name.parse::<std::net::IpAddr>().is_ok() || name.split('.').all(label)
}

/// Returns whether `host` is an adopted server whose inventory does not need etcd.
fn may_keep_sqlite(host: &HostRun) -> bool {
    let is_adopted =
        |facts| external_installation(Distribution::K3s, Role::Server, facts).is_some();
    // `install --cluster` sets the second variable.
    let needs_etcd =
        ["snapshot", "k3sup_needs_etcd"].iter().any(|it| host.fleet.vars.get(it).is_some());
    host.is_server() && host.facts().is_some_and(is_adopted) && !needs_etcd
}

/// The observed state of the cluster.
#[derive(Clone, Debug, Default)]
pub(super) struct ClusterState {
    pub(super) locations: BTreeMap<String, NodeLocation>,
    /// The addresses that differed from the inventory at the start of the run.
    pub(super) addresses: AddressPlan,
    /// The bootstrap plan, decided once from the state at the start of the run.
    pub(super) plan: Option<BootstrapPlan>,
    /// Whether each host's node was ready at the start of the run.
    ready: BTreeMap<String, bool>,
    /// The nodes that a ready server listed at the start of the run.
    registered: BTreeSet<String>,
    /// The servers whose Kubernetes API worked at the start of the run.
    api_servers: Vec<String>,
    /// The templates of the distribution's own manifests.
    pub(super) own_manifests: Vec<&'static str>,
    /// The inventory's Kubernetes objects, if the playbook applies them.
    pub(super) workloads: Option<Arc<Workloads>>,
    /// The starting hosts whose volumes could not be listed, because no API worked at the start.
    pub(super) unlisted_volumes: Vec<(String, k3sup_rs_volumes::Config)>,
    /// Each server's address and supervisor port according to the inventory.
    inventory_addresses: BTreeMap<String, (String, u16)>,
    /// The components of those K3s servers that do not run all of them.
    components: BTreeMap<String, ServerComponents>,
    /// The load balancers' names and addresses, in inventory order. Their facts are ignored, so
    /// that a run that excludes them configures the servers identically.
    balancers: Vec<(String, String)>,
    /// The address through which each host reaches the cluster.
    entry_addresses: BTreeMap<String, String>,
    /// The servers' virtual IP.
    api_vip: Option<String>,
    ca_hash: Option<String>,
    name: String,
    secret: Secret,
    /// The agents' secret that is derived from the servers'.
    pub(super) agent_secret: Option<Secret>,
    /// Whether the agents use the servers' token or one of the user's instead.
    pub(super) has_underived_agent_token: bool,
    /// Whether the servers use an external datastore.
    pub(super) has_external_datastore: bool,
    /// Descriptions of K3s settings that must be equal on all servers but differ.
    pub(super) differences: Vec<String>,
    /// Additional K3s and firewall variables that only some hosts have.
    pub(super) extra_host_vars: BTreeMap<String, BTreeMap<String, Var>>,
}

impl ClusterState {
    /// Creates the initial state. `token` is either the bare secret or the full token.
    pub(super) fn new(name: &str, token: &Secret) -> Result<Self, TokenError> {
        if token.is_empty() {
            return Ok(Self { name: name.to_owned(), ..Self::default() });
        }
        let token = Token::parse(token.expose())?;
        Ok(Self {
            name: name.to_owned(),
            ca_hash: token.ca_hash,
            secret: token.password,
            ..Self::default()
        })
    }

    /// Returns the token's secret, which must be masked in output.
    pub(super) fn secret(&self) -> &Secret {
        &self.secret
    }

    /// Replaces the token's secret.
    pub(super) fn set_secret(&mut self, secret: Secret) {
        self.secret = secret;
    }

    /// Returns the hash of the servers' CA, if it is known.
    pub(super) fn ca_hash(&self) -> Option<&str> {
        self.ca_hash.as_deref()
    }

    /// Returns whether the CA hash, and therefore the full token, is known.
    pub(super) fn has_ca(&self) -> bool {
        self.ca_hash.is_some()
    }

    /// Records the locations of the nodes of `fleet`, from the inventory and the facts of `hosts`.
    pub(super) fn locate_nodes(&mut self, engine: &Engine, fleet: &Fleet, hosts: &[HostRun]) {
        self.read_inventory_addresses(engine, &fleet.hosts);
        let provisioner = provisioner(fleet.distribution);
        let servers = fleet.hosts.iter().filter(|host| host.role == Some(Role::Server));
        let server_components =
            servers.map(|host| (host.name.clone(), provisioner.duties(engine, &host.vars)));
        self.components = server_components
            .filter(|(_, duties)| *duties != ServerComponents::default())
            .collect();
        let inventory_names = hosts_with_inventory_names(hosts);
        for host in hosts {
            if let (Some(role), Some(facts)) = (host.fleet.role, host.facts()) {
                let (name, vars) = (host.name(), &host.fleet.vars);
                let renamed = inventory_names
                    .contains(name)
                    .then(|| Facts { hostname: name.to_owned(), ..facts.clone() });
                let facts = renamed.as_ref().unwrap_or(facts);
                let location =
                    NodeLocation::locate(engine, name, role, vars, facts, fleet.distribution);
                self.locations.insert(name.to_owned(), location);
            }
        }
    }

    /// Takes the CA hash from the hosts' observed state, unless it is already known.
    pub(super) fn update_ca_hash(&mut self, hosts: &[HostRun]) {
        if self.ca_hash.is_some() {
            return;
        }
        let servers = hosts.iter().filter(|host| host.fleet.role == Some(Role::Server));
        self.ca_hash = servers.filter_map(|host| self.observe(host)).find_map(|observation| {
            let live_hash =
                observation.view.map(|view| view.ca_hash).filter(|hash| !hash.is_empty());
            live_hash.or_else(|| observation.disk.filter(|disk| !disk.removed)?.ca_hash)
        });
    }

    /// Returns the node name of `host`. For a K3s node installed by another tool, it may differ
    /// from the inventory name.
    pub(super) fn node_name<'a>(&'a self, host: &'a str) -> &'a str {
        let node = self.locations.get(host).and_then(|location| location.k3s.as_ref());
        node.map_or(host, |node| node.name.as_str())
    }

    /// Returns whether the node of `host` was ready at the start of the run.
    pub(super) fn is_ready(&self, host: &str) -> bool {
        self.ready.get(host).copied().unwrap_or(false)
    }

    /// Returns whether the cluster runs Kubernetes.
    pub(super) fn has_kubernetes(&self) -> bool {
        self.locations.values().any(|location| location.kubernetes.is_some())
    }

    /// Returns whether the node of `host` runs pods.
    pub(super) fn has_kubelet(&self, host: &str) -> bool {
        let node = self.locations.get(host).and_then(|location| location.kubernetes.as_ref());
        node.is_some_and(|node| node.has_kubelet)
    }

    /// Returns whether a server had the cluster's data at the start of the run.
    pub(super) fn has_data(&self) -> bool {
        let mut steps = self.plan.iter().flat_map(|plan| &plan.steps);
        steps.any(|step| matches!(step.action, Action::None | Action::Start | Action::Migrate))
    }

    /// Returns whether a Kubernetes API worked at the start of the run.
    pub(super) fn has_working_api(&self) -> bool {
        !self.api_servers.is_empty()
    }

    /// Returns whether the cluster has Kubernetes, and no API but that of `host` worked at the start.
    pub(super) fn is_only_api_server(&self, host: &str) -> bool {
        self.has_kubernetes() && self.api_servers.iter().all(|server| server == host)
    }

    /// Returns the first server whose Kubernetes API worked at the start of the run.
    pub(super) fn working_api_server(&self) -> Option<&str> {
        self.api_servers.first().map(String::as_str)
    }

    /// Returns whether `server` was a member, and has to join again as a new one.
    pub(super) fn rejoins(&self, server: &str) -> bool {
        let step = self.plan.as_ref().and_then(|plan| plan.step(server));
        step.is_some_and(|step| step.action == Action::Rejoin || !step.remove.is_empty())
    }

    /// Returns whether the cluster listed `node` at the start of the run.
    pub(super) fn is_registered(&self, node: &str) -> bool {
        self.registered.contains(node)
    }

    /// Returns whether the Kubernetes API of `host` worked when its node was last observed.
    pub(super) fn serves_api(&self, host: &HostRun) -> bool {
        let is_k3s = self.locations.get(host.name()).is_some_and(|location| location.k3s.is_some());
        let works = |view: &ClusterView| {
            view.ready
                && view
                    .kubernetes
                    .as_ref()
                    .map_or(is_k3s, |kubernetes| kubernetes.problem.is_none())
        };
        !host.is_out && self.has_api(host.name()) && self.view(host).is_some_and(works)
    }

    fn has_api(&self, host: &str) -> bool {
        let node = self.locations.get(host).and_then(|location| location.kubernetes.as_ref());
        node.is_some_and(|node| node.api.is_some()) && self.components(host).api
    }

    /// Returns the server through which tasks reach the Kubernetes API while `host` is maintained:
    /// if possible, one that works and stays up.
    fn api_host<'a>(&self, host: &str, servers: &'a [String]) -> Option<&'a String> {
        let candidates = servers.iter().filter(|name| self.has_api(name));
        candidates.min_by_key(|name| {
            (!self.api_servers.contains(name), !self.is_ready(name), *name == host)
        })
    }

    /// Decides each server's bootstrap action from the observed state. An unreachable server is
    /// never assumed to have no data (`trust_absent` is `false`).
    pub(super) fn plan_bootstrap(
        &mut self,
        hosts: &[HostRun],
    ) -> Result<(), Vec<Problem<SafetyRule>>> {
        for host in hosts {
            let view = self.observe(host).and_then(|observation| observation.view);
            let view = view.filter(|view| view.ready);
            if view.is_some() && self.serves_api(host) {
                self.api_servers.push(host.name().to_owned());
            }
            self.ready.insert(host.name().to_owned(), view.is_some());
            self.registered
                .extend(view.into_iter().flat_map(|view| view.nodes).map(|node| node.name));
        }
        let servers: Vec<Observation> = hosts
            .iter()
            .filter(|host| host.fleet.role == Some(Role::Server))
            .map(|host| {
                self.observe(host).unwrap_or_else(|| Observation {
                    name: host.name().to_owned(),
                    ..Observation::default()
                })
            })
            .collect();
        if let Some(finding) = hosts.iter().find_map(|host| self.unreadable_disk(host)) {
            return Err(vec![finding]);
        }
        if !servers.is_empty() {
            self.plan = Some(if self.has_external_datastore {
                bootstrap::decide_external(&servers)?
            } else if hosts.iter().any(may_keep_sqlite) {
                k3sup_rs_cluster::bootstrap::decide_keeping_sqlite(&servers)?
            } else {
                bootstrap::decide(&servers, false)?
            });
        }
        self.update_ca_hash(hosts);
        Ok(())
    }

    /// Reports a server whose data could not be read, and which must not be set up as a new one.
    fn unreadable_disk(&self, host: &HostRun) -> Option<Problem<SafetyRule>> {
        let name = host.name();
        let is_server = host.fleet.role == Some(Role::Server) && !host.is_out;
        let read = self.locations.get(name).filter(|_| is_server)?.disk_read();
        let error = host.host_state.answer(&read)?.as_ref().err()?;
        let message = format!("cannot tell which cluster's data {name} has: {}", error.message);
        let hint = format!(
            "repair the data or, if the other servers have quorum, run `k3sup-rs replace {name}`"
        );
        Some(SafetyRule::MayHaveData.violated(message).advise(hint))
    }

    fn observe(&self, host: &HostRun) -> Option<Observation> {
        let location = self.locations.get(host.name())?;
        if host.is_out {
            return None;
        }
        let mut disk = match host.host_state.peek(&location.disk_read()) {
            Some(ReadResult::Disk(disk)) => disk.clone(),
            _ => None::<DiskView>,
        };
        if let Some((disk, change)) = disk.as_mut().zip(self.addresses.change_of(host.name())) {
            disk.removed |= change.replaced_member.as_ref() == Some(&disk.member_name);
        }
        Some(Observation {
            name: host.name().to_owned(),
            node: location.k3s.as_ref().map(|node| node.name.clone()),
            reachable: true,
            disk,
            view: self.view(host).filter(|_| !self.must_stop(host.name())).cloned(),
            storeless: !self.components(host.name()).store,
        })
    }

    /// Returns whether the node of `host` cannot keep running until it gets its new address.
    fn must_stop(&self, host: &str) -> bool {
        self.addresses.change_of(host).is_some_and(|it| it.is_lost || it.replaced_member.is_some())
    }

    /// Returns the components that the server `name` runs.
    pub(super) fn components(&self, name: &str) -> ServerComponents {
        self.components.get(name).copied().unwrap_or_default()
    }

    /// Returns the most recently observed cluster view of the node on `host`.
    pub(super) fn view<'a>(&self, host: &'a HostRun) -> Option<&'a ClusterView> {
        match host.host_state.peek(&self.locations.get(host.name())?.cluster_read()) {
            Some(ReadResult::Cluster(view)) => view.as_deref(),
            _ => None,
        }
    }

    /// Returns the cluster-derived variables of `host`. Those that are not yet known are marked as
    /// unknown.
    pub(super) fn vars(&self, host: &str, servers: &[String]) -> BTreeMap<String, Var> {
        let mut vars = BTreeMap::new();
        let mut set = |name: &str, value: Json| vars.insert(name.to_owned(), Var::Plain(value));
        let location = self.locations.get(host);
        if let Some(location) = location {
            set("layout", serde_json::to_value(&location.layout).unwrap_or_default());
            set("node_ip", location.node_ip.as_str().into());
            set("node_name", self.node_name(host).into());
        }
        let extra_vars = self.extra_host_vars.get(host);
        let peers = || servers.iter().filter(|name| name.as_str() != host);
        // Only a store member can admit a joining server, so list members first.
        let members = peers().filter(|name| self.components(name).store);
        let peers = members.chain(peers().filter(|name| !self.components(name).store));
        let peers: Vec<String> = peers.filter_map(|name| self.supervisor_url(name)).collect();
        set("peers", peers.into());
        let server = |name: &String| {
            let (address, port) = self.address(name)?;
            let ServerComponents { api, store, .. } = self.components(name);
            Some(
                json!({ "name": name, "address": address, "port": port, "api": api, "store": store }),
            )
        };
        set("servers", servers.iter().filter_map(server).collect());
        let balancer =
            |(name, address): &(String, String)| json!({ "name": name, "address": address });
        set("loadbalancers", self.balancers.iter().map(balancer).collect());
        let entry = self.entry_addresses.get(host);
        set("entry_address", json!(entry));
        set("entry_url", json!(entry.map(|entry| server_url(entry, SUPERVISOR_PORT))));
        set("entry_names", self.entry_names(host).into());
        vars.extend(
            extra_vars.into_iter().flatten().map(|(name, var)| (name.clone(), var.clone())),
        );
        let mut set = |name: &str, value: Json| vars.insert(name.to_owned(), Var::Plain(value));
        if let Some(ready) = self.ready.get(host) {
            let supervisor = location.map(|location| location.supervisor.as_str());
            let node = json!({
                "ready": ready,
                "registered": self.registered.contains(self.node_name(host)),
                "supervisor": supervisor,
                "has_kubelet": self.has_kubelet(host),
                "has_api": self.has_api(host),
                "must_stop": self.must_stop(host),
                "servers_move": servers.iter().any(|it| self.addresses.change_of(it).is_some()),
            });
            if self.has_kubernetes() {
                set("k3sup_api_host", json!(self.api_host(host, servers)));
                set("k3sup_api_servers", json!(self.api_servers));
            }
            set("node", node);
            set("bootstrap", self.bootstrap_var(host));
            set("k3sup_ready_servers", self.ready_servers(servers).into());
            vars.insert("cluster_token".to_owned(), Var::Secret(self.token()));
            vars.insert(
                "k3sup_default_agent_token".to_owned(),
                Var::Secret(self.default_agent_token()),
            );
            let cluster = json!({
                "name": self.name,
                "token": "{{ cluster_token }}",
                "agent_token": AGENT_TOKEN,
            });
            vars.insert("cluster".to_owned(), Var::Template(cluster));
        } else {
            vars.extend(
                VARS_AFTER_OBSERVATION.iter().map(|name| ((*name).to_owned(), Var::Unknown)),
            );
        }
        for name in COMMON_NAMES {
            vars.extend(vars.get(name).cloned().map(|var| (format!("k3sup_{name}"), var)));
        }
        vars
    }

    /// Returns the servers that were ready at the start of the run.
    /// Those that run an API server come first.
    fn ready_servers(&self, servers: &[String]) -> Vec<String> {
        let ready = servers.iter().filter(|name| self.is_ready(name));
        let (api, others): (Vec<_>, Vec<_>) = ready.partition(|name| self.components(name).api);
        api.into_iter().chain(others).cloned().collect()
    }

    /// Returns the URL of a server's supervisor from its facts, falling back to the inventory, so
    /// that a temporarily offline server does not change the other servers' configuration.
    fn supervisor_url(&self, server: &str) -> Option<String> {
        self.address(server).map(|(address, port)| server_url(address, port))
    }

    /// Returns a server's address and supervisor port, from its facts or else the inventory.
    pub(super) fn address(&self, server: &str) -> Option<(&str, u16)> {
        let location = self
            .locations
            .get(server)
            .map(|location| (location.server_address.as_str(), location.port));
        location.or_else(|| {
            self.inventory_addresses.get(server).map(|(address, port)| (address.as_str(), *port))
        })
    }

    /// Records the addresses of servers and load balancers from the inventory.
    fn read_inventory_addresses(&mut self, engine: &Engine, hosts: &[FleetHost]) {
        self.balancers.clear();
        let mut servers = hosts.iter().filter(|host| host.role == Some(Role::Server));
        self.api_vip = servers
            .find_map(|server| Some(NodeSettings::of(&server.vars).api_vip_address()?.to_string()));
        for host in hosts {
            match host.role {
                Some(Role::Server) => {
                    let port = NodeSettings::of(&host.vars).server_port();
                    let address = configured_server_address(engine, &host.name, &host.vars);
                    self.inventory_addresses.insert(host.name.clone(), (address, port));
                }
                Some(Role::LoadBalancer) => {
                    let address = configured_address(engine, &host.name, &host.vars);
                    self.balancers.push((host.name.clone(), address));
                }
                _ => {}
            }
        }
        for host in hosts {
            let settings = NodeSettings::of(&host.vars);
            let entry = settings
                .loadbalancer_address()
                .or_else(|| settings.loadbalancer_vip_address())
                .or_else(|| match self.balancers.as_slice() {
                    [(_, address)] => Some(address.clone()),
                    _ => None,
                });
            self.entry_addresses.extend(entry.map(|entry| (host.name.clone(), entry)));
        }
    }

    /// Returns all names and addresses that lead to the servers: the load balancers and `api_vip`.
    fn entry_names(&self, host: &str) -> Vec<String> {
        let mut names: Vec<String> = Vec::new();
        let balancers = self.balancers.iter().flat_map(|(name, address)| [name, address]);
        for name in self.entry_addresses.get(host).into_iter().chain(balancers).chain(&self.api_vip)
        {
            // A load balancer's inventory name is not necessarily a valid DNS name.
            if !names.contains(name) && is_valid_san(name) {
                names.push(name.clone());
            }
        }
        names
    }

    /// Returns the token in its fullest available form.
    fn token(&self) -> Secret {
        let user = "server".to_owned();
        Token { ca_hash: self.ca_hash.clone(), user, password: self.secret.clone() }.text()
    }

    fn default_agent_token(&self) -> Secret {
        let derived = self.agent_secret.clone().filter(|_| !self.has_underived_agent_token);
        let Some(password) = derived else { return self.token() };
        Token { ca_hash: self.ca_hash.clone(), user: AGENT_USER.to_owned(), password }.text()
    }

    fn bootstrap_var(&self, name: &str) -> Json {
        let steps = self.plan.as_ref().map_or_default(|plan| plan.steps.as_slice());
        let url = |server: &str| self.supervisor_url(server);
        // With an external datastore, all servers are equivalent.
        let is_live = |step: &&bootstrap::Step| match step.action {
            Action::None | Action::Start | Action::Init | Action::Migrate => true,
            Action::Join => self.has_external_datastore,
            Action::Rejoin | Action::Absent => false,
        };
        let has_api = |step: &&bootstrap::Step| self.components(&step.server).api;
        let api_server = steps.iter().filter(has_api).find(is_live);
        if let Some(step) = steps.iter().find(|step| step.server == name) {
            return json!({
                "action": step.action,
                "via": step.via,
                "server_url": step.via.as_deref().and_then(url),
                "remove": step.remove,
                // The server that creates the cluster has no other server to query.
                "api": step.via.as_ref().and(api_server).map(|step| step.server.as_str()),
            });
        }
        // An agent registers through a server that is up by the agent's turn, which by then is all
        // of them.
        let is_present = |step: &&bootstrap::Step| step.action != Action::Absent;
        let api_server = api_server.or_else(|| steps.iter().filter(has_api).find(is_present));
        let via = api_server.or_else(|| steps.iter().find(is_live));
        json!({
            "action": "none",
            "via": via.map(|step| step.server.as_str()),
            "server_url": via.and_then(|step| url(&step.server)),
            "remove": [],
            "api": api_server.map(|step| step.server.as_str()),
        })
    }
}
