"""`k3s kubectl`."""

import json
import os
import sys

from .arguments import option
from .bootstrap import own_cluster
from .etcd import grow_logs
from .files import DEFAULT_DATA_DIR, LAB, ROOT, read, write
from .resources import refresh_nodes, respond
from .state import Json, State, alive, local_data_dir, local_nodes, quorum


def set_cordon(cluster: Json, name: str, cordoned: bool) -> None:
    """Cordon or uncordon a node. The cordon is in the Node object, so it outlives a restart of the kubelet."""
    cluster["cordoned"] = [one for one in cluster.get("cordoned", []) if one != name] + [name] * cordoned
    cluster["nodes"][name]["spec"]["unschedulable"] = cordoned


def drain(cluster: Json, name: str, force: bool) -> None:
    """Drain a node, unless a test has put `fake-k3s-disruption-budget` or `fake-k3s-bare-pod` on its host.

    kubectl cordons first and never undoes that (k8s.io/kubectl pkg/cmd/drain/drain.go, `RunDrain`, v1.21). `--force`
    overrides the filter for bare pods (pkg/drain/filters.go), but not a refused eviction (pkg/drain/drain.go).
    """
    set_cordon(cluster, name, True)
    if os.path.exists(f"{LAB}/{name}/fake-k3s-bare-pod") and not force:
        sys.exit("error: cannot delete Pods not managed by ReplicationController, ReplicaSet, Job, DaemonSet or StatefulSet (use --force to override): default/bare")
    if os.path.exists(f"{LAB}/{name}/fake-k3s-disruption-budget"):
        sys.exit('error when evicting pods/"web" -n "default" (will retry after 5s): Cannot evict pod as it would violate the pod\'s disruption budget.')
    cluster["drained"] = cluster.get("drained", []) + [name]
    print(f"node/{name} drained")


def kubectl(args: list[str]) -> None:
    """Run one kubectl command against the cluster's state."""
    kubeconfig = option(args, "--kubeconfig")
    base = DEFAULT_DATA_DIR
    rest = [arg for arg in args if not arg.startswith("--") and arg != kubeconfig]
    namespace = "--namespace" in args or "-n" in rest
    if namespace:
        rest = [arg for arg in rest if arg not in ("-n", "kube-system")]
    if not any(arg.startswith("--cache-dir") for arg in args) and "--raw" not in args:
        write(ROOT + "/root/.kube/cache/discovery", "what it learned of the API")
    with State() as state:
        if kubeconfig.endswith("kubelet.kubeconfig"):
            cluster = state["clusters"].get(json.loads(read(kubeconfig))["cluster"])
            pid = None
        else:
            cluster = own_cluster(state, local_data_dir(state, base))
            mine = local_nodes(state)
            pid = bool(mine)
        apis = [node for node in cluster["nodes"] if alive(state, node) and node not in state.get("no_api", [])] if cluster else []
        silent = "/db/info" not in args and pid is not None and not apis
        if cluster is None or pid is False or silent or (cluster["members"] and not quorum(state, cluster)):
            print("The connection to the server 127.0.0.1:6443 was refused - did you specify the right host or port?", file=sys.stderr)
            sys.exit(1)
        refresh_nodes(state, cluster)
        if "--raw" in args:
            url = [arg for arg in rest if arg.startswith("/")][0]
            method = {"get": "GET", "create": "POST", "delete": "DELETE"}[rest[0]]
            body = json.load(sys.stdin) if method == "POST" else {}
            code, answer = respond(cluster, method, url, body) or (404, ("NotFound", f"the fake has no {url}"))
            if code >= 400:
                sys.exit(f"Error from server ({answer[0]}): {answer[1]}")
            print(json.dumps(answer))
        elif rest[:2] == ["get", "nodes"]:
            print("\n".join(cluster["nodes"]))
        elif rest == ["get"] and "--filename=-" in args:
            found = cluster.get("secrets", {}).get(json.load(sys.stdin)["metadata"]["name"])
            print(json.dumps(found) if found else "", end="")
        elif rest[:1] == ["apply"]:
            given = json.load(sys.stdin)
            cluster.setdefault("secrets", {})[given["metadata"]["name"]] = given
            print(f"secret/{given['metadata']['name']} configured")
        elif rest[:2] == ["delete", "node"]:
            name = rest[2]
            if cluster["nodes"].pop(name, None):
                cluster["cordoned"] = [one for one in cluster.get("cordoned", []) if one != name]
                # Its unit would start it again, and it would rejoin or create a cluster.
                if any(one["node"] == name for one in cluster["members"]) and alive(state, name):
                    state["removed_running"] = name
                cluster["electing"] = [one["node"] for one in cluster["members"][:1]] == [name]
                cluster["members"] = [one for one in cluster["members"] if one["node"] != name]
                print(f'node "{name}" deleted')
        elif rest[:2] == ["delete", "secret"]:
            # The first member is the leader: once it is removed, writes fail until another is elected.
            if cluster.pop("electing", False):
                sys.exit("Unable to connect to the server: net/http: request canceled")
            for secret in rest[2:]:
                if cluster["passwords"].pop(secret.removesuffix(".node-password.k3s"), None):
                    print(f'secret "{secret}" deleted')
        elif rest[:1] == ["delete"] and rest[1] in ("cronjobs,jobs", "addons.k3s.cattle.io"):
            cluster["deleted"] = cluster.get("deleted", []) + [[arg for arg in args if arg in rest or arg.startswith("--selector")]]
            print(f"{rest[1]} deleted")
        elif rest[:2] == ["delete", "pods"] and "--all-namespaces" in args:
            print("No resources found")
        elif rest[:2] == ["create", "configmap"]:
            cluster.setdefault("configmaps", []).append(rest[2])
            grow_logs(state, cluster)
            print(f"configmap/{rest[2]} created")
        elif rest[:2] == ["get", "configmaps"]:
            print("\n".join(cluster.get("configmaps", [])))
        elif rest[:2] == ["get", "node"] and "--output=jsonpath={.spec.unschedulable}" in args:
            print("true" if cluster["nodes"][rest[2]]["spec"]["unschedulable"] else "", end="")
        elif rest[0] in ("cordon", "uncordon"):
            set_cordon(cluster, rest[1], rest[0] == "cordon")
            print(f"node/{rest[1]} {rest[0]}ed")
        elif rest[0] == "drain":
            drain(cluster, rest[1], "--force" in args)
        else:
            print(f"the fake has no {rest}", file=sys.stderr)
            sys.exit(1)
