//! Tests the pod network with short-lived pods: a web server on each node, and a client on each
//! node that fetches from the others and resolves a name.
//!
//! A small response shows that the nodes are connected. If a large one then stalls, full-sized
//! packets are dropped on the way, which means that the pods' MTU is too high.

use std::time::{Duration, Instant};

use k3sup_rs_cluster::checks::workloads::{NO_SANDBOX, NetworkResult};
use k3sup_rs_core::address::bracketed;
use k3sup_rs_protocol::{ApiError, ApiVerb};
use serde_json::{Value as Json, json};

use crate::client::{POLL_INTERVAL, optional_detail};
use crate::json::text;
use crate::{Client, escape};

const PODS: &str = "/api/v1/namespaces/kube-system/pods";
const SANDBOX_FAILURES: &str =
    "/api/v1/namespaces/kube-system/events?fieldSelector=reason%3DFailedCreatePodSandBox";
pub(crate) const LABEL: &str = "k3sup-rs/network-test";

/// The time that each of the two kinds of pods gets.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The time after which a kubelet that has not seen its pod is checked.
const PICKUP_TIME: Duration = Duration::from_secs(15);

/// The time after which a kubelet that responds is assumed to be cut off from the API.
const PICKUP_TIME_MAX: Duration = Duration::from_secs(30);

/// The number of other nodes that each node tries, which bounds the cost on a large cluster.
const PEERS_MAX: usize = 8;

const SERVER: &str = "cd /www && echo ok >small && dd if=/dev/zero of=large bs=1024 count=64 && exec httpd -f -p 8080";

/// Takes `node=address` arguments, and writes one line per failure.
const CLIENT: &str = r#"
fetch() { timeout 5 wget -q -O /dev/null "http://$1:8080/$2" || timeout 5 wget -q -O /dev/null "http://$1:8080/$2"; }
for peer; do
    (
        if ! fetch "${peer#*=}" small; then echo "unreachable ${peer%%=*}"
        elif ! fetch "${peer#*=}" large; then echo "stalled ${peer%%=*}"
        fi
    ) >>/dev/termination-log &
done
while read -r key first _; do [ "$key" != search ] || domain=${first#*.}; done </etc/resolv.conf
timeout 10 nslookup -type=a "kubernetes.default.$domain" || echo dns >>/dev/termination-log
wait
echo done >>/dev/termination-log
"#;

/// Tests `nodes` with `image`, which must have the programs of `BusyBox`. Deletes its pods afterwards.
pub async fn run(
    client: &Client,
    image: &str,
    nodes: &[String],
) -> Result<Vec<NetworkResult>, ApiError> {
    // A killed run may have left pods, which end by themselves but stay listed.
    let all_pods = format!("{PODS}?labelSelector={}&gracePeriodSeconds=0", escape(LABEL));
    client.delete(&all_pods).await?;
    let results = test(client, image, nodes).await;
    client.delete(&all_pods).await?;
    results
}

async fn test(
    client: &Client,
    image: &str,
    nodes: &[String],
) -> Result<Vec<NetworkResult>, ApiError> {
    let servers = nodes.iter().map(|node| pod("server", node, image, SERVER, &[])).collect();
    let is_running = |pod: &Json| text(pod, "/status/phase") == "Running";
    let servers = run_pods(client, "server", servers, is_running).await?;
    let on_node = |pods: &[Json], node: &str| {
        pods.iter().find(|pod| text(pod, "/spec/nodeName") == node).cloned()
    };
    let running: Vec<(&str, &str)> = servers
        .iter()
        .filter(|pod| is_running(pod))
        .map(|pod| (text(pod, "/spec/nodeName"), text(pod, "/status/podIP")))
        .collect();
    let client_pod = |(index, (node, _)): (usize, &(&str, &str))| {
        let peers = running.iter().cycle().skip(index + 1).take(PEERS_MAX.min(running.len() - 1));
        let peers: Vec<String> =
            peers.map(|(peer, ip)| format!("{peer}={}", bracketed(ip))).collect();
        pod("client", node, image, CLIENT, &peers)
    };
    let clients = running.iter().enumerate().map(client_pod).collect();
    let clients = run_pods(client, "client", clients, |_| false).await?;
    let result = |node: &String| {
        read_result(
            node,
            &on_node(&clients, node).or_else(|| on_node(&servers, node)).unwrap_or_default(),
        )
    };
    Ok(nodes.iter().map(result).collect())
}

/// Creates `pods`, and returns them once each is ready, has ended, or cannot get its image or
/// its sandbox.
async fn run_pods(
    client: &Client,
    role: &str,
    pods: Vec<Json>,
    is_ready: impl Fn(&Json) -> bool,
) -> Result<Vec<Json>, ApiError> {
    for pod in &pods {
        client.write(ApiVerb::Create, PODS, pod).await?;
    }
    let started = Instant::now();
    loop {
        let mut pods: Vec<Json> =
            client.list(&format!("{PODS}?labelSelector={}%3D{role}", escape(LABEL))).await?;
        // Without the events, the wait is only longer.
        let failures: Vec<Json> = optional_detail(client.list(SANDBOX_FAILURES).await);
        for pod in &mut pods {
            record_sandbox_failure(pod, &failures);
            let is_unseen = text(pod, "/status/startTime").is_empty();
            if is_unseen && started.elapsed() > PICKUP_TIME_MAX {
                give_up(pod, "the kubelet has not seen the pod");
            } else if is_unseen
                && started.elapsed() > PICKUP_TIME
                && lacks_kubelet(client, pod).await
            {
                give_up(pod, "the kubelet does not respond");
            }
        }
        let is_settled = |pod: &Json| {
            is_ready(pod)
                || matches!(text(pod, "/status/phase"), "Succeeded" | "Failed")
                || text(pod, "/status/containerStatuses/0/state/waiting/reason").contains("Image")
        };
        if pods.iter().all(is_settled) || started.elapsed() >= TIMEOUT {
            return Ok(pods);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Marks a waiting pod as failed once its sandbox has failed twice, which only `events` show.
fn record_sandbox_failure(pod: &mut Json, events: &[Json]) {
    let is_own = |it: &&Json| text(it, "/involvedObject/uid") == text(pod, "/metadata/uid");
    let own: Vec<&Json> = events.iter().filter(is_own).collect();
    let count: u64 = own.iter().map(|it| it.get("count").and_then(Json::as_u64).unwrap_or(1)).sum();
    if let Some(event) = own.last()
        && count > 1
    {
        give_up(pod, &format!("{NO_SANDBOX}{}", text(event, "/message")));
    }
}

/// A Node stays Ready for a while after its kubelet has stopped.
async fn lacks_kubelet(client: &Client, pod: &Json) -> bool {
    let path = format!("/api/v1/nodes/{}/proxy/healthz", escape(text(pod, "/spec/nodeName")));
    client.text(&path).await.is_err()
}

/// Marks the local copy of a pod that still waits as failed.
fn give_up(pod: &mut Json, reason: &str) {
    if let Some(status) = pod.get_mut("status")
        && text(status, "/phase") == "Pending"
    {
        let state = json!({ "waiting": { "message": reason } });
        *status = json!({ "phase": "Failed", "containerStatuses": [{ "state": state }] });
    }
}

fn read_result(node: &str, pod: &Json) -> NetworkResult {
    let state = |path: &str| text(pod, &format!("/status/containerStatuses/0/state/{path}"));
    let report = state("terminated/message");
    let peers = |prefix: &str| {
        report.lines().filter_map(|line| line.strip_prefix(prefix)).map(str::to_owned).collect()
    };
    let causes =
        [state("waiting/message"), state("waiting/reason"), report, state("terminated/reason")];
    let cause =
        causes.into_iter().find(|cause| !cause.is_empty()).unwrap_or("it did not finish in time");
    NetworkResult {
        node: node.to_owned(),
        problem: (!report.lines().any(|line| line == "done")).then(|| cause.trim().to_owned()),
        unreachable: peers("unreachable "),
        stalled: peers("stalled "),
        resolves_names: !report.lines().any(|line| line == "dns"),
    }
}

/// Returns a pod that needs no scheduler, tolerates every taint and meets the `restricted` Pod
/// Security Standard.
fn pod(role: &str, node: &str, image: &str, script: &str, arguments: &[String]) -> Json {
    // Kubernetes reads `$(NAME)` in a command, which the scripts do not use.
    let command: Vec<&str> = ["sh", "-c", script, "sh"]
        .into_iter()
        .chain(arguments.iter().map(String::as_str))
        .collect();
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": { "generateName": format!("k3sup-rs-network-{role}-"), "labels": { LABEL: role } },
        "spec": {
            "nodeName": node,
            "tolerations": [{ "operator": "Exists" }],
            "restartPolicy": "Never",
            "terminationGracePeriodSeconds": 0,
            "activeDeadlineSeconds": 3 * TIMEOUT.as_secs(),
            "automountServiceAccountToken": false,
            "securityContext": { "runAsNonRoot": true, "runAsUser": 65535, "seccompProfile": { "type": "RuntimeDefault" } },
            "volumes": [{ "name": "www", "emptyDir": {} }],
            "containers": [{
                "name": role,
                "image": image,
                "imagePullPolicy": "IfNotPresent",
                "command": command,
                "terminationMessagePolicy": "FallbackToLogsOnError",
                "volumeMounts": [{ "name": "www", "mountPath": "/www" }],
                "securityContext": { "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] } },
            }],
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sandbox_that_keeps_failing_ends_the_wait_with_its_error() {
        let mut pod = json!({ "metadata": { "uid": "1" }, "status": { "phase": "Pending" } });
        let event = |uid| json!({ "involvedObject": { "uid": uid }, "message": "no address" });
        record_sandbox_failure(&mut pod, &[event("1"), event("2")]);
        assert_eq!(text(&pod, "/status/phase"), "Pending");
        record_sandbox_failure(&mut pod, &[event("1"), event("1")]);
        assert_eq!(text(&pod, "/status/phase"), "Failed");
        assert_eq!(read_result("a", &pod).problem, Some(format!("{NO_SANDBOX}no address")));
    }
}
