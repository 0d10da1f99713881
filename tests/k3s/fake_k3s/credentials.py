"""The certificates with which nodes serve HTTPS and authenticate to the API."""

import base64
import os

from .files import CERTIFICATES, LAB, ROOT, read
from .state import Json

# The CA of labs whose test has not provided one.
OWN_CA = os.path.join(LAB, "fake-k3s-api")


def issue(certificate: str, key: str, *options: str) -> None:
    """Create a key and its certificate, unless they exist."""
    if os.path.exists(certificate):
        return
    new_key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", key]
    request = ["req", "-x509", "-config", "/dev/null", "-days", "365", *new_key, "-out", certificate + ".new", *options]
    assert os.spawnlp(os.P_WAIT, "openssl", "openssl", *request) == 0
    os.replace(certificate + ".new", certificate)


def credentials(address: str) -> Json:
    """Return the files of the node at `address`, by their names in a kubeconfig. The state must be locked."""
    ca = CERTIFICATES if os.path.exists(CERTIFICATES + ".ca") else OWN_CA
    issue(f"{ca}.ca", f"{ca}.ca-key", "-subj", "/CN=fake-k3s", "-addext", "basicConstraints=critical,CA:TRUE")
    own = f"{ca}-{address}"
    names = f"subjectAltName=IP:{address},DNS:kubernetes"
    signer = ["-CA", f"{ca}.ca", "-CAkey", f"{ca}.ca-key"]
    issue(f"{own}.crt", f"{own}.key", "-subj", "/O=system:masters/CN=system:admin", "-addext", names, *signer)
    return {"certificate-authority": f"{ca}.ca", "client-certificate": f"{own}.crt", "client-key": f"{own}.key"}


def kubeconfig(url: str, files: Json, is_inline: bool) -> Json:
    """Return a kubeconfig. That of the administrator contains its credentials, and that of a kubelet names their files.

    Source: K3s pkg/clientaccess/kubeconfig.go and pkg/daemons/control/deps/deps.go (v1.21). If the host has the file
    `fake-k3s-opaque-key`, only kubectl can use the result.
    """
    if is_inline:
        files = {f"{name}-data": base64.b64encode(read(path).encode()).decode() for name, path in files.items()}
    if os.path.exists(ROOT + "/fake-k3s-opaque-key"):
        files = files | {"client-key-data": "U0VDUkVU"}
    authority = {name: value for name, value in files.items() if name.startswith("certificate-")}
    user = {name: value for name, value in files.items() if name not in authority}
    return {
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "default",
        "clusters": [{"name": "default", "cluster": {"server": url, **authority}}],
        "contexts": [{"name": "default", "context": {"cluster": "default", "user": "default"}}],
        "users": [{"name": "default", "user": user}],
    }
