//! Builds the cluster view from K3s's responses. Performs no I/O.

use std::collections::BTreeMap;

use k3sup_rs_cluster::rolling::skew::Version;
use k3sup_rs_cluster::safety::node_of;
use k3sup_rs_core::address::bracketed;
use k3sup_rs_protocol::layout::K3sNode;
use k3sup_rs_protocol::view::{ClusterView, MemberView, NodeView};
use k3sup_rs_store::rpc::pb::etcdserverpb::StatusResponse;
use serde_json::Value as Json;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// The prefix of the labels that give a node's roles.
const ROLE_LABEL: &str = "node-role.kubernetes.io/";

/// The K3s annotation that holds the name of a node's etcd member (`pkg/etcd/etcd.go`).
const MEMBER_ANNOTATION: &str = "etcd.k3s.cattle.io/node-name";

/// The K3s annotation that holds the address of a node's etcd member.
const ADDRESS_ANNOTATION: &str = "etcd.k3s.cattle.io/node-address";

/// The interval at which a kubelet checks its status (`nodeStatusUpdateFrequency`), in seconds.
const STATUS_CHECK_S: u64 = 10;

/// The placeholder for a leader that exists but whose name is unknown.
const UNKNOWN_LEADER: &str = "unknown";

/// The responses from which the cluster view is built.
#[derive(Debug, Default)]
pub(super) struct K3sResponses {
    /// Node objects.
    pub(super) nodes: Vec<Json>,
    /// The response to `/db/info`.
    pub(super) members: Option<Json>,
    /// The health of each member, keyed by `Member::id`.
    pub(super) health: BTreeMap<String, MemberStatus>,
    /// The CA's hash.
    pub(super) ca_hash: Option<String>,
    /// Whether no API server responds and this server does not run one. Readiness then depends on
    /// the store alone.
    pub(super) no_api: bool,
    /// The start time of this host's kubelet in seconds since the Unix epoch, if it started
    /// recently. The node's status in the cluster may predate that start.
    pub(super) kubelet_start: Option<u64>,
}

/// A member of K3s's store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Member {
    /// The member's name in the store, which never changes. It is based on the host name if K3s
    /// created the member before October 2021, and otherwise on the node name (`pkg/etcd/etcd.go`,
    /// `setName`).
    pub(super) id: String,
    /// The member's name, based on the name of its node.
    pub(super) name: String,
    pub(super) peer_urls: Vec<String>,
    pub(super) client_urls: Vec<String>,
    pub(super) is_learner: bool,
    /// The etcd member ID, if the source of the member list provides it.
    etcd_id: Option<u64>,
}

/// The health and Raft status of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct MemberStatus {
    pub(super) responds: bool,
    id: u64,
    leader: u64,
    term: u64,
    revision: i64,
    index: u64,
    applied: u64,
    db_bytes: Option<u64>,
    version: Option<String>,
    /// The active alarms, as etcd reports them.
    errors: Vec<String>,
}

impl MemberStatus {
    /// Returns the health of a member for which only reachability is known.
    pub(super) fn reachable(is_reachable: bool) -> Self {
        Self { responds: is_reachable, ..Self::default() }
    }

    pub(super) fn from_status(status: &StatusResponse) -> Self {
        Self {
            responds: true,
            id: status.header.as_ref().map_or(0, |header| header.member_id),
            leader: status.leader,
            term: status.raft_term,
            revision: status.header.as_ref().map_or(0, |header| header.revision),
            index: status.raft_index,
            applied: status.raft_applied_index,
            db_bytes: u64::try_from(status.db_size).ok(),
            version: Some(status.version.clone()),
            errors: status.errors.clone(),
        }
    }
}

/// Returns the members that the server reports, falling back to the nodes' annotations.
pub(super) fn members(responses: &K3sResponses) -> Vec<Member> {
    let reported =
        responses.members.as_ref().and_then(|info| info.get("members")).and_then(Json::as_array);
    if let Some(reported) = reported {
        return reported.iter().map(|entry| member(entry, &responses.nodes)).collect();
    }
    responses.nodes.iter().filter_map(member_from_annotations).collect()
}

/// Returns the node that owns the member `id`. Uses the nodes' annotations, and falls back to the
/// member's name unless an annotation contradicts it.
pub(super) fn owning_node<'a>(id: &'a str, nodes: &'a [Json]) -> Option<&'a str> {
    let name = |node: &'a Json| text(node, "/metadata/name");
    let annotated_member =
        |node: &'a Json| node.pointer("/metadata/annotations")?.get(MEMBER_ANNOTATION)?.as_str();
    if let Some(node) = nodes.iter().find(|node| annotated_member(node) == Some(id)) {
        return Some(name(node));
    }
    let has_other_member =
        nodes.iter().any(|node| name(node) == node_of(id) && annotated_member(node).is_some());
    (!has_other_member).then(|| node_of(id))
}

/// Returns the member name `<node>-<8 hex>` for `node`, with the suffix of `id`.
fn member_name_for(id: &str, node: &str) -> String {
    let suffix = id.strip_prefix(node_of(id)).unwrap_or_default();
    format!("{node}{suffix}")
}

fn member(entry: &Json, nodes: &[Json]) -> Member {
    let texts = |key: &str| {
        let list = entry.get(key).and_then(Json::as_array);
        list.into_iter().flatten().filter_map(Json::as_str).map(str::to_owned).collect()
    };
    let id = text(entry, "/name");
    Member {
        id: id.to_owned(),
        name: owning_node(id, nodes)
            .map_or_else(|| id.to_owned(), |node| member_name_for(id, node)),
        peer_urls: texts("peerURLs"),
        client_urls: texts("clientURLs"),
        is_learner: entry.get("isLearner").and_then(Json::as_bool).unwrap_or(false),
        etcd_id: entry.get("ID").and_then(Json::as_u64),
    }
}

fn member_from_annotations(node: &Json) -> Option<Member> {
    let annotations = node.pointer("/metadata/annotations")?;
    let id = annotations.get(MEMBER_ANNOTATION)?.as_str()?;
    let address = annotations.get(ADDRESS_ANNOTATION).and_then(Json::as_str).unwrap_or_default();
    let address = bracketed(address);
    Some(Member {
        id: id.to_owned(),
        name: member_name_for(id, text(node, "/metadata/name")),
        peer_urls: vec![format!("https://{address}:2380")],
        client_urls: vec![format!("https://{address}:2379")],
        is_learner: condition(node, "EtcdIsVoter").is_some_and(|(status, _)| status == "False"),
        etcd_id: None,
    })
}

/// Builds the cluster view as `node` sees it.
pub(super) fn view(node: &K3sNode, responses: &K3sResponses) -> ClusterView {
    let name = node.name.as_str();
    let members = members(responses);
    let local_node = responses.nodes.iter().find(|node| text(node, "/metadata/name") == name);
    let local_member = local_node.and_then(member_from_annotations).map(|member| member.id);
    let local_member = local_member.or_else(|| {
        let member_entry = members.iter().find(|member| node_of(&member.name) == name);
        member_entry.map(|member| member.id.clone())
    });
    let reason = match (node.has_kubelet, local_node) {
        _ if responses.no_api => etcd_only_not_ready_reason(responses, local_member.as_deref()),
        (true, None) => Some(format!("the cluster has no node {name}")),
        (true, Some(local_node)) => not_ready_reason(local_node)
            .or_else(|| stale_status_reason(local_node, responses.kubelet_start?)),
        (false, _) => None,
    };
    let is_local_learner =
        |member: &&Member| Some(&member.id) == local_member.as_ref() && member.is_learner;
    let learner = members.iter().find(is_local_learner);
    let reason =
        reason.or_else(|| learner.map(|_| "the node's etcd member does not vote yet".to_owned()));
    let highest_index = responses.health.values().map(|health| health.index).max().unwrap_or(0);
    let view = |member: &Member| {
        let health = responses.health.get(&member.id).cloned().unwrap_or_default();
        let etcd_id = member.etcd_id.or(Some(health.id).filter(|id| *id != 0));
        MemberView {
            id: member.id.clone(),
            name: member.name.clone(),
            peer_urls: member.peer_urls.clone(),
            client_urls: member.client_urls.clone(),
            voter: !member.is_learner,
            healthy: health.responds && !is_cut_off(&health, responses),
            lag: (health.index > 0).then(|| highest_index.saturating_sub(health.applied)),
            db_bytes: health.db_bytes,
            version: health.version,
            etcd_id: etcd_id.map(|etcd_id| format!("{etcd_id:x}")),
        }
    };
    let ca_hash = responses.ca_hash.clone().unwrap_or_default();
    ClusterView {
        cluster_id: ca_hash.chars().take(16).collect(),
        member_id: local_member.unwrap_or_default(),
        node_name: name.to_owned(),
        ready: reason.is_none(),
        not_ready_reason: reason,
        term: responses.health.values().map(|health| health.term).max().unwrap_or(0),
        revision: responses.health.values().map(|health| health.revision).max().unwrap_or(0),
        // The API server would not have responded without a quorum.
        leader_id: leader(responses)
            .or_else(|| (!responses.no_api).then(|| UNKNOWN_LEADER.to_owned())),
        ca_hash,
        members: members.iter().map(view).collect(),
        nodes: responses.nodes.iter().map(node_view).collect(),
        alarms: alarms(responses),
        ..ClusterView::default()
    }
}

/// Returns whether a member reports that it has no leader, although most members have one.
fn is_cut_off(member: &MemberStatus, responses: &K3sResponses) -> bool {
    let with_leader = responses.health.values().filter(|it| it.leader != 0).count();
    member.id != 0 && member.leader == 0 && with_leader > responses.health.len() / 2
}

/// Returns why the local member of an etcd-only server is not serving, or `None` if it is.
fn etcd_only_not_ready_reason(
    responses: &K3sResponses,
    local_member: Option<&str>,
) -> Option<String> {
    let health = local_member.and_then(|local_member| responses.health.get(local_member));
    match health {
        None => Some("it has no etcd member yet".to_owned()),
        Some(health) if !health.responds => {
            Some("the server's etcd member does not respond".to_owned())
        }
        Some(_) => None,
    }
}

/// Returns the deduplicated alarms of all members. etcd formats them as
/// `memberID:<number> alarm:NOSPACE`.
fn alarms(responses: &K3sResponses) -> Vec<String> {
    let reported = responses.health.values().flat_map(|health| &health.errors);
    let alarm = |text: &String| {
        let word = |key: &str| text.split_whitespace().find_map(|word| word.strip_prefix(key));
        let id = word("memberID:").and_then(|id| id.parse::<u64>().ok()).unwrap_or(0);
        let name = responses.health.iter().find(|(_, health)| health.id == id && id != 0);
        let id = name.map_or_else(|| format!("{id:x}"), |(name, _)| name.clone());
        Some(format!("{} on member {id}", word("alarm:")?))
    };
    let alarms: std::collections::BTreeSet<String> = reported.filter_map(alarm).collect();
    alarms.into_iter().collect()
}

fn leader(responses: &K3sResponses) -> Option<String> {
    let leader =
        responses.health.values().map(|health| health.leader).find(|leader| *leader != 0)?;
    let leader_entry = responses.health.iter().find(|(_, health)| health.id == leader)?;
    Some(leader_entry.0.clone())
}

/// Returns why a node is not ready, or `None` if it is `Ready` and its member, if any, is a voter.
fn not_ready_reason(node: &Json) -> Option<String> {
    match condition(node, "Ready") {
        Some(("True", _)) => {}
        Some((_, message)) if !message.is_empty() => return Some(message.to_owned()),
        _ => return Some("the node is not Ready".to_owned()),
    }
    if let Some(("False", message)) = condition(node, "EtcdIsVoter") {
        return Some(format!("the node's etcd member does not vote yet: {message}"));
    }
    None
}

/// Returns a reason if the node's `Ready` condition predates its kubelet's `start`. A node stays
/// `Ready` for a while after its kubelet stops, and the new kubelet first reports that it is not
/// ready.
fn stale_status_reason(node: &Json, start: u64) -> Option<String> {
    let is_old = heartbeat(node) < start;
    is_old.then(|| "the kubelet has not reported the node's status since it started".to_owned())
}

/// Returns whether the kubelet of the node `name` reports no status after a restart unless it has
/// changed. That is so from 1.32.0 to 1.32.2 (kubernetes/kubernetes#130348).
pub(super) fn omits_first_report(nodes: &[Json], name: &str) -> bool {
    let node = nodes.iter().find(|node| text(node, "/metadata/name") == name);
    let version = node.map_or("", |node| text(node, "/status/nodeInfo/kubeletVersion"));
    (Version::parse("v1.32.0")..Version::parse("v1.32.3")).contains(&Version::parse(version))
}

/// Returns whether a node's `lease` shows that the kubelet has run since `start` for long enough to
/// have reported a changed status.
pub(super) fn has_checked_status(lease: &Json, start: u64) -> bool {
    parse_unix_s(text(lease, "/spec/renewTime")) >= start + STATUS_CHECK_S
}

/// Returns when the kubelet last reported the `Ready` condition, in seconds since the Unix epoch.
fn heartbeat(node: &Json) -> u64 {
    let conditions = node.pointer("/status/conditions").and_then(Json::as_array);
    let ready = conditions.into_iter().flatten().find(|entry| text(entry, "/type") == "Ready");
    ready.map_or(0, |entry| parse_unix_s(text(entry, "/lastHeartbeatTime")))
}

/// Returns the status and message of a node's condition.
fn condition<'a>(node: &'a Json, kind: &str) -> Option<(&'a str, &'a str)> {
    let conditions = node.pointer("/status/conditions")?.as_array()?;
    let matching = conditions.iter().find(|condition| text(condition, "/type") == kind)?;
    Some((text(matching, "/status"), text(matching, "/message")))
}

fn node_view(node: &Json) -> NodeView {
    let map = |path: &str| -> BTreeMap<String, String> {
        let entries = node.pointer(path).and_then(Json::as_object);
        let pairs = entries.into_iter().flatten();
        pairs.filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned()))).collect()
    };
    let labels = map("/metadata/labels");
    let roles = labels.iter().filter(|(_, value)| *value == "true");
    let roles = roles.filter_map(|(key, _)| key.strip_prefix(ROLE_LABEL)).map(str::to_owned);
    let list = |path: &str| node.pointer(path).and_then(Json::as_array).into_iter().flatten();
    let internal = list("/status/addresses").find(|entry| text(entry, "/type") == "InternalIP");
    NodeView {
        name: text(node, "/metadata/name").to_owned(),
        roles: roles.collect(),
        ready: condition(node, "Ready").is_some_and(|(status, _)| status == "True"),
        version: text(node, "/status/nodeInfo/kubeletVersion").to_owned(),
        internal_ip: internal.map_or_default(|entry| text(entry, "/address")).to_owned(),
        created_unix_s: parse_unix_s(text(node, "/metadata/creationTimestamp")),
        heartbeat_unix_s: heartbeat(node),
        os_image: text(node, "/status/nodeInfo/osImage").to_owned(),
        kernel: text(node, "/status/nodeInfo/kernelVersion").to_owned(),
        taints: list("/spec/taints").map(taint).collect(),
        labels,
    }
}

fn taint(entry: &Json) -> String {
    let (key, value, effect) = (text(entry, "/key"), text(entry, "/value"), text(entry, "/effect"));
    if value.is_empty() { format!("{key}:{effect}") } else { format!("{key}={value}:{effect}") }
}

fn parse_unix_s(text: &str) -> u64 {
    let time = OffsetDateTime::parse(text, &Rfc3339).ok();
    time.and_then(|time| u64::try_from(time.unix_timestamp()).ok()).unwrap_or(0)
}

fn text<'a>(value: &'a Json, path: &str) -> &'a str {
    value.pointer(path).and_then(Json::as_str).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::layout::{Distribution, Layout, Role};
    use serde_json::json;

    use super::*;

    fn local_node() -> K3sNode {
        Layout::new(Distribution::K3s, Role::Server, None).k3s_node(Role::Server, "s1")
    }

    fn node(name: &str, ready: &str, voter: Option<&str>) -> Json {
        let mut conditions =
            vec![json!({ "type": "Ready", "status": ready, "message": "kubelet says so",
            "lastHeartbeatTime": "2026-01-01T00:00:10Z" })];
        conditions.extend(voter.map(|status| {
            json!({ "type": "EtcdIsVoter", "status": status, "message": "Node is a learner" })
        }));
        json!({
            "metadata": {
                "name": name,
                "creationTimestamp": "2026-01-01T00:00:00Z",
                "labels": { "node-role.kubernetes.io/control-plane": "true",
                            "node-role.kubernetes.io/etcd": "true", "zone": "a" },
                "annotations": { "etcd.k3s.cattle.io/node-name": format!("{name}-0123abcd"),
                                 "etcd.k3s.cattle.io/node-address": "10.0.0.1" },
            },
            "spec": { "taints": [{ "key": "CriticalAddonsOnly", "value": "true", "effect": "NoExecute" }] },
            "status": {
                "addresses": [{ "type": "InternalIP", "address": "10.0.0.1" }],
                "conditions": conditions,
                "nodeInfo": { "kubeletVersion": "v1.36.3+k3s1", "osImage": "Debian", "kernelVersion": "6.1" },
            },
        })
    }

    fn responses(nodes: Vec<Json>, members: Option<Json>) -> K3sResponses {
        K3sResponses { nodes, members, ca_hash: Some("ab".repeat(32)), ..K3sResponses::default() }
    }

    #[test]
    fn a_node_is_ready_only_as_a_voter() {
        let learner = json!({ "members": [{ "ID": 1, "name": "s1-0123abcd", "isLearner": true }] });
        let voter = json!({ "members": [{ "ID": 1, "name": "s1-0123abcd" }] });
        for (nodes, members, expected) in [
            (vec![node("s1", "True", Some("True"))], None, None),
            (vec![node("s1", "True", None)], Some(voter), None),
            (vec![node("s1", "True", None)], None, None),
            (vec![node("s1", "True", None)], Some(learner), Some("does not vote yet")),
            (vec![node("s1", "True", Some("False"))], None, Some("does not vote yet: Node is")),
            (vec![node("s1", "Unknown", Some("True"))], None, Some("kubelet says so")),
            (vec![node("s2", "True", None)], None, Some("has no node s1")),
        ] {
            let view = view(&local_node(), &responses(nodes, members));
            match expected {
                None => assert!(view.ready, "{view:?}"),
                Some(why) => {
                    assert!(view.not_ready_reason.as_ref().unwrap().contains(why), "{view:?}");
                }
            }
        }
    }

    #[test]
    fn member_named_after_its_host_is_matched_by_annotation() {
        let mut host = node("s1", "True", None);
        host["metadata"]["annotations"][MEMBER_ANNOTATION] = json!("ip-10-0-0-1-0123abcd");
        let info = json!({ "members": [{ "name": "ip-10-0-0-1-0123abcd" }, { "name": "s2-4567cdef" },
            { "name": "s1-89abcdef" }] });
        let view = view(&local_node(), &responses(vec![host.clone()], Some(info)));
        let names: Vec<_> = view.members.iter().map(|member| member.name.as_str()).collect();
        assert_eq!(names, ["s1-0123abcd", "s2-4567cdef", "s1-89abcdef"]);
        assert_eq!(
            (view.member_id.as_str(), view.members[0].id.as_str()),
            ("ip-10-0-0-1-0123abcd", "ip-10-0-0-1-0123abcd")
        );
        let nodes = [host];
        assert_eq!(owning_node("ip-10-0-0-1-0123abcd", &nodes), Some("s1"));
        assert_eq!(owning_node("s2-4567cdef", &nodes), Some("s2"), "its node may be gone");
        assert_eq!(owning_node("s1-89abcdef", &nodes), None, "the node s1 has another member");
    }

    #[test]
    fn status_older_than_the_kubelet_is_ignored() {
        let reported = parse_unix_s("2026-01-01T00:00:10Z");
        let ready = |kubelet_start| {
            let nodes = vec![node("s1", "True", None)];
            view(&local_node(), &K3sResponses { kubelet_start, ..responses(nodes, None) }).ready
        };
        assert!(
            ready(None) && ready(Some(reported)),
            "ready as soon as the new kubelet reports it"
        );
        assert!(!ready(Some(reported + 1)));
    }

    #[test]
    fn a_server_without_a_kubelet_is_ready_as_a_voter() {
        let local_node = K3sNode { has_kubelet: false, ..local_node() };
        let info =
            |learner| json!({ "members": [{ "name": "s1-0123abcd", "isLearner": learner }] });
        let ready = |info| view(&local_node, &responses(Vec::new(), Some(info))).ready;
        assert!(ready(info(false)) && !ready(info(true)));
    }

    #[test]
    fn etcd_only_server_is_ready_without_an_api() {
        let info = json!({ "members": [{ "name": "s1-0123abcd", "clientURLs": [] }] });
        let mut responses = K3sResponses { no_api: true, ..responses(Vec::new(), Some(info)) };
        assert!(!view(&local_node(), &responses).ready, "its member does not respond yet");
        let leads = MemberStatus { responds: true, id: 7, leader: 7, ..MemberStatus::default() };
        responses.health.insert("s1-0123abcd".to_owned(), leads);
        let view = view(&local_node(), &responses);
        assert!(view.ready, "{view:?}");
        assert_eq!(view.leader_id.as_deref(), Some("s1-0123abcd"));
    }

    #[test]
    fn view_includes_node_and_member_details() {
        let info = json!({ "members": [{ "ID": 7, "name": "s1-0123abcd", "peerURLs": ["https://10.0.0.1:2380"],
            "clientURLs": ["https://10.0.0.1:2379"] }] });
        let mut seen = responses(vec![node("s1", "True", None)], Some(info));
        let health = MemberStatus {
            responds: true,
            id: 7,
            leader: 7,
            index: 9,
            applied: 8,
            revision: 5,
            ..MemberStatus::default()
        };
        seen.health.insert("s1-0123abcd".to_owned(), health);
        let view = view(&local_node(), &seen);
        assert_eq!(
            (view.cluster_id.as_str(), view.member_id.as_str()),
            ("abababababababab", "s1-0123abcd")
        );
        assert_eq!((view.leader_id.as_deref(), view.revision), (Some("s1-0123abcd"), 5));
        let member = &view.members[0];
        assert_eq!((member.id.as_str(), member.voter, member.healthy), ("s1-0123abcd", true, true));
        assert_eq!(member.hex_id(), Some("7"));
        assert_eq!((member.lag, member.peer_urls.len()), (Some(1), 1));
        let node = &view.nodes[0];
        assert_eq!(node.roles, ["control-plane", "etcd"]);
        assert_eq!(
            (node.version.as_str(), node.internal_ip.as_str()),
            ("v1.36.3+k3s1", "10.0.0.1")
        );
        assert_eq!(node.taints, ["CriticalAddonsOnly=true:NoExecute"]);
        assert_eq!(node.heartbeat_unix_s - node.created_unix_s, 10);
    }

    #[test]
    fn a_member_is_unhealthy_if_only_it_lacks_the_leader() {
        let mut seen = responses(vec![node("s1", "True", None)], None);
        for (leader, is_healthy) in [(0, true), (2, false)] {
            for (id, leader) in [(1, 0), (2, leader), (3, leader)] {
                let status = MemberStatus { id, leader, ..MemberStatus::reachable(true) };
                seen.health.insert(format!("s{id}-0123abcd"), status);
            }
            assert_eq!(view(&local_node(), &seen).members[0].healthy, is_healthy);
        }
    }

    #[test]
    fn alarms_are_deduplicated_and_name_the_member() {
        let mut seen = responses(vec![node("s1", "True", None)], None);
        let errors =
            vec!["memberID:7 alarm:NOSPACE ".to_owned(), "etcdserver: no leader".to_owned()];
        let health = MemberStatus { responds: true, id: 7, errors, ..MemberStatus::default() };
        seen.health.insert("s2-0123abcd".to_owned(), MemberStatus { id: 9, ..health.clone() });
        seen.health.insert("s1-0123abcd".to_owned(), health);
        assert_eq!(view(&local_node(), &seen).alarms, ["NOSPACE on member s1-0123abcd"]);
    }

    #[test]
    fn members_fall_back_to_node_annotations() {
        let members = members(&responses(vec![node("s1", "True", Some("False")), json!({})], None));
        assert_eq!(members.len(), 1);
        assert_eq!(members[0].client_urls, ["https://10.0.0.1:2379"]);
        assert!(members[0].is_learner);
    }
}
