"""Paths of the lab host, and small file helpers."""

import os

# The directory that stands for `/` on this host.
ROOT = os.environ.get("K3SUP_LAB_ROOT", "")
# The directory that holds all hosts of the lab.
LAB = os.path.dirname(ROOT)
# The prefix of the files of a CA that a test provides: `.ca` and `.ca-key`.
CERTIFICATES = os.path.join(LAB, "fake-k3s")
DEFAULT_DATA_DIR = ROOT + "/var/lib/rancher/k3s"


def read(path: str) -> str:
    """Return the text of a file."""
    with open(path) as file:
        return file.read()


def write(path: str, text: str, mode: int = 0o600) -> None:
    """Write a file, creating its directory."""
    os.makedirs(os.path.dirname(path), exist_ok=True)
    with open(path, "w") as file:
        file.write(text)
    os.chmod(path, mode)
