"""The state of all clusters of a lab: one JSON file next to the hosts' directories."""

import fcntl
import os

from .files import LAB, ROOT, read, write
from .stdlib import Any, from_json, to_json

# A JSON object: the whole state, a cluster, an etcd member, a node or a configuration.
Json = dict[str, Any]

STATE = os.path.join(LAB, "fake-k3s.json")


class State:
    """Context manager that locks and loads the state, and saves it if it was changed."""

    def __enter__(self) -> Json:
        self.lock = open(STATE + ".lock", "a+")
        fcntl.flock(self.lock, fcntl.LOCK_EX)
        self.text = read(STATE) if os.path.exists(STATE) else ""
        self.data = from_json(self.text) if self.text else {"clusters": {}, "alive": {}}
        return self.data

    def __exit__(self, *_: object) -> None:
        text = to_json(self.data)
        if text != self.text:
            # Replace the file atomically: a signal may end the process at any moment.
            write(STATE + ".new", text)
            os.replace(STATE + ".new", STATE)
        self.lock.close()


def is_alive(pid: int) -> bool:
    """Return whether this process exists and is a fake K3s."""
    try:
        os.kill(pid, 0)
        return "fake-k3s" in read(f"/proc/{pid}/cmdline") or "/k3s\0" in read(f"/proc/{pid}/cmdline")
    except (OSError, ValueError):
        return False


def alive(state: Json, node: str) -> bool:
    """Return whether K3s is running on this node."""
    pid = state["alive"].get(node)
    return bool(pid) and is_alive(pid)


def local_nodes(state: Json) -> list[str]:
    """Return the nodes whose K3s is running on this host."""
    return [node for node, pid in state["alive"].items() if is_alive(pid) and f"{ROOT}/" in read(f"/proc/{pid}/cmdline")]


def local_data_dir(state: Json, default: str) -> str:
    """Return the data directory of the server that is running on this host, or the default."""
    servers = state.get("started_servers", {})
    return next((servers[node]["data_dir"] for node in local_nodes(state) if node in servers), default)


def has_api(state: Json, cluster: Json) -> bool:
    """Return whether a node is running that has not disabled its API server."""
    return any(alive(state, node) and node not in state.get("no_api", []) for node in cluster["nodes"])


def quorum(state: Json, cluster: Json) -> bool:
    """Return whether a majority of the voting etcd members is running."""
    voters = [member for member in cluster["members"] if not member["isLearner"]]
    up = [member for member in voters if alive(state, member["node"])]
    return len(up) * 2 > len(voters)
