//! What the hosts of a living cluster say: read only.

use std::path::Path;
use std::sync::Arc;

use futures::future::join_all;
use k3sup_rs_cluster::k3s::installed::Installed;
use k3sup_rs_cluster::layout::{Distribution, Layout, Role, kept};
use k3sup_rs_cluster::protocol::{Facts, Observed, Read};
use k3sup_rs_cluster::safety::node_of;
use k3sup_rs_cluster::view::ClusterView;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_k3s::adopted::Node;
use k3sup_rs_runner::reach::{Asked, Reach};
use k3sup_rs_ssh::{RemoteError, Session};
use serde_json::{Map, Value as Json, json};

use super::understood;
use crate::server;

/// Largest file that is read, in bytes.
const FILE_BYTES_MAX: u64 = 64 * 1024;

/// How often a server is asked about its cluster before the next one is.
const ASKED_MAX: usize = 3;

/// How a host is reached, as variables of an inventory.
type Way = Map<String, Json>;

/// A running cluster, as its hosts describe it.
pub struct RunningCluster {
    /// The nodes, sorted by name.
    pub nodes: Vec<Node>,
    pub(super) token: Secret,
    /// Nodes whose hosts could not be looked at, and why.
    pub unseen: Vec<(String, String)>,
    /// The data is in a datastore outside of the servers.
    pub external: bool,
}

/// A host that was looked at.
struct Seen {
    way: Way,
    facts: Facts,
    installed: Installed,
    session: Box<dyn Session>,
}

/// Looks at the given hosts, asks a server for the others, and looks at those.
pub(super) async fn discover(
    given: Vec<Way>,
    asked: &Asked,
    bin_dir: Option<&Path>,
) -> Result<RunningCluster, Failure> {
    let Some(usual) = given.first().cloned() else {
        return Err(Failure::new(ExitCode::BadInput, "no host is given"));
    };
    let looker = Looker { asked, bin_dir };
    let mut seen = Vec::new();
    for looked in join_all(given.into_iter().map(|way| looker.look(way))).await {
        seen.push(looked?);
    }
    if !seen.iter().any(|host| host.installed.is_server) {
        let server = looker.server_of(&mut seen, &usual).await?;
        seen.push(server);
    }
    let (view, token, external) = ask(&mut seen).await?;

    let mut nodes = nodes_of(&view);
    let mut unseen = Vec::new();
    let others = nodes.iter().filter(|node| !seen.iter().any(|host| host.is(&node.name)));
    let ways: Vec<(String, Way)> =
        others.map(|node| (node.name.clone(), at(&usual, &node.internal_ip))).collect();
    let looks = ways.iter().map(async |(name, way)| (name, looker.look(way.clone()).await));
    for (name, looked) in join_all(looks).await {
        match looked {
            Ok(host) if host.is(name) => seen.push(host),
            Ok(host) => {
                let why = format!("its address leads to {}", host.installed.node_name);
                unseen.push((name.clone(), why));
            }
            Err(failure) => unseen.push((name.clone(), first_line(&failure))),
        }
    }
    for node in &mut nodes {
        match seen.iter().find(|host| host.is(&node.name)) {
            Some(host) => {
                node.connection = host.way.clone();
                node.installed = Some(host.installed.clone());
                node.default_address.clone_from(&host.facts.default_address);
                // K3s labels the node of a server only a while after it has joined.
                node.is_server = host.installed.is_server;
            }
            None => node.connection = at(&usual, &node.internal_ip),
        }
    }
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(RunningCluster { nodes, token, unseen, external })
}

fn first_line(failure: &Failure) -> String {
    failure.message.lines().next().unwrap_or_default().to_owned()
}

/// The way to another host: as to the first, at another address.
fn at(usual: &Way, address: &str) -> Way {
    let mut way = usual.clone();
    way.insert("ansible_host".to_owned(), address.into());
    way
}

impl Seen {
    fn is(&self, node: &str) -> bool {
        self.installed.node_name == node
    }

    fn layout(&self) -> Layout {
        Layout::on_host(Distribution::K3s, self.installed.role(), &self.facts)
    }

    async fn read(&mut self, read: Read) -> Result<Observed, String> {
        match self.session.read(vec![read]).await.map_err(|error| error.to_string())?.pop() {
            Some(Ok(observed)) => Ok(observed),
            Some(Err(error)) => Err(error.to_string()),
            None => Err("the host does not answer".to_owned()),
        }
    }

    async fn file(&mut self, path: String) -> Result<String, String> {
        let read = Read::File { path: path.clone(), bytes_max: FILE_BYTES_MAX };
        match self.read(read).await? {
            Observed::File(Some(text)) => Ok(String::from_utf8_lossy(&text).trim().to_owned()),
            _ => Err(format!("{path} is not there")),
        }
    }

    async fn view(&mut self) -> Result<ClusterView, String> {
        let node = self.layout().k3s_node(Role::Server, &self.installed.node_name);
        // A small server with much to do takes its time.
        for _ in 0..ASKED_MAX {
            let read = Read::K3sCluster { node: node.clone() };
            if let Observed::Cluster(Some(view)) = self.read(read).await? {
                return Ok(*view);
            }
        }
        Err("its K3s does not answer".to_owned())
    }
}

/// The cluster as the first server sees it that answers, its token, and whether its data is elsewhere.
async fn ask(seen: &mut [Seen]) -> Result<(ClusterView, Secret, bool), Failure> {
    let mut reasons = Vec::new();
    for host in seen.iter_mut().filter(|host| host.installed.is_server) {
        let token_file = format!("{}/server/token", host.layout().data_dir);
        let answer = match host.view().await {
            Ok(view) => host.file(token_file).await.map(|token| (view, Secret::new(token))),
            Err(why) => Err(why),
        };
        match answer {
            Ok((view, token)) => {
                let external = host.installed.setting("datastore-endpoint").is_some();
                return Ok((view, token, external));
            }
            Err(why) => reasons.push(format!("{}: {why}", host.installed.node_name)),
        }
    }
    let message = format!("no server tells of its cluster\n{}", reasons.join("\n"));
    Err(Failure::new(ExitCode::HostFailed, message)
        .hint("start K3s there, or name another server; a cluster is adopted while it runs"))
}

/// All nodes of the cluster, and servers that are members without being nodes.
fn nodes_of(view: &ClusterView) -> Vec<Node> {
    let node = |node: &k3sup_rs_cluster::view::NodeView| Node {
        name: node.name.clone(),
        is_server: node.roles.iter().any(|role| role != "worker"),
        version: node.version.clone(),
        internal_ip: node.internal_ip.clone(),
        ..Node::default()
    };
    let mut nodes: Vec<Node> = view.nodes.iter().map(node).collect();
    let version = nodes.first().map(|node| node.version.clone()).unwrap_or_default();
    for member in &view.members {
        let name = node_of(&member.name);
        if nodes.iter().any(|node| node.name == name) {
            continue;
        }
        let url = member.peer_urls.first().map(String::as_str).unwrap_or_default();
        let place = url.trim_start_matches("https://");
        let address = place.rsplit_once(':').map_or(place, |(address, _)| address);
        nodes.push(Node {
            name: name.to_owned(),
            is_server: true,
            version: version.clone(),
            internal_ip: address.trim_matches(['[', ']']).to_owned(),
            ..Node::default()
        });
    }
    nodes
}

struct Looker<'a> {
    asked: &'a Asked,
    bin_dir: Option<&'a Path>,
}

impl Looker<'_> {
    /// Logs in, becomes root where that is needed, and reads which K3s is there.
    async fn look(&self, mut way: Way) -> Result<Seen, Failure> {
        let address = way.get("ansible_host").and_then(Json::as_str).unwrap_or_default().to_owned();
        // An address of IPv6 is no name.
        let host = if address.contains(':') { "host".to_owned() } else { address.clone() };
        let text = json!({ "all": { "hosts": { (host.as_str()): way } } }).to_string();
        let inventory = understood(&address, &text)?;
        let reach = Reach::new(&inventory, self.asked, false, Arc::new(|_, _| {}))
            .with_binaries(self.bin_dir);
        let failed = |why: String| Failure::new(ExitCode::HostFailed, format!("{address}: {why}"));
        let mut session = connect(&reach, &host, None).await?;
        let mut facts = server::facts(session.as_mut()).await.map_err(failed)?;
        if !facts.is_root && facts.lab_root.is_none() {
            session = connect(&reach, &host, Some("root")).await?;
            facts = server::facts(session.as_mut()).await.map_err(failed)?;
            way.insert("ansible_become".to_owned(), true.into());
        }
        let Some(installed) = facts.k3s.first().cloned() else {
            let failure = failed("there is no K3s as a service of systemd or OpenRC".to_owned());
            return Err(failure.hint("`k3sup-rs up` installs one: docs/k3s.md"));
        };
        // Two services on one host: the one that a run would take.
        let installed = kept(Distribution::K3s, Role::Server, &facts).cloned().unwrap_or(installed);
        Ok(Seen { way, facts, installed, session })
    }

    /// The server that agents know.
    async fn server_of(&self, agents: &mut [Seen], usual: &Way) -> Result<Seen, Failure> {
        let mut reasons = Vec::new();
        for agent in agents {
            let state =
                format!("{}/agent/etc/k3s-agent-load-balancer.json", agent.layout().data_dir);
            let text = agent.file(state).await.unwrap_or_default();
            let known: Json = serde_json::from_str(&text).unwrap_or_default();
            let listed = known.get("ServerAddresses").and_then(Json::as_array);
            let listed = listed.into_iter().flatten().filter_map(Json::as_str);
            let url = agent.installed.setting("server").unwrap_or_default();
            for place in listed.chain([url.trim_start_matches("https://")]) {
                let address = place.rsplit_once(':').map_or(place, |(address, _)| address);
                let address = address.trim_matches(['[', ']']);
                match self.look(at(usual, address)).await {
                    Ok(server) if server.installed.is_server => return Ok(server),
                    Ok(_) => reasons.push(format!("{address} is no server")),
                    Err(failure) => reasons.push(first_line(&failure)),
                }
            }
        }
        let message =
            format!("an agent alone knows nothing of its cluster\n{}", reasons.join("\n"));
        Err(Failure::new(ExitCode::Unreachable, message).hint("name a server of the cluster"))
    }
}

async fn connect(
    reach: &Reach,
    host: &str,
    user: Option<&str>,
) -> Result<Box<dyn Session>, Failure> {
    reach.session(host, user).await.map_err(|error| {
        let failure = Failure::new(ExitCode::Unreachable, error.to_string());
        match error {
            // The host answers, and only lets nobody become another user.
            RemoteError::Become { hint, .. } => {
                let failure = Failure { code: ExitCode::HostFailed, ..failure };
                hint.into_iter().fold(failure, Failure::hint)
            }
            RemoteError::Unreachable { hint, .. }
            | RemoteError::HostKey { hint, .. }
            | RemoteError::Authentication { hint, .. }
            | RemoteError::Executor { hint, .. } => hint.into_iter().fold(failure, Failure::hint),
        }
    })
}
