"""What servers and agents share as long-running services."""

import os
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable

from . import release
from .log import fatal
from .state import Json, State
from .stdlib import NoReturn


def listen(address: str, ports: list[int]) -> None:
    """Accept and close connections on these ports, in the background."""
    for port in ports:
        listener = socket.socket()
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            listener.bind((address, port))
        except OSError:
            fatal(f"Error: listen tcp {address}:{port}: bind: address already in use")
        listener.listen()

        def serve(listener: socket.socket = listener) -> None:
            while True:
                listener.accept()[0].close()

        threading.Thread(target=serve, daemon=True).start()


def come_up() -> None:
    """Report readiness, or exit if this release is broken."""
    if release.BROKEN:
        fatal("it does not come up")
    ready()


def ready() -> None:
    """Notify the service manager that the service is ready."""
    path = os.environ.get("NOTIFY_SOCKET")
    if path:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notify:
            notify.sendto(b"READY=1", path)


def live(goes_on: Callable[[Json], bool]) -> NoReturn:
    """Run until terminated, or until `goes_on` says that the node was removed."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    while True:
        time.sleep(0.3)
        with State() as state:
            if not goes_on(state):
                fatal("This node has been removed from the cluster - please restart k3s to rejoin the cluster")
