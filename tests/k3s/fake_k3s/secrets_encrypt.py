"""`k3s secrets-encrypt`, and the encryption keys that a server loads when it starts."""

import json

from . import release
from .arguments import option
from .bootstrap import own_cluster
from .files import DEFAULT_DATA_DIR, write
from .log import fatal
from .state import Json, State, local_nodes, quorum


def take_keys(state: Json, cluster: Json, config: Json, data_dir: str, is_new: bool) -> None:
    """Load the cluster's keys. If it has none, the server generates keys that no other server has."""
    if not config.get("secrets-encryption"):
        return
    keys = cluster.get("encryption")
    if not keys:
        if not is_new:
            state["keys_apart"] = state.get("keys_apart", 0) + 1
        keys = cluster["encryption"] = {"enable": True, "stage": "start", "key": 1, "servers": {}}
    keys["servers"][config["node-name"]] = keys["key"]
    cluster["critical"]["secrets-encryption"] = True
    write(f"{data_dir}/server/cred/encryption-config.json", json.dumps({"key": keys["key"]}))


def secrets_encrypt(verb: str, args: list[str]) -> None:
    """Run one subcommand."""
    data_dir = option(args, "--data-dir", DEFAULT_DATA_DIR)
    with State() as state:
        cluster = own_cluster(state, data_dir)
        mine = local_nodes(state)
        if cluster is None or not mine or not quorum(state, cluster):
            fatal("Error: see server log for details: connect: connection refused")
        keys = cluster.get("encryption")
        servers = [member["node"] for member in cluster["members"]]
        same = bool(keys) and all(keys["servers"].get(node) == keys["key"] for node in servers)
        if verb == "status":
            said: Json = {"stage": "", "activekey": ""}
            if keys:
                said = {"stage": keys["stage"], "activekey": f"AES-CBC aescbckey-{keys['key']}", "enable": keys["enable"]}
                said |= {"hashmatch": True} if same else {"hasherror": "hash does not match between servers"}
            print(json.dumps(said, indent="\t"))
        elif verb == "enable":
            if release.minor() < 33:
                fatal("Error: see server log for details: secret-encrypt error ID 1: encryption-config.json: no such file or directory")
            if not keys:
                cluster["encryption"] = {"enable": False, "stage": "start", "key": 1, "servers": {mine[0]: 1}}
                write(f"{data_dir}/server/cred/encryption-config.json", json.dumps({"key": 1}))
            print("secrets-encryption enabled")
        elif verb == "rotate-keys":
            if not same:
                fatal("Error: see server log for details: secret-encrypt error ID 2: hash does not match between servers")
            keys.update(enable=True, stage="reencrypt_finished", key=keys["key"] + 1)
            keys["servers"][mine[0]] = keys["key"]
            print("keys rotated, reencryption started")
        else:
            fatal(f"the fake has no secrets-encrypt {verb!r}")
