//! The workloads: pod creations, Lease updates, lists, and writes during a failover.

use std::ops::Range;
use std::time::{Duration, Instant};

use futures::future::join_all;
use futures::{StreamExt as _, stream};
use reqwest::Method;
use serde_json::{Value, json};

use super::cluster::Cluster;
use super::load::{self, LoadResult};
use super::server::ApiClient;

const NAMESPACE: &str = "/api/v1/namespaces/bench";
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/bench/leases";

/// The image of every pod. It occurs once in a pod, so it also counts the pods in a list.
const IMAGE: &str = "example.invalid/shop/frontend:1.0";

/// The time after which the failover client abandons a write and sends the next.
const WRITE_TIMEOUT: Duration = Duration::from_millis(250);

/// The minimum time for which writes are observed after the leader is killed.
const OBSERVATION_PERIOD: Duration = Duration::from_secs(3);

/// The time after which a failover counts as failed.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(60);

/// Creates the namespace, and the service account that a controller manager would add to it.
pub(crate) async fn prepare(client: &ApiClient) {
    let accounts = format!("{NAMESPACE}/serviceaccounts");
    for (path, name) in [("/api/v1/namespaces", "bench"), (&accounts, "default")] {
        let object = json!({ "metadata": { "name": name } });
        client.write(Method::POST, path, &object).await.expect("an object is created");
    }
}

fn pod(number: usize) -> Value {
    json!({
        "metadata": {
            "name": format!("frontend-{number:05}"),
            "labels": { "app": "shop", "tier": "frontend" },
        },
        "spec": { "containers": [{
            "name": "frontend",
            "image": IMAGE,
            "ports": [{ "name": "http", "containerPort": 8080 }],
            "env": [{ "name": "LOG_LEVEL", "value": "info" }],
            "resources": { "requests": { "cpu": "100m", "memory": "128Mi" } },
            "readinessProbe": { "httpGet": { "path": "/ready", "port": "http" } },
        }] },
    })
}

/// Creates the pods with these numbers, `clients` at a time.
pub(crate) async fn create_pods(
    client: &ApiClient,
    clients: usize,
    numbers: Range<usize>,
) -> LoadResult {
    let path = format!("{NAMESPACE}/pods");
    let create = async |number| {
        let (pod, sent) = (pod(number), Instant::now());
        client.write(Method::POST, &path, &pod).await.expect("a pod is created");
        sent.elapsed()
    };
    let started = Instant::now();
    let latencies = stream::iter(numbers).map(create).buffer_unordered(clients).collect().await;
    LoadResult::of(latencies, started.elapsed())
}

/// Updates a Lease per client for `span`, as kubelets and leader elections do.
pub(crate) async fn update_leases(
    client: &ApiClient,
    clients: usize,
    span: Duration,
) -> LoadResult {
    let write = async |method, path: &str, lease: &Value| -> Value {
        let stored = client.write(method, path, lease).await.expect("a Lease is written");
        serde_json::from_slice(&stored).expect("JSON")
    };
    let new_lease = json!({ "metadata": { "generateName": "lease-" } });
    let leases = join_all((0..clients).map(|_| write(Method::POST, LEASES, &new_lease))).await;
    let started = Instant::now();
    let update = async |mut lease: Value| {
        let path = format!("{LEASES}/{}", lease["metadata"]["name"].as_str().expect("a name"));
        let mut latencies = Vec::new();
        while started.elapsed() < span {
            // The API server does not store an update that changes nothing.
            lease["spec"] = json!({ "holderIdentity": latencies.len().to_string() });
            let sent = Instant::now();
            lease = write(Method::PUT, &path, &lease).await;
            latencies.push(sent.elapsed());
        }
        latencies
    };
    let latencies = join_all(leases.into_iter().map(update)).await.concat();
    LoadResult::of(latencies, started.elapsed())
}

/// Lists all pods in one consistent request, as protobuf, and checks that there are `expected`.
pub(crate) async fn list_pods(client: &ApiClient, expected: usize) -> LoadResult {
    let started = Instant::now();
    let list = client.get("/api/v1/pods", "application/vnd.kubernetes.protobuf").await;
    let elapsed = started.elapsed();
    let image = regex::bytes::Regex::new(&regex::escape(IMAGE)).expect("a pattern");
    assert_eq!(image.find_iter(&list.expect("a list")).count(), expected, "all pods are listed");
    LoadResult::of(vec![elapsed], elapsed)
}

/// Kills the store's leader while one client writes, and returns the longest time without an
/// acknowledged write. Restarts the member afterwards.
pub(crate) async fn failover(client: &ApiClient, store: &mut Cluster) -> Duration {
    let lease = json!({ "metadata": { "generateName": "failover-" } });
    let acknowledged = async || {
        let started = Instant::now();
        let write =
            || tokio::time::timeout(WRITE_TIMEOUT, client.write(Method::POST, LEASES, &lease));
        while !matches!(write().await, Ok(Ok(_))) {
            assert!(started.elapsed() < FAILOVER_TIMEOUT, "the API server accepts no writes");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Instant::now()
    };
    load::ready(store).await;
    let killed = acknowledged().await;
    store.kill(0);
    let (mut last, mut longest) = (killed, Duration::ZERO);
    while killed.elapsed() < OBSERVATION_PERIOD {
        let now = acknowledged().await;
        longest = longest.max(now - last);
        last = now;
    }
    store.start();
    load::ready(store).await;
    longest
}
