"""`k3s etcd-snapshot`, whose flags and behaviour depend on the version."""

import os
import time

from . import release, s3
from .bootstrap import own_cluster
from .etcd import STATE_KEY, bolt
from .files import DEFAULT_DATA_DIR, ROOT, read
from .log import fatal, log
from .settings import configuration, settings
from .state import Json, State, alive, local_nodes
from .stdlib import sha256, to_json

SWITCHES = {"etcd-s3", "etcd-s3-insecure", "etcd-s3-skip-ssl-verify", "etcd-snapshot-compress", "help"}


def reads_configuration() -> bool:
    """Since October 2021 the command reads config.yaml, and its flags have aliases (pkg/configfilearg)."""
    return release.since("1.22.3")


def asks_the_server() -> bool:
    """Since April 2024 the server saves and deletes on request (pkg/etcd/snapshot_handler.go)."""
    return release.since("1.29.4", "1.28.9", "1.27.13")


def known_flags(verb: str) -> dict[str, list[str]]:
    """Return the spellings of each flag by its setting (pkg/cli/cmds/etcd_snapshot.go, 1.21 to 1.36)."""
    names = ["", "-endpoint", "-endpoint-ca", "-skip-ssl-verify", "-access-key", "-secret-key", "-bucket", "-region", "-folder"]
    flags = {name: [name] for name in ["help", "node-name", "data-dir", "name"]}
    if not reads_configuration():
        flags |= {f"etcd-s3{name}": [f"s3{name}"] for name in names}
        return flags | ({"etcd-snapshot-dir": ["dir"]} if verb == "save" else {})
    names += ["-insecure", "-timeout"] + ["-retention"] * s3.has_retention_flag()
    if release.since("1.30.3", "1.29.7", "1.28.12"):
        # The request to the server omits the session token (`commandSetup` in pkg/cli/etcdsnapshot/etcd_snapshot.go).
        names += ["-config-secret", "-proxy", "-session-token"]
        flags["etcd-server"] = ["etcd-server"]
    elif asks_the_server():
        # The same name as the server's setting, so `server:` in config.yaml redirects the command (k3s#10513).
        flags["etcd-server"] = ["server"]
    flags |= {f"etcd-s3{name}": [f"s3{name}", f"etcd-s3{name}"] for name in names}
    return flags | {"config": ["config"], "etcd-snapshot-dir": ["dir", "etcd-snapshot-dir"], "etcd-snapshot-compress": ["snapshot-compress", "etcd-snapshot-compress"]}


def parse_arguments(verb: str, args: list[str]) -> tuple[Json, list[str]]:
    """Return the settings and the positional arguments. Flags end at the first of those (urfave/cli)."""
    setting_of = {spelling: name for name, spellings in known_flags(verb).items() for spelling in spellings}
    flags: Json = {}
    while args and args[0].startswith("--"):
        spelling, equals, value = args.pop(0)[2:].partition("=")
        if spelling not in setting_of:
            fatal(f"flag provided but not defined: -{spelling}")
        name = setting_of[spelling]
        flags[name] = value != "false" if name in SWITCHES else value if equals else args.pop(0)
    if reads_configuration():
        for key, value in configuration(flags.get("config", ROOT + "/etc/rancher/k3s/config.yaml")).items():
            if key in setting_of:
                flags.setdefault(setting_of[key], value)
    for variable, name in [("AWS_ACCESS_KEY_ID", "etcd-s3-access-key"), ("AWS_SECRET_ACCESS_KEY", "etcd-s3-secret-key")]:
        if variable in os.environ:
            flags.setdefault(name, os.environ[variable])
    return flags, args


def print_help(verb: str) -> None:
    """List the flags in the layout of urfave/cli."""
    print(f"NAME:\n   k3s etcd-snapshot {verb}\n\nOPTIONS:")
    for name, spellings in known_flags(verb).items():
        value = "" if name in SWITCHES else " value"
        print("   " + ", ".join(f"--{spelling}{value}" for spelling in spellings) + "  (db)")


def listens_at(pid: int, url: str) -> bool:
    """Return whether the local server listens at this URL (pkg/cluster/https.go).

    A lab host has no loopback address of its own, so one with `bind-address` is reached only there.
    """
    words = read(f"/proc/{pid}/cmdline").rstrip("\0").split("\0")
    config = settings("server", words[words.index("server") + 1 :])
    return url == f"https://{config.get('bind-address', '127.0.0.1')}:{config.get('https-listen-port', 6443)}"


def addressed_member(state: Json, cluster: Json | None, flags: Json) -> Json:
    """Return the etcd member that does the work, or exit."""
    url = flags.get("etcd-server", "https://127.0.0.1:6443")
    mine = local_nodes(state)
    for member in cluster["members"] if cluster else []:
        if member["node"] in mine:
            if not asks_the_server() or listens_at(state["alive"][member["node"]], url):
                return member
        elif url == f"https://{member['address']}:6443" and alive(state, member["node"]):
            return member
    fatal(f"Error: failed to get CA certs: Get \\\"{url}/cacerts\\\": connect: connection refused")


def save(flags: Json, cluster: Json, member: Json, directory: str) -> None:
    """Save a snapshot, upload it, and prune S3 (pkg/etcd/snapshot.go; pkg/etcd/etcd.go in 1.21)."""
    # The server tests S3 first, and saves nothing if that fails (pkg/etcd/snapshot_handler.go).
    bucket = s3.Bucket(flags, cluster) if flags.get("etcd-s3") and asks_the_server() else None
    base = flags.get("name", "on-demand")
    name = f"{base}-{member['node']}-{int(time.time())}"
    bootstrap = "/bootstrap/" + sha256(cluster["password"].encode()).hex()[:12]
    database = bolt([(bootstrap.encode(), b"CA"), (STATE_KEY, to_json(cluster).encode())])
    content = database + sha256(database)
    os.makedirs(directory, exist_ok=True)
    with open(f"{directory}/{name}", "wb") as file:
        file.write(content)
    os.chmod(f"{directory}/{name}", 0o600)
    log("info", f"Snapshot {name} saved." if asks_the_server() else f"Saving etcd snapshot to {directory}/{name}")
    if bucket:
        # A failed upload is only logged by the server, and S3 is pruned anyway.
        try:
            bucket.upload(name, content)
            log("info", f"Snapshot {name} saved.")
        except s3.S3Error:
            pass
        bucket.prune(base)
    elif flags.get("etcd-s3"):
        s3.Bucket(flags, cluster).upload(name, content)
        log("info", f"S3 upload complete for {name}")


def delete(flags: Json, cluster: Json, directory: str, names: list[str]) -> None:
    """Delete snapshots locally and, with `etcd-s3`, in S3 too (`DeleteSnapshots` in pkg/etcd/snapshot.go)."""
    bucket = s3.Bucket(flags, cluster) if flags.get("etcd-s3") else None
    for name in names:
        if bucket:
            bucket.delete(name)
        # A test makes the deletion fail with this file. Only the server logs the error; the command succeeds.
        if os.path.exists(f"{directory}/{name}") and not os.path.exists(ROOT + "/fake-k3s-keeps-snapshots"):
            os.remove(f"{directory}/{name}")
            log("info", f"Snapshot {name} deleted.")
        else:
            log("warning", f"Snapshot {name} not found.")


def etcd_snapshot(verb: str, args: list[str]) -> None:
    """Run a subcommand. Results are logged on standard error."""
    if verb not in ("save", "delete"):
        fatal(f"the fake has no etcd-snapshot {verb!r}")
    flags, names = parse_arguments(verb, args)
    if flags.get("help"):
        print_help(verb)
        return
    with State() as state:
        cluster = own_cluster(state, flags.get("data-dir", DEFAULT_DATA_DIR))
        member = addressed_member(state, cluster, flags)
    assert cluster is not None
    # The server's own `etcd-snapshot-dir` does not apply to requests (`withRequest` in pkg/etcd/snapshot_handler.go).
    directory = flags.get("etcd-snapshot-dir", member["db"] + "/snapshots")
    try:
        if verb == "save":
            save(flags, cluster, member, directory)
        else:
            delete(flags, cluster, directory, names)
    except s3.S3Error as error:
        fatal(f"Error: see server log for details: failed to initialize S3 client: {error}")
