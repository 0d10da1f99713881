//! The nodes of the fake hosts, which create and join clusters and become ready like real ones.

use std::collections::BTreeMap;

use k3sup_rs_core::quorum::quorum;
use k3sup_rs_core::version::k3s_binary_version;
use k3sup_rs_protocol::layout::{Distribution, Role};
use k3sup_rs_protocol::view::{ClusterView, DiskView, MemberView, NodeView};
use k3sup_rs_protocol::{
    DiskSpeed, HostError, HostErrorKind, ListenOutcome, MeasureRequest, MeasureResult,
    ProbeOutcome, Vitals,
};
use sha2::{Digest, Sha256};

use super::{FakeFile, FakeWorld};

/// The content of a node's data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FakeDisk {
    Member { cluster: String, id: String },
    Agent,
}

impl FakeDisk {
    pub(super) fn view(&self) -> Option<DiskView> {
        match self {
            Self::Member { cluster, id } => Some(DiskView {
                cluster_id: cluster.clone(),
                member_id: id.clone(),
                ca_hash: Some(ca_hash(cluster)),
                ..DiskView::default()
            }),
            Self::Agent => None,
        }
    }
}

/// Returns a fake CA hash of realistic length.
fn ca_hash(cluster: &str) -> String {
    hex::encode(Sha256::digest(cluster.as_bytes()))
}

/// Returns ideal measurements: everything is fast and every port is open.
pub(super) fn measured(what: &MeasureRequest, blocked: &[String]) -> MeasureResult {
    match what {
        MeasureRequest::Vitals => MeasureResult::Vitals(Vitals::default()),
        MeasureRequest::DiskSpeed { writes_max, .. } => {
            MeasureResult::DiskSpeed(DiskSpeed { writes: *writes_max, ..DiskSpeed::default() })
        }
        MeasureRequest::Listen { doors: endpoints, .. } => {
            MeasureResult::Listening(vec![ListenOutcome::Open; endpoints.len()])
        }
        MeasureRequest::StopListening => MeasureResult::Stopped,
        MeasureRequest::Probe { door, .. }
            if blocked.contains(&door.address) || blocked.contains(&format!(":{}", door.port)) =>
        {
            MeasureResult::Probe(ProbeOutcome::TimedOut)
        }
        MeasureRequest::Probe { .. } => MeasureResult::Probe(ProbeOutcome::Yes { rtt_us: 100 }),
        MeasureRequest::Certificates { .. } => MeasureResult::Certificates(Vec::new()),
        MeasureRequest::Metrics(_) => MeasureResult::Metrics(None),
        MeasureRequest::Store(_) => MeasureResult::Store(k3sup_rs_protocol::StoreStatus::default()),
        MeasureRequest::K3sSnapshots(_) => MeasureResult::Snapshots(None),
        MeasureRequest::NodeLog { .. } => MeasureResult::Log(String::new()),
    }
}

fn refuse(message: impl Into<String>) -> HostError {
    HostError { kind: HostErrorKind::Service, message: message.into(), hint: None }
}

impl FakeWorld {
    /// Returns the cluster and member IDs on the disk of `name`, if it is a current member.
    fn member(&self, name: &str) -> Option<(&str, &str)> {
        match self.hosts[name].disk.as_ref()? {
            FakeDisk::Member { cluster, id } if self.clusters.get(cluster)?.contains_key(id) => {
                Some((cluster, id))
            }
            _ => None,
        }
    }

    fn live(&self, cluster: &str) -> usize {
        let lives = |name: &&String| {
            self.hosts[*name].running && self.member(name).is_some_and(|(id, _)| id == cluster)
        };
        self.hosts.keys().filter(lives).count()
    }

    fn has_quorum(&self, cluster: &str) -> bool {
        let members = self.clusters.get(cluster).map_or(0, BTreeMap::len);
        members > 0 && self.live(cluster) >= quorum(members)
    }

    pub(super) fn ready(&self, name: &str) -> Result<(), String> {
        let host = &self.hosts[name];
        if !host.running {
            return Err("nothing answers".to_owned());
        }
        if host.role == Some(Role::Agent) {
            let any = self.clusters.keys().any(|cluster| self.has_quorum(cluster));
            return if any { Ok(()) } else { Err("no server answers".to_owned()) };
        }
        match self.member(name) {
            Some((cluster, _)) if self.has_quorum(cluster) => Ok(()),
            Some(_) => Err("there is no leader".to_owned()),
            None => Err("it is no member".to_owned()),
        }
    }

    pub(super) fn view(&self, name: &str) -> Option<ClusterView> {
        let host = &self.hosts[name];
        if !host.running {
            return None;
        }
        let ready = self.ready(name).is_ok();
        let Some((cluster, id)) = self.member(name) else {
            return Some(ClusterView { ready, ..ClusterView::default() });
        };
        let healthy = |id: &str| {
            self.hosts.keys().any(|host| {
                self.hosts[host].running && self.member(host).is_some_and(|(_, own)| own == id)
            })
        };
        let members = self.clusters[cluster].iter().map(|(id, node)| MemberView {
            id: id.clone(),
            name: format!("{node}-0123abcd"),
            voter: true,
            healthy: healthy(id),
            peer_urls: Vec::from_iter(
                self.hosts.get(node).map(|it| format!("https://{}:2380", it.address)),
            ),
            ..MemberView::default()
        });
        let nodes = self.hosts.iter().filter(|(_, host)| match self.distribution {
            Distribution::Embedded => host.disk == Some(FakeDisk::Agent),
            Distribution::K3s => host.disk.is_some(),
        });
        let nodes = nodes.map(|(name, host)| NodeView {
            name: name.clone(),
            ready: host.running,
            version: host.version.clone(),
            ..NodeView::default()
        });
        Some(ClusterView {
            cluster_id: cluster.to_owned(),
            member_id: id.to_owned(),
            node_name: name.to_owned(),
            ready,
            leader_id: self.has_quorum(cluster).then(|| "1".to_owned()),
            ca_hash: ca_hash(cluster),
            members: members.collect(),
            nodes: nodes.collect(),
            ..ClusterView::default()
        })
    }

    pub(super) fn stop(&mut self, name: &str) {
        let cluster = self.member(name).map(|(cluster, _)| cluster.to_owned());
        let before = cluster.as_ref().is_some_and(|cluster| self.has_quorum(cluster));
        self.host(name).running = false;
        if let Some(cluster) = cluster {
            // With one or two voters, a restart always loses the quorum.
            let few = self.clusters[&cluster].len() <= 2;
            self.quorum_lost |= before && !few && !self.has_quorum(&cluster);
        }
    }

    /// Returns the files that the node would read at startup.
    pub(crate) fn configured(&self, name: &str) -> String {
        let layout = self.layout(name);
        let unit = format!("{}/{}.service", layout.unit_dir, layout.service);
        let files = &self.hosts[name].files;
        let read = |path: &str| format!("{:?}", files.get(path));
        [layout.binary, layout.config_file, unit].iter().map(|path| read(path)).collect()
    }

    fn text(&self, name: &str, path: &str) -> String {
        let content = self.hosts[name].files.get(path).and_then(|file| file.content.clone());
        String::from_utf8_lossy(&content.unwrap_or_default()).trim().to_owned()
    }

    pub(super) fn start(&mut self, name: &str) -> Result<(), HostError> {
        if self.hosts[name].running {
            return Ok(());
        }
        let layout = self.layout(name);
        if !self.hosts[name].files.contains_key(&layout.binary) {
            return Err(refuse(format!("{} is not there", layout.binary)));
        }
        if let Some(left) = self.hosts[name].crashes_left.checked_sub(1) {
            self.host(name).crashes_left = left;
            return Err(refuse("it crashed"));
        }
        if self.text(name, &layout.config_file).contains("fatal") {
            return Err(refuse("a setting is fatal"));
        }
        let bootstrap =
            self.text(name, &format!("{}/config.yaml.d/bootstrap.yaml", layout.config_dir));
        let token = self.text(name, &layout.token_file);
        if self.hosts[name].disk.is_none() {
            self.bootstrap_node(name, &bootstrap, &token)?;
        } else if self.hosts[name].role == Some(Role::Server) && self.member(name).is_none() {
            return Err(refuse("this member was removed from its cluster"));
        }
        if self.text(name, &layout.config_file).contains("secrets-encryption: true") {
            let keys = format!("{}/server/cred/encryption-config.json", layout.data_dir);
            self.host(name)
                .files
                .insert(keys, FakeFile { content: Some("{}".into()), mode: 0o600 });
        }
        if self.distribution == Distribution::Embedded {
            let password = FakeFile { content: Some("password".into()), mode: 0o600 };
            self.host(name).files.insert(format!("{}/node-password", layout.data_dir), password);
        }
        let configured = self.configured(name);
        let version = k3s_binary_version(self.text(name, &layout.binary).as_bytes());
        self.started.push(name.to_owned());
        let host = self.host(name);
        host.version = version.unwrap_or_default();
        host.running = true;
        host.started_with = Some(configured);
        Ok(())
    }

    fn bootstrap_node(
        &mut self,
        name: &str,
        bootstrap: &str,
        token: &str,
    ) -> Result<(), HostError> {
        let server = bootstrap.lines().find_map(|line| line.strip_prefix("server: "));
        if bootstrap.lines().any(|line| line == "cluster-init: true") {
            self.founded += 1;
            let cluster = self.fresh("c");
            self.add(name, &cluster);
            return Ok(());
        }
        let url = server.ok_or_else(|| refuse("neither cluster-init nor server"))?;
        let address = url.trim_start_matches("https://").trim_end_matches(":6443");
        let via = self.hosts.iter().find(|(_, host)| host.address == address);
        let via = via.map(|(via, _)| via.clone()).ok_or_else(|| refuse("no such server"))?;
        let cluster = match self.member(&via) {
            Some((cluster, _)) if self.hosts[&via].running => cluster.to_owned(),
            _ => return Err(refuse(format!("{via} does not answer"))),
        };
        if !self.has_quorum(&cluster) {
            return Err(refuse("the cluster has no leader"));
        }
        // Without an agent token, K3s's agents use that of the servers.
        let agent_token = format!("{}/agent-token", self.layout(&via).config_dir);
        let has_agent_token = self.distribution == Distribution::Embedded
            || self.hosts[&via].files.contains_key(&agent_token);
        let user = if has_agent_token && self.hosts[name].role == Some(Role::Agent) {
            "node"
        } else {
            "server"
        };
        if !token.starts_with(&format!("K10{}::{user}:", ca_hash(&cluster))) {
            return Err(refuse("the token is not one of this cluster"));
        }
        if self.hosts[name].role == Some(Role::Agent) {
            self.host(name).disk = Some(FakeDisk::Agent);
            return Ok(());
        }
        if self.clusters[&cluster].values().any(|node| node == name) {
            return Err(refuse("duplicate node name found"));
        }
        self.add(name, &cluster);
        Ok(())
    }

    /// Lets the only server create a new cluster, as it does at a boot without its data.
    pub(crate) fn boot_without_data(&mut self, name: &str) {
        self.clusters.clear();
        let cluster = self.fresh("new");
        self.add(name, &cluster);
        for host in self.hosts.values_mut().filter(|it| it.role == Some(Role::Agent)) {
            (host.running, host.disk) = (false, None);
        }
    }

    /// Adds the node to the only cluster, or records its existing membership on disk.
    pub(super) fn join(&mut self, name: &str) {
        let cluster = self.clusters.keys().next().expect("a cluster").clone();
        let known = self.clusters[&cluster].iter().find(|(_, node)| *node == name);
        match known.map(|(id, _)| id.clone()) {
            Some(id) => self.host(name).disk = Some(FakeDisk::Member { cluster, id }),
            None => self.add(name, &cluster),
        }
    }

    fn add(&mut self, name: &str, cluster: &str) {
        let id = self.fresh("m");
        self.clusters.entry(cluster.to_owned()).or_default().insert(id.clone(), name.to_owned());
        self.host(name).disk = Some(FakeDisk::Member { cluster: cluster.to_owned(), id });
    }

    fn fresh(&mut self, kind: &str) -> String {
        self.next_id += 1;
        format!("{kind}{}", self.next_id)
    }
}
