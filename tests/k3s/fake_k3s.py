"""Plays K3s for tests on lab hosts: commands, files, log lines and failures as K3s's contract has them.

All state of a cluster is in one file beside the hosts' directories; a host is alive while its process runs.
A run asks `kubectl` hundreds of times: this is a module, which Python compiles once, and what only a server needs is
imported there. The program that hosts get is written by tests/support/k3s.rs.
"""
import binascii, fcntl, hashlib, json, os, re, struct, sys, time

if sys.argv[1:2] in (["server"], ["agent"]):
    import base64, http.server, signal, socket, socketserver, ssl, threading

ROOT = os.environ.get("K3SUP_LAB_ROOT", "")
LAB = os.path.dirname(ROOT)
STATE = os.path.join(LAB, "fake-k3s.json")
# A test that lets servers be asked puts files here: `.ca` and `.ca-key`, and `.crt` and `.key` of all servers.
CERTIFICATES = os.path.join(LAB, "fake-k3s")
# The program sets these three.
VERSION = None
# A directory with the certificates of the API server and of its client, for a test that uses the API.
TLS = None
# A node starts its etcd and then ends.
BROKEN = False
AUTHORITIES = ["server-ca", "client-ca", "request-header-ca", "etcd/peer-ca", "etcd/server-ca"]
AGENT_KEYS = {"node-name", "node-ip", "token", "token-file", "server", "data-dir", "bind-address", "node-label", "node-taint", "debug", "snapshotter", "kubelet-arg", "kube-proxy-arg", "with-node-id"}
LISTS = {"tls-san", "disable", "node-label", "node-taint", "kubelet-arg", "kube-proxy-arg"}
SWITCHES = {"cluster-init", "cluster-reset", "debug", "disable-network-policy", "secrets-encryption", "with-node-id"}
CRITICAL = ["cluster-cidr", "service-cidr", "flannel-backend", "disable-network-policy", "secrets-encryption"]


class State:
    """The clusters, under a lock."""

    def __enter__(self):
        self.lock = open(STATE + ".lock", "a+")
        fcntl.flock(self.lock, fcntl.LOCK_EX)
        self.text = read(STATE) if os.path.exists(STATE) else ""
        self.data = json.loads(self.text) if self.text else {"clusters": {}, "alive": {}}
        return self.data

    def __exit__(self, *_):
        text = json.dumps(self.data)
        if text != self.text:
            # A signal may end the process at any moment: the file is the old or the new one.
            write(STATE + ".new", text)
            os.replace(STATE + ".new", STATE)
        self.lock.close()


def log(level, message):
    print(f'time="{time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())}" level={level} msg="{message}"', file=sys.stderr, flush=True)


def fatal(message):
    log("fatal", message)
    sys.exit(1)


def read(path):
    with open(path) as file:
        return file.read()


def write(path, text, mode=0o600):
    os.makedirs(os.path.dirname(path), exist_ok=True)
    with open(path, "w") as file:
        file.write(text)
    os.chmod(path, mode)


def parse(text):
    """The part of YAML that configurations of tests use: scalars and lists of scalars."""
    result, key = {}, None
    for line in text.splitlines():
        if not line.strip() or line.lstrip().startswith("#"):
            continue
        if line.lstrip().startswith("- "):
            result[key].append(line.strip()[2:].strip("'\""))
            continue
        key, _, value = line.partition(":")
        value = value.strip().strip("'\"")
        if value.startswith("["):
            result[key] = [item.strip(" '\"") for item in value.strip("[]").split(",") if item.strip()]
            continue
        result[key] = [] if value == "" else {"true": True, "false": False}.get(value, value)
    return result


def option_list(value):
    return value if isinstance(value, list) else [value]


def configuration(path):
    """The files in K3s's order; `key+` adds to what an earlier one says."""
    config, files = {}, [path]
    drop_ins = path + ".d"
    if os.path.isdir(drop_ins):
        files += sorted(os.path.join(drop_ins, name) for name in os.listdir(drop_ins) if name.endswith((".yaml", ".yml")))
    for name in files:
        if os.path.exists(name):
            for key, value in parse(read(name)).items():
                if key.endswith("+"):
                    key, value = key[:-1], option_list(config.get(key[:-1], [])) + option_list(value)
                config[key] = value
    return config


def settings(command, args):
    """All that K3s is told: its environment, its files, its flags."""
    given = []
    while args:
        name, equals, value = args.pop(0).lstrip("-").partition("=")
        if not equals:
            value = True if name in SWITCHES else args.pop(0)
        given.append((name, value))
    path = os.environ.get("K3S_CONFIG_FILE") or dict(given).get("config") or ROOT + "/etc/rancher/k3s/config.yaml"
    config = configuration(path)
    for name, value in given:
        if name in LISTS:
            config[name] = option_list(config.get(name, [])) + [value]
        elif name != "config":
            config[name] = value
    if command == "agent" and set(config) - AGENT_KEYS:
        fatal(f"flag provided but not defined: -{sorted(set(config) - AGENT_KEYS)[0]}")
    for variable, name in [("K3S_TOKEN", "token"), ("K3S_URL", "server"), ("K3S_NODE_NAME", "node-name")]:
        if os.environ.get(variable):
            config.setdefault(name, os.environ[variable])
    config.setdefault("data-dir", ROOT + "/var/lib/rancher/k3s")
    config.setdefault("node-name", os.path.basename(ROOT))
    # The node's name has it, its member's has not.
    config["host-name"] = config["node-name"]
    if config.get("with-node-id"):
        path = f"{ROOT}/etc/rancher/node/id"
        if not os.path.exists(path):
            write(path, os.urandom(4).hex() + "\n")
        config["node-name"] += "-" + read(path).strip()
    config.setdefault("node-ip", json.loads(read(ROOT + "/lab.json"))["address"] if ROOT else "127.0.0.1")
    config.setdefault("write-kubeconfig", ROOT + "/etc/rancher/k3s/k3s.yaml")
    return config


def token_of(config):
    """A file counts before the text."""
    path = config.get("token-file")
    if path and os.path.exists(path):
        return read(path).strip()
    return config.get("token", "")


def is_alive(pid):
    try:
        os.kill(pid, 0)
        return "fake-k3s" in read(f"/proc/{pid}/cmdline") or "/k3s\0" in read(f"/proc/{pid}/cmdline")
    except (OSError, ValueError):
        return False


def alive(state, node):
    pid = state["alive"].get(node)
    return bool(pid) and is_alive(pid)


def quorum(state, cluster):
    voters = [member for member in cluster["members"] if not member["isLearner"]]
    up = [member for member in voters if alive(state, member["node"])]
    return len(up) * 2 > len(voters)


def password_of(token):
    return token.split("::")[1].split(":")[-1] if token.startswith("K10") else token


def hash_of(ca):
    """What tokens name a CA by: its file, or of several certificates the root."""
    blocks = re.findall(r"BEGIN CERTIFICATE-----(.*?)-----END", ca, re.S)
    return hashlib.sha256(binascii.a2b_base64(blocks[1]) if blocks[1:] else ca.encode()).hexdigest()


def ca_hash(data_dir):
    return hash_of(read(f"{data_dir}/server/tls/server-ca.crt"))


def check_token(cluster, token):
    if token.startswith("K10"):
        if token[3:67] != hash_of(cluster["ca"]):
            fatal(f"Error: preparing server: token CA hash does not match the Cluster CA certificate hash: {token[3:67]} != {hash_of(cluster['ca'])}")
    if password_of(token) != cluster["password"]:
        fatal("Error: preparing server: failed to bootstrap cluster data: bootstrap data already found and encrypted with different token")


def cluster_at(state, url):
    """The cluster behind a server's address, if that server runs and sees a quorum."""
    address = re.match(r"https://([^:/]+):6443$", url)
    if not address:
        fatal(f"Error: only https:// URLs are supported, invalid scheme: {url}")
    for cluster in state["clusters"].values():
        for member in cluster["members"]:
            if member["address"] == address[1] and alive(state, member["node"]) and quorum(state, cluster):
                return cluster
        # Servers that keep no store are no members.
        for node in cluster["nodes"].values():
            name, is_server = node["metadata"]["name"], "node-role.kubernetes.io/control-plane" in node["metadata"]["labels"]
            if is_server and (cluster["external"] or quorum(state, cluster)) and node["status"]["addresses"][0]["address"] == address[1] and alive(state, name):
                return cluster
    return None


def is_unlabelled():
    """Whether the node is that of a server that joined just now: K3s labels it only after a while."""
    return os.path.exists(ROOT + "/fake-k3s-unlabelled")


def node_object(config, role):
    name, labels = config["node-name"], {}
    if role == "server" and not config.get("disable-apiserver") and not is_unlabelled():
        labels["node-role.kubernetes.io/control-plane"] = "true"
    for label in option_list(config.get("node-label", [])):
        key, _, value = label.partition("=")
        labels[key] = value
    taints = []
    for taint in option_list(config.get("node-taint", [])):
        pair, _, effect = taint.rpartition(":")
        key, _, value = pair.partition("=")
        taints.append({"key": key, "value": value, "effect": effect})
    return {
        "metadata": {"name": name, "creationTimestamp": "2026-01-01T00:00:00Z", "labels": labels, "annotations": {}},
        "spec": {"taints": taints},
        "status": {
            "addresses": [{"type": "InternalIP", "address": config["node-ip"]}],
            "conditions": [],
            "nodeInfo": {"kubeletVersion": VERSION, "osImage": "Fake", "kernelVersion": "6.1"},
        },
    }


def node_password(node):
    """What proves that a node of this name is the one it was."""
    path = f"{ROOT}/etc/rancher/node/password"
    if not os.path.exists(path):
        write(path, os.urandom(16).hex() + "\n")
    return read(path).strip()


def register(cluster, config, role, member=None):
    name = config["node-name"]
    password = node_password(name)
    known = cluster["passwords"].setdefault(name, password) == password
    if not known and role == "agent":
        return False
    node = node_object(config, role)
    if member and not is_unlabelled():
        node["metadata"]["labels"]["node-role.kubernetes.io/etcd"] = "true"
        node["metadata"]["annotations"] = {"etcd.k3s.cattle.io/node-name": member, "etcd.k3s.cattle.io/node-address": config["node-ip"]}
    # When its kubelet started, and whether the cluster knew the node.
    cluster.setdefault("kubelets", {})[name] = [time.time(), name in cluster["nodes"]]
    cluster["nodes"][name] = node
    return known


def readiness(cluster, name, is_up):
    """What the node's kubelet last said: after a start for a moment what the one before it said, then that it is not ready yet."""
    start, was_known = cluster["kubelets"][name]
    status, message, told = "True", "kubelet is posting ready status", start + 1
    if not is_up:
        status, message = "Unknown", "Kubelet stopped posting node status."
    elif was_known and time.time() < start + 0.3:
        told = start - 60
    elif time.time() < start + 0.6:
        status, message = "False", "PLEG is not healthy: pleg has yet to be successful"
    return {"type": "Ready", "status": status, "message": message, "lastHeartbeatTime": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(told))}


CRC = []
for byte in range(256):
    for _ in range(8):
        byte = byte >> 1 ^ (0x82F63B78 if byte & 1 else 0)
    CRC.append(byte)


def crc32c(crc, data):
    crc ^= 0xFFFFFFFF
    for byte in data:
        crc = crc >> 8 ^ CRC[(crc ^ byte) & 0xFF]
    return crc ^ 0xFFFFFFFF


def varint(number):
    out = b""
    while number > 0x7F:
        out += bytes([number & 0x7F | 0x80])
        number >>= 7
    return out + bytes([number])


def write_wal(db, term, index):
    """A log of etcd's that ends with this entry."""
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


def grow_logs(state, cluster):
    """Something was written: it is in the log of every member that lives."""
    cluster["index"] = cluster.get("index", 10) + 1
    for member in cluster["members"]:
        if alive(state, member["node"]) and os.path.isdir(member["db"] + "/etcd/member/wal"):
            write_wal(member["db"], cluster.get("term", 2), cluster["index"])


def bolt(pairs):
    """A database of etcd's with these keys and values, as bbolt writes it."""

    def leaf(number, elements):
        body, data = b"", b""
        for at, (flags, key, value) in enumerate(elements):
            body += struct.pack("<IIII", flags, (len(elements) - at) * 16 + len(data), len(key), len(value))
            data += key + value
        page = bytes(16) + body + data
        spare = -len(page) % 4096
        return struct.pack("<QHHI", number, 2, len(elements), (len(page) + spare) // 4096 - 1) + page[16:] + bytes(spare)

    def meta(number, end):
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


STATE_KEY = b"/fake/state"


def saved_state(path):
    """The cluster in a snapshot."""
    with open(path, "rb") as file:
        data = file.read()
    if data[16:20] != bytes.fromhex("edda0ced"):
        fatal("Error: starting kubernetes: preparing server: start managed database: invalid database")
    if hashlib.sha256(data[:-32]).digest() != data[-32:]:
        fatal("Error: starting kubernetes: preparing server: start managed database: expected sha256 does not match")
    text = data[data.index(STATE_KEY) + len(STATE_KEY):]
    return json.JSONDecoder().raw_decode(text[text.index(b"{"):].decode(errors="replace"))[0]


def etcd_minor():
    """The etcd 3 in this K3s."""
    minor, patch = (int(part) for part in re.match(r"v1\.(\d+)\.(\d+)", version()).groups())
    return 7 if minor >= 37 else 6 if (minor, patch) >= (33, 11) else 5


def start_etcd(cluster, member):
    """A cluster is of the oldest etcd in it, and never of an older one again."""
    member["etcd"] = own = etcd_minor()
    if own < cluster.get("etcd", 0):
        fatal(f"invalid downgrade; server version is lower than determined cluster version (3.{own} < 3.{cluster['etcd']})")
    cluster["etcd"] = max(cluster.get("etcd", 0), min(one.get("etcd", own) for one in cluster["members"]))


def shelve(state, ca):
    """Another life of the cluster takes the place of this one, which is on the disks of its members."""
    if ca in state["clusters"]:
        state.setdefault("shelf", []).append(json.loads(json.dumps(state["clusters"][ca])))


def from_shelf(state, member):
    """The life of the cluster that a member was of, when all its servers were set back to it."""
    for life in reversed(state.get("shelf", [])):
        if any(one["name"] == member for one in life["members"]):
            if any(is_alive(pid) and node.startswith("server") for node, pid in state["alive"].items()):
                # Old data beside new data: a real K3s may bring the old cluster back to life.
                state["revived"] = state.get("revived", []) + [member]
                return None
            state["clusters"][life["ca_hash"]] = life
            return life
    return None


def cluster_reset(config, path):
    """What `--cluster-reset` does; ends the process."""
    data_dir, name = config["data-dir"], config["node-name"]
    db, token = f"{data_dir}/server/db", token_of(config) or read(f"{data_dir}/server/token").strip()
    if config.get("server"):
        fatal("Error: invalid flag use; --server cannot be used with --cluster-reset")
    with State() as state:
        if any(is_alive(pid) and node.startswith("server") for node, pid in state["alive"].items()):
            state["disturbed"] = state.get("disturbed", 0) + 1
        if path and config.get("etcd-s3") and "--etcd-s3=false" not in sys.argv:
            fatal(f"Error: starting kubernetes: preparing server: start managed database: failed to download snapshot {path} from S3: The specified key does not exist.")
        if path:
            if not os.path.isabs(path) or not os.path.exists(path):
                fatal(f"Error: starting kubernetes: preparing server: start managed database: etcd: snapshot path does not exist: {path}")
            saved = saved_state(path)
            if not os.path.isdir(f"{db}/etcd"):
                fatal(f"Error: starting kubernetes: preparing server: start managed database: rename {db}/etcd {db}/etcd-old: no such file or directory")
            os.rename(f"{db}/etcd", f"{db}/etcd-old-{int(time.time())}-k3s")
            write(f"{data_dir}/server/tls/server-ca.crt", saved["ca"])
            if saved["password"] != password_of(token):
                fatal("bootstrap data already found and encrypted with different token")
            shelve(state, saved["ca_hash"])
            cluster = state["clusters"][saved["ca_hash"]] = saved
        else:
            if os.path.exists(f"{db}/reset-flag"):
                fatal(f"cluster-reset was successfully performed, please remove the cluster-reset flag and start k3s normally, if you need to perform another cluster reset, you must first manually delete the {db}/reset-flag file")
            cluster = own_cluster(state, data_dir)
            shelve(state, cluster["ca_hash"])
        # Half of it is done: as long as a real one may be killed.
        write(f"{db}/etcd/name", member_name(config["host-name"]))
        write(f"{db}/reset-flag", "")
        cluster["members"] = [{"node": name, "name": read(f"{db}/etcd/name"), "address": config["node-ip"], "isLearner": False, "ID": int.from_bytes(os.urandom(8), "big") >> 1, "db": db}]
        cluster["term"] = cluster.get("term", 2) + 1
        write_wal(db, cluster["term"], cluster.get("index", 10))
        state["resets"] = state.get("resets", 0) + 1
    time.sleep(0.5)
    log("info", "Etcd is running, restart without --cluster-reset flag now. Backup and delete ${datadir}/server/db on each peer etcd server and rejoin the nodes")
    sys.exit(0)


def member_name(node):
    """K3s of before October 2021 calls it after the host, which a test may give another name than the node."""
    other = ROOT + "/fake-k3s-hostname"
    return f"{read(other).strip() if os.path.exists(other) else node}-{os.urandom(4).hex()}"


def add_member(state, cluster, config, db):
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


def found(state, config, token, data_dir, external=None):
    if token.startswith("K10"):
        fatal("Error: preparing server: a new cluster has no CA that this token could name")
    ca = f"{data_dir}/server/tls/server-ca.crt"
    if not os.path.exists(ca) and os.path.exists(CERTIFICATES + ".ca"):
        for name in AUTHORITIES:
            write(f"{data_dir}/server/tls/{name}.crt", read(CERTIFICATES + ".ca"))
            write(f"{data_dir}/server/tls/{name}.key", read(CERTIFICATES + ".ca-key"))
        write(f"{data_dir}/server/tls/service.key", "of service accounts")
    if not os.path.exists(ca):
        write(ca, f"-----BEGIN CERTIFICATE-----\n{os.urandom(16).hex()}\n-----END CERTIFICATE-----\n")
    cluster = {
        "ca_hash": ca_hash(data_dir), "ca": read(ca), "password": password_of(token), "external": external, "members": [], "nodes": {},
        "passwords": {}, "critical": {key: config.get(key) for key in CRITICAL},
    }
    state["clusters"][cluster["ca_hash"]] = cluster
    state["founded"] = state.get("founded", 0) + 1
    return cluster


def join(state, config, token, data_dir):
    cluster = cluster_at(state, config["server"])
    if cluster is None:
        fatal(f"Error: failed to get CA certs: Get \\\"{config['server']}/cacerts\\\": dial tcp: connect: connection refused")
    check_token(cluster, token)
    for key in CRITICAL:
        if config.get(key) != cluster["critical"].get(key):
            log("warning", f"critical configuration mismatched: {key}")
            fatal("Error: preparing server: failed to bootstrap cluster data: failed to validate server configuration: critical configuration value mismatch between servers")
    write(f"{data_dir}/server/tls/server-ca.crt", cluster["ca"])
    return cluster


def own_cluster(state, data_dir):
    """A cluster is known here by its first CA."""
    own = ca_hash(data_dir)
    return state["clusters"].get(state.get("first_ca", {}).get(own, own))


def server(config):
    data_dir, name = config["data-dir"], config["node-name"]
    db = f"{data_dir}/server/db"
    token = token_of(config)
    member = None
    with State() as state:
        if os.path.isdir(f"{db}/etcd/member/wal"):
            cluster = own_cluster(state, data_dir)
            own = read(f"{db}/etcd/name").strip()
            found_members = [one for one in cluster["members"] if one["name"] == own]
            if not found_members:
                cluster = from_shelf(state, own) or cluster
                found_members = [one for one in cluster["members"] if one["name"] == own]
            if not found_members:
                fatal(f"Error: this server is not a member of the etcd cluster. Found {[one['name'] for one in cluster['members']]}, expect: {own}")
            if token and password_of(token) != cluster["password"]:
                fatal("Error: preparing server: failed to bootstrap cluster data: bootstrap data already found and encrypted with different token")
            if token and config.get("server") and "tls" in cluster:
                check_token(cluster, token)
            member = found_members[0]
        elif config.get("datastore-endpoint"):
            endpoint = config["datastore-endpoint"]
            clusters = [one for one in state["clusters"].values() if one["external"] == endpoint]
            cluster = clusters[0] if clusters else found(state, config, token, data_dir, endpoint)
            check_token(cluster, token)
            write(f"{data_dir}/server/tls/server-ca.crt", cluster["ca"])
        elif config.get("disable-etcd"):
            if not config.get("server"):
                fatal("Error: invalid flag use; --server is required with --disable-etcd")
            cluster = join(state, config, token, data_dir)
        elif config.get("cluster-init") and not config.get("server"):
            # From SQLite the cluster goes on with its CA and its nodes.
            cluster = own_cluster(state, data_dir) if os.path.exists(f"{db}/state.db") else None
            cluster = cluster or found(state, config, token, data_dir)
            member = add_member(state, cluster, config, db)
            if os.path.exists(f"{db}/state.db"):
                os.rename(f"{db}/state.db", f"{db}/state.db.migrated")
        elif config.get("server"):
            if not token:
                fatal("Error: token is required to join a cluster")
            cluster = join(state, config, token, data_dir)
            member = add_member(state, cluster, config, db)
        else:
            # K3s alone: SQLite.
            fresh = not os.path.exists(f"{db}/state.db")
            cluster = found(state, config, token or os.urandom(16).hex(), data_dir) if fresh else own_cluster(state, data_dir)
            write(f"{db}/state.db", "sqlite")
        if os.path.exists(f"{db}/reset-flag"):
            cluster["passwords"].pop(name, None)
            os.remove(f"{db}/reset-flag")
        cluster["agent_password"] = read(config["agent-token-file"]).strip() if "agent-token-file" in config else None
        take_keys(state, cluster, config, data_dir, not cluster["nodes"])
        if member:
            start_etcd(cluster, member)
        hash_ = cluster["ca_hash"]
        for file, text in cluster.get("tls", {}).items():
            write(f"{data_dir}/server/tls/{file}", text)
        write(f"{data_dir}/server/token", f"K10{ca_hash(data_dir)}::server:{cluster['password']}\n")
        state["alive"][name] = os.getpid()
        state["no_api"] = [node for node in state.get("no_api", []) if node != name] + [name] * bool(config.get("disable-apiserver"))
        write(f"{data_dir}/agent/kubelet.kubeconfig", json.dumps({"cluster": hash_}))
        # A server's own password is compared with its own file; what the cluster knows of it is only warned about.
        if not register(cluster, config, "server", member and member["name"]):
            log("warning", f"error ensuring node password secret for pre-validated node '{name}': hash does not match")
    data = lambda name: base64.b64encode(read(f"{TLS}/{name}").encode()).decode()
    user = {"client-certificate-data": data("client.crt"), "client-key-data": data("client.key")} if TLS else {"client-key-data": "U0VDUkVU"}
    kubeconfig = {
        "apiVersion": "v1", "kind": "Config", "current-context": "default",
        "clusters": [{"name": "default", "cluster": {"server": "https://127.0.0.1:6443", "certificate-authority-data": data("ca.crt") if TLS else "Q0E="}}],
        "contexts": [{"name": "default", "context": {"cluster": "default", "user": "default"}}],
        "users": [{"name": "default", "user": user}],
    }
    write(config["write-kubeconfig"], json.dumps(kubeconfig))
    ports = [2379] if member else []
    if TLS:
        serve_api((config["node-ip"], 6443), hash_)
    elif os.path.exists(CERTIFICATES + ".key"):
        supervise(config["node-ip"], name, data_dir, password_of(token) if token else cluster["password"])
    else:
        ports.append(6443)
    listen(config["node-ip"], ports)
    # READY only as a voter with a quorum: a lone server of three blocks here.
    while True:
        with State() as state:
            if member is None or quorum(state, state["clusters"][hash_]):
                break
        time.sleep(0.1)
    log("info", "k3s is up and running")
    come_up()
    live(lambda state: member is None or any(one["name"] == member["name"] for one in state["clusters"][hash_]["members"]))


def agent(config):
    data_dir, name = config["data-dir"], config["node-name"]
    if "server" not in config:
        fatal("Error: --server is required")
    token = token_of(config)
    waiting = True
    while waiting:
        with State() as state:
            cluster = cluster_at(state, config["server"])
            if cluster:
                if cluster.get("agent_password") != password_of(token):
                    check_token(cluster, token)
                state["alive"][name] = os.getpid()
                write(f"{data_dir}/agent/kubelet.kubeconfig", json.dumps({"cluster": cluster["ca_hash"]}))
                waiting = not register(cluster, config, "agent")
                reason = "Node password rejected, duplicate hostname or contents of '/etc/rancher/node/password' may not match server node-passwd entry, try enabling a unique node name with the --with-node-id flag"
            else:
                reason = f"Get {config['server']}/v1-k3s/config: connect: connection refused"
        if waiting:
            log("info", f"Waiting to retrieve agent configuration; server is not ready: {reason}")
            time.sleep(0.5)
    write(f"{data_dir}/agent/server-ca.crt", cluster["ca"])
    log("info", "k3s agent is up and running")
    come_up()
    live(lambda state: True)


def listen(address, ports):
    for port in ports:
        listener = socket.socket()
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            listener.bind((address, port))
        except OSError:
            fatal(f"Error: listen tcp {address}:{port}: bind: address already in use")
        listener.listen()

        def serve(listener=listener):
            while True:
                listener.accept()[0].close()

        threading.Thread(target=serve, daemon=True).start()


def supervise(address, name, data_dir, known):
    """Answers as a server does: it takes the token that it was `known` to it at its start until it starts again."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def answer(self, status, message=""):
            body = json.dumps({"kind": "Status", "message": message, "code": status}).encode() if message else b""
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def may(self):
            scheme, _, credentials = self.headers.get("Authorization", "").partition(" ")
            if scheme == "Basic" and base64.b64decode(credentials).decode() == f"server:{known}":
                return True
            with State() as state:
                state["strangers"] = state.get("strangers", 0) + 1
            self.answer(401, "not authorized")
            return False

        def do_GET(self):
            if self.path != "/v1-k3s/server-bootstrap":
                self.answer(404, "the fake has no such path")
            elif self.may():
                self.answer(200)

        def do_PUT(self):
            new = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["newToken"]
            if self.path != "/v1-k3s/token":
                self.answer(404, "the fake has no such path")
            elif self.may():
                with State() as state:
                    wrong = rotate(state, own_cluster(state, data_dir), data_dir, new)
                    state["rotations"] = state.get("rotations", []) + [{"server": name, "token": new, "wrong": wrong}]
                self.answer(500 if wrong else 200, wrong)

        def log_message(self, *_):
            pass

    class Server(http.server.ThreadingHTTPServer):
        def handle_error(self, *_):
            pass

    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(CERTIFICATES + ".crt", CERTIFICATES + ".key")
    server = Server((address, 6443), Handler)
    server.daemon_threads = True
    # Who only tries the port must not keep others waiting.
    server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    threading.Thread(target=server.serve_forever, daemon=True).start()


def rotate(state, cluster, data_dir, new):
    """Goes over to another token, in K3s's order: the disk, then the store. What is wrong, if something is."""
    if not quorum(state, cluster):
        return "etcdserver: request timed out"
    old = password_of(read(f"{data_dir}/server/token").strip())
    write(f"{data_dir}/server/token", f"K10{ca_hash(data_dir)}::server:{new}\n")
    if cluster["password"] == old:
        cluster["password"] = new
        grow_logs(state, cluster)
    return "" if cluster["password"] == new else "bootstrap data already found and encrypted with different token"


def version():
    other = ROOT + "/fake-k3s-version"
    return read(other).strip() if os.path.exists(other) else VERSION


def minor():
    return int(version().split(".")[1])


def serve_api(address, cluster):
    """Answers as the API of one server: namespaces and the ConfigMaps in them, which are files that all servers of the cluster share."""

    class Server(socketserver.ThreadingTCPServer):
        allow_reuse_address, daemon_threads, request_queue_size = True, True, 64

        def __init__(self, address, cluster):
            try:
                super().__init__(address, Requests)
            except OSError:
                fatal(f"Error: listen tcp {address}: bind: address already in use")
            self.cluster, self.created = cluster, 0
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(f"{TLS}/server.crt", f"{TLS}/server.key")
            context.load_verify_locations(f"{TLS}/ca.crt")
            context.verify_mode = ssl.CERT_REQUIRED
            self.socket = context.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
            threading.Thread(target=self.serve_forever, daemon=True).start()

        def handle_error(self, *_):
            """Clients come and go."""

    class Requests(http.server.BaseHTTPRequestHandler):
        protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

        def do_POST(self):
            path, _, query = self.path.partition("?")
            parts = path.split("/")[3:]
            length = int(self.headers.get("Content-Length") or 0)
            body = json.loads(self.rfile.read(length)) if length else {}
            with State() as state:
                cluster = state["clusters"].get(self.server.cluster)
                if cluster is None or not quorum(state, cluster):
                    answer = 500, "InternalError"
                elif parts == ["nodes"]:
                    conditions = lambda name: [readiness(cluster, name, alive(state, name))]
                    answer = 200, {"items": [{**node, "status": {"conditions": conditions(name)}} for name, node in cluster["nodes"].items()]}
                elif parts[2:] == ["serviceaccounts", "default"]:
                    answer = 200, {}
                else:
                    answer = self.act(f"{LAB}/fake-k3s-objects", self.command, parts, query, body)
            if answer[1] == "no answer":
                self.close_connection = True
                return
            code, said = answer
            if isinstance(said, str):
                said = {"kind": "Status", "reason": said, "message": f"{said}: {self.command} {path}"}
            text = json.dumps(said).encode()
            self.send_response(code)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(text)))
            self.end_headers()
            self.wfile.write(text)

        do_GET = do_DELETE = do_POST

        def act(self, store, verb, parts, query, body):
            namespace = parts[1] if len(parts) > 1 else body.get("metadata", {}).get("name")
            space, going = f"{store}/{namespace}", f"{store}/{namespace}.going"
            # A namespace goes only after a while.
            if os.path.exists(going) and time.time() - os.path.getmtime(going) > 2:
                for name in os.listdir(space):
                    os.remove(f"{space}/{name}")
                os.rmdir(space)
                os.remove(going)
            if verb == "POST" and parts == ["namespaces"]:
                if os.path.isdir(space):
                    return 409, "AlreadyExists"
                os.makedirs(space)
                return 201, body
            if not os.path.isdir(space):
                return (200, {"metadata": {}, "items": []}) if verb == "GET" and len(parts) == 3 else (404, "NotFound")
            if len(parts) == 2:
                if verb == "DELETE" and not os.path.exists(going):
                    write(going, "")
                phase = "Terminating" if os.path.exists(going) else "Active"
                return 200, {"metadata": {"name": namespace}, "status": {"phase": phase}}
            if parts[2:] != ["configmaps"]:
                return 404, "NotFound"
            if verb == "GET":
                return 200, self.page(space, query)
            return (403, "Forbidden") if os.path.exists(going) else self.create(space, body)

        def create(self, space, body):
            self.server.created += 1
            if os.path.exists(f"{LAB}/fake-k3s-forgets") and self.server.created % 10 == 0:
                return 201, body
            name = body["metadata"]["name"]
            part = f"{space}.{os.getpid()}-{threading.get_ident()}"
            write(part, json.dumps(body))
            try:
                os.link(part, f"{space}/{name}")
            except FileExistsError:
                return 409, "AlreadyExists"
            finally:
                os.remove(part)
            # Now and then an answer is lost.
            return 201, "no answer" if self.server.created % 20 == 0 else body

        def page(self, space, query):
            """At most 100 objects, however many are wanted."""
            asked = dict(pair.split("=", 1) for pair in query.split("&") if pair)
            after = base64.urlsafe_b64decode(asked["continue"] + "==").decode() if "continue" in asked else ""
            names = sorted(name for name in os.listdir(space) if name > after)
            shown = names[:min(int(asked["limit"]), 100)]
            more = base64.urlsafe_b64encode(shown[-1].encode()).decode().rstrip("=") if len(names) > len(shown) else ""
            return {"metadata": {"continue": more}, "items": [json.loads(read(f"{space}/{name}")) for name in shown]}

        def log_message(self, *_):
            """Each request is no news."""

    Server(address, cluster)


def come_up():
    if BROKEN:
        fatal("it does not come up")
    ready()


def ready():
    path = os.environ.get("NOTIFY_SOCKET")
    if path:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notify:
            notify.sendto(b"READY=1", path)


def live(goes_on):
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    while True:
        time.sleep(0.3)
        with State() as state:
            if not goes_on(state):
                fatal("This node has been removed from the cluster - please restart k3s to rejoin the cluster")


def kubectl(args):
    kubeconfig = option(args, "--kubeconfig", None)
    base = ROOT + "/var/lib/rancher/k3s"
    rest = [arg for arg in args if not arg.startswith("--") and arg != kubeconfig]
    namespace = "--namespace" in args or "-n" in rest
    if namespace:
        rest = [arg for arg in rest if arg not in ("-n", "kube-system")]
    if not any(arg.startswith("--cache-dir") for arg in args) and "--raw" not in args:
        write(ROOT + "/root/.kube/cache/discovery", "what it learned of the API")
    with State() as state:
        if kubeconfig.endswith("kubelet.kubeconfig"):
            cluster = state["clusters"].get(json.loads(read(kubeconfig))["cluster"])
            pid = None
        else:
            cluster = own_cluster(state, base)
            mine = [node for node, pid in state["alive"].items() if is_alive(pid) and f"{ROOT}/" in read(f"/proc/{pid}/cmdline")]
            pid = bool(mine)
        apis = [node for node in cluster["nodes"] if alive(state, node) and node not in state.get("no_api", [])] if cluster else []
        silent = "/db/info" not in args and pid is not None and not apis
        if cluster is None or pid is False or silent or (cluster["members"] and not quorum(state, cluster)):
            print("The connection to the server 127.0.0.1:6443 was refused - did you specify the right host or port?", file=sys.stderr)
            sys.exit(1)
        for node in cluster["nodes"].values():
            name = node["metadata"]["name"]
            conditions = [readiness(cluster, name, alive(state, name))]
            if node["metadata"]["annotations"]:
                conditions.append({"type": "EtcdIsVoter", "status": "True", "message": "Node is a voting member of the etcd cluster"})
            node["status"]["conditions"] = conditions
        if "--raw" in args:
            raw = [arg for arg in rest if arg.startswith("/")][0]
            if raw == "/db/info":
                if not cluster["members"]:
                    print("Error from server (BadRequest): etcd datastore disabled", file=sys.stderr)
                    sys.exit(1)
                members = [{**one, "peerURLs": [f"https://{one['address']}:2380"], "clientURLs": [f"https://{one['address']}:2379"]} for one in cluster["members"]]
                print(json.dumps({"members": members}))
            elif raw.startswith("/api/v1/nodes?"):
                print(json.dumps({"metadata": {}, "items": list(cluster["nodes"].values())}))
            else:
                name = raw.rsplit("/", 1)[1]
                if name not in cluster["nodes"]:
                    print(f'Error from server (NotFound): nodes "{name}" not found', file=sys.stderr)
                    sys.exit(1)
                print(json.dumps(cluster["nodes"][name]))
        elif rest[:2] == ["get", "nodes"]:
            print("\n".join(cluster["nodes"]))
        elif rest == ["get"] and "--filename=-" in args:
            found = cluster.get("secrets", {}).get(json.load(sys.stdin)["metadata"]["name"])
            print(json.dumps(found) if found else "", end="")
        elif rest[:1] == ["apply"]:
            given = json.load(sys.stdin)
            cluster.setdefault("secrets", {})[given["metadata"]["name"]] = given
            print(f"secret/{given['metadata']['name']} configured")
        elif rest[:2] == ["delete", "node"]:
            name = rest[2]
            if cluster["nodes"].pop(name, None):
                # Its unit would start it again, to join anew or to found a cluster.
                if any(one["node"] == name for one in cluster["members"]) and alive(state, name):
                    state["removed_running"] = name
                cluster["electing"] = [one["node"] for one in cluster["members"][:1]] == [name]
                cluster["members"] = [one for one in cluster["members"] if one["node"] != name]
                print(f'node "{name}" deleted')
        elif rest[:2] == ["delete", "secret"]:
            # The first member leads: once it is gone, nothing is written until there is another leader.
            if cluster.pop("electing", False):
                sys.exit("Unable to connect to the server: net/http: request canceled")
            for secret in rest[2:]:
                if cluster["passwords"].pop(secret.removesuffix(".node-password.k3s"), None):
                    print(f'secret "{secret}" deleted')
        elif rest[:1] == ["delete"] and rest[1] in ("cronjobs,jobs", "addons.k3s.cattle.io"):
            cluster["deleted"] = cluster.get("deleted", []) + [[arg for arg in args if arg in rest or arg.startswith("--selector")]]
            print(f"{rest[1]} deleted")
        elif rest[:2] == ["create", "configmap"]:
            cluster.setdefault("configmaps", []).append(rest[2])
            grow_logs(state, cluster)
            print(f"configmap/{rest[2]} created")
        elif rest[:2] == ["get", "configmaps"]:
            print("\n".join(cluster.get("configmaps", [])))
        elif rest[0] in ("drain", "cordon", "uncordon"):
            spec = cluster["nodes"][rest[1]].setdefault("spec", {})
            spec["unschedulable"] = rest[0] != "uncordon"
            cluster["drained"] = cluster.get("drained", []) + [rest[1]] * (rest[0] == "drain")
            print(f"node/{rest[1]} {rest[0]}ed")
        else:
            print(f"the fake has no {rest}", file=sys.stderr)
            sys.exit(1)


def option(args, name, default):
    joined = [arg.split("=", 1)[1] for arg in args if arg.startswith(name + "=")]
    return joined[0] if joined else args[args.index(name) + 1] if name in args else default


def take_keys(state, cluster, config, data_dir, is_new):
    """A server that starts takes the cluster's keys for Secrets; without any it makes its own, which no other server has."""
    if not config.get("secrets-encryption"):
        return
    keys = cluster.get("encryption")
    if not keys:
        if not is_new:
            state["keys_apart"] = state.get("keys_apart", 0) + 1
        keys = cluster["encryption"] = {"enable": True, "stage": "start", "key": 1, "servers": {}}
    keys["servers"][config["node-name"]] = keys["key"]
    cluster["critical"]["secrets-encryption"] = True
    write(f"{data_dir}/server/cred/encryption-config.json", json.dumps({"key": keys["key"]}))


def secrets_encrypt(verb, args):
    """What `k3s secrets-encrypt` does."""
    data_dir = option(args, "--data-dir", ROOT + "/var/lib/rancher/k3s")
    with State() as state:
        cluster = own_cluster(state, data_dir)
        mine = [node for node, pid in state["alive"].items() if is_alive(pid) and f"{ROOT}/" in read(f"/proc/{pid}/cmdline")]
        if cluster is None or not mine or not quorum(state, cluster):
            fatal("Error: see server log for details: connect: connection refused")
        keys = cluster.get("encryption")
        servers = [member["node"] for member in cluster["members"]]
        same = bool(keys) and all(keys["servers"].get(node) == keys["key"] for node in servers)
        if verb == "status":
            said = {"stage": "", "activekey": ""}
            if keys:
                said = {"stage": keys["stage"], "activekey": f"AES-CBC aescbckey-{keys['key']}", "enable": keys["enable"]}
                said |= {"hashmatch": True} if same else {"hasherror": "hash does not match between servers"}
            print(json.dumps(said, indent="\t"))
        elif verb == "enable":
            if int(version().split(".")[1]) < 33:
                fatal("Error: see server log for details: secret-encrypt error ID 1: encryption-config.json: no such file or directory")
            if not keys:
                cluster["encryption"] = {"enable": False, "stage": "start", "key": 1, "servers": {mine[0]: 1}}
                write(f"{data_dir}/server/cred/encryption-config.json", json.dumps({"key": 1}))
            print("secrets-encryption enabled")
        elif verb == "rotate-keys":
            if not same:
                fatal("Error: see server log for details: secret-encrypt error ID 2: hash does not match between servers")
            keys.update(enable=True, stage="reencrypt_finished", key=keys["key"] + 1)
            keys["servers"][mine[0]] = keys["key"]
            print("keys rotated, reencryption started")
        else:
            fatal(f"the fake has no secrets-encrypt {verb!r}")


def etcd_snapshot(verb, args):
    """What `k3s etcd-snapshot` does with files; its words are in the log on standard error."""
    data_dir = option(args, "--data-dir", ROOT + "/var/lib/rancher/k3s")
    with State() as state:
        cluster = own_cluster(state, data_dir)
        mine = [node for node, pid in state["alive"].items() if is_alive(pid) and f"{ROOT}/" in read(f"/proc/{pid}/cmdline")]
    if cluster is None or not mine or not cluster["members"]:
        fatal("Error: see server log for details: https://127.0.0.1:6443/db/snapshot: connect: connection refused")
    directory = f"{data_dir}/server/db/snapshots"
    if verb == "save":
        name = f"{option(args, '--name', 'on-demand')}-{mine[0]}-{int(time.time())}"
        bootstrap = "/bootstrap/" + hashlib.sha256(cluster["password"].encode()).hexdigest()[:12]
        database = bolt([(bootstrap.encode(), b"CA"), (STATE_KEY, json.dumps(cluster).encode())])
        os.makedirs(directory, exist_ok=True)
        with open(f"{directory}/{name}", "wb") as file:
            file.write(database + hashlib.sha256(database).digest())
        os.chmod(f"{directory}/{name}", 0o600)
        log("info", f"Snapshot {name} saved.")
    elif verb == "delete":
        for name in [arg for arg in args if os.path.exists(f"{directory}/{arg}")]:
            os.remove(f"{directory}/{name}")
            log("info", f"Snapshot {name} deleted.")
    else:
        fatal(f"the fake has no etcd-snapshot {verb!r}")


def certificate_rotate(args):
    """What `k3s certificate rotate` does: the next start makes them anew."""
    if minor() < 22:
        print("No help topic for 'certificate'")
        sys.exit(3)
    if args == ["--help"]:
        print("NAME:\n   k3s certificate rotate - Certificate rotation")
        return
    with State() as state:
        running = [node for node, pid in state["alive"].items() if is_alive(pid) and f"{ROOT}/" in read(f"/proc/{pid}/cmdline")]
        if running or os.path.exists(ROOT + "/fake-k3s-keeps-certificates"):
            fatal("certificates cannot be moved")
        state["rotated"] = state.get("rotated", []) + [os.path.basename(ROOT)]


def certificate_rotate_ca(args):
    """What `k3s certificate rotate-ca` does: new CAs must lead to the present ones, and servers take them when they start."""
    import subprocess
    if minor() < 26:
        print("No help topic for 'rotate-ca'")
        sys.exit(3)
    if args == ["--help"]:
        print("OPTIONS:\n   --path value  Directory of the new CAs")
        return
    data_dir, new = option(args, "--data-dir", None), option(args, "--path", None) + "/tls"
    files = {"service.key": read(f"{new}/service.key")}
    openssl = lambda *words: subprocess.run(["openssl", *words], capture_output=True)
    for name in AUTHORITIES:
        crt, key = f"{new}/{name}.crt", f"{new}/{name}.key"
        # Go tries every chain, OpenSSL the first: it is given the one to the old root.
        blocks = re.findall(r"-----BEGIN.*?END CERTIFICATE-----\n", read(crt), re.S)
        write(f"{ROOT}/tmp/between.crt", "".join(blocks[2:]))
        if openssl("verify", "-trusted", f"{data_dir}/server/tls/{name}.crt", "-untrusted", f"{ROOT}/tmp/between.crt", crt).returncode:
            fatal(f"{name}: new CA cert cannot be verified using old CA chain")
        if openssl("pkey", "-pubout", "-in", key).stdout != openssl("x509", "-pubkey", "-noout", "-in", crt).stdout:
            fatal(f"{name}: private key does not match public key")
        files |= {f"{name}.crt": read(crt), f"{name}.key": read(key)}
    with State() as state:
        cluster = own_cluster(state, data_dir)
        cluster.update(tls=files, ca=files["server-ca.crt"])
        state.setdefault("first_ca", {})[hash_of(cluster["ca"])] = cluster["ca_hash"]
    print("certificates saved to datastore")


def main():
    command = sys.argv[1] if len(sys.argv) > 1 else ""
    if command in ("server", "agent"):
        flags = [arg for arg in sys.argv[2:] if not arg.startswith("--cluster-reset") and arg != "--etcd-s3=false"]
        config = settings(command, flags)
        log("info", f"Starting k3s {VERSION} (fake)")
        if "--cluster-reset" in sys.argv:
            paths = [arg.split("=", 1)[1] for arg in sys.argv if arg.startswith("--cluster-reset-restore-path=")]
            cluster_reset(config, paths[0] if paths else None)
        (server if command == "server" else agent)(config)
    elif command == "kubectl":
        kubectl(sys.argv[2:])
    elif command == "etcd-snapshot":
        etcd_snapshot(sys.argv[2], sys.argv[3:])
    elif command == "secrets-encrypt":
        secrets_encrypt(sys.argv[2], sys.argv[3:])
    elif command == "--version":
        print(f"k3s version {version()} (00000000)\ngo version go1.26")
    elif sys.argv[1:3] == ["certificate", "rotate"]:
        certificate_rotate(sys.argv[3:])
    elif sys.argv[1:3] == ["certificate", "rotate-ca"]:
        certificate_rotate_ca(sys.argv[3:])
    elif sys.argv[1:] == ["token", "rotate", "--help"]:
        if minor() < 28:
            print("No help topic for 'rotate'")
            sys.exit(3)
        print("NAME:\n   k3s token rotate - Rotate original server token with a new server token\n\nOPTIONS:\n   --new-token value  New token that replaces existing token")
    else:
        fatal(f"the fake has no command {command!r}")
