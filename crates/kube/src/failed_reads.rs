//! Fails each read of each instruction that guards something, in turn. No answer may then look as if all were well.
//!
//! A new guard needs one line in a table here: its instruction, an edit of [`cluster`] that makes it fire, and its words.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use k3sup_rs_protocol::{
    ApiAction, ApiBody, ApiError, ApiQuery, ApiRequest, ApiVerb, Manifest, ManifestSet, ReadResult,
};
use parking_lot::Mutex;
use serde_json::{Value as Json, json};

use crate::objects::samples::parse;
use crate::{Client, Transport, answer, perform};

const FAILURE: &str = "the injected failure";
const LONG_AGO: &str = "2020-01-01T00:00:00Z";

const NODE: &str = "/api/v1/nodes/a";
const POD: &str = "/api/v1/pods/web-1";
const SETTINGS: &str = "/api/v1/configmaps/settings";
const CLAIM: &str = "/api/v1/persistentvolumeclaims/data";
const DEPLOYMENT: &str = "/apis/apps/v1/deployments/web";
const WEBHOOKS: &str = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations/all";
const STATISTICS: &str = "/api/v1/nodes/a/proxy/stats/summary";
/// While this exists, the API denies every pod.
const POLICY: &str = "/policy";

/// Objects by their paths, without the namespace.
#[derive(Clone)]
struct Objects(BTreeMap<String, Json>);

impl Objects {
    /// Creates the object at `path`, or adds `fields` to it.
    fn with(mut self, path: &str, fields: &Json) -> Self {
        fn merge(target: &mut Json, fields: &Json) {
            match fields.as_object().filter(|_| target.is_object()) {
                Some(fields) => {
                    fields.iter().for_each(|(key, value)| merge(&mut target[key], value));
                }
                None => target.clone_from(fields),
            }
        }
        let metadata =
            json!({ "metadata": { "name": path.rsplit('/').next(), "namespace": "shop" } });
        merge(self.0.entry(path.to_owned()).or_insert(metadata), fields);
        self
    }

    fn without(mut self, path: &str) -> Self {
        self.0.remove(path);
        self
    }

    /// Adds a pod like [`POD`], with other `fields`.
    fn with_pod(self, name: &str, fields: &Json) -> Self {
        let (path, original) = (format!("/api/v1/pods/{name}"), self.0[POD].clone());
        self.with(&path, &original)
            .with(&path, &json!({ "metadata": { "name": name, "uid": name } }))
            .with(&path, fields)
    }
}

fn ready(status: &str) -> Json {
    json!({ "status": { "conditions": [{ "type": "Ready", "status": status }] } })
}

fn template(image: &str) -> Json {
    let variable =
        json!({ "valueFrom": { "configMapKeyRef": { "name": "settings", "key": "port" } } });
    json!({
        "metadata": { "labels": { "app": "web", "pod-template-hash": "1" } },
        "spec": {
            "containers": [{ "image": image, "env": [variable] }],
            "volumes": [{ "persistentVolumeClaim": { "claimName": "data" } }],
        },
    })
}

/// Returns a healthy cluster of two nodes. The first has the only pod of an application with a claim and a webhook.
fn cluster() -> Objects {
    let resource = |name: &str, kind: &str| json!({ "name": name, "kind": kind, "namespaced": kind != "Node" });
    let owner = json!({ "apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web-1", "uid": "web", "controller": true });
    let controller = json!({
        "metadata": { "uid": "web", "generation": 1 },
        "spec": { "replicas": 1, "template": template("web:1") },
        "status": { "observedGeneration": 1, "replicas": 1, "updatedReplicas": 1, "readyReplicas": 1 },
    });
    let record = json!({ "workloads": [{ "name": "ReplicaSet shop/web-1", "namespace": "shop", "uid": "web", "ready": 1 }] });
    let node = json!({
        "metadata": { "annotations": { "k3sup-rs/maintenance": record.to_string() } },
        "spec": {},
        "status": { "addresses": [{ "address": "127.0.0.1" }], "capacity": { "memory": "1Gi" } },
    });
    let pod = json!({
        "metadata": { "uid": "web-1", "ownerReferences": [owner] },
        "spec": { "nodeName": "a" },
        "status": { "phase": "Running" },
    });
    [
        ("/api/v1", json!({ "resources": [resource("nodes", "Node"), resource("configmaps", "ConfigMap")] })),
        ("/apis/apps/v1", json!({ "resources": [resource("deployments", "Deployment"), resource("replicasets", "ReplicaSet")] })),
        (NODE, node),
        (NODE, ready("True")),
        ("/api/v1/nodes/b", ready("True")),
        (STATISTICS, json!({ "node": { "memory": { "availableBytes": 1 << 29 } } })),
        ("/api/v1/namespaces/shop", json!({})),
        (POD, template("web:1")),
        (POD, pod),
        (POD, ready("True")),
        ("/apis/apps/v1/replicasets/web-1", controller.clone()),
        (DEPLOYMENT, controller),
        ("/api/v1/services/web", json!({ "spec": { "selector": { "app": "web" } } })),
        (SETTINGS, json!({ "data": { "port": "80" } })),
        (CLAIM, json!({ "spec": { "volumeName": "disk" } })),
        (WEBHOOKS, webhook("secrets")),
        ("/api/v1/configmaps/k3sup-rs-rollouts", json!({ "data": { "pending": "Deployment shop/web" } })),
    ]
    .iter()
    .fold(Objects(BTreeMap::new()), |objects, (path, fields)| objects.with(path, fields))
}

fn webhook(resource: &str) -> Json {
    let rule = json!({ "apiGroups": [""], "resources": [resource], "operations": ["CREATE"] });
    let service = json!({ "namespace": "shop", "name": "web" });
    json!({ "webhooks": [{ "name": "policy", "rules": [rule], "clientConfig": { "service": service } }] })
}

fn with_deleted_claim() -> Objects {
    cluster().with(CLAIM, &json!({ "metadata": { "deletionTimestamp": LONG_AGO } }))
}

/// Adds Longhorn, with a volume in this state whose only replica is on the first node.
fn with_longhorn(robustness: &str) -> Objects {
    let manager =
        json!({ "metadata": { "labels": { "longhorn.io/component": "instance-manager" } } });
    let replica = json!({ "spec": { "volumeName": "v", "nodeID": "a", "healthyAt": LONG_AGO } });
    cluster()
        .with(POD, &manager)
        .with(
            "/apis/longhorn.io",
            &json!({ "preferredVersion": { "groupVersion": "longhorn.io/v1" } }),
        )
        .with("/apis/longhorn.io/v1/volumes/v", &json!({ "status": { "robustness": robustness } }))
        .with("/apis/longhorn.io/v1/replicas/r", &replica)
}

/// An API server that fails the read with the index `failing`.
struct Api {
    objects: Mutex<Objects>,
    failing: Option<usize>,
    reads: Arc<Mutex<Vec<String>>>,
}

impl Api {
    fn respond(&self, ApiRequest { verb, path, body }: ApiRequest) -> Result<Json, ApiError> {
        let error = |reason: &str, message: &str| {
            Err(ApiError { reason: Some(reason.to_owned()), message: message.to_owned() })
        };
        // A watch starts with a list of one object, and only wakes a wait.
        let is_read = (verb == ApiVerb::Get && !path.ends_with("limit=1"))
            || path.contains("dryRun")
            || path.contains("reviews");
        if is_read {
            let mut reads = self.reads.lock();
            reads.push(path.clone());
            if self.failing == Some(reads.len() - 1) {
                return error("InternalError", FAILURE);
            }
        }
        let (resource, query) = path.split_once('?').unwrap_or((&path, ""));
        let key =
            resource.replace("/namespaces/shop/", "/").replace("/namespaces/kube-system/", "/");
        let mut objects = self.objects.lock();
        let body = body.map_or_default(|body| serde_json::from_str(&body.0).unwrap());
        let probe = json!({
            "metadata": { "ownerReferences": [{ "controller": true }] },
            "status": {
                "conditions": [{ "type": "PodScheduled", "reason": "Unschedulable" }],
                "containerStatuses": [{ "state": { "running": {} } }],
            },
        });
        match verb {
            ApiVerb::Create if key == "/api/v1/pods" && objects.0.contains_key(POLICY) => {
                error("Forbidden", "violates PodSecurity")
            }
            // The pod leaves as soon as its node is cordoned.
            ApiVerb::Update if key == NODE => Ok(objects.0.remove(POD).map_or_default(|_| body)),
            ApiVerb::Create | ApiVerb::Update | ApiVerb::Apply | ApiVerb::Delete => Ok(body),
            ApiVerb::Get if query.contains("k3sup-rs-probe") => Ok(json!({ "items": [probe] })),
            ApiVerb::Get if key.contains("k3sup-rs-probe") => Ok(probe),
            ApiVerb::Get if query.contains("limit=") => {
                let is_listed = |(path, object): &(&String, &Json)| {
                    path.rsplit_once('/').is_some_and(|(collection, _)| collection == key)
                        && (!query.contains("nodeName%3Da") || object["spec"]["nodeName"] == "a")
                };
                Ok(
                    json!({ "items": objects.0.iter().filter(is_listed).map(|(_, object)| object).collect::<Vec<_>>() }),
                )
            }
            ApiVerb::Get => {
                objects.0.get(&key).cloned().map_or_else(|| error("NotFound", &key), Ok)
            }
        }
    }
}

impl Transport for Api {
    fn send(&self, request: ApiRequest) -> BoxFuture<'_, Result<ApiBody, ApiError>> {
        Box::pin(async { Ok(ApiBody(self.respond(request)?.to_string())) })
    }
}

#[derive(Clone, Debug)]
enum Instruction {
    Query(ApiQuery),
    Action(ApiAction),
}

/// Returns the answer or the error as text, and the reads.
async fn run(
    instruction: &Instruction,
    objects: &Objects,
    failing: Option<usize>,
) -> (String, Vec<String>) {
    let reads = Arc::default();
    let client = Client::new(Api {
        objects: Mutex::new(objects.clone()),
        failing,
        reads: Arc::clone(&reads),
    });
    let result = match instruction.clone() {
        Instruction::Query(query) => Box::pin(answer(&client, query)).await,
        Instruction::Action(action) => {
            Box::pin(perform(&client, action)).await.map(ReadResult::Kubernetes)
        }
    };
    (format!("{result:?}"), reads.lock().clone())
}

/// Checks an `instruction` whose answer has the words of each of the `cases` for its objects, and not for a healthy cluster.
async fn check<const N: usize>(instruction: Instruction, cases: [(Objects, &str); N]) {
    let (healthy, _) = run(&instruction, &cluster(), None).await;
    assert!(healthy.starts_with("Ok("), "{instruction:?}: {healthy}");
    let cases = cases.into_iter().map(|(objects, words)| (objects, Some(words)));
    for (objects, words) in cases.chain([(cluster(), None)]) {
        let (answer, reads) = run(&instruction, &objects, None).await;
        assert!(
            words.is_none_or(|words| answer.contains(words) && !healthy.contains(words)),
            "{words:?}: {answer}\nhealthy: {healthy}"
        );
        assert!(!reads.is_empty(), "{instruction:?}");
        for (index, read) in reads.iter().enumerate() {
            let (answer, _) = run(&instruction, &objects, Some(index)).await;
            let is_safe =
                answer.contains(FAILURE) || words.is_some_and(|words| answer.contains(words));
            assert!(
                is_safe,
                "{instruction:?} hides the failure of its read {index}, {read}: {answer}"
            );
        }
    }
}

fn drain() -> Json {
    let options = json!({ "timeout_ms": 0, "ready_timeout_ms": 0, "selector": "", "force": false, "is_final": false });
    json!({ "node": "a", "drain": options })
}

#[tokio::test]
async fn a_drain_is_not_admitted_on_a_failed_read() {
    let harms = || {
        [
            (with_deleted_claim(), "shop/data is being deleted"),
            (cluster().without(SETTINGS), "the ConfigMap settings does not exist"),
            (cluster().with(POLICY, &json!({})), "violates PodSecurity"),
            (cluster().with(WEBHOOKS, &webhook("pods")), "serves the webhook policy"),
            (
                cluster().with("/api/v1/nodes/b", &json!({ "spec": { "unschedulable": true } })),
                "uncordon b",
            ),
        ]
    };
    check(Instruction::Action(ApiAction::StartMaintenance(parse(drain()))), harms()).await;
    let obstacles = || Instruction::Query(ApiQuery::DrainObstacles(parse(drain())));
    check(obstacles(), harms()).await;

    let budget =
        json!({ "spec": { "selector": {} }, "status": { "desiredHealthy": 1, "expectedPods": 1 } });
    let lease = json!({ "metadata": { "managedFields": [{ "time": LONG_AGO }] } });
    let lost = cluster().with_pod("web-2", &json!({ "spec": { "nodeName": "b" } }));
    let blockages = [
        (cluster().with("/apis/policy/v1/poddisruptionbudgets/web", &budget), "can never allow"),
        (
            lost.with("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/b", &lease),
            "b is down",
        ),
        (with_longhorn("healthy"), "Longhorn would block"),
    ];
    check(obstacles(), blockages).await;
}

#[tokio::test]
async fn the_plan_of_a_drain_loses_no_warning() {
    let job = json!({ "metadata": { "ownerReferences": [{ "kind": "Job", "name": "import", "controller": true }] } });
    let job = cluster()
        .with_pod("import", &job)
        .with("/apis/batch/v1/jobs/import", &json!({ "spec": { "backoffLimit": 0 } }));
    let address = cluster()
        .with("/api/v1/services/web", &json!({ "spec": { "externalIPs": ["127.0.0.1"] } }));
    let cases = [(job, "the Job shop/import"), (address, "does not answer at")];
    check(Instruction::Query(ApiQuery::Maintenance(parse(drain()))), cases).await;
}

#[tokio::test]
async fn a_node_is_not_disrupted_on_a_failed_read() {
    let condition = json!({ "api_version": "apps/v1", "kind": "Deployment", "condition": ".status.readyReplicas=1" });
    let conditions =
        ApiQuery::Conditions(parse(json!({ "listed": [condition], "node": "a", "leaves": false })));
    let unready = cluster().with(DEPLOYMENT, &json!({ "status": { "readyReplicas": null } }));
    check(
        Instruction::Query(conditions),
        [(with_longhorn("faulted"), "is faulted"), (unready, "has no field")],
    )
    .await;

    let taint = ApiQuery::NodeEffects(parse(
        json!([{ "name": "a", "labels": {}, "taints": ["x:NoExecute"] }]),
    ));
    check(Instruction::Query(taint), [(with_deleted_claim(), r#"stranded: {"Deployment"#)]).await;

    let restart = json!({ "node": "a", "reserved": {}, "thresholds": [["memory.available", "100Mi"]], "former_sysctls": [], "sysctls": [] });
    let full =
        cluster().with(STATISTICS, &json!({ "node": { "memory": { "availableBytes": 1 } } }));
    check(
        Instruction::Query(ApiQuery::Readmission(vec![parse(restart)])),
        [(full, "it would evict pods")],
    )
    .await;
}

#[tokio::test]
async fn nothing_is_verified_on_a_failed_read() {
    let unready = || {
        cluster()
            .with(POD, &ready("False"))
            .with(DEPLOYMENT, &json!({ "status": { "readyReplicas": 0 } }))
    };
    for (query, objects, words) in [
        (
            ApiQuery::NodesReady(vec!["a".to_owned()]),
            cluster().with(NODE, &ready("False")),
            "a is not Ready",
        ),
        (ApiQuery::NodeHealth, cluster().with(NODE, &ready("False")), "problem: Some"),
        (
            ApiQuery::ClusterHealth,
            cluster().without("/api/v1/services/web"),
            "shop/web does not exist",
        ),
        (ApiQuery::Workloads, unready(), "readiness probe"),
        (ApiQuery::Applications, unready(), "has no ready pod"),
        (ApiQuery::WorkloadsRecovered("a".to_owned()), unready(), "has 0 of 1 pods ready"),
        (ApiQuery::InMaintenance("a".to_owned()), cluster().without(NODE), "false"),
        (ApiQuery::ReadyMovablePods("a".to_owned()), unready(), "[]"),
    ] {
        check(Instruction::Query(query), [(objects, words)]).await;
    }
    let earlier = [("Deployment shop/web".to_owned(), false)].into();
    check(
        Instruction::Action(ApiAction::ProbeReplacements(earlier)),
        [(cluster().with(POLICY, &json!({})), "is denied")],
    )
    .await;
    check(Instruction::Action(ApiAction::ProbeControllers { timeout_ms: 0 }), []).await;
}

#[tokio::test]
async fn an_edit_of_the_manifests_is_not_harmless_on_a_failed_read() {
    let plan = |version: &str, kind: &str, name: &str, field: &str, content: Json| {
        let object = json!({ "apiVersion": version, "kind": kind, "metadata": { "namespace": "shop", "name": name }, field: content });
        let manifest = Manifest {
            origin: String::new(),
            object: ApiBody(object.to_string()),
            is_secret: false,
        };
        Instruction::Query(ApiQuery::ManifestSet(ManifestSet::new(vec![manifest])))
    };
    let spec = json!({ "replicas": 1, "template": template("web:2") });
    let cordoned = json!({ "spec": { "unschedulable": true } });
    let cordoned = cluster().with(NODE, &cordoned).with("/api/v1/nodes/b", &cordoned);
    let cases = [(with_deleted_claim(), "this run would end its pods"), (cordoned, "are cordoned")];
    check(plan("apps/v1", "Deployment", "web", "spec", spec), cases).await;

    let reads_old_key = json!({ "containers": [{ "env": [{ "valueFrom": { "configMapKeyRef": { "name": "settings", "key": "old" } } }] }] });
    let needed = cluster()
        .with(SETTINGS, &json!({ "data": { "old": "" } }))
        .with(DEPLOYMENT, &json!({ "spec": { "template": { "spec": reads_old_key } } }));
    check(
        plan("v1", "ConfigMap", "settings", "data", json!({ "port": "81" })),
        [(needed, "without the key old")],
    )
    .await;
}

#[tokio::test]
async fn an_observation_lists_each_kind_once() {
    let unready = with_deleted_claim().with(POD, &ready("False"));
    for query in
        [ApiQuery::Applications, ApiQuery::ClusterHealth, ApiQuery::DrainObstacles(parse(drain()))]
    {
        let (_, mut reads) = run(&Instruction::Query(query.clone()), &unready, None).await;
        reads.retain(|path| path.contains("limit="));
        reads.sort();
        assert!(reads.windows(2).all(|pair| pair[0] != pair[1]), "{query:?}: {reads:#?}");
    }
}

#[tokio::test]
async fn the_plan_to_prune_more_objects_lists_the_pods_no_more_often() {
    let mut counts = Vec::new();
    for count in [10, 100] {
        let names: Vec<String> = (0..count).map(|index| format!("m{index}")).collect();
        let fields = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "managedFields": [{ "manager": "k3sup-rs" }] } });
        let add =
            |objects: Objects, name| objects.with(&format!("/api/v1/configmaps/{name}"), &fields);
        let entry = |name| json!({ "apiVersion": "v1", "kind": "ConfigMap", "namespace": "shop", "name": name, "created": true });
        let ledger =
            json!({ "data": { "objects": Json::from_iter(names.iter().map(entry)).to_string() } });
        let objects = names
            .iter()
            .fold(cluster(), add)
            .with("/api/v1/configmaps/k3sup-rs-manifests", &ledger)
            .with("/apis", &json!({ "groups": [] }));
        let plan = Instruction::Query(ApiQuery::ManifestSet(ManifestSet::new(Vec::new())));
        let (answer, reads) = run(&plan, &objects, None).await;
        let messages = if count == 10 { count } else { 1 };
        assert_eq!(answer.matches("would be deleted").count(), messages, "{answer}");
        assert_eq!(answer.matches("kind: Delete").count(), count, "{answer}");
        counts.push(reads.iter().filter(|read| read.contains("pods")).count());
    }
    assert!(counts[0] > 0 && counts[0] == counts[1], "{counts:?}");
}
