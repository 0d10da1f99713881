"""The API's resources that are in the state, as both `kubectl --raw` and the HTTPS server return them."""

from typing import Any

from .nodes import readiness
from .pods import respond_about_pods
from .state import Json, alive

# A status code with an object, or with the reason and the message of a failure.
Response = tuple[int, Any]


def refresh_nodes(state: Json, cluster: Json) -> None:
    """Bring the conditions and the cordon of every Node object up to date."""
    for name, node in cluster["nodes"].items():
        conditions = [readiness(cluster, name, alive(state, name))]
        if node["metadata"]["annotations"]:
            # K3s pkg/etcd/etcd.go, `setEtcdStatusCondition` (v1.36).
            conditions.append({"type": "EtcdIsVoter", "status": "True", "message": "Node is a voting member of the etcd cluster"})
        node["status"]["conditions"] = conditions
        node["spec"]["unschedulable"] = name in cluster.get("cordoned", [])


def respond(cluster: Json, method: str, url: str, body: Json) -> Response | None:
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
        name = path.rsplit("/", 1)[1]
        return (200, cluster["nodes"][name]) if name in cluster["nodes"] else (404, ("NotFound", f'nodes "{name}" not found'))
    return respond_about_pods(cluster, method, url, body)
