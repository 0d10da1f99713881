"""The bootstrap data (CAs, passwords, keys) that a server has both in the datastore and on disk."""

import os
import time

from . import release
from .files import read, write
from .log import fatal
from .state import Json


def bootstrap_files(cluster: Json) -> dict[str, str]:
    """Return the files that the datastore holds, by their paths below `server/`.

    Source: pkg/daemons/config/types.go, ControlRuntimeBootstrap (v1.21 to v1.36).
    """
    files = {f"tls/{name}": text for name, text in cluster.get("tls", {}).items()}
    return files | {"tls/server-ca.crt": cluster["ca"], "cred/passwd": f"{cluster['password']},server,server,k3s:server\n"}


def reconcile(cluster: Json, data_dir: str, is_reset: bool = False) -> None:
    """Update the files from the datastore, or exit if a file differs and is newer.

    Source: pkg/cluster/bootstrap.go, ReconcileBootstrapData (since v1.22.3 and v1.21.6). A reset overwrites the files,
    and so does a server without certificates. K3s allows for three seconds of clock skew; tests are faster than that.
    """
    compares = release.since("1.22.3", "1.21.6") and not is_reset and os.path.isdir(f"{data_dir}/server/tls")
    stored = cluster.setdefault("stored", {})
    changed = {}
    for name, text in bootstrap_files(cluster).items():
        if name not in stored or stored[name][0] != text:
            stored[name] = [text, time.time()]
        path = f"{data_dir}/server/{name}"
        if not os.path.exists(path):
            changed[path] = text
        elif read(path) != text:
            if compares and os.path.getmtime(path) > stored[name][1]:
                fatal(f"{path} newer than datastore and could cause a cluster outage. Remove the file(s) from disk and restart to be recreated from datastore.")
            changed[path] = text
    for path, text in changed.items():
        write(path, text)
