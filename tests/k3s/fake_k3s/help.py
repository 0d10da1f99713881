"""What K3s prints about itself: its version, and the flags of `server` and `agent`."""

import sys

from . import release
from .log import fatal
from .stdlib import NoReturn

# Flags from pkg/cli/cmds/agent.go and server.go (v1.36): those that tests use, not all.
AGENT_FLAGS = """
    bind-address config data-dir debug flannel-iface kube-proxy-arg kubelet-arg node-external-ip node-ip node-label node-name
    node-taint server snapshotter token token-file with-node-id
""".split()
SERVER_FLAGS = """
    advertise-address agent-token agent-token-file cluster-cidr cluster-dns cluster-domain cluster-init datastore-endpoint disable
    disable-kube-proxy disable-network-policy etcd-disable-snapshots etcd-s3 etcd-s3-access-key etcd-s3-bucket etcd-s3-endpoint
    etcd-s3-folder etcd-s3-secret-key etcd-snapshot-dir etcd-snapshot-name etcd-snapshot-retention etcd-snapshot-schedule-cron
    flannel-backend https-listen-port kube-apiserver-arg secrets-encryption service-cidr tls-san write-kubeconfig write-kubeconfig-mode
""".split()
# Accepted, but not listed by `--help`.
HIDDEN_SERVER_FLAGS = ["disable-agent", "disable-apiserver", "disable-controller-manager", "disable-etcd", "disable-scheduler"]
# The first releases with a server flag. The last one is invented, to simulate a K3s that is newer than the product.
LATER_SERVER_FLAGS = {"etcd-arg": "1.22.4", "etcd-snapshot-compress": "1.23.2", "flag-of-the-future": "1.99.0"}


def print_version() -> None:
    """Print the output of `k3s --version`."""
    print(f"k3s version {release.version()} (00000000)\ngo version go1.26")


def no_help_topic(command: str) -> NoReturn:
    """Fail as K3s does for a command that it does not have."""
    print(f"No help topic for '{command}'")
    sys.exit(3)


def print_flags(command: str, args: list[str]) -> None:
    """Print the output of `k3s server --help` or `k3s agent --help`. An undefined flag is an error even then (v1.21.3)."""
    listed, hidden = list(AGENT_FLAGS), []
    if command == "server":
        listed += SERVER_FLAGS + [name for name, first in LATER_SERVER_FLAGS.items() if release.since(first)]
        hidden = HIDDEN_SERVER_FLAGS
    for name in [arg.lstrip("-").partition("=")[0] for arg in args if arg.startswith("-")]:
        if name not in listed + hidden + ["help"]:
            print(f"Incorrect Usage: flag provided but not defined: -{name}\n")
            fatal(f"flag provided but not defined: -{name}")
    print(f"NAME:\n   k3s {command}\n\nOPTIONS:")
    for name in listed:
        print(f"   --{name} value")
