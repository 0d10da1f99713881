"""Kubernetes Node objects: registration, node passwords and readiness.

Source (v1.36): pkg/server/server.go and pkg/etcd/metadata_controller.go for the labels and annotations, and
pkg/nodepassword/ for the passwords.
"""

import os
import time

from . import release
from .files import ROOT, read, write
from .settings import option_list
from .state import Json

# Seconds from the start of a kubelet until its node is Ready.
STARTUP = 0.6

# The labels and annotations that follow from a server's role.
ROLE_KEYS = ("node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/etcd", "etcd.k3s.cattle.io/")


def is_unlabelled() -> bool:
    """Return whether to simulate a server that has just joined, which K3s has not labelled yet."""
    return os.path.exists(ROOT + "/fake-k3s-unlabelled")


def node_object(config: Json, role: str) -> Json:
    """Return the Node object of a server or an agent."""
    name, labels = config["node-name"], {}
    if role == "server" and not config.get("disable-apiserver") and not is_unlabelled():
        labels["node-role.kubernetes.io/control-plane"] = "true"
    for label in option_list(config.get("node-label", [])):
        key, _, value = label.partition("=")
        labels[key] = value
    taints = []
    for taint in option_list(config.get("node-taint", [])):
        pair, _, effect = taint.rpartition(":")
        key, _, value = pair.partition("=")
        taints.append({"key": key, "value": value, "effect": effect})
    return {
        "metadata": {"name": name, "uid": os.urandom(8).hex(), "creationTimestamp": "2026-01-01T00:00:00Z", "labels": labels, "annotations": {}},
        "spec": {"taints": taints, "unschedulable": False, "podCIDR": "10.42.0.0/24"},
        "status": {
            "addresses": [{"type": "InternalIP", "address": config["node-ip"]}],
            "conditions": [],
            "nodeInfo": {"kubeletVersion": release.VERSION, "osImage": "Fake", "kernelVersion": "6.1"},
        },
    }


def node_password(node: str) -> str:
    """Return the password that proves this node's identity, creating it if needed."""
    path = f"{ROOT}/etc/rancher/node/password"
    if not os.path.exists(path):
        write(path, os.urandom(16).hex() + "\n")
    return read(path).strip()


def keep_edits(old: Json, new: Json) -> None:
    """Carry over what outlives a restart. Taints are set only at registration, but K3s adds its labels at every start.

    Source: pkg/agent/run.go, `updateMutableLabels` (v1.21 to v1.36).
    """
    new["spec"], new["metadata"]["uid"] = old["spec"], old["metadata"].get("uid", "")
    for field in ("labels", "annotations"):
        kept = {key: value for key, value in old["metadata"][field].items() if not key.startswith(ROLE_KEYS)}
        new["metadata"][field] = kept | new["metadata"][field]


def register(cluster: Json, config: Json, role: str, member: str | None = None) -> bool:
    """Register this node, and return whether the cluster accepted its password."""
    name = config["node-name"]
    password = node_password(name)
    known = cluster["passwords"].setdefault(name, password) == password
    if not known and role == "agent":
        return False
    node = node_object(config, role)
    if member and not is_unlabelled():
        node["metadata"]["labels"]["node-role.kubernetes.io/etcd"] = "true"
        node["metadata"]["annotations"] = {"etcd.k3s.cattle.io/node-name": member, "etcd.k3s.cattle.io/node-address": config["node-ip"]}
    if name in cluster["nodes"]:
        keep_edits(cluster["nodes"][name], node)
    now = time.time()
    cluster.setdefault("kubelets", {})[name] = {"started_at": now, "ready_at": now + STARTUP, "was_known": name in cluster["nodes"]}
    cluster["nodes"][name] = node
    return known


def readiness(cluster: Json, name: str, is_up: bool) -> Json:
    """Return a node's Ready condition. After a start it is briefly stale, then False, then True."""
    kubelet = cluster["kubelets"][name]
    start = kubelet["started_at"]
    status, message, told = "True", "kubelet is posting ready status", start + 1
    if not is_up:
        status, message = "Unknown", "Kubelet stopped posting node status."
    elif kubelet["was_known"] and (32, 0) <= release.numbers(cluster["nodes"][name]["status"]["nodeInfo"]["kubeletVersion"]) < (32, 3):
        # These kubelets report nothing after a restart unless the status changes (kubernetes/kubernetes#130348).
        told = start - 60
    elif kubelet["was_known"] and time.time() < start + STARTUP / 2:
        told = start - 60
    elif time.time() < kubelet["ready_at"]:
        status, message = "False", "PLEG is not healthy: pleg has yet to be successful"
    return {"type": "Ready", "status": status, "message": message, "lastHeartbeatTime": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(told))}


def lease(cluster: Json, name: str, is_up: bool) -> Json:
    """Return a node's Lease, which its kubelet renews for as long as it runs."""
    renewed = time.time() if is_up else cluster["kubelets"][name]["started_at"]
    return {"metadata": {"name": name}, "spec": {"renewTime": time.strftime("%Y-%m-%dT%H:%M:%S.000000Z", time.gmtime(renewed))}}
