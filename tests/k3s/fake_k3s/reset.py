"""`k3s server --cluster-reset`."""

import os
import sys
import time
from typing import NoReturn

from .bootstrap import own_cluster, password_of
from .etcd import member_name, saved_state, shelve, write_wal
from .files import read, write
from .log import fatal, log
from .settings import token_of
from .state import Json, State, is_alive


def cluster_reset(config: Json, path: str | None) -> NoReturn:
    """Make this server the only member, restoring the snapshot at `path` if given, and exit."""
    data_dir, name = config["data-dir"], config["node-name"]
    db, token = f"{data_dir}/server/db", token_of(config) or read(f"{data_dir}/server/token").strip()
    if config.get("server"):
        fatal("Error: invalid flag use; --server cannot be used with --cluster-reset")
    with State() as state:
        if any(is_alive(pid) and node.startswith("server") for node, pid in state["alive"].items()):
            state["disturbed"] = state.get("disturbed", 0) + 1
        if path and config.get("etcd-s3") and "--etcd-s3=false" not in sys.argv:
            fatal(f"Error: starting kubernetes: preparing server: start managed database: failed to download snapshot {path} from S3: The specified key does not exist.")
        if path:
            if not os.path.isabs(path) or not os.path.exists(path):
                fatal(f"Error: starting kubernetes: preparing server: start managed database: etcd: snapshot path does not exist: {path}")
            saved = saved_state(path)
            if not os.path.isdir(f"{db}/etcd"):
                fatal(f"Error: starting kubernetes: preparing server: start managed database: rename {db}/etcd {db}/etcd-old: no such file or directory")
            os.rename(f"{db}/etcd", f"{db}/etcd-old-{int(time.time())}-k3s")
            write(f"{data_dir}/server/tls/server-ca.crt", saved["ca"])
            if saved["password"] != password_of(token):
                fatal("bootstrap data already found and encrypted with different token")
            shelve(state, saved["ca_hash"])
            cluster = state["clusters"][saved["ca_hash"]] = saved
        else:
            if os.path.exists(f"{db}/reset-flag"):
                fatal(f"cluster-reset was successfully performed, please remove the cluster-reset flag and start k3s normally, if you need to perform another cluster reset, you must first manually delete the {db}/reset-flag file")
            cluster = own_cluster(state, data_dir)
            shelve(state, cluster["ca_hash"])
        # Half of it is done: as long as a real one may be killed.
        write(f"{db}/etcd/name", member_name(config["host-name"]))
        write(f"{db}/reset-flag", "")
        cluster["members"] = [{"node": name, "name": read(f"{db}/etcd/name"), "address": config["node-ip"], "isLearner": False, "ID": int.from_bytes(os.urandom(8), "big") >> 1, "db": db}]
        cluster["term"] = cluster.get("term", 2) + 1
        write_wal(db, cluster["term"], cluster.get("index", 10))
        state["resets"] = state.get("resets", 0) + 1
    time.sleep(0.5)
    log("info", "Etcd is running, restart without --cluster-reset flag now. Backup and delete ${datadir}/server/db on each peer etcd server and rejoin the nodes")
    sys.exit(0)
