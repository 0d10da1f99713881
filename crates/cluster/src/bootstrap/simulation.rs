//! A simulated cluster for the tests: servers with disks and processes, the membership, and the
//! effect of each step on them.

use std::collections::BTreeMap;

use k3sup_rs_core::quorum::quorum;
use k3sup_rs_protocol::view::{ClusterView, DiskView, MemberView};

use super::{Action, Observation, Step};
use crate::safety::node_of;

/// One server.
#[derive(Clone, Debug, Default)]
pub(super) struct SimulatedServer {
    pub(super) reachable: bool,
    /// The cluster ID and member ID on the server's disk.
    pub(super) disk: Option<(String, String)>,
    pub(super) running: bool,
}

/// The complete simulated state.
#[derive(Clone, Debug, Default)]
pub(super) struct SimulatedCluster {
    pub(super) servers: BTreeMap<String, SimulatedServer>,
    /// The voters (member ID to name) of each cluster, by cluster ID.
    pub(super) members: BTreeMap<String, BTreeMap<String, String>>,
    /// The number of times that a cluster was initialized.
    pub(super) init_count: usize,
    next_id: usize,
}

impl SimulatedCluster {
    pub(super) fn new(count: usize) -> Self {
        let reachable_server = SimulatedServer { reachable: true, ..SimulatedServer::default() };
        let servers =
            (1..=count).map(|n| (format!("server{n}"), reachable_server.clone())).collect();
        Self { servers, ..Self::default() }
    }

    fn allocate_id(&mut self) -> String {
        self.next_id += 1;
        format!("{:x}", self.next_id)
    }

    /// Returns whether the server is running and its disk belongs to a current member.
    fn is_live_member(&self, server: &SimulatedServer, cluster: &str) -> bool {
        let members = self.members.get(cluster);
        server.running
            && server.disk.as_ref().is_some_and(|(id, member)| {
                id == cluster && members.is_some_and(|members| members.contains_key(member))
            })
    }

    fn has_quorum(&self, cluster: &str) -> bool {
        let live = self.servers.values().filter(|s| self.is_live_member(s, cluster)).count();
        self.members.get(cluster).is_some_and(|members| live >= quorum(members.len()))
    }

    pub(super) fn observe(&self) -> Vec<Observation> {
        let observe_server = |(name, server): (&String, &SimulatedServer)| {
            let is_reachable = |server: &&SimulatedServer| server.reachable;
            let disk = Some(server).filter(is_reachable).and_then(|server| server.disk.as_ref());
            Observation {
                name: name.clone(),
                reachable: server.reachable,
                disk: disk.map(|(cluster_id, member_id)| DiskView {
                    cluster_id: cluster_id.clone(),
                    member_id: member_id.clone(),
                    member_name: format!("{name}-00000000"),
                    ..DiskView::default()
                }),
                view: disk
                    .filter(|_| server.running)
                    .map(|(cluster, _)| self.view(cluster, server)),
                ..Observation::default()
            }
        };
        self.servers.iter().map(observe_server).collect()
    }

    fn view(&self, cluster: &str, server: &SimulatedServer) -> ClusterView {
        let leader = self.has_quorum(cluster);
        let healthy = |id: &String| {
            self.servers.values().any(|s| {
                s.disk.as_ref().is_some_and(|(_, member)| member == id)
                    && self.is_live_member(s, cluster)
            })
        };
        let members = self.members.get(cluster).into_iter().flatten();
        ClusterView {
            cluster_id: cluster.to_owned(),
            ready: leader && self.is_live_member(server, cluster),
            leader_id: leader.then(|| "1".to_owned()),
            members: members
                .map(|(id, name)| MemberView {
                    id: id.clone(),
                    name: name.clone(),
                    voter: true,
                    healthy: healthy(id),
                    ..MemberView::default()
                })
                .collect(),
            ..ClusterView::default()
        }
    }

    /// Executes one step. Returns false if the step cannot succeed in the current state.
    pub(super) fn execute(&mut self, step: &Step) -> bool {
        match step.action {
            Action::None | Action::Absent => true,
            Action::Start => {
                self.server(&step.server).running = true;
                true
            }
            Action::Init => {
                let data = self.server(&step.server).disk.clone();
                assert!(
                    data.is_none_or(|(cluster, _)| cluster.is_empty()),
                    "must not initialize over existing data"
                );
                self.init_count += 1;
                let (cluster, member) = (self.allocate_id(), self.allocate_id());
                self.add_member(&step.server, &cluster, member);
                true
            }
            Action::Join | Action::Rejoin => self.join(step),
            // No simulated server uses SQLite.
            Action::Migrate => false,
        }
    }

    /// Simulates an interrupted step: a node that was about to initialize or join has a data
    /// directory but no member.
    pub(super) fn start_and_interrupt(&mut self, step: &Step) {
        let becomes_member = matches!(step.action, Action::Init | Action::Join | Action::Rejoin);
        if becomes_member && self.server(&step.server).disk.is_none() {
            self.server(&step.server).disk = Some((String::new(), String::new()));
        }
    }

    fn join(&mut self, step: &Step) -> bool {
        let via = step.via.clone().and_then(|via| self.servers.get(&via).cloned());
        let Some((cluster, _)) = via.filter(|via| via.running).and_then(|via| via.disk) else {
            return false;
        };
        if !self.has_quorum(&cluster) {
            return false;
        }
        let member = self.allocate_id();
        let members = self.members.entry(cluster.clone()).or_default();
        members.retain(|_, name| node_of(name) != step.server);
        self.add_member(&step.server, &cluster, member);
        true
    }

    fn add_member(&mut self, name: &str, cluster: &str, member: String) {
        let members = self.members.entry(cluster.to_owned()).or_default();
        members.insert(member.clone(), format!("{name}-00000000"));
        let server = self.server(name);
        server.disk = Some((cluster.to_owned(), member));
        server.running = true;
    }

    pub(super) fn server(&mut self, name: &str) -> &mut SimulatedServer {
        self.servers.get_mut(name).expect("the server exists in the simulation")
    }
}
