"""A fake K3s for tests on lab hosts: its commands, files, log lines and failures.

A node is up while its process runs. tests/support/k3s.rs writes the launcher that hosts execute. One run starts
it many times, so each command's module is imported only when that command is called.
"""

import os
import sys

from . import release
from .files import LAB, ROOT
from .log import fatal, log


def run_node(command: str, args: list[str]) -> None:
    """Run `k3s server` or `k3s agent`."""
    from .settings import settings

    flags = [arg for arg in args if not arg.startswith("--cluster-reset") and arg != "--etcd-s3=false"]
    config = settings(command, flags)
    log("info", f"Starting k3s {release.VERSION} (fake)")
    if "--cluster-reset" in args:
        from .reset import cluster_reset

        paths = [arg.split("=", 1)[1] for arg in args if arg.startswith("--cluster-reset-restore-path=")]
        cluster_reset(config, paths[0] if paths else None)
    elif os.path.exists(ROOT + "/fake-k3s-crashes-once"):
        os.remove(ROOT + "/fake-k3s-crashes-once")
        fatal("leaderelection lost")
    elif command == "server":
        from .server import server

        server(config)
    else:
        from .agent import agent

        agent(config)


def main() -> None:
    """Dispatch on the command line."""
    command = sys.argv[1] if len(sys.argv) > 1 else ""
    args = sys.argv[2:]
    # A test that counts the starts of K3s creates this file.
    if os.path.exists(f"{LAB}/fake-k3s-calls"):
        with open(f"{LAB}/fake-k3s-calls", "a") as calls:
            print(*sys.argv[1:], file=calls)
    if command in ("server", "agent") and "--help" in args:
        from .help import print_flags

        print_flags(command, args)
    elif command in ("server", "agent"):
        run_node(command, args)
    elif command == "kubectl":
        from .kubectl import kubectl

        kubectl(args)
    elif command == "etcd-snapshot":
        from .etcd_snapshot import etcd_snapshot

        etcd_snapshot(args[0], args[1:])
    elif command == "secrets-encrypt":
        from .secrets_encrypt import secrets_encrypt

        secrets_encrypt(args[0], args[1:])
    elif command == "--version":
        from .help import print_version

        print_version()
    elif command == "certificate" and args[:1] == ["rotate"]:
        from .certificate import certificate_rotate

        certificate_rotate(args[1:])
    elif command == "certificate" and args[:1] == ["rotate-ca"]:
        from .certificate import certificate_rotate_ca

        certificate_rotate_ca(args[1:])
    elif command == "token" and args == ["rotate", "--help"]:
        from .token import token_rotate_help

        token_rotate_help()
    else:
        fatal(f"the fake has no command {command!r}")
