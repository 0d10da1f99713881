"""K3s's S3 client. It speaks unsigned HTTP to the bucket that a test runs (tests/support/bucket.rs)."""

import base64
import http.client
import re

from . import release
from .state import Json

DEFAULT_RETENTION = 5


def has_retention_flag() -> bool:
    """`etcd-s3-retention` was added in August 2025 (pkg/cli/cmds/etcd_snapshot.go, k3s#12669 and its backports)."""
    return release.since("1.33.4", "1.32.8", "1.31.12")


def retention_has_default() -> bool:
    """Since March 2026 `etcd-snapshot-retention` is its default again (pkg/cli/etcdsnapshot, pkg/etcd/s3/s3.go).

    The patch numbers are inferred from the date of the change.
    """
    return release.since("1.35.3", "1.34.6", "1.33.10")


class S3Error(Exception):
    """S3 is unreachable or not configured."""


class Bucket:
    """A folder in a bucket."""

    def __init__(self, flags: Json, cluster: Json) -> None:
        """Choose between the flags and the Secret as `GetClient` does (pkg/etcd/s3/s3.go, 1.31 to 1.36)."""
        settings = {name: value for name, value in flags.items() if name.startswith("etcd-s3-")}
        # A save sets `etcd-snapshot-retention` to 0; only the releases in between ignore that for S3.
        default = DEFAULT_RETENTION if has_retention_flag() and not retention_has_default() else 0
        self.retention = int(settings.pop("etcd-s3-retention", default))
        secret = settings.pop("etcd-s3-config-secret", None)
        if secret and not settings and (self.retention == default or retention_has_default()):
            data = cluster.get("secrets", {}).get(secret, {}).get("data", {})
            settings = {name: base64.b64decode(value).decode() for name, value in data.items()}
            if has_retention_flag():
                self.retention = int(settings.get("etcd-s3-retention", self.retention))
        if "etcd-s3-bucket" not in settings:
            raise S3Error("s3 bucket name was not set")
        self.endpoint = str(settings.get("etcd-s3-endpoint", ""))
        if not self.endpoint.startswith("127.") or not settings.get("etcd-s3-secret-key"):
            raise S3Error("the fake needs keys and an endpoint on loopback")
        self.bucket = settings["etcd-s3-bucket"]
        self.folder = settings["etcd-s3-folder"] + "/" if "etcd-s3-folder" in settings else ""
        self.names()

    def request(self, method: str, path: str, body: bytes = b"") -> str:
        """Send one request and return the body of the response."""
        connection = http.client.HTTPConnection(self.endpoint)
        try:
            connection.request(method, f"/{self.bucket}{path}", body)
            response = connection.getresponse()
            text = response.read().decode()
        except OSError as error:
            raise S3Error(f"failed to test for existence of bucket {self.bucket}: {error}") from error
        finally:
            connection.close()
        if response.status >= 300:
            raise S3Error(f"status {response.status}")
        return text

    def names(self) -> list[str]:
        """Return the names of the snapshots, oldest first."""
        keys = re.findall("<Key>(.*?)</Key>", self.request("GET", f"?list-type=2&prefix={self.folder}"))
        return sorted((key.removeprefix(self.folder) for key in keys), key=lambda name: name.rpartition("-")[2])

    def upload(self, name: str, content: bytes) -> None:
        """Store a snapshot."""
        self.request("PUT", f"/{self.folder}{name}", content)

    def delete(self, name: str) -> None:
        """Remove a snapshot."""
        self.request("DELETE", f"/{self.folder}{name}")

    def prune(self, prefix: str) -> None:
        """Keep the newest snapshots with this prefix, of all servers (`SnapshotRetention` in pkg/etcd/s3/s3.go)."""
        if self.retention > 0:
            for name in [name for name in self.names() if name.startswith(prefix)][: -self.retention]:
                self.delete(name)
