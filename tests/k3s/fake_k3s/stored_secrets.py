"""The form in which the datastore holds the Secrets.

An API server encrypts a Secret only when it writes it, so a restore brings plain ones back whatever the keys are
(Kubernetes staging/src/k8s.io/apiserver/pkg/storage/etcd3/store.go, `GuaranteedUpdate`, v1.34).
`cluster["stored_secrets"]` says for the name of each Secret in the namespace `default` whether it is encrypted.
"""

import os

from .secrets_encrypt import CONFIG, path_of, read_keys
from .state import Json, alive


def encrypts(state: Json) -> bool:
    """Return whether the running servers write Secrets with a key."""
    servers = [server for name, server in state["started_servers"].items() if alive(state, name)]
    return all(
        server["knows_keys"] and os.path.exists(path_of(server["data_dir"], CONFIG)) and read_keys(server["data_dir"])
        for server in servers
    )


def respond_about_stored_secrets(state: Json, cluster: Json, method: str, path: str) -> tuple[int, Json]:
    """List the Secrets, or read or write one."""
    secrets = cluster["stored_secrets"]
    if path == "/api/v1/secrets":
        return 200, {"items": [{"metadata": {"namespace": "default", "name": name}} for name in secrets]}
    name = path.rpartition("/")[2]
    if method == "PUT":
        secrets[name] = encrypts(state)
    return 200, {"metadata": {"namespace": "default", "name": name}}
