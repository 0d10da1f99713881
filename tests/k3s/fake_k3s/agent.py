"""`k3s agent`."""

import os
import time

from . import release
from .bootstrap import check_token, cluster_at, password_of
from .files import write
from .log import fatal, log
from .nodes import register
from .service import come_up, live
from .settings import token_of
from .state import Json, State
from .stdlib import to_json


def kubelet_kubeconfig(cluster: str, server: str) -> Json:
    """Return an agent's kubelet.kubeconfig, which names its credentials by file (K3s pkg/daemons/control/deps/deps.go, v1.21).

    `cluster` is the fake's own key: it tells kubectl which cluster of the state to use.
    """
    if not release.TLS:
        return {"cluster": cluster}
    return {
        "cluster": cluster,
        "clusters": [{"name": "local", "cluster": {"server": server, "certificate-authority": f"{release.TLS}/ca.crt"}}],
        "users": [{"name": "user", "user": {"client-certificate": f"{release.TLS}/client.crt", "client-key": f"{release.TLS}/client.key"}}],
    }


def agent(config: Json) -> None:
    """Wait for a server, register the node, then run until terminated.

    An agent reads its token once, at its start. Source: pkg/agent/run.go, createProxyAndValidateToken, and
    pkg/agent/config/config.go, Get (v1.21 to v1.36).
    """
    data_dir, name = config["data-dir"], config["node-name"]
    if "server" not in config:
        fatal("Error: --server is required")
    token = token_of(config)
    waiting = True
    while waiting:
        with State() as state:
            cluster = cluster_at(state, config["server"])
            if cluster:
                if cluster.get("agent_password") != password_of(token):
                    check_token(cluster, token)
                state["alive"][name] = os.getpid()
                write(f"{data_dir}/agent/kubelet.kubeconfig", to_json(kubelet_kubeconfig(cluster["ca_hash"], config["server"])))
                waiting = not register(cluster, config, "agent")
                reason = "Node password rejected, duplicate hostname or contents of '/etc/rancher/node/password' may not match server node-passwd entry, try enabling a unique node name with the --with-node-id flag"
            else:
                reason = f"Get {config['server']}/v1-k3s/config: connect: connection refused"
        if waiting:
            log("info", f"Waiting to retrieve agent configuration; server is not ready: {reason}")
            time.sleep(0.5)
    assert cluster
    write(f"{data_dir}/agent/server-ca.crt", cluster["ca"])
    log("info", "k3s agent is up and running")
    come_up()
    live(lambda state: True)
