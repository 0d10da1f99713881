"""`k3s token`, and the token rotation that a server performs. Source: pkg/server/handlers/token.go (v1.36)."""

import os

from . import release
from .bootstrap import ca_hash, password_of
from .etcd import grow_logs
from .files import read, write
from .help import no_help_topic
from .reconcile import PASSWD, agent_password, write_passwords
from .secrets_encrypt import files_on_disk
from .state import Json, quorum


def save_bootstrap(cluster: Json, config: Json) -> None:
    """Replace the datastore's passwords and encryption keys with those on disk (pkg/cluster/storage.go, Save)."""
    path = f"{config['data-dir']}/server/{PASSWD}"
    cluster["passwd"] = read(path)
    cluster["stored"][PASSWD] = [read(path), os.path.getmtime(path)]
    # Without the setting, a server does not know the keys' paths (pkg/daemons/control/deps/deps.go, CreateRuntimeCertFiles).
    cluster["encryption"] = files_on_disk(config["data-dir"]) if config.get("secrets-encryption") else {}


def rotate(state: Json, cluster: Json, config: Json, new: str) -> str:
    """Change the token in K3s's order, on disk and then in the datastore. Return the error, if any."""
    data_dir = config["data-dir"]
    if not cluster["external"] and not quorum(state, cluster):
        return "etcdserver: request timed out"
    old = password_of(read(f"{data_dir}/server/token").strip())
    write(f"{data_dir}/server/token", f"K10{ca_hash(data_dir)}::server:{new}\n")
    if cluster["password"] == old:
        cluster["password"] = new
        write_passwords(cluster, data_dir, agent_password(config))
        save_bootstrap(cluster, config)
        grow_logs(state, cluster)
    return "" if cluster["password"] == new else "bootstrap data already found and encrypted with different token"


def can_rotate() -> bool:
    """Return whether this release has the command and its endpoint."""
    return release.since("1.25.15", "1.26.10", "1.27.7", "1.28.3")


def token_rotate_help() -> None:
    """Print the help of `k3s token rotate`."""
    if not can_rotate():
        no_help_topic("rotate")
    print("NAME:\n   k3s token rotate - Rotate original server token with a new server token\n\nOPTIONS:\n   --new-token value  New token that replaces existing token")
