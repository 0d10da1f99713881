//! The `member` module: manages the store's members. It waits until a node's member is a voter, can
//! be stopped safely or has caught up, transfers leadership, or removes lost members.
//!
//! The store is the cluster's etcd-compatible datastore, and `supervisor` is the `address:port` of
//! the supervisor API on the host's node.

use k3sup_rs_cluster::rolling;
use k3sup_rs_protocol::layout::K3sNode;
use k3sup_rs_protocol::view::{ClusterView, MemberView};
use k3sup_rs_protocol::{Change, Read, ReadResult};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use crate::modules::args::{k3s_node, text};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, Wait, WaitCondition, module_spec,
    unexpected_response,
};

pub(crate) static MEMBER: ModuleSpec = module_spec(
    "member",
    &["state", "node", "ids", "data_dir", "supervisor", "timeout"],
    &["state"],
    observe,
    plan,
);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Args {
    state: State,
    node: Option<String>,
    #[serde(default)]
    ids: Vec<String>,
    data_dir: String,
    supervisor: String,
    timeout: Option<u64>,
    /// The K3s node, if the host runs K3s. The runner sets this field.
    k3s: Option<K3sNode>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum State {
    /// The member is a voter.
    Voter,
    /// The member has been removed.
    Absent,
    /// The member is not the leader.
    Follower,
    /// The cluster keeps its quorum without the member. This includes [`Self::ApiSpare`].
    Spare,
    /// The host's API server is not the last one that works.
    ApiSpare,
    /// The member is a voter, is ready and has caught up.
    CaughtUp,
    /// The cluster has no node with this name.
    Forgotten,
}

fn observe(args: &Map<String, Json>) -> Vec<Read> {
    match (text(args, &["data_dir"]), text(args, &["supervisor"])) {
        (Some(data_dir), Some(supervisor)) => {
            vec![member_api(data_dir, supervisor, k3s_node(args)).read_cluster()]
        }
        _ => Vec::new(),
    }
}

/// Builds the instructions with which a node reads and changes its cluster's members.
trait MemberApi {
    fn read_cluster(&self) -> Read;
    fn transfer_leadership(&self) -> Change;
    fn remove_member(&self, id: String) -> Change;
}

impl MemberApi for K3sNode {
    fn read_cluster(&self) -> Read {
        Read::K3sCluster { node: self.clone() }
    }

    fn transfer_leadership(&self) -> Change {
        Change::HandOverK3s { node: self.clone() }
    }

    fn remove_member(&self, id: String) -> Change {
        Change::RemoveK3sMember { node: self.clone(), member: id }
    }
}

#[derive(Clone)]
struct BuiltInNode {
    data_dir: String,
    supervisor: String,
}

impl MemberApi for BuiltInNode {
    fn read_cluster(&self) -> Read {
        let Self { data_dir, supervisor } = self.clone();
        Read::Cluster { data_dir, supervisor }
    }

    fn transfer_leadership(&self) -> Change {
        let Self { data_dir, supervisor } = self.clone();
        Change::HandOver { data_dir, supervisor }
    }

    fn remove_member(&self, id: String) -> Change {
        let Self { data_dir, supervisor } = self.clone();
        Change::RemoveMember { data_dir, supervisor, member_id: id }
    }
}

fn member_api(data_dir: &str, supervisor: &str, k3s: Option<K3sNode>) -> Box<dyn MemberApi> {
    match k3s {
        Some(node) => Box::new(node),
        None => Box::new(BuiltInNode {
            data_dir: data_dir.to_owned(),
            supervisor: supervisor.to_owned(),
        }),
    }
}

/// Returns whether `member` belongs to `node`. A member's name is the node name plus eight hex
/// digits.
fn belongs_to_node(member: &MemberView, node: &str) -> bool {
    member.name.rsplit_once('-').is_some_and(|(name, _)| name == node)
}

/// Checks that the member of `node` is a voter and responds. The error is the unmet condition.
pub(crate) fn is_voter(view: Option<&ClusterView>, node: &str) -> Result<(), String> {
    let view = view.ok_or("the node does not respond")?;
    let node_members = view.members.iter().filter(|member| belongs_to_node(member, node));
    match node_members.max_by_key(|member| (member.voter, member.healthy)) {
        None => Err(format!("no member of the cluster belongs to {node}")),
        Some(member) if !member.voter => Err(format!("{node} is not a voter yet")),
        Some(member) if !member.healthy => {
            Err(format!("the etcd member on {node} does not respond"))
        }
        Some(_) => Ok(()),
    }
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let is_k3s = args.k3s.is_some();
    let api = member_api(&args.data_dir, &args.supervisor, args.k3s);
    let read = api.read_cluster();
    let observed = host_state.get(&read)?;
    let ReadResult::Cluster(view) = observed else { return Err(unexpected_response(observed)) };
    let mut plan = ModulePlan::default();
    let node = || args.node.clone().ok_or_else(|| PlanError::failed("argument `node` is missing"));
    let timeout_ms = args.timeout.unwrap_or(300) * 1000;
    let wait =
        |plan: &mut ModulePlan, observed: &ReadResult, description: &str, until: WaitCondition| {
            if until.check(observed).is_err() {
                let (description, read) = (description.to_owned(), read.clone());
                plan.wait = Some(Wait::new(description, read, until, timeout_ms, 200));
            }
        };
    match args.state {
        State::Voter => {
            let until = WaitCondition::Voter { node: node()? };
            wait(&mut plan, observed, "the node's member to become a voter and respond", until);
        }
        State::Spare => {
            let until = WaitCondition::Spare { node: node()? };
            wait(&mut plan, observed, "the other servers to have quorum without this one", until);
        }
        // The runner checks this, because it must ask every server.
        State::ApiSpare => {}
        State::CaughtUp => {
            let until = WaitCondition::CaughtUp { node: node()? };
            wait(&mut plan, observed, "the node to become a voter and catch up", until);
        }
        State::Forgotten => {
            let node = node()?;
            let is_registered =
                view.iter().flat_map(|view| &view.nodes).any(|observed| observed.name == node);
            if is_registered {
                let change = Change::ForgetNode {
                    data_dir: args.data_dir.clone(),
                    supervisor: args.supervisor.clone(),
                    name: node.clone(),
                };
                plan.change(change, format!("the node {node} is registered in the cluster"));
            }
        }
        State::Follower => {
            let node = node()?;
            if rolling::should_transfer_leadership(view.as_deref(), &node) {
                plan.change(api.transfer_leadership(), format!("{node} is the leader"));
            }
        }
        // K3s does not respond during an election. If this task succeeded, the playbook would go on
        // to stop a server that the quorum may still need.
        State::Absent if is_k3s && view.is_none() && !input.check => {
            return Err(PlanError::failed(
                "K3s does not respond on this server, so no member was removed; try again",
            ));
        }
        State::Absent => {
            let members = view.as_ref().map_or_default(|view| view.members.as_slice());
            let node_members = members.iter().filter(|member| {
                args.node.as_deref().is_some_and(|node| belongs_to_node(member, node))
            });
            let node_members: Vec<String> = node_members.map(|member| member.id.clone()).collect();
            for id in args.ids.iter().cloned().chain(node_members) {
                let Some(member) = members.iter().find(|member| member.id == id) else { continue };
                let reason = format!("the member {} ({id}) is permanently lost", member.name);
                plan.change(api.remove_member(id), reason);
            }
        }
    }
    Ok(plan)
}
