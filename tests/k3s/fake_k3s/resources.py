"""The API's resources that are in the state, as both `kubectl --raw` and the HTTPS server return them."""

import os

from .files import LAB
from .nodes import lease, readiness
from .pods import respond_about_drains, respond_about_pods
from .state import Json, alive
from .stdlib import Any, unquote

# A status code with an object, with plain text as bytes, or with the reason and the message of a failure.
Response = tuple[int, Any]

SECRETS = "/api/v1/namespaces/kube-system/secrets"
CONFIG_MAPS = "/api/v1/namespaces/kube-system/configmaps"
REPLACED_NODES = "k3sup-rs-replaced-nodes"
LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/"
MONITOR_OBJECTS = ("/apis/batch/v1/namespaces/kube-system/", "/apis/k3s.cattle.io/v1/namespaces/kube-system/addons/")

# Kubernetes staging/src/k8s.io/apiserver/pkg/endpoints/metrics/metrics.go, `deprecatedRequestGauge` (v1.21).
DEPRECATED_API = b'apiserver_requested_deprecated_apis{group="example.k8s.io",removed_release="1.37",resource="widgets",subresource="",version="v1beta1"} 1'


def refresh_nodes(state: Json, cluster: Json) -> None:
    """Bring the conditions of every Node object up to date."""
    for name, node in cluster["nodes"].items():
        conditions = [readiness(cluster, name, alive(state, name))]
        if "etcd.k3s.cattle.io/node-name" in node["metadata"]["annotations"]:
            # K3s pkg/etcd/etcd.go, `setEtcdStatusCondition` (v1.36).
            conditions.append({"type": "EtcdIsVoter", "status": "True", "message": "Node is a voting member of the etcd cluster"})
        node["status"]["conditions"] = conditions


def respond_about_node(state: Json, cluster: Json, method: str, name: str, body: Json) -> Response:
    """Read, update or delete a Node. K3s removes the etcd member of a deleted server."""
    node = cluster["nodes"].get(name)
    if node is None:
        return 404, ("NotFound", f'nodes "{name}" not found')
    if method == "PUT":
        if body["spec"]["unschedulable"] and not node["spec"]["unschedulable"]:
            cluster.setdefault("drained", []).append(name)
        node.update(metadata=body["metadata"], spec=body["spec"])
    elif method == "DELETE":
        del cluster["nodes"][name]
        # Its unit would start it again, and it would rejoin or create a cluster.
        if any(one["node"] == name for one in cluster["members"]) and alive(state, name):
            state["removed_running"] = name
        cluster["electing"] = [one["node"] for one in cluster["members"][:1]] == [name]
        cluster["members"] = [one for one in cluster["members"] if one["node"] != name]
    return 200, node


def respond_about_secret(state: Json, cluster: Json, method: str, name: str, body: Json) -> Response:
    """Read, store or delete a Secret of kube-system, which may be a node's password."""
    if method in ("POST", "PUT"):
        cluster.setdefault("secrets", {})[body["metadata"]["name"]] = body
        return 200, body
    # The first member is the leader: once it is removed, requests fail until another is elected.
    if cluster.pop("electing", False):
        return 500, ("InternalError", "etcdserver: leader changed")
    node = name.removesuffix(".node-password.k3s")
    if node != name and node in cluster["passwords"]:
        # After a reset, a server creates its own password again (K3s pkg/nodepassword/validate.go, `ensureSecret`, v1.34).
        if method == "DELETE" and state.get("recreates_password") != [node, state["alive"].get(node)]:
            del cluster["passwords"][node]
        return 200, {"metadata": {"name": name}}
    secret = cluster.get("secrets", {}).get(name)
    return (200, secret) if secret else (404, ("NotFound", f'secrets "{name}" not found'))


def respond_about_replaced_nodes(cluster: Json, method: str, body: Json) -> Response:
    """Read, store or delete the ConfigMap in which `replace` keeps labels and taints."""
    if method in ("POST", "PUT"):
        cluster[REPLACED_NODES] = body
    stored = cluster.pop(REPLACED_NODES, None) if method == "DELETE" else cluster.get(REPLACED_NODES)
    return (200, stored) if stored else (404, ("NotFound", f'configmaps "{REPLACED_NODES}" not found'))


def respond_about_monitor(cluster: Json, method: str, url: str) -> Response:
    """Pretend that the snapshot monitor's objects exist until they are deleted."""
    if url in cluster.get("deleted", []):
        return 404, ("NotFound", f"{url} not found")
    if method == "DELETE":
        cluster.setdefault("deleted", []).append(url)
    return 200, {"metadata": {}}


def respond(state: Json, cluster: Json, method: str, url: str, body: Json) -> Response | None:
    """Answer a request, or return None if its resource is not in the state."""
    path = url.partition("?")[0]
    if path == "/db/info":
        # K3s pkg/etcd/etcd.go, `infoHandler` (v1.36).
        if not cluster["members"]:
            return 400, ("BadRequest", "etcd datastore disabled")
        urls = lambda one: {"peerURLs": [f"https://{one['address']}:2380"], "clientURLs": [f"https://{one['address']}:2379"]}
        return 200, {"members": [{**one, **urls(one)} for one in cluster["members"]]}
    if path == "/api/v1/nodes":
        return 200, {"metadata": {}, "items": list(cluster["nodes"].values())}
    if path.startswith("/api/v1/nodes/"):
        return respond_about_node(state, cluster, method, path.rsplit("/", 1)[1], body)
    if (node := path.removeprefix(LEASES)) in cluster["nodes"]:
        return 200, lease(cluster, node, alive(state, node))
    if path.startswith(SECRETS):
        return respond_about_secret(state, cluster, method, path.removeprefix(SECRETS + "/"), body)
    if path == "/api/v1/secrets" or path.startswith("/api/v1/namespaces/default/secrets/"):
        from .stored_secrets import respond_about_stored_secrets

        return respond_about_stored_secrets(state, cluster, method, path)
    if path == f"{CONFIG_MAPS}/{REPLACED_NODES}" or (path == CONFIG_MAPS and body.get("metadata", {}).get("name") == REPLACED_NODES):
        return respond_about_replaced_nodes(cluster, method, body)
    if path.startswith(MONITOR_OBJECTS):
        return respond_about_monitor(cluster, method, unquote(url))
    if path in ("/api/v1/services", "/api/v1/persistentvolumes", "/api/v1/persistentvolumeclaims", "/apis/apiregistration.k8s.io/v1/apiservices"):
        return 200, {"items": []}
    if path == "/metrics":
        return 200, DEPRECATED_API if os.path.exists(f"{LAB}/fake-k3s-deprecated-api") else b""
    return respond_about_drains(cluster, url) or respond_about_pods(cluster, method, url, body)
