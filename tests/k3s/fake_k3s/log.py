"""Log lines in the format of K3s (logrus), on standard error."""

import sys
import time

from .stdlib import NoReturn


def log(level: str, message: str) -> None:
    """Print one log line."""
    print(f'time="{time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())}" level={level} msg="{message}"', file=sys.stderr, flush=True)


def fatal(message: str) -> NoReturn:
    """Log a fatal error and exit with status 1."""
    log("fatal", message)
    sys.exit(1)
