"""`k3s agent`."""

import os
import time

from . import api, https
from .bootstrap import check_token, cluster_at, password_of
from .credentials import credentials, kubeconfig
from .files import write
from .log import fatal, log
from .nodes import register
from .service import come_up, live
from .settings import token_of
from .state import Json, State
from .stdlib import to_json


def agent(config: Json) -> None:
    """Wait for a server, register the node, then run until terminated.

    An agent reads its token once, at its start. Source: pkg/agent/run.go, createProxyAndValidateToken, and
    pkg/agent/config/config.go, Get (v1.21 to v1.36).
    """
    data_dir, name, address = config["data-dir"], config["node-name"], config["node-ip"]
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
                files, ca_hash = credentials(address), cluster["ca_hash"]
                # The key `cluster` tells the fake's kubectl which cluster of the state to use.
                access = {"cluster": ca_hash, **kubeconfig(f"https://{address}:6444", files, is_inline=False)}
                write(f"{data_dir}/agent/kubelet.kubeconfig", to_json(access))
                waiting = not register(cluster, config, "agent")
                reason = "Node password rejected, duplicate hostname or contents of '/etc/rancher/node/password' may not match server node-passwd entry, try enabling a unique node name with the --with-node-id flag"
            else:
                reason = f"Get {config['server']}/v1-k3s/config: connect: connection refused"
        if waiting:
            log("info", f"Waiting to retrieve agent configuration; server is not ready: {reason}")
            time.sleep(0.5)
    assert cluster
    write(f"{data_dir}/agent/server-ca.crt", cluster["ca"])
    # This port balances over all servers. Source: pkg/agent/loadbalancer/loadbalancer.go (v1.21 to v1.36).
    https.serve((address, 6444), files, lambda request: api.answer(request, ca_hash))
    log("info", "k3s agent is up and running")
    come_up()
    live(lambda state: True)
