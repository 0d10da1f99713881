"""`k3s etcd-snapshot`."""

import hashlib
import json
import os
import time

from .arguments import option
from .bootstrap import own_cluster
from .etcd import STATE_KEY, bolt
from .files import DEFAULT_DATA_DIR
from .log import fatal, log
from .state import State, local_nodes


def etcd_snapshot(verb: str, args: list[str]) -> None:
    """Save or delete local snapshots. Results are logged on standard error."""
    data_dir = option(args, "--data-dir", DEFAULT_DATA_DIR)
    with State() as state:
        cluster = own_cluster(state, data_dir)
        mine = local_nodes(state)
    if cluster is None or not mine or not cluster["members"]:
        fatal("Error: see server log for details: https://127.0.0.1:6443/db/snapshot: connect: connection refused")
    directory = f"{data_dir}/server/db/snapshots"
    if verb == "save":
        name = f"{option(args, '--name', 'on-demand')}-{mine[0]}-{int(time.time())}"
        bootstrap = "/bootstrap/" + hashlib.sha256(cluster["password"].encode()).hexdigest()[:12]
        database = bolt([(bootstrap.encode(), b"CA"), (STATE_KEY, json.dumps(cluster).encode())])
        os.makedirs(directory, exist_ok=True)
        with open(f"{directory}/{name}", "wb") as file:
            file.write(database + hashlib.sha256(database).digest())
        os.chmod(f"{directory}/{name}", 0o600)
        log("info", f"Snapshot {name} saved.")
    elif verb == "delete":
        for name in [arg for arg in args if os.path.exists(f"{directory}/{arg}")]:
            os.remove(f"{directory}/{name}")
            log("info", f"Snapshot {name} deleted.")
    else:
        fatal(f"the fake has no etcd-snapshot {verb!r}")
