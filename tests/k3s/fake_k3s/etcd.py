"""The embedded etcd: its members, its write-ahead log and its bbolt database."""

import os
import struct

from . import release
from .files import ROOT, read, write
from .log import fatal
from .state import Json, alive, is_alive
from .stdlib import from_json, sha256, to_json

# The key under which a snapshot holds the cluster's state.
STATE_KEY = b"/fake/state"


def crc_entry(byte: int) -> int:
    """Return one entry of the CRC-32C table."""
    for _ in range(8):
        byte = byte >> 1 ^ (0x82F63B78 if byte & 1 else 0)
    return byte


CRC = [crc_entry(byte) for byte in range(256)]


def crc32c(crc: int, data: bytes) -> int:
    """Continue a CRC-32C checksum over more data."""
    crc ^= 0xFFFFFFFF
    for byte in data:
        crc = crc >> 8 ^ CRC[(crc ^ byte) & 0xFF]
    return crc ^ 0xFFFFFFFF


def varint(number: int) -> bytes:
    """Encode a Protocol Buffers varint."""
    out = b""
    while number > 0x7F:
        out += bytes([number & 0x7F | 0x80])
        number >>= 7
    return out + bytes([number])


def write_wal(db: str, term: int, index: int) -> None:
    """Write a write-ahead log whose last entry has this term and index."""
    out, crc = b"", 0
    entry = b"\x10" + varint(term) + b"\x18" + varint(index)
    for kind, data in [(4, b""), (1, b"member"), (2, entry)]:
        crc = crc32c(crc, data) if kind != 4 else crc
        record = b"\x08" + varint(kind) + b"\x10" + varint(crc) + (b"\x1a" + varint(len(data)) + data if data else b"")
        pad = -len(record) % 8
        out += struct.pack("<Q", len(record) | (0x80 | pad if pad else 0) << 56) + record + bytes(pad)
    write(f"{db}/etcd/member/wal/0000000000000000-0000000000000000.wal", "")
    with open(f"{db}/etcd/member/wal/0000000000000000-0000000000000000.wal", "wb") as file:
        file.write(out + bytes(64))


def grow_logs(state: Json, cluster: Json) -> None:
    """Record a write in the log of every running member."""
    cluster["index"] = cluster.get("index", 10) + 1
    for member in cluster["members"]:
        if alive(state, member["node"]) and os.path.isdir(member["db"] + "/etcd/member/wal"):
            write_wal(member["db"], cluster.get("term", 2), cluster["index"])


def bolt(pairs: list[tuple[bytes, bytes]]) -> bytes:
    """Return an etcd database in bbolt's format with these keys and values."""

    def leaf(number: int, elements: list[tuple[int, bytes, bytes]]) -> bytes:
        body, data = b"", b""
        for at, (flags, key, value) in enumerate(elements):
            body += struct.pack("<IIII", flags, (len(elements) - at) * 16 + len(data), len(key), len(value))
            data += key + value
        page = bytes(16) + body + data
        spare = -len(page) % 4096
        return struct.pack("<QHHI", number, 2, len(elements), (len(page) + spare) // 4096 - 1) + page[16:] + bytes(spare)

    def meta(number: int, end: int) -> bytes:
        content = struct.pack("<IIIIQQQQQ", 0xED0CDAED, 2, 4096, 0, 3, 0, 2, end, number)
        total = 0xCBF29CE484222325
        for byte in content:
            total = (total ^ byte) * 0x100000001B3 & 0xFFFFFFFFFFFFFFFF
        page = struct.pack("<QHHI", number, 4, 0, 0) + content + struct.pack("<Q", total)
        return page + bytes(4096 - len(page))

    keys = []
    for revision, (key, value) in enumerate(pairs, 2):
        field = lambda number, data: bytes([number << 3 | 2]) + varint(len(data)) + data
        keys.append((0, struct.pack(">Q", revision) + b"_" + struct.pack(">Q", 0), field(1, key) + field(5, value)))
    freelist = struct.pack("<QHHI", 2, 16, 0, 0) + bytes(4080)
    leaves = leaf(3, [(1, b"key", struct.pack("<QQ", 4, 0))]) + leaf(4, keys)
    end = 3 + len(leaves) // 4096
    return meta(0, end) + meta(1, end) + freelist + leaves


def saved_state(path: str) -> Json:
    """Return the cluster stored in a snapshot, or exit if the file is damaged.

    Source: etcd, etcdutl/snapshot/v3_snapshot.go, copyAndVerifyDB (3.4 to 3.6).
    """
    with open(path, "rb") as file:
        data = file.read()
    if data[16:20] != bytes.fromhex("edda0ced"):
        fatal("Error: starting kubernetes: preparing server: start managed database: invalid database")
    if sha256(data[:-32]) != data[-32:]:
        fatal("Error: starting kubernetes: preparing server: start managed database: expected sha256 does not match")
    text = data[data.index(STATE_KEY) + len(STATE_KEY):]
    return from_json(text[text.index(b"{"):].decode(errors="replace"))


def etcd_minor() -> int:
    """Return the minor version of the etcd 3 in this K3s. Source: go.mod of each release."""
    played = release.numbers(release.version())
    return 7 if played >= (37, 0) else 6 if played >= (33, 11) else 5


def start_etcd(cluster: Json, member: Json) -> None:
    """Start a member. The cluster version is that of the oldest member, and never decreases.

    Source: etcd, server/etcdserver/version/downgrade.go, MustDetectDowngrade (3.5, 3.6).
    """
    member["etcd"] = own = etcd_minor()
    if own < cluster.get("etcd", 0):
        fatal(f"invalid downgrade; server version is lower than determined cluster version (3.{own} < 3.{cluster['etcd']})")
    cluster["etcd"] = max(cluster.get("etcd", 0), min(one.get("etcd", own) for one in cluster["members"]))


def shelve(state: Json, ca: str) -> None:
    """Keep a copy of a cluster that a reset replaces: the other members still have it on disk."""
    if ca in state["clusters"]:
        state.setdefault("shelf", []).append(from_json(to_json(state["clusters"][ca])))


def from_shelf(state: Json, member: str) -> Json | None:
    """Bring back the replaced cluster that a member belonged to, if no server is running."""
    for life in reversed(state.get("shelf", [])):
        if any(one["name"] == member for one in life["members"]):
            if any(is_alive(pid) and node.startswith("server") for node, pid in state["alive"].items()):
                # With both old and new data running, a real K3s may revive the old cluster.
                state["revived"] = state.get("revived", []) + [member]
                return None
            state["clusters"][life["ca_hash"]] = life
            return life
    return None


def member_name(node: str) -> str:
    """Return a new member name. Before October 2021 K3s used the host name, which a test can override.

    Source: pkg/etcd/etcd.go, setName (v1.21 to v1.36).
    """
    other = ROOT + "/fake-k3s-hostname"
    return f"{read(other).strip() if os.path.exists(other) else node}-{os.urandom(4).hex()}"


def add_member(state: Json, cluster: Json, config: Json, db: str) -> Json:
    """Add this server to the etcd cluster, and return its member. Source: pkg/etcd/etcd.go, join (v1.21 to v1.36)."""
    name = config["node-name"]
    for member in cluster["members"]:
        if member["node"] == name:
            fatal("Error: starting kubernetes: preparing server: start managed database: etcd cluster join failed: duplicate node name found, please use a unique name for this node")
        if member["isLearner"]:
            fatal("Waiting for other members to finish joining etcd cluster: etcdserver: too many learner members in cluster")
    member = {"node": name, "name": member_name(config["host-name"]), "address": config["node-ip"], "isLearner": False, "ID": int.from_bytes(os.urandom(8), "big") >> 1, "db": db}
    cluster["members"].append(member)
    write_wal(db, cluster.get("term", 2), cluster.get("index", 10))
    write(f"{db}/etcd/name", member["name"])
    return member
