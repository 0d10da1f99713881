#!/usr/bin/python3 -SE
"""A stand-in for K3s 1.21 around a real etcd: it crashes a few seconds after each start while the store is full.

That is what K3s 1.21.3 was seen to do: it neither defragments nor clears alarms (pkg/etcd/etcd.go, `Test`), and its
first write panics. tests/cluster/defrag.rs installs this file as `k3s`, with its settings in `etcd.json`.
"""

import http.client
import json
import os
import signal
import subprocess
import sys
import time

with open(os.environ["K3SUP_LAB_ROOT"] + "/etcd.json") as file:
    SETTINGS = json.load(file)

SECONDS_UNTIL_CRASH = 3


def get(path: str) -> str:
    """Return a page of etcd's metrics listener, or nothing if it does not answer."""
    connection = http.client.HTTPConnection(SETTINGS["address"], 2381, timeout=20)
    try:
        connection.request("GET", path)
        return connection.getresponse().read().decode()
    except (OSError, http.client.HTTPException):
        return ""
    finally:
        connection.close()


def is_full() -> bool:
    """Return whether etcd has a leader but is unhealthy, which an alarm makes it."""
    return "etcd_server_has_leader 1" in get("/metrics") and '"health":"false"' in get("/health")


def server() -> None:
    """Run etcd until the store is full."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    print('level=info msg="Starting k3s v1.21.3+k3s1 (stand-in)"', flush=True)
    etcd = subprocess.Popen(SETTINGS["command"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        while etcd.poll() is None:
            was_full = is_full()
            time.sleep(SECONDS_UNTIL_CRASH if was_full else 0.5)
            if was_full and is_full():
                trace = "goroutine 1 [running]:\nio.(*pipe).Read(0x1)\n\t/usr/local/go/src/io/io.go:35 +0x5b\n"
                sys.exit("panic: etcdserver: mvcc: database space exceeded\n\n" + trace * 300)
    finally:
        etcd.kill()
        etcd.wait()


def kubectl(path: str) -> None:
    """Answer `kubectl get --raw`. There is no API server while etcd is unhealthy."""
    servers = SETTINGS["servers"]
    if path == "/db/info":
        members = [{"name": f"{name}-0123abcd", "clientURLs": [f"https://{ip}:2379"]} for name, ip in servers.items()]
        print(json.dumps({"members": members}))
    elif '"health":"true"' in get("/health"):
        ready = {"conditions": [{"type": "Ready", "status": "True"}]}
        print(json.dumps({"items": [{"metadata": {"name": name}, "status": ready} for name in servers]}))
    else:
        sys.exit("The connection to the server was refused")


if sys.argv[1] == "server":
    server()
elif sys.argv[1] == "kubectl":
    kubectl(sys.argv[-1])
else:
    print("k3s version v1.21.3+k3s1 (stand-in)")
