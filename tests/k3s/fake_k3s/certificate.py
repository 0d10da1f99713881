"""`k3s certificate`. Source: pkg/cli/cert/cert.go and pkg/server/handlers/cert.go (v1.36)."""

import os
import re
import subprocess

from . import release
from .arguments import option
from .bootstrap import AUTHORITIES, hash_of, own_cluster
from .files import ROOT, read, write
from .help import no_help_topic
from .log import fatal
from .server_client import connect, serves_bootstrap_from_disk
from .state import State, local_nodes


def certificate_rotate(args: list[str]) -> None:
    """Move the certificates aside, so that the next start issues new ones."""
    if release.minor() < 22:
        no_help_topic("certificate")
    if args == ["--help"]:
        print("NAME:\n   k3s certificate rotate - Certificate rotation")
        return
    with State() as state:
        running = local_nodes(state)
        if running or os.path.exists(ROOT + "/fake-k3s-keeps-certificates"):
            fatal("certificates cannot be moved")
        state["rotated"] = state.get("rotated", []) + [os.path.basename(ROOT)]


def certificate_rotate_ca(args: list[str]) -> None:
    """Store new CAs, which must chain to the current ones. Servers load them when they start."""
    if release.minor() < 26:
        no_help_topic("rotate-ca")
    if args == ["--help"]:
        print("OPTIONS:\n   --path value  Directory of the new CAs")
        return
    with State() as state:
        connect(state, args)
    data_dir, new = option(args, "--data-dir"), option(args, "--path") + "/tls"
    files = {"service.key": read(f"{new}/service.key")}
    openssl = lambda *words: subprocess.run(["openssl", *words], capture_output=True)
    for name in AUTHORITIES:
        crt, key = f"{new}/{name}.crt", f"{new}/{name}.key"
        # Go tries every chain but OpenSSL only the first, so give it the chain to the old root.
        blocks = re.findall(r"-----BEGIN.*?END CERTIFICATE-----\n", read(crt), re.S)
        write(f"{ROOT}/tmp/between.crt", "".join(blocks[2:]))
        if openssl("verify", "-trusted", f"{data_dir}/server/tls/{name}.crt", "-untrusted", f"{ROOT}/tmp/between.crt", crt).returncode:
            fatal(f"{name}: new CA cert cannot be verified using old CA chain")
        if openssl("pkey", "-pubout", "-in", key).stdout != openssl("x509", "-pubkey", "-noout", "-in", crt).stdout:
            fatal(f"{name}: private key does not match public key")
        files |= {f"{name}.crt": read(crt), f"{name}.key": read(key)}
    with State() as state:
        cluster = own_cluster(state, data_dir)
        # If every server copies a peer's disk when it starts, none ever loads what the datastore has.
        all_copy_a_peer = len(cluster["members"]) > 1 and all(server["join_url"] for server in state["started_servers"].values())
        if not (all_copy_a_peer and serves_bootstrap_from_disk()):
            cluster.update(tls=files, ca=files["server-ca.crt"])
            state.setdefault("first_ca", {})[hash_of(cluster["ca"])] = cluster["ca_hash"]
    print("certificates saved to datastore")
