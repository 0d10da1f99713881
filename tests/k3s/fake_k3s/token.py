"""`k3s token`, and the token rotation that a server performs. Source: pkg/server/handlers/token.go (v1.36)."""

from . import release
from .bootstrap import ca_hash, password_of
from .etcd import grow_logs
from .files import read, write
from .help import no_help_topic
from .state import Json, quorum


def rotate(state: Json, cluster: Json, data_dir: str, new: str) -> str:
    """Change the token in K3s's order, on disk and then in the datastore. Return the error, if any."""
    if not quorum(state, cluster):
        return "etcdserver: request timed out"
    old = password_of(read(f"{data_dir}/server/token").strip())
    write(f"{data_dir}/server/token", f"K10{ca_hash(data_dir)}::server:{new}\n")
    if cluster["password"] == old:
        cluster["password"] = new
        grow_logs(state, cluster)
    return "" if cluster["password"] == new else "bootstrap data already found and encrypted with different token"


def token_rotate_help() -> None:
    """Print the help of `k3s token rotate`."""
    if not release.since("1.25.15", "1.26.10", "1.27.7", "1.28.3"):
        no_help_topic("rotate")
    print("NAME:\n   k3s token rotate - Rotate original server token with a new server token\n\nOPTIONS:\n   --new-token value  New token that replaces existing token")
