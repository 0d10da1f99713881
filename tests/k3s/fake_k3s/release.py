"""The K3s simulated release, and helpers that select behaviour by its version."""

import os

from .files import ROOT, read

# The launcher written by tests/support/k3s.rs sets these two. Read them as `release.NAME`.
VERSION: str = ""
# Whether a node exits after it has started etcd.
BROKEN: bool = False


def version() -> str:
    """Return the simulated version. A test can override it for one host with a file."""
    other = ROOT + "/fake-k3s-version"
    return read(other).strip() if os.path.exists(other) else VERSION


def numbers(text: str) -> tuple[int, int]:
    """Return the minor and patch numbers of a version such as `v1.30.2+k3s1` or `1.30.2`."""
    _, minor_number, patch_number = text.split("+")[0].split("-")[0].split(".")
    return int(minor_number), int(patch_number)


def minor() -> int:
    """Return the minor number of the simulated version."""
    return numbers(version())[0]


def since(*first_releases: str) -> bool:
    """Return whether the simulated version has a change that first appeared in these releases.

    K3s backports most changes, so name the first patch release of every minor version that received it, for
    example `since("1.28.3", "1.27.7", "1.26.10")`. Minor versions newer than all of them have the change.
    """
    own_minor, own_patch = numbers(version())
    first_patches = dict(numbers(release) for release in first_releases)
    if own_minor in first_patches:
        return own_patch >= first_patches[own_minor]
    return own_minor > max(first_patches)
