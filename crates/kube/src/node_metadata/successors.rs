//! Passes the labels, annotations and taints that the user has set on a node to its successor.
//!
//! They wait in a `ConfigMap`, so the run that next labels the successor finds them, also after a killed
//! `replace`. `docs/storage.md` has the format.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use k3sup_rs_protocol::{ApiError, ApiVerb, NodeMetadata};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use super::{
    OWNED_LABELS, OWNED_TAINTS, edit_map, field, node_path, owned, parse_taint, taint_id,
    taint_text, taints,
};
use crate::Client;
use crate::client::retry;
use crate::cluster_objects::NODES;
use crate::json::{items, text};
use crate::objects::Labels;

const CONFIG_MAPS: &str = "/api/v1/namespaces/kube-system/configmaps";
const NAME: &str = "k3sup-rs-replaced-nodes";

/// The manager of the fields that are passed on, by which the next replacement recognises them.
const FIELD_MANAGER: &str = "k3sup-rs-replace";

/// The prefixes of annotations that concern one Node object, even if kubectl has set them.
const TRANSIENT_ANNOTATIONS: [&str; 3] =
    ["etcd.k3s.cattle.io/", "k3sup-rs/", "kubectl.kubernetes.io/"];

/// Parts of the keys of taints that report a node's state. All taints are one field, whose manager
/// therefore says nothing about any one of them.
const STATE_TAINTS: [&str; 5] = [
    "node.kubernetes.io/",
    "node.cloudprovider.kubernetes.io/",
    "not-ready",
    "ClusterAutoscaler",
    "drbd.linbit.com/",
];

/// The records by the names of the replaced nodes.
type Records = BTreeMap<String, Record>;

/// The user's part of a Node that is being replaced.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    uid: String,
    /// The names that the successor may have. The first for which a Node exists counts.
    successor: Vec<String>,
    labels: Labels,
    annotations: Labels,
    taints: Vec<String>,
}

/// The node that takes the place of another.
#[derive(Debug)]
pub struct Successor {
    /// The names that it may have, in the order of preference.
    pub names: Vec<String>,
    /// Whether it runs on the same host, and so has the same addresses.
    pub is_same_host: bool,
}

/// A record whose successor has registered.
pub(super) struct Handover {
    predecessor: String,
    pub(super) successor: String,
    pub(super) record: Record,
}

/// Returns the entries of the mapping `field` in the metadata of `node` that a person has set. Kubernetes
/// reserves keys without a prefix for users.
fn entries_of_user(node: &Json, field: &str) -> Labels {
    let is_set_by_user = |key: &str| {
        items(node, "/metadata/managedFields").iter().any(|entry| {
            let manager = text(entry, "/manager");
            let keys = entry.pointer(&format!("/fieldsV1/f:metadata/f:{field}"));
            (manager.starts_with("kubectl") || manager == FIELD_MANAGER)
                && keys.is_some_and(|it| it.get(format!("f:{key}")).is_some())
        })
    };
    let all = node.pointer(&format!("/metadata/{field}"));
    let mut entries = all.and_then(|it| Labels::deserialize(it).ok()).unwrap_or_default();
    entries.retain(|key, _| !key.contains('/') || is_set_by_user(key));
    entries
}

fn is_address(value: &str) -> bool {
    let first = value.split(['/', ',']).next().unwrap_or_default();
    first.parse::<IpAddr>().is_ok() || first.parse::<SocketAddr>().is_ok()
}

fn find<'a>(nodes: &'a [Json], name: &str) -> Option<&'a Json> {
    nodes.iter().find(|it| text(it, "/metadata/name") == name)
}

impl Record {
    fn of(node: &Json) -> Self {
        let (owned_labels, owned_taints) = (owned(node, OWNED_LABELS), owned(node, OWNED_TAINTS));
        let mut labels = entries_of_user(node, "labels");
        labels.retain(|key, _| !owned_labels.contains(key));
        let mut annotations = entries_of_user(node, "annotations");
        annotations.retain(|key, _| !TRANSIENT_ANNOTATIONS.iter().any(|it| key.starts_with(it)));
        let is_of_user = |taint: &&Json| {
            !owned_taints.contains(&taint_id(taint))
                && !STATE_TAINTS.iter().any(|it| field(taint, "key").contains(it))
        };
        Self {
            uid: text(node, "/metadata/uid").to_owned(),
            successor: Vec::new(),
            labels,
            annotations,
            taints: taints(node).iter().filter(is_of_user).map(taint_text).collect(),
        }
    }

    /// Returns the record for replacing the node `name`, given the `earlier` one of an unfinished run.
    fn next(
        nodes: &[Json],
        name: &str,
        earlier: Option<&Self>,
        successor: &Successor,
    ) -> Option<Self> {
        let mut record = match (find(nodes, name), earlier) {
            // This may be the successor of the unfinished run, which has yet to get its part.
            (Some(node), Some(earlier)) if earlier.uid != text(node, "/metadata/uid") => {
                let mut record = Self::of(node);
                record.labels.extend(earlier.labels.clone());
                record.annotations.extend(earlier.annotations.clone());
                record.taints.retain(|it| !earlier.taints.contains(it));
                record.taints.extend_from_slice(&earlier.taints);
                record
            }
            (Some(node), _) => Self::of(node),
            (None, earlier) => earlier?.clone(),
        };
        record.successor.clone_from(&successor.names);
        record.annotations.retain(|_, value| successor.is_same_host || !is_address(value));
        if record.successor_among(nodes).is_some_and(|it| it != name) {
            // Such a taint would end the pods of a node that is in service already.
            let is_promised = |taint: &String| earlier.is_some_and(|it| it.taints.contains(taint));
            record.taints.retain(|it| !it.ends_with(":NoExecute") || is_promised(it));
        }
        Some(record)
    }

    fn successor_among(&self, nodes: &[Json]) -> Option<&str> {
        self.successor.iter().map(String::as_str).find(|name| find(nodes, name).is_some())
    }

    /// Adds what `node` lacks, so its kubelet and the inventory take precedence. The recorded Node itself
    /// is still there if its replacement was given up, and may have been edited since.
    pub(super) fn add_to(&self, node: &mut Json) {
        if text(node, "/metadata/uid") == self.uid {
            return;
        }
        for (field, entries) in [("labels", &self.labels), ("annotations", &self.annotations)] {
            edit_map(node, field, |map| {
                for (key, value) in entries {
                    map.entry(key.as_str()).or_insert_with(|| value.as_str().into());
                }
            });
        }
        let mut all = taints(node).to_vec();
        let count = all.len();
        for taint in self.taints.iter().map(|it| parse_taint(it)) {
            if all.iter().all(|it| taint_id(it) != taint_id(&taint)) {
                all.push(taint);
            }
        }
        if let Some(spec) = node.get_mut("spec").and_then(Json::as_object_mut)
            && all.len() > count
        {
            spec.insert("taints".to_owned(), all.into());
        }
    }

    /// Names its items. The value of an annotation may be long or confidential.
    fn describe(&self) -> Vec<String> {
        let labels = self.labels.iter().map(|(key, value)| format!("label {key}={value}"));
        let taints = self.taints.iter().map(|it| format!("taint {it}"));
        let annotations = self.annotations.keys().map(|key| format!("annotation {key}"));
        labels.chain(taints).chain(annotations).collect()
    }
}

fn path() -> String {
    format!("{CONFIG_MAPS}/{NAME}")
}

pub(super) async fn read(client: &Client) -> Result<Records, ApiError> {
    Ok(decode(&client.find::<Json>(&path()).await?.unwrap_or_default()))
}

fn decode(map: &Json) -> Records {
    let entries = map.get("data").and_then(Json::as_object).into_iter().flatten();
    entries
        .filter_map(|(name, it)| Some((name.clone(), serde_json::from_str(it.as_str()?).ok()?)))
        .collect()
}

fn encode(records: &Records) -> Json {
    let data: BTreeMap<&String, String> =
        records.iter().map(|(name, record)| (name, json!(record).to_string())).collect();
    json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": { "name": NAME, "namespace": "kube-system" },
        "data": data,
    })
}

/// Sets or deletes the record of the node `name`.
async fn store(client: &Client, name: &str, record: Option<&Record>) -> Result<(), ApiError> {
    let path = path();
    let stored = client.find::<Json>(&path).await?;
    let mut records = stored.as_ref().map_or_default(decode);
    records.remove(name);
    records.extend(record.map(|it| (name.to_owned(), it.clone())));
    if records.is_empty() {
        return client.delete(&path).await;
    }
    let (verb, path) = if stored.is_some() {
        (ApiVerb::Update, path.as_str())
    } else {
        (ApiVerb::Create, CONFIG_MAPS)
    };
    client.write(verb, path, &encode(&records)).await.map(drop)
}

/// Records what the user has set on the node `name` for its `successor`, unless the run `is_check`.
/// Returns the names of those items.
pub async fn save_node_metadata(
    client: &Client,
    name: &str,
    successor: &Successor,
    is_check: bool,
) -> Result<Vec<String>, ApiError> {
    let nodes: Vec<Json> = retry(|| client.list(NODES)).await?;
    let records = retry(|| read(client)).await?;
    let Some(record) = Record::next(&nodes, name, records.get(name), successor) else {
        return Ok(Vec::new());
    };
    if !is_check {
        retry(|| store(client, name, Some(&record))).await?;
    }
    Ok(record.describe())
}

/// Deletes the record of the node `name`, whose replacement was given up.
pub async fn forget_successor(client: &Client, name: &str) -> Result<(), ApiError> {
    if retry(|| is_expected(client, name)).await? {
        retry(|| store(client, name, None)).await?;
    }
    Ok(())
}

/// Returns whether a successor of the node `name` has yet to take its place.
pub(crate) async fn is_expected(client: &Client, name: &str) -> Result<bool, ApiError> {
    Ok(read(client).await?.contains_key(name))
}

/// Returns the `records` whose successors are among both `nodes` and the `desired` ones.
pub(super) fn due(records: Records, nodes: &[Json], desired: &[NodeMetadata]) -> Vec<Handover> {
    let handover = |(predecessor, record): (String, Record)| {
        let successor = record.successor_among(nodes)?.to_owned();
        let is_desired = desired.iter().any(|it| it.name == successor);
        is_desired.then_some(Handover { predecessor, successor, record })
    };
    records.into_iter().filter_map(handover).collect()
}

/// Gives the successors among the `desired` nodes their records, and deletes those.
pub(super) async fn hand_over(client: &Client, desired: &[NodeMetadata]) -> Result<(), ApiError> {
    let records = retry(|| read(client)).await?;
    if records.is_empty() {
        return Ok(());
    }
    let nodes: Vec<Json> = retry(|| client.list(NODES)).await?;
    for Handover { predecessor, successor, record } in due(records, &nodes, desired) {
        let path = format!("{}?fieldManager={FIELD_MANAGER}", node_path(&successor));
        client.update(&path, |node| record.add_to(node)).await?;
        retry(|| store(client, &predecessor, None)).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::{edited, summary};
    use super::*;

    const LONGHORN: &str = "node.longhorn.io/default-node-tags";
    const PUBLIC_IP: &str = "flannel.alpha.coreos.com/public-ip-overwrite";
    const WORKER: &str = "node-role.kubernetes.io/worker";

    fn old_node() -> Json {
        let fields = |manager: &str, field: &str, keys: &[&str]| {
            let keys: BTreeMap<_, _> =
                keys.iter().map(|it| (format!("f:{it}"), json!({}))).collect();
            let field = format!("f:{field}");
            json!({ "manager": manager, "fieldsV1": { "f:metadata": { field: keys } } })
        };
        let removal = "etcd.k3s.cattle.io/remove";
        let managers = [
            fields("k3s", "labels", &["kubernetes.io/arch"]),
            fields("kubectl-label", "labels", &[WORKER]),
            fields("kubectl-annotate", "annotations", &[LONGHORN, PUBLIC_IP, removal]),
        ];
        let taints = [
            "gpu=yes:NoExecute",
            "slow:PreferNoSchedule",
            "node.kubernetes.io/out-of-service:NoExecute",
        ]
        .map(parse_taint);
        let labels =
            json!({ "kubernetes.io/arch": "arm64", WORKER: "true", "disk": "ssd", "rack": "1" });
        let annotations = json!({
            OWNED_LABELS: "rack",
            OWNED_TAINTS: "slow:PreferNoSchedule",
            LONGHORN: "[\"fast\"]",
            PUBLIC_IP: "192.0.2.1",
            removal: "true",
            "k3s.io/node-args": "[]",
        });
        json!({
            "metadata": {
                "name": "a", "uid": "1", "labels": labels, "annotations": annotations,
                "managedFields": managers,
            },
            "spec": { "taints": taints },
        })
    }

    fn new_node(name: &str) -> Json {
        json!({ "metadata": { "name": name, "uid": "2" }, "spec": {} })
    }

    fn next(nodes: &[Json], earlier: Option<&Record>, name: &str) -> Record {
        let successor = Successor { names: vec![name.to_owned()], is_same_host: name == "a" };
        Record::next(nodes, "a", earlier, &successor).unwrap()
    }

    #[test]
    fn a_successor_gets_only_what_the_user_has_set_and_the_inventory_wins() {
        let record = next(&[old_node()], None, "a");
        assert_eq!(record.annotations.keys().collect::<Vec<_>>(), [PUBLIC_IP, LONGHORN]);
        let labels = [("disk".to_owned(), "nvme".to_owned())].into();
        let desired = [NodeMetadata { name: "a".to_owned(), labels, taints: Vec::new() }];
        let mut node = edited(&new_node("a"), &desired);
        record.add_to(&mut node);
        assert_eq!(
            summary(&node),
            format!("label disk=nvme\nlabel {WORKER}=true\ntaint gpu=yes:NoExecute\n")
        );
        assert_eq!(node["metadata"]["annotations"][LONGHORN], "[\"fast\"]");
    }

    #[test]
    fn a_repeated_run_keeps_the_record_and_an_abandoned_one_changes_nothing() {
        let first = next(&[old_node()], None, "a");
        for nodes in [vec![old_node()], Vec::new(), vec![new_node("a")]] {
            assert_eq!(next(&nodes, Some(&first), "a").describe(), first.describe());
        }
        let mut untainted = old_node();
        untainted["spec"] = json!({});
        assert!(next(&[untainted.clone()], Some(&first), "a").taints.is_empty());
        first.add_to(&mut untainted);
        assert_eq!(untainted["spec"], json!({}));
    }

    #[test]
    fn another_host_gets_no_address_and_keeps_the_pods_that_it_has() {
        let (record, both) = (next(&[old_node()], None, "b"), [old_node(), new_node("b")]);
        assert_eq!(record.annotations.keys().collect::<Vec<_>>(), [LONGHORN]);
        assert!(next(&both, None, "b").taints.is_empty());
        assert_eq!(next(&both, Some(&record), "b").taints, ["gpu=yes:NoExecute"]);

        let desired = [NodeMetadata { name: "b".to_owned(), ..NodeMetadata::default() }];
        let records = Records::from([("a".to_owned(), record)]);
        assert_eq!(due(records.clone(), &both, &desired).len(), 1);
        assert!(due(records, &both[..1], &desired).is_empty());
    }

    #[test]
    fn format_1_is_read_and_written() {
        let stored: Json =
            serde_json::from_str(include_str!("fixtures/k3sup-rs-replaced-nodes.json")).unwrap();
        let records = decode(&stored);
        assert_eq!(
            records["a"].describe(),
            ["label disk=ssd", "taint gpu=yes:NoSchedule", "annotation owner"]
        );
        assert_eq!(encode(&records), stored);
    }
}
