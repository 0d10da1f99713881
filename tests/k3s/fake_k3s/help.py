"""What K3s prints about itself."""

import sys
from typing import NoReturn

from . import release


def print_version() -> None:
    """Print the output of `k3s --version`."""
    print(f"k3s version {release.version()} (00000000)\ngo version go1.26")


def no_help_topic(command: str) -> NoReturn:
    """Fail as K3s does for a command that it does not have."""
    print(f"No help topic for '{command}'")
    sys.exit(3)
