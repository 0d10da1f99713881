"""The configuration of `k3s server` and `k3s agent`: files, flags and environment variables."""

import os

from .files import DEFAULT_DATA_DIR, ROOT, read, write
from .log import fatal
from .state import Json
from .stdlib import Any, from_json

AGENT_KEYS = {"node-name", "node-ip", "token", "token-file", "server", "data-dir", "bind-address", "node-label", "node-taint", "debug", "snapshotter", "kubelet-arg", "kube-proxy-arg", "with-node-id"}
LISTS = {"tls-san", "disable", "node-label", "node-taint", "kubelet-arg", "kube-proxy-arg"}
SWITCHES = {"cluster-init", "cluster-reset", "debug", "disable-apiserver", "disable-etcd", "disable-network-policy", "secrets-encryption", "with-node-id"}


def parse(text: str) -> Json:
    """Parse the subset of YAML that tests use: scalars and lists of scalars."""
    result: Json = {}
    key = ""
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


def option_list(value: Any) -> list[Any]:
    """Return a setting's value as a list."""
    return value if isinstance(value, list) else [value]


def configuration(path: str) -> Json:
    """Merge a configuration file and its drop-ins in K3s's order; `key+` appends to an earlier value.

    Source: pkg/configfilearg/parser.go, readConfigFile (v1.21 to v1.36).
    """
    config: Json = {}
    files = [path]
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


def settings(command: str, args: list[str]) -> Json:
    """Return the effective configuration from the environment, the files and the flags.

    Flags override the files, which override the environment; list flags are appended. Source:
    pkg/configfilearg/parser.go, Parse (v1.21 to v1.36).
    """
    given: list[tuple[str, Any]] = []
    value: Any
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
    for variable, name in [("K3S_TOKEN", "token"), ("K3S_AGENT_TOKEN", "agent-token"), ("K3S_URL", "server"), ("K3S_NODE_NAME", "node-name")]:
        if os.environ.get(variable):
            config.setdefault(name, os.environ[variable])
    config.setdefault("data-dir", DEFAULT_DATA_DIR)
    config.setdefault("node-name", os.path.basename(ROOT))
    # The ID suffix is part of the node name, but not of the member name.
    config["host-name"] = config["node-name"]
    if config.get("with-node-id"):
        path = f"{ROOT}/etc/rancher/node/id"
        if not os.path.exists(path):
            write(path, os.urandom(4).hex() + "\n")
        config["node-name"] += "-" + read(path).strip()
    config.setdefault("node-ip", from_json(read(ROOT + "/lab.json"))["address"] if ROOT else "127.0.0.1")
    config.setdefault("write-kubeconfig", ROOT + "/etc/rancher/k3s/k3s.yaml")
    return config


def token_of(config: Json, setting: str = "token") -> str:
    """Return the configured token; `token-file` takes precedence over `token`.

    Source: pkg/cli/server/server.go and pkg/cli/agent/agent.go (v1.21 to v1.36).
    """
    path = config.get(f"{setting}-file")
    if path and os.path.exists(path):
        return read(path).strip()
    return config.get(setting, "")
