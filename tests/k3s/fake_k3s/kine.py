"""The socket on which K3s serves its datastore with the etcd API (pkg/cluster/cluster.go, `startStorage`, v1.34).

K3s has it only with SQLite or an external database. The fake has no etcd API, so its members have it too. It speaks
just enough gRPC to answer every request as a Range over the Secrets.
"""

import os
import socket
import threading

from .etcd import varint
from .state import State

# RFC 9113, sections 3.4 and 6.
PREFACE_BYTES, HEADER_BYTES = 24, 9
DATA, HEADERS, SETTINGS = 0, 1, 4
END_STREAM, ACK, END_HEADERS = 1, 1, 4
# RFC 7541, appendix A.
STATUS_200 = b"\x88"


def frame(kind: int, flags: int, stream: bytes, payload: bytes = b"") -> bytes:
    """Encode an HTTP/2 frame."""
    return len(payload).to_bytes(3, "big") + bytes([kind, flags]) + stream + payload


def header(name: bytes, value: bytes) -> bytes:
    """Encode a short header as a literal."""
    return bytes([0, len(name)]) + name + bytes([len(value)]) + value


def field(number: int, data: bytes) -> bytes:
    """Encode a field of Protocol Buffers that has a length."""
    return bytes([number << 3 | 2]) + varint(len(data)) + data


def range_response(cluster: str) -> bytes:
    """Return the gRPC message with all Secrets."""
    with State() as state:
        secrets = state["clusters"][cluster]["stored_secrets"]
    message = b""
    for name, is_encrypted in secrets.items():
        value = b"k8s:enc:aescbc:v1:aescbckey:" if is_encrypted else b"k8s\0"
        message += field(2, field(1, f"/registry/secrets/default/{name}".encode()) + field(5, value))
    return b"\0" + len(message).to_bytes(4, "big") + message


def answer(connection: socket.socket, cluster: str) -> None:
    """Answer the requests of one client."""
    with connection, connection.makefile("rb") as reader:
        reader.read(PREFACE_BYTES)
        connection.sendall(frame(SETTINGS, 0, bytes(4)))
        while len(head := reader.read(HEADER_BYTES)) == HEADER_BYTES:
            reader.read(int.from_bytes(head[:3], "big"))
            kind, flags, stream = head[3], head[4], head[5:]
            if kind == SETTINGS and not flags & ACK:
                connection.sendall(frame(SETTINGS, ACK, stream))
            elif kind in (DATA, HEADERS) and flags & END_STREAM:
                connection.sendall(
                    frame(HEADERS, END_HEADERS, stream, STATUS_200 + header(b"content-type", b"application/grpc"))
                    + frame(DATA, 0, stream, range_response(cluster))
                    + frame(HEADERS, END_HEADERS | END_STREAM, stream, header(b"grpc-status", b"0"))
                )


def serve_datastore(data_dir: str, cluster: str) -> None:
    """Serve in the background."""
    # The path of a socket has at most 107 bytes, which a lab's directory may exceed.
    path = f"/proc/self/fd/{os.open(f'{data_dir}/server', os.O_RDONLY)}/kine.sock"
    if os.path.exists(path):
        os.remove(path)
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(path)
    os.chmod(path, 0o600)
    listener.listen()

    def accept() -> None:
        while True:
            threading.Thread(target=answer, args=(listener.accept()[0], cluster), daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()
