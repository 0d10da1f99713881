"""Pods and their events, as far as a kubelet gets with a pod whose image it does not have.

A test controls them with files. `fake-k3s-broken-runtime` on a host makes every sandbox fail there, and `fake-k3s-stuck-pod` adds a
user's pod whose own sandbox fails. `fake-k3s-denies-pods` next to the hosts plays an admission webhook. `fake-k3s-bare-pod` and
`fake-k3s-disruption-budget` on a host each add a running pod that blocks a drain.
"""

import os

from .files import LAB
from .state import Json
from .stdlib import unquote

RUNC_ERROR = "Failed to create pod sandbox: rpc error: code = Unknown desc = failed to create containerd task: can't get final child's PID from pipe: EOF"


def has_file(node: str, name: str) -> bool:
    """Return whether a test has put this file on the node's host."""
    return os.path.exists(f"{LAB}/{node}/{name}")


def all_pods(cluster: Json) -> list[Json]:
    """Return every pod with its status.

    The sandbox comes before the image, and its failure is only an event (Kubernetes pkg/kubelet/kuberuntime/kuberuntime_manager.go,
    `SyncPod`, and pkg/kubelet/images/image_manager.go, v1.21).
    """
    stuck = [node for node in cluster["nodes"] if has_file(node, "fake-k3s-stuck-pod")]
    pods = [{"metadata": {"name": "stuck", "uid": f"stuck-{node}"}, "spec": {"nodeName": node}} for node in stuck]
    result = []
    for pod in pods + list(cluster.get("pods", {}).values()):
        fails = pod in pods or has_file(pod["spec"]["nodeName"], "fake-k3s-broken-runtime")
        waiting = {"reason": "ContainerCreating" if fails else "ErrImageNeverPull"}
        result.append({**pod, "status": {"phase": "Pending", "containerStatuses": [{"state": {"waiting": waiting}}]}})
    return result


def running_pods(cluster: Json) -> list[Json]:
    """Return the pods that block a drain: `bare` has no controller, and `web` has a disruption budget."""
    owner = {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web", "uid": "web", "controller": True}
    kinds = [("fake-k3s-bare-pod", "bare", []), ("fake-k3s-disruption-budget", "web", [owner])]
    return [
        {
            "metadata": {"name": name, "namespace": "default", "uid": f"{name}-{node}", "labels": {"app": name}, "ownerReferences": owners},
            "spec": {"nodeName": node},
            "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]},
        }
        for file, name, owners in kinds for node in cluster["nodes"] if has_file(node, file)
    ]


def respond_about_drains(cluster: Json, url: str) -> tuple[int, object] | None:
    """Answer the requests of a drain. Source: Kubernetes pkg/registry/core/pod/storage/eviction.go (v1.21)."""
    path, _, query = unquote(url).partition("?")
    if path == "/apis/policy/v1/poddisruptionbudgets":
        status = {"disruptionsAllowed": 0, "currentHealthy": 1, "desiredHealthy": 1, "expectedPods": 2}
        budget = {"metadata": {"name": "web", "namespace": "default"}, "spec": {"selector": {"matchLabels": {"app": "web"}}}, "status": status}
        return 200, {"items": [budget]}
    if path == "/api/v1/namespaces/default/pods/web/eviction":
        return 429, ("TooManyRequests", "Cannot evict pod as it would violate the pod's disruption budget.")
    if path == "/api/v1/namespaces/default/pods":
        return 200, {"items": running_pods(cluster)}
    if path == "/api/v1/pods" and query.startswith("fieldSelector=spec.nodeName="):
        node = query.partition("&")[0].rpartition("=")[2]
        return 200, {"items": [pod for pod in running_pods(cluster) if pod["spec"]["nodeName"] == node]}
    return None


def create_pod(cluster: Json, pod: Json) -> tuple[int, object]:
    """Admit a pod."""
    name = pod["metadata"]["name"]
    if not cluster.get("has_service_account"):
        # The controller manager creates it a moment after the first start (plugin/pkg/admission/serviceaccount/admission.go, v1.21).
        cluster["has_service_account"] = True
        return 403, ("Forbidden", f'pods "{name}" is forbidden: error looking up service account kube-system/default: serviceaccount "default" not found')
    if os.path.exists(f"{LAB}/fake-k3s-denies-pods"):
        return 400, ("BadRequest", 'admission webhook "policy.example.com" denied the request')
    if name in cluster.setdefault("pods", {}):
        return 409, ("AlreadyExists", f'pods "{name}" already exists')
    pod["metadata"]["uid"] = os.urandom(8).hex()
    cluster["pods"][name] = pod
    cluster.setdefault("pods_created_on", []).append(pod["spec"]["nodeName"])
    return 201, pod


def respond_about_pods(cluster: Json, method: str, url: str, body: Json) -> tuple[int, object] | None:
    """Answer a request for pods or events, or return None if it is for something else."""
    path, _, query = url.partition("?")
    kind, _, name = path.removeprefix("/api/v1/").removeprefix("namespaces/kube-system/").partition("/")
    if kind == "events":
        uid = query.partition("involvedObject.uid%3D")[2]
        is_stuck = lambda pod: pod["status"]["containerStatuses"][0]["state"]["waiting"]["reason"] == "ContainerCreating"
        pods = [pod for pod in all_pods(cluster) if is_stuck(pod) and uid in ("", pod["metadata"]["uid"])]
        event = {"type": "Warning", "reason": "FailedCreatePodSandBox", "message": RUNC_ERROR}
        return 200, {"items": [{**event, "involvedObject": pod["metadata"]} for pod in pods]}
    if kind != "pods":
        return None
    if method == "POST":
        return create_pod(cluster, body)
    if not name:
        return 200, {"items": all_pods(cluster)}
    found = [pod for pod in all_pods(cluster) if pod["metadata"]["name"] == name]
    if not found:
        return 404, ("NotFound", f'pods "{name}" not found')
    if method == "DELETE":
        del cluster["pods"][name]
    return 200, found[0]
