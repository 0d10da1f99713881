//! The guards of a drain: pure rules over one observation. To add one, write a [`Rule`] and put it in a list.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use k3sup_rs_core::observed::{Observed, ReadError};
use k3sup_rs_core::problem::Problem;

use super::admission::Admission;
use super::is_cordoned_by_user;
use super::planning::Surroundings;
use super::recovery::Workload;
use super::webhooks::{self, ServedWebhook};
use crate::client::{POLL_INTERVAL, patience};
use crate::conditions::longhorn::Longhorn;
use crate::health::heartbeats::{Silence, silent_nodes};
use crate::objects::Pod;
use crate::workloads::placement::{is_repelled, selects};
use crate::workloads::problems::has_crashed;
use crate::workloads::{deleted_claims, name_of};
use crate::{Client, ClusterObjects};

/// The time that a webhook or the API gets to come back, for example after the drain of another node.
const RECOVERY_TIME: Duration = patience(Duration::from_secs(20));

const HEARTBEATS: &str = "the heartbeats of the nodes";
const LONGHORN: &str = "Longhorn's volumes";

type Verdict = Result<Vec<Problem>, ReadError>;
type Rule = fn(&Drain<'_>) -> Verdict;

/// What keeps a command from starting a drain. A hook may remove these, and a node that leaves waits for them instead.
const BLOCKAGES: &[Rule] =
    &[unmanaged_pods, lasting_budgets, failing_replicas, lost_replicas, longhorn_replicas];

/// The evictions that would succeed, but whose pods or data would not return. Every drain checks these.
const HARMS: &[Rule] =
    &[deleted_claims, homeless_workloads, cordons, webhook_deadlocks, rejections];

/// The moment at which a drain is judged.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// Before its command changes anything: [`BLOCKAGES`] and [`HARMS`].
    Command,
    /// Before its first eviction: only [`HARMS`].
    Eviction,
}

/// What the rules judge. A part that is unknown stops only the rules that need it.
struct Drain<'a> {
    node: &'a str,
    is_forced: bool,
    around: &'a Surroundings,
    silent_nodes: Observed<Vec<String>>,
    longhorn: Observed<Option<Longhorn>>,
    webhooks: Observed<Vec<ServedWebhook>>,
    admissions: Observed<Vec<Admission>>,
}

/// Returns the reasons why `node` must not be drained. It waits a little while all of them may end by themselves.
pub(super) async fn check(
    client: &Client,
    around: &Surroundings,
    node: &str,
    is_forced: bool,
    stage: Stage,
) -> Vec<Problem> {
    let (last_pods, deadline) = (last_pods(around, node), Instant::now() + RECOVERY_TIME);
    loop {
        let objects = ClusterObjects::new(client);
        let (webhooks, admissions) = futures::join!(
            webhooks::read(&objects, &last_pods),
            Admission::read_all(client, around)
        );
        let mut drain = Drain {
            node,
            is_forced,
            around,
            silent_nodes: Observed::Unknown(ReadError::new(HEARTBEATS, "no rule has asked")),
            longhorn: Observed::Unknown(ReadError::new(LONGHORN, "no rule has asked")),
            webhooks: Observed::read("the webhooks that its pods serve", webhooks),
            admissions: Observed::read("the admission of its pods' replacements", admissions),
        };
        let mut problems = Vec::new();
        if stage == Stage::Command {
            drain.silent_nodes =
                Observed::read(HEARTBEATS, silent_nodes(client, Silence::Overdue).await);
            drain.longhorn =
                Observed::read(LONGHORN, Box::pin(Longhorn::read_for(client, &around.pods)).await);
            problems = drain.judge(BLOCKAGES);
        }
        problems.extend(drain.judge(HARMS));
        let may_end = !problems.is_empty() && problems.iter().all(|problem| problem.is_transient);
        if !may_end || Instant::now() >= deadline {
            return problems;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl Drain<'_> {
    fn judge(&self, rules: &[Rule]) -> Vec<Problem> {
        let unknown = |error| vec![Problem::from(error).transient()];
        // The pods of one workload have the same problem.
        rules
            .iter()
            .flat_map(|rule| BTreeSet::from_iter(rule(self).unwrap_or_else(unknown)))
            .collect()
    }

    /// Applies `describe` to each pod that has yet to be evicted.
    #[expect(clippy::unnecessary_wraps, reason = "it ends rules")]
    fn each_pod(&self, describe: impl Fn(&Pod) -> Option<Problem>) -> Verdict {
        let running =
            self.around.pods.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none());
        Ok(running.filter_map(describe).collect())
    }
}

/// Returns a pod of each workload whose last ready one ends before its replacement starts.
fn last_pods<'a>(around: &'a Surroundings, node: &str) -> Vec<&'a Pod> {
    around.interruptions(node).iter().map(|interruption| interruption.pod).collect()
}

fn unmanaged_pods(drain: &Drain<'_>) -> Verdict {
    drain.each_pod(|pod| {
        let name = pod.metadata.qualified_name();
        (pod.metadata.controller().is_none() && !drain.is_forced).then(|| {
            Problem::new(
                format!("no controller would recreate the pod {name}"),
                format!("move {name} yourself"),
            )
            .or_force(format!("delete {name}"))
        })
    })
}

fn lasting_budgets(drain: &Drain<'_>) -> Verdict {
    drain.each_pod(|pod| drain.around.lasting_budget(pod))
}

/// A replica that fails shows how the replacement of a workload's steady pods would.
fn failing_replicas(drain: &Drain<'_>) -> Verdict {
    let confined = drain.around.confined();
    drain.each_pod(|pod| {
        let is_steady = pod.is_ready() && !has_crashed(pod);
        let workload = confined.iter().find(|workload| is_steady && workload.owns(pod))?;
        let (name, failure) = (&workload.name, workload.failure(&drain.around.neighbours)?);
        Some(Problem::new(
            format!("it has the last ready pod of {name}, and {failure}"),
            format!("repair {name}"),
        ))
    })
}

/// Finds the replicated workloads that have only one pod left, because another node is down.
fn lost_replicas(drain: &Drain<'_>) -> Verdict {
    let (around, workloads) = (drain.around, drain.around.workloads());
    if drain.is_forced || workloads.is_empty() {
        return Ok(Vec::new());
    }
    let silent_nodes = drain.silent_nodes.known()?;
    let is_lost = |pod: &&Pod| {
        let place = &pod.spec.node_name;
        let is_unready = around.node(place).is_some_and(|node| node.problem().is_some());
        place != drain.node && (is_unready || silent_nodes.contains(place))
    };
    let describe = |workload: &Workload| {
        let (name, own) =
            (&workload.name, || around.neighbours.iter().filter(|pod| workload.owns(pod)));
        // A Deployment has replaced a pod that is being deleted. A StatefulSet has to wait for it.
        let is_replaced =
            |pod: &Pod| pod.metadata.deletion_timestamp.is_some() && name.kind == "ReplicaSet";
        let lost = &own().filter(is_lost).find(|pod| !is_replaced(pod))?.spec.node_name;
        (own().filter(|pod| pod.is_ready() && !is_lost(pod)).count() == 1).then(|| {
            let message = format!("it has the last working pod of {name}, because {lost} is down");
            Problem::new(message, format!("bring {lost} back"))
                .or_force(format!("interrupt {name}"))
        })
    };
    Ok(workloads.iter().filter_map(describe).collect())
}

fn longhorn_replicas(drain: &Drain<'_>) -> Verdict {
    Ok(drain
        .longhorn
        .known()?
        .as_ref()
        .map_or_default(|storage| storage.drain_obstacles(drain.node)))
}

fn deleted_claims(drain: &Drain<'_>) -> Verdict {
    drain.each_pod(|pod| {
        let claim = deleted_claims::used_by(&drain.around.deleted_claims, pod)?;
        Some(Problem::new(claim.to_string(), claim.remedy()))
    })
}

/// A running pod outlives the label that it was scheduled for, and ignores a later `NoSchedule` taint.
fn homeless_workloads(drain: &Drain<'_>) -> Verdict {
    drain.each_pod(|pod| {
let workload = name_of(pod).filter(|_| pod.is_ready())?;
        let selected: Vec<_> = drain.around.nodes.iter().filter(|node| selects(pod, node)).collect();
        if selected.is_empty() {
            return Some(Problem::new(
                format!(
                    "no node matches the selector or affinity of {workload}, so its pods would not return"
                ),
                format!("label a node, or correct {workload}"),
            ));
        }
        selected.iter().all(|node| is_repelled(pod, node)).then(|| {
            Problem::new(
                format!("every node that fits {workload} has a taint that it does not tolerate, so its pods would not return"),
                format!("remove a taint, or add a toleration to {workload}"),
            )
        })
    })
}

#[expect(clippy::unnecessary_wraps, reason = "it is a rule")]
fn cordons(drain: &Drain<'_>) -> Verdict {
    Ok(Vec::from_iter(cordon_problem(drain.around, drain.node)))
}

/// Describes the workloads that a drain would stop only because of the operator's cordons.
pub(super) fn cordon_problem(around: &Surroundings, node: &str) -> Option<Problem> {
    let (mut names, mut cordoned) = (Vec::new(), BTreeSet::new());
    for workload in around.confined() {
        let places = around.places(node, &workload);
        if !places.is_empty() && places.iter().copied().all(is_cordoned_by_user) {
            cordoned.extend(places.iter().map(|it| it.metadata.name.as_str()));
            names.push(workload.name.to_string());
        }
    }
    (!names.is_empty()).then(|| {
        let (names, cordoned) = (names.join(", "), Vec::from_iter(cordoned).join(" "));
        Problem::new(
            format!(
                "{names} would have no ready pod, because the other nodes that fit are cordoned"
            ),
            format!("run `kubectl uncordon {cordoned}`"),
        )
    })
}

fn webhook_deadlocks(drain: &Drain<'_>) -> Verdict {
    let (served, pods) = (drain.webhooks.known()?, last_pods(drain.around, drain.node));
    let deadlocks = |webhook| pods.iter().filter_map(move |pod| webhooks::deadlock(webhook, pod));
    Ok(served.iter().flat_map(deadlocks).collect())
}

/// A policy may treat a controller differently from this client, so its denial counts only for a workload's last pod.
fn rejections(drain: &Drain<'_>) -> Verdict {
    let pods = last_pods(drain.around, drain.node);
    let is_strict =
        |workload: &Workload| !drain.is_forced && pods.iter().any(|pod| workload.owns(pod));
    let admissions = drain.admissions.known()?.iter();
    Ok(admissions
        .filter_map(|admission| admission.problem(is_strict(&admission.workload)))
        .collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::samples::{budget, node, parse, pod};
    use crate::objects::{DisruptionBudget, Node, OwnerReference};

    /// Returns a drain of the node `a`.
    fn drain(around: &Surroundings) -> Drain<'_> {
        Drain {
            node: "a",
            is_forced: false,
            around,
            silent_nodes: Observed::Known(Vec::new()),
            longhorn: Observed::Known(None),
            webhooks: Observed::Known(Vec::new()),
            admissions: Observed::Known(Vec::new()),
        }
    }

    fn problems(around: &Surroundings) -> Vec<Problem> {
        drain(around).judge(&[BLOCKAGES, HARMS].concat())
    }

    #[test]
    fn what_is_unknown_stops_only_the_rules_that_need_it() {
        let around = Surroundings::default();
        let webhooks = Observed::Unknown(ReadError::new("the webhooks", "timeout"));
        let drain = Drain { webhooks, ..drain(&around) };
        assert_eq!(drain.judge(HARMS)[0].message, "the webhooks cannot be read: timeout");
        assert!(drain.judge(BLOCKAGES).is_empty());
    }

    #[test]
    fn only_the_operators_cordons_that_leave_a_workload_no_node_are_a_problem() {
        let problem = |second_pod_on: &str, other: Node| {
            let replica = |name, node| pod(name, node, Some("ReplicaSet"));
            let neighbours = vec![replica("web-1", "a"), replica("web-2", second_pod_on)];
            let pods = neighbours.iter().filter(|it| it.spec.node_name == "a").cloned().collect();
            let nodes = vec![node("a"), other];
            cordon_problem(
                &Surroundings { nodes, pods, neighbours, ..Surroundings::default() },
                "a",
            )
        };
        let mut cordoned = node("b");
        let taint = json!({ "key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule" });
        cordoned.spec = parse(json!({ "unschedulable": true, "taints": [taint] }));
        let message = problem("a", cordoned.clone()).unwrap().sentence();
        assert!(message.starts_with("ReplicaSet shop/web") && message.contains("uncordon b"));
        assert_eq!(problem("b", cordoned.clone()), None);
        assert_eq!(problem("a", node("b")), None);
        let record = json!({ "cordoned": true }).to_string();
        cordoned.metadata.annotations.insert(super::super::ANNOTATION.to_owned(), record);
        assert_eq!(problem("a", cordoned), None);
    }

    #[test]
    fn a_cordon_is_no_problem_for_a_pod_that_its_volume_ties_to_the_node() {
        let problem = |volumes| {
            let mut database = pod("db-0", "a", Some("StatefulSet"));
            database.spec.volumes =
                parse(json!([{ "persistentVolumeClaim": { "claimName": "db" } }]));
            let mut nodes = vec![node("a"), node("b")];
            nodes[1].spec.unschedulable = true;
            let (pods, neighbours) = (vec![database.clone()], vec![database]);
            cordon_problem(
                &Surroundings { nodes, pods, neighbours, volumes, ..Surroundings::default() },
                "a",
            )
        };
        let term = json!({ "key": "metadata.name", "operator": "In", "values": ["a"] });
        let local = parse(json!({ "spec": {
            "claimRef": { "namespace": "shop", "name": "db" },
            "nodeAffinity": { "required": { "nodeSelectorTerms": [{ "matchFields": [term] }] } },
        } }));
        assert!(problem(Vec::new()).is_some());
        assert_eq!(problem(vec![local]), None);
    }

    #[test]
    fn a_pod_that_no_node_would_take_again_is_an_obstacle() {
        let obstacles = |label_on_b: bool| {
            let (mut db, mut nodes) =
                (pod("db-0", "a", Some("StatefulSet")), vec![node("a"), node("b")]);
            db.spec.node_selector = parse(json!({ "disk": "ssd" }));
            nodes[1]
                .metadata
                .labels
                .extend(db.spec.node_selector.clone().into_iter().filter(|_| label_on_b));
            problems(&Surroundings { nodes, pods: vec![db], ..Surroundings::default() })
        };
        assert!(obstacles(false)[0].message.contains("StatefulSet shop/db"));
        assert!(obstacles(true).is_empty());
    }

    #[test]
    fn the_last_ready_pod_is_an_obstacle_while_another_cannot_start() {
        let obstacles = |reason: &str| {
            let [last, mut other] = [("web-1", "a"), ("web-2", "b")]
                .map(|(name, node)| pod(name, node, Some("ReplicaSet")));
            other.status = parse(
                json!({ "containerStatuses": [{ "state": { "waiting": { "reason": reason } } }] }),
            );
            let (nodes, pods) = (vec![node("a"), node("b")], vec![last.clone()]);
            problems(&Surroundings {
                nodes,
                pods,
                neighbours: vec![last, other],
                ..Surroundings::default()
            })
        };
        assert!(
            obstacles("CreateContainerConfigError")[0]
                .message
                .contains("web-2 does not start on b")
        );
        assert!(obstacles("ContainerCreating").is_empty());
    }

    #[test]
    fn a_deleted_claim_and_taints_on_all_nodes_are_obstacles() {
        let obstacles = |is_deleted: bool, taint: &str, tainted: usize| {
            let (mut db, mut nodes) =
                (pod("db-0", "a", Some("StatefulSet")), vec![node("a"), node("b")]);
            db.spec.volumes = parse(json!([{ "persistentVolumeClaim": { "claimName": "data" } }]));
            for node in nodes.iter_mut().take(tainted) {
                node.spec.taints = parse(json!([{ "key": taint, "effect": "NoSchedule" }]));
            }
            let deleted_claims = if is_deleted { deleted_claims::sample(&db) } else { Vec::new() };
            let pods = vec![db];
            problems(&Surroundings {
                nodes,
                neighbours: pods.clone(),
                pods,
                deleted_claims,
                ..Surroundings::default()
            })
            .into_iter()
            .map(|problem| problem.message)
            .collect::<String>()
        };
        assert!(obstacles(true, "", 0).contains("shop/data is being deleted"));
        assert!(obstacles(false, "maintenance", 2).contains("has a taint"));
        assert_eq!(obstacles(false, "maintenance", 1), "");
        assert_eq!(obstacles(false, "node.kubernetes.io/unschedulable", 2), "");
    }

    #[test]
    fn the_last_working_pod_is_an_obstacle_while_the_node_of_its_replica_is_down() {
        for (places, force, expected) in [
            (&["a", "b"][..], false, 1),
            (&["a", "b"], true, 0),
            (&["a", "b", "c"], false, 0),
            (&["a", "c"], false, 0),
        ] {
            let neighbours: Vec<Pod> =
                places.iter().map(|it| pod("web-1", it, Some("ReplicaSet"))).collect();

            let all = Surroundings {
                nodes: ["a", "b", "c"].map(node).into(),
                pods: neighbours[..1].to_vec(),
                neighbours,

                ..Surroundings::default()
            };
            let silent_nodes = Observed::Known(vec!["b".to_owned()]);
            let drain = Drain { is_forced: force, silent_nodes, ..drain(&all) };
            assert_eq!(drain.judge(BLOCKAGES).len(), expected, "{places:?} {force}");
        }
    }

    #[test]
    fn only_a_budget_that_needs_all_pods_and_has_no_operator_blocks_for_good() {
        let count = |edit: fn(&mut DisruptionBudget, &mut Vec<Pod>)| {
            let mut pods = vec![
                pod("web-1", "a", Some("StatefulSet")),
                pod("web-2", "b", Some("StatefulSet")),
            ];
            for pod in &mut pods {
                "apps/v1".clone_into(&mut pod.metadata.owner_references[0].api_version);
            }
            let mut budget = budget("web", "web", 0);
            budget.status.expected_pods = 2;
            edit(&mut budget, &mut pods);
            let (nodes, budgets) = (vec![node("a"), node("b")], vec![budget]);
            let (pods, neighbours) = (pods[..1].to_vec(), pods);
            problems(&Surroundings { nodes, pods, neighbours, budgets, ..Surroundings::default() })
                .len()
        };
        assert_eq!(count(|_, _| ()), 1);
        assert_eq!(count(|budget, _| budget.status.expected_pods = 0), 0, "it is new");
        assert_eq!(count(|budget, _| budget.status.expected_pods = 3), 0, "a replica is starting");
        assert_eq!(
            count(|budget, _| budget.metadata.owner_references.push(OwnerReference::default())),
            0
        );
        assert_eq!(
            count(|_, pods| pods[0].metadata.owner_references[0].api_version =
                "longhorn.io/v1".into()),
            0
        );
        assert_eq!(count(|_, pods| pods[1].metadata.labels.clear()), 0, "it selects a primary");
        assert_eq!(count(|_, pods| pods[0].metadata.owner_references.clear()), 2);
    }
}
