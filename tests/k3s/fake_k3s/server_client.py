"""How subcommands reach the server on their host, and which peer a starting server reads its bootstrap data from."""

import os

from . import release
from .arguments import option
from .files import DEFAULT_DATA_DIR
from .log import fatal
from .state import Json, alive, local_nodes


def note_start(state: Json, cluster: Json, config: Json) -> bool:
    """Record how a starting server is configured. Return whether a cluster reset happened since its last start."""
    servers = state.setdefault("started_servers", {})
    resets = state.get("resets", 0)
    follows_reset = servers.get(config["node-name"], {}).get("resets", 0) != resets
    bind = config.get("bind-address", "0.0.0.0")
    port = config.get("supervisor-port") or config.get("https-listen-port", 6443)
    # pkg/cluster/https.go (v1.36): the supervisor listens on the bind address and on loopback.
    addresses = [config["node-ip"] if bind == "0.0.0.0" else bind, "127.0.0.1"]
    servers[config["node-name"]] = {
        "name": config["node-name"], "data_dir": config["data-dir"], "urls": [f"https://{address}:{port}" for address in addresses],
        "join_url": config.get("server"), "knows_keys": bool(config.get("secrets-encryption")), "resets": resets,
        "password": cluster["password"],
    }
    state["server_starts"] = state.get("server_starts", []) + [config["node-name"]]
    return follows_reset


def connect(state: Json, args: list[str]) -> Json:
    """Return the server on this host, or exit if `--data-dir` and `--server` do not lead to it.

    pkg/cli/secretsencrypt/secrets_encrypt.go and pkg/cli/cert/cert.go (v1.36): the token is read from the data directory,
    and the URL does not follow the server's configuration.
    """
    token = option(args, "--data-dir", DEFAULT_DATA_DIR) + "/server/token"
    if not os.path.exists(token):
        fatal(f"Error: open {token}: no such file or directory")
    url = option(args, "--server", "https://127.0.0.1:6443")
    for node in local_nodes(state):
        if url in state["started_servers"].get(node, {}).get("urls", []):
            return state["started_servers"][node]
    fatal(f"Error: failed to get CA certs: Get \\\"{url}/cacerts\\\": dial tcp: connect: connection refused")


def serves_bootstrap_from_disk() -> bool:
    """Return whether a server hands out the bootstrap files on its disk instead of those in the datastore.

    pkg/cluster/bootstrap.go: `serveBootstrap` reads the datastore since the releases of March 2025.
    """
    return not release.since("1.29.15", "1.30.11", "1.31.7", "1.32.3")


def peer_to_copy_from(state: Json, cluster: Json, config: Json) -> Json | None:
    """Return the running server whose disk a starting server gets its bootstrap data from, if it is not the datastore."""
    if cluster["external"] or not serves_bootstrap_from_disk():
        return None
    peers = [peer for peer in state["started_servers"].values() if peer["name"] != config["node-name"] and alive(state, peer["name"])]
    return next((peer for peer in peers if config.get("server") in peer["urls"]), None)
