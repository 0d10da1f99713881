"""`k3s server`."""

import os
import time

from . import api, https, supervisor
from .bootstrap import CRITICAL, ca_hash, check_token, found, join, own_cluster, password_of
from .credentials import credentials, kubeconfig
from .etcd import add_member, from_shelf, start_etcd
from .files import read, write
from .kine import serve_datastore
from .log import fatal, log
from .nodes import register
from .reconcile import agent_password, reconcile, write_passwords
from .resources import Response
from .secrets_encrypt import take_keys
from .service import come_up, listen, live
from .settings import token_of
from .state import Json, State, quorum
from .stdlib import to_json


def server(config: Json) -> None:
    """Create, join or resume a cluster, then serve until terminated."""
    data_dir, name = config["data-dir"], config["node-name"]
    db = f"{data_dir}/server/db"
    token = token_of(config)
    member = None
    with State() as state:
        # Data on disk takes precedence over all flags. Source: pkg/cluster/managed.go, assignManagedDriver, and
        # pkg/cluster/bootstrap.go, shouldBootstrapLoad (v1.21 to v1.36).
        if os.path.isdir(f"{db}/etcd/member/wal"):
            cluster = own_cluster(state, data_dir)
            own = read(f"{db}/etcd/name").strip()
            found_members = [one for one in cluster["members"] if one["name"] == own]
            if not found_members:
                cluster = from_shelf(state, own) or cluster
                found_members = [one for one in cluster["members"] if one["name"] == own]
            if not found_members:
                fatal(f"Error: this server is not a member of the etcd cluster. Found {[one['name'] for one in cluster['members']]}, expect: {own}")
            if token and password_of(token) != cluster["password"]:
                fatal("Error: preparing server: failed to bootstrap cluster data: bootstrap data already found and encrypted with different token")
            if token and config.get("server") and "tls" in cluster:
                check_token(cluster, token)
            member = found_members[0]
            # Other servers compare their settings with those that a member runs with. Source: pkg/cluster/bootstrap.go, compareConfig.
            cluster["critical"] = {key: config.get(key) for key in CRITICAL}
            # Source: pkg/etcd/etcd.go, Test (v1.21 to v1.36): both the name and the peer URL must match.
            if member["address"] != config["node-ip"]:
                fatal(f"Error: this server is not a member of the etcd cluster. Found [{own}=https://{member['address']}:2380], expect: {own}=https://{config['node-ip']}:2380")
        elif config.get("datastore-endpoint"):
            endpoint = config["datastore-endpoint"]
            clusters = [one for one in state["clusters"].values() if one["external"] == endpoint]
            cluster = clusters[0] if clusters else found(state, config, token, data_dir, endpoint)
            check_token(cluster, token)
            write(f"{data_dir}/server/tls/server-ca.crt", cluster["ca"])
        elif config.get("disable-etcd"):
            if not config.get("server"):
                fatal("Error: invalid flag use; --server is required with --disable-etcd")
            cluster = join(state, config, token, data_dir)
        elif config.get("cluster-init") and not config.get("server"):
            # A cluster that migrates from SQLite keeps its CA and its nodes.
            cluster = own_cluster(state, data_dir) if os.path.exists(f"{db}/state.db") else None
            cluster = cluster or found(state, config, token, data_dir)
            member = add_member(state, cluster, config, db)
            if os.path.exists(f"{db}/state.db"):
                os.rename(f"{db}/state.db", f"{db}/state.db.migrated")
        elif config.get("server"):
            if not token:
                fatal("Error: token is required to join a cluster")
            cluster = join(state, config, token, data_dir)
            member = add_member(state, cluster, config, db)
        else:
            # A standalone server uses SQLite.
            fresh = not os.path.exists(f"{db}/state.db")
            cluster = found(state, config, token or os.urandom(16).hex(), data_dir) if fresh else own_cluster(state, data_dir)
            write(f"{db}/state.db", "sqlite")
        # Source: pkg/cluster/managed.go, deleteNodePasswdSecret (v1.21 to v1.36).
        if os.path.exists(f"{db}/reset-flag"):
            cluster["passwords"].pop(name, None)
            state["recreates_password"] = [name, os.getpid()]
            os.remove(f"{db}/reset-flag")
        cluster["agent_password"] = agent_password(config)
        take_keys(state, cluster, config, data_dir, not cluster["nodes"])
        if member:
            start_etcd(cluster, member)
        hash_ = cluster["ca_hash"]
        reconcile(cluster, data_dir)
        write_passwords(cluster, data_dir, agent_password(config))
        # Source: pkg/server/server.go, printTokens (v1.21 to v1.36).
        write(f"{data_dir}/server/token", f"K10{ca_hash(data_dir)}::server:{cluster['password']}\n")
        state["alive"][name] = os.getpid()
        state["no_api"] = [node for node in state.get("no_api", []) if node != name] + [name] * bool(config.get("disable-apiserver"))
        # Lab hosts share 127.0.0.1, which a real K3s names here.
        url, files = f"https://{config['node-ip']}:6443", credentials(config["node-ip"])
        write(f"{data_dir}/agent/kubelet.kubeconfig", to_json({"cluster": hash_, **kubeconfig(url, files, is_inline=False)}))
        # A server's own password is compared with its own file; a mismatch with the cluster's copy is only a warning.
        if not register(cluster, config, "server", member and member["name"]):
            log("warning", f"error ensuring node password secret for pre-validated node '{name}': hash does not match")
    write(config["write-kubeconfig"], to_json(kubeconfig(url, files, is_inline=True)))
    known = password_of(token) if token else cluster["password"]

    def answer(request: https.Request) -> Response | None:
        return supervisor.answer(request, config, known) if request.url.startswith("/v1-k3s/") else api.answer(request, hash_)

    https.serve((config["node-ip"], 6443), files, answer)
    listen(config["node-ip"], [2379] if member else [])
    if not config.get("disable-etcd"):
        serve_datastore(data_dir, hash_)
    # A server notifies systemd only when etcd has a quorum. Source: pkg/cli/server/server.go, run (v1.21 to v1.36).
    while True:
        with State() as state:
            if member is None or quorum(state, state["clusters"][hash_]):
                break
        time.sleep(0.1)
    log("info", "k3s is up and running")
    come_up()
    live(lambda state: keeps_running(state["clusters"].get(hash_), config, member))


def keeps_running(cluster: Json | None, config: Json, member: Json | None) -> bool:
    """Return whether the server still belongs to its cluster, or exit if it has lost its leases."""
    if member:
        return bool(cluster) and any(one["name"] == member["name"] for one in cluster["members"])
    # K3s 1.34 was seen to exit whenever the only etcd server restarted. The fake does so only where that matters.
    if cluster and config.get("disable-etcd") and len(cluster["members"]) == 1:
        if any(cluster["critical"].get(key) != config.get(key) for key in CRITICAL):
            fatal("leaderelection lost")
    return True
