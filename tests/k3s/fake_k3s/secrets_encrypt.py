"""`k3s secrets-encrypt`, and the encryption keys that a server loads when it starts.

Source: pkg/server/handlers/secrets-encrypt.go and pkg/secretsencrypt/config.go of v1.36, unless another is named.

The datastore's copy of the two files is `cluster["encryption"]`, and the annotations of the Nodes are
`cluster["encryption_hashes"]`. A rotation normally ends within the command. If a test writes a number to the file
SLOW, the command times out, and the rotation stays active until its server has reported that so many times.
"""

import os
import time

from . import release
from .arguments import option
from .bootstrap import own_cluster
from .files import DEFAULT_DATA_DIR, LAB, read, write
from .log import fatal
from .server_client import connect, note_start, peer_to_copy_from
from .state import Json, State, quorum
from .stdlib import NoReturn, from_json, sha256, to_json

SLOW = os.path.join(LAB, "fake-k3s-slow-reencryption")
CONFIG, STAGE = "encryption-config.json", "encryption-state.json"
IDENTITY: Json = {"identity": {}}


def path_of(data_dir: str, name: str) -> str:
    """Return the path of one of the two files."""
    return f"{data_dir}/server/cred/{name}"


def write_keys(data_dir: str, names: list[str]) -> None:
    """Write a configuration that encrypts with the first of these keys, or not at all if there is none."""
    providers = [{"aescbc": {"keys": [{"name": name} for name in names]}}] if names else []
    write(path_of(data_dir, CONFIG), to_json({"resources": [{"providers": providers + [IDENTITY]}]}))


def read_keys(data_dir: str) -> list[str]:
    """Return the names of the keys on disk, the active one first."""
    provider = from_json(read(path_of(data_dir, CONFIG)))["resources"][0]["providers"][0]
    return [key["name"] for key in provider.get("aescbc", {}).get("keys", [])]


def stage_and_hash(data_dir: str, stage: str) -> str:
    """Return the value of the annotation and of the state file for the keys on disk."""
    return f"{stage}-{sha256(read(path_of(data_dir, CONFIG)).encode()).hex()}"


def files_on_disk(data_dir: str) -> Json:
    """Return the files with their modification times, as the bootstrap data has them."""
    paths = {name: path_of(data_dir, name) for name in (CONFIG, STAGE)}
    return {name: [read(path), os.path.getmtime(path)] for name, path in paths.items() if os.path.exists(path)}


def overwrite_keys(files: Json, data_dir: str) -> None:
    """Write bootstrap files to disk with their timestamps (pkg/bootstrap/bootstrap.go, `WriteToDiskFromStorage`)."""
    for name, (text, modified) in files.items():
        write(path_of(data_dir, name), text)
        os.utime(path_of(data_dir, name), (modified, modified))


def take_keys(state: Json, cluster: Json, config: Json, data_dir: str, is_new: bool) -> None:
    """Load the cluster's keys at a server's start. If it has none, the server generates keys that no other has."""
    name = config["node-name"]
    follows_reset = note_start(state, cluster, config) and len(cluster["members"]) == 1
    if cluster.get("reencryption", {}).get("server") == name:
        del cluster["reencryption"]
        state["abandoned_reencryptions"] = state.get("abandoned_reencryptions", 0) + 1
    if not config.get("secrets-encryption"):
        return
    peer = peer_to_copy_from(state, cluster, config)
    stored = files_on_disk(peer["data_dir"]) if peer else cluster.get("encryption", {})
    # pkg/cluster/bootstrap.go, `ReconcileBootstrapData`: only a cluster reset overwrites a newer file.
    for file, (text, modified) in files_on_disk(data_dir).items():
        if file in stored and text != stored[file][0] and modified > stored[file][1] and not follows_reset:
            fatal(f"{path_of(data_dir, file)} newer than datastore and could cause a cluster outage. Remove the file(s) from disk and restart to be recreated from datastore.")
    overwrite_keys(stored, data_dir)
    # pkg/daemons/control/deps/deps.go, `genEncryptionConfigAndState`.
    if not os.path.exists(path_of(data_dir, CONFIG)):
        if not is_new:
            state["keys_apart"] = state.get("keys_apart", 0) + 1
        write_keys(data_dir, ["aescbckey"])
    if not os.path.exists(path_of(data_dir, STAGE)):
        write(path_of(data_dir, STAGE), stage_and_hash(data_dir, "start"))
    if is_new:
        cluster["encryption"] = files_on_disk(data_dir)
    cluster["critical"]["secrets-encryption"] = True
    # pkg/server/server.go, `setNodeLabelsAndAnnotations`.
    if not config.get("disable-apiserver") and not config.get("disable-agent"):
        cluster.setdefault("encryption_hashes", {})[name] = read(path_of(data_dir, STAGE))


def server_error() -> NoReturn:
    """Fail as the client does for any error of the server, which logs the cause (pkg/util/apierrors.go)."""
    fatal("Error: see server log for details: secret-encrypt error ID 04711")


def hashes_match(cluster: Json) -> bool:
    """Return whether all Nodes that have the annotation agree (`verifyEncryptionHashAnnotation`)."""
    hashes = cluster.get("encryption_hashes", {})
    return len({value for node, value in hashes.items() if node in cluster["nodes"]}) <= 1


def own_annotation(cluster: Json, server: Json) -> str:
    """Return the annotation of the server's Node. Only control-plane nodes have one (`getEncryptionHashAnnotation`)."""
    return cluster.get("encryption_hashes", {}).get(server["name"]) or server_error()


def status(cluster: Json, server: Json) -> None:
    """Print the status as JSON."""
    data_dir = server["data_dir"]
    answer: Json = {"stage": "", "activekey": ""}
    # A server knows the path of the file only with the setting, or after `enable`.
    if server["knows_keys"] and os.path.exists(path_of(data_dir, CONFIG)):
        running = cluster.get("reencryption", {})
        if running.get("server") == server["name"]:
            running["reports_left"] -= 1
            if running["reports_left"] < 0:
                finish_rotation(cluster, server)
        keys = read_keys(data_dir)
        answer = {"stage": own_annotation(cluster, server).split("-")[0], "activekey": f"AES-CBC {keys[0]}" if keys else "", "enable": bool(keys)}
        answer |= {"hashmatch": True} if hashes_match(cluster) else {"hasherror": "hash does not match between servers"}
        if keys[1:]:
            answer["inactivekeys"] = [f"AES-CBC {key}" for key in keys[1:]]
    from json import dumps

    print(dumps(answer, indent="\t"))


def enable(cluster: Json, server: Json) -> None:
    """Store a configuration without a key. Releases before January 2026 cannot do that on a running cluster."""
    data_dir = server["data_dir"]
    if server["knows_keys"] and os.path.exists(path_of(data_dir, CONFIG)):
        if not read_keys(data_dir):
            # `encryptionEnable` indexes a second provider, which this configuration lacks.
            fatal("Error: see server log for details: EOF")
    elif release.since("1.32.12", "1.33.8", "1.34.4", "1.35.1"):
        write_keys(data_dir, [])
        server["knows_keys"] = True
        cluster["encryption"] = files_on_disk(data_dir)
    else:
        server_error()
    print("secrets-encryption enabled")


def rotate_keys(state: Json, cluster: Json, server: Json) -> None:
    """Add a key and re-encrypt all Secrets with it (`encryptionRotateKeys`)."""
    data_dir = server["data_dir"]
    annotation = own_annotation(cluster, server)
    if not hashes_match(cluster) or annotation not in [stage_and_hash(data_dir, stage) for stage in ("start", "reencrypt_finished")]:
        server_error()
    cluster["encryption_hashes"][server["name"]] = stage_and_hash(data_dir, "reencrypt_active")
    write_keys(data_dir, [f"aescbckey-{time.time():.3f}"] + read_keys(data_dir))
    state["key_rotations"] = state.get("key_rotations", 0) + 1
    # Before March 2026 the new key was on this disk alone until the end.
    if release.since("1.33.10", "1.34.6", "1.35.3"):
        cluster["encryption"] = files_on_disk(data_dir)
    if os.path.exists(SLOW):
        cluster["reencryption"] = {"server": server["name"], "reports_left": int(read(SLOW))}
        fatal("Error: see server log for details: context deadline exceeded (Client.Timeout exceeded while awaiting headers)")
    finish_rotation(cluster, server)
    print("keys rotated, reencryption finished")


def finish_rotation(cluster: Json, server: Json) -> None:
    """Drop the old key, record the stage, and save both to the datastore (`reencryptAndRemoveKey`)."""
    data_dir = server["data_dir"]
    cluster.pop("reencryption", None)
    cluster["stored_secrets"] = dict.fromkeys(cluster["stored_secrets"], True)
    write_keys(data_dir, read_keys(data_dir)[:1])
    annotation = cluster["encryption_hashes"][server["name"]] = stage_and_hash(data_dir, "reencrypt_finished")
    write(path_of(data_dir, STAGE), annotation)
    cluster["encryption"] = files_on_disk(data_dir)


def secrets_encrypt(verb: str, args: list[str]) -> None:
    """Run one subcommand."""
    with State() as state:
        server = connect(state, args)
        cluster = own_cluster(state, option(args, "--data-dir", DEFAULT_DATA_DIR))
        if cluster["members"] and not quorum(state, cluster):
            server_error()
        if verb == "status":
            status(cluster, server)
        elif verb == "enable":
            enable(cluster, server)
        elif verb == "rotate-keys":
            rotate_keys(state, cluster, server)
        else:
            fatal(f"the fake has no secrets-encrypt {verb!r}")
