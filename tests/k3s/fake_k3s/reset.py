"""`k3s server --cluster-reset`."""

import os
import sys
import time

from . import release
from .bootstrap import own_cluster, password_of
from .etcd import member_name, saved_state, shelve, write_wal
from .files import ROOT, read, write
from .log import fatal, log
from .reconcile import agent_password, reconcile, write_passwords
from .settings import token_of
from .state import Json, State, is_alive
from .stdlib import NoReturn

START_FAILED = "Error: starting kubernetes: preparing server: start managed database:"


def fail_if_requested(stage: str) -> None:
    """Exit if a test has named this stage of the reset in the host's file `fake-k3s-reset-fails`."""
    path = ROOT + "/fake-k3s-reset-fails"
    if os.path.exists(path) and read(path).strip() == stage:
        fatal(f"{START_FAILED} no space left on device")


def check_flags(config: Json, path: str | None) -> None:
    """Exit on the flags that K3s refuses. Source: pkg/cli/server/server.go."""
    # Since the releases of October 2023.
    if config.get("server") and release.since("1.28.3", "1.27.7", "1.26.10", "1.25.15"):
        fatal("Error: cannot perform cluster-reset while server URL is set - remove server from configuration before resetting")
    # Since the releases of December 2021. `token-file` does not count.
    token_path = f"{config['data-dir']}/server/token"
    if path and not config.get("token") and not os.path.exists(token_path) and release.since("1.22.5", "1.21.8"):
        fatal(f"Error: {token_path} does not exist, please pass --token to complete the restoration")


def restore(state: Json, config: Json, path: str) -> Json:
    """Replace the store with a snapshot. Source: pkg/etcd/etcd.go, Reset and Restore (v1.21 to v1.36)."""
    data_dir = config["data-dir"]
    db, token = f"{data_dir}/server/db", token_of(config) or read(f"{data_dir}/server/token").strip()
    if config.get("etcd-s3") and "--etcd-s3=false" not in sys.argv:
        fatal(f"{START_FAILED} failed to download snapshot {path} from S3: The specified key does not exist.")
    if not os.path.isabs(path) or not os.path.exists(path):
        fatal(f"{START_FAILED} etcd: snapshot path does not exist: {path}")
    saved = saved_state(path)
    if not os.path.isdir(f"{db}/etcd"):
        fatal(f"{START_FAILED} rename {db}/etcd {db}/etcd-old: no such file or directory")
    os.rename(f"{db}/etcd", f"{db}/etcd-old-{time.time_ns()}-k3s")
    fail_if_requested("moved")
    write_wal(db, saved.get("term", 2), saved.get("index", 10))
    fail_if_requested("unpacked")
    # Source: pkg/cluster/storage.go, getBootstrapKeyFromStorage (v1.21 to v1.36).
    if saved["password"] != password_of(token):
        fatal("bootstrap data already found and encrypted with different token")
    return saved


def cluster_reset(config: Json, path: str | None) -> NoReturn:
    """Make this server the only member, restoring the snapshot at `path` if given, and exit."""
    data_dir = config["data-dir"]
    db = f"{data_dir}/server/db"
    check_flags(config, path)
    fail_if_requested("start")
    with State() as state:
        if any(is_alive(pid) and node.startswith("server") for node, pid in state["alive"].items()):
            state["disturbed"] = state.get("disturbed", 0) + 1
        if path:
            cluster = restore(state, config, path)
        elif os.path.exists(f"{db}/reset-flag"):
            # Source: pkg/cluster/managed.go, start (v1.21 to v1.36).
            fatal(f"cluster-reset was successfully performed, please remove the cluster-reset flag and start k3s normally, if you need to perform another cluster reset, you must first manually delete the {db}/reset-flag file")
        else:
            cluster = own_cluster(state, data_dir)
        reconcile(cluster, data_dir, is_reset=True)
        write_passwords(cluster, data_dir, agent_password(config))
        # The member gets a new name, and the address of this process. Source: pkg/etcd/etcd.go, Reset (v1.21 to v1.36).
        write(f"{db}/etcd/name", member_name(config["host-name"]))
        write(f"{db}/reset-flag", "")
        fail_if_requested("renamed")
        shelve(state, cluster["ca_hash"])
        state["clusters"][cluster["ca_hash"]] = cluster
        cluster["members"] = [{"node": config["node-name"], "name": read(f"{db}/etcd/name"), "address": config["node-ip"], "isLearner": False, "ID": int.from_bytes(os.urandom(8), "big") >> 1, "db": db}]
        cluster["term"] = cluster.get("term", 2) + 1
        write_wal(db, cluster["term"], cluster.get("index", 10))
        state["resets"] = state.get("resets", 0) + 1
    # A real reset runs for some seconds more, during which it may be killed.
    time.sleep(0.5)
    # v1.21 starts this line with "Etcd is running" instead.
    log("info", "Managed etcd cluster membership has been reset, restart without --cluster-reset flag now. Backup and delete ${datadir}/server/db on each peer etcd server and rejoin the nodes")
    sys.exit(0)
