"""`k3s kubectl`."""

import sys

from .arguments import option
from .bootstrap import own_cluster
from .etcd import grow_logs
from .files import DEFAULT_DATA_DIR, ROOT, read, write
from .resources import refresh_nodes, respond, respond_about_node, respond_about_secret
from .state import State, has_api, local_data_dir, local_nodes, quorum
from .stdlib import from_json, to_json


def kubectl(args: list[str]) -> None:
    """Run one kubectl command against the cluster's state."""
    kubeconfig = option(args, "--kubeconfig")
    base = DEFAULT_DATA_DIR
    rest = [arg for arg in args if not arg.startswith("--") and arg not in (kubeconfig, "kube-system")]
    if not any(arg.startswith("--cache-dir") for arg in args) and "--raw" not in args:
        write(ROOT + "/root/.kube/cache/discovery", "what it learned of the API")
    with State() as state:
        if kubeconfig.endswith("kubelet.kubeconfig"):
            cluster = state["clusters"].get(from_json(read(kubeconfig))["cluster"])
            pid = None
        else:
            cluster = own_cluster(state, local_data_dir(state, base))
            mine = local_nodes(state)
            pid = bool(mine)
        silent = "/db/info" not in args and pid is not None and not (cluster and has_api(state, cluster))
        if cluster is None or pid is False or silent or (cluster["members"] and not quorum(state, cluster)):
            print("The connection to the server 127.0.0.1:6443 was refused - did you specify the right host or port?", file=sys.stderr)
            sys.exit(1)
        refresh_nodes(state, cluster)
        if "--raw" in args:
            url = [arg for arg in rest if arg.startswith("/")][0]
            method = {"get": "GET", "create": "POST", "replace": "PUT", "delete": "DELETE"}[rest[0]]
            body = from_json(sys.stdin.read()) if "--filename=-" in args else {}
            code, answer = respond(state, cluster, method, url, body) or (404, ("NotFound", f"the fake has no {url}"))
            if code >= 400:
                sys.exit(f"Error from server ({answer[0]}): {answer[1]}")
            print(answer.decode() if isinstance(answer, bytes) else to_json(answer))
        elif rest[:2] == ["delete", "node"]:
            respond_about_node(state, cluster, "DELETE", rest[2], {})
        elif rest[:2] == ["delete", "secret"]:
            for secret in rest[2:]:
                if respond_about_secret(state, cluster, "DELETE", secret, {})[0] == 500:
                    sys.exit("Unable to connect to the server: net/http: request canceled")
                # kubectl waits until the name is gone (Kubernetes staging/src/k8s.io/kubectl/pkg/cmd/wait/delete.go, v1.34).
                if "--wait=false" not in args and respond_about_secret(state, cluster, "GET", secret, {})[0] == 200:
                    sys.exit("error: timed out waiting for the condition")
        elif rest[:2] == ["delete", "pods"] and "--all-namespaces" in args:
            print("No resources found")
        elif rest[:2] == ["create", "configmap"]:
            cluster.setdefault("configmaps", []).append(rest[2])
            grow_logs(state, cluster)
            print(f"configmap/{rest[2]} created")
        elif rest[:2] == ["get", "configmaps"]:
            print("\n".join(cluster.get("configmaps", [])))
        elif rest[0] == "cordon":
            cluster["nodes"][rest[1]]["spec"]["unschedulable"] = True
            print(f"node/{rest[1]} cordoned")
        elif rest[:2] == ["annotate", "node"]:
            key, _, value = rest[3].partition("=")
            cluster["nodes"][rest[2]]["metadata"]["annotations"][key] = value
        else:
            print(f"the fake has no {rest}", file=sys.stderr)
            sys.exit(1)
