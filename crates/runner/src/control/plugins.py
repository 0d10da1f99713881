"""Runs filter, test and lookup plugins for plugins.rs. Each message is one line of JSON."""
from __future__ import annotations

import sys

# A file in the working directory must not replace a library.
sys.path[:] = [path for path in sys.path if path]

import functools
import importlib.util
import json
import os
import re
from collections import ChainMap
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

HAS_ANSIBLE = importlib.util.find_spec("ansible") is not None

# What a plugin prints must not be mistaken for a message.
MESSAGES = os.fdopen(os.dup(1), "w")
os.dup2(2, 1)


def send(**message: Any) -> None:
    print(json.dumps(message), file=MESSAGES, flush=True)


def read(variable: str) -> Any:
    """Asks for a variable, or for a path into `hostvars` as a JSON array."""
    send(variable=variable)
    result = json.loads(sys.stdin.readline())
    if "Err" in result:
        raise ValueError(result["Err"])
    return result["Ok"]


class Variables(Mapping):
    """The variables of the task, or of `host`. Each is evaluated only when a lookup reads it."""

    def __init__(self, names: Iterable[str], host: str | None = None) -> None:
        self.names = dict.fromkeys(names)
        self.host = host

    def __contains__(self, name: object) -> bool:
        return name in self.names

    def __iter__(self) -> Iterator[str]:
        return iter(self.names)

    def __len__(self) -> int:
        return len(self.names)

    def __getitem__(self, name: str) -> Any:
        if name not in self.names:
            raise KeyError(name)
        if self.host is not None:
            return read(json.dumps([self.host, name]))
        return HostVariables() if name == "hostvars" else read(name)


class HostVariables(Mapping):
    """`hostvars`."""

    def __iter__(self) -> Iterator[str]:
        return iter(read("[]"))

    def __len__(self) -> int:
        return len(read("[]"))

    def __getitem__(self, host: str) -> Variables:
        names = read(json.dumps([host]))
        if names is None:
            raise KeyError(host)
        return Variables(names, host)

    def raw_get(self, host: str) -> dict[str, Any]:
        """Returns a host's variables unevaluated: each that is not a constant is a template that reads it."""
        from ansible import template

        variables = self[host]

        def raw(name: str, is_constant: bool) -> Any:
            # A name may come from a host, so only a plain one is written into a template.
            if is_constant or not hasattr(template, "trust_as_template") or re.search(r"[^\w.:-]", host + name):
                return variables[name]
            return template.trust_as_template(f"{{{{ hostvars['{host}']['{name}'] }}}}")

        return {name: raw(name, is_constant) for name, is_constant in read(json.dumps([host])).items()}


def describe(error: Exception) -> str:
    return f"{type(error).__name__}: {error}"


def import_file(path: Path) -> Any:
    spec: Any = importlib.util.spec_from_file_location(f"plugin_{path.stem}", path)
    module = sys.modules[spec.name] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


@functools.lru_cache(maxsize=None)
def ansible_loaders(playbook_dir: str) -> Any:
    """Returns Ansible's module of plugin loaders, which also makes collections importable."""
    from ansible.plugins import loader

    # Before ansible-core 2.15, the import does this.
    if hasattr(loader, "init_plugin_loader"):
        loader.init_plugin_loader([os.path.join(playbook_dir, "collections")])
    return loader


@functools.lru_cache(maxsize=None)
def read_folder(kind: str, folder: str, playbook_dir: str) -> tuple[dict[str, Any], list[str]]:
    """Returns a folder's plugins by name, and why any files cannot be loaded. A lookup is the path of its file."""
    plugins: dict[str, Any] = {}
    problems = []
    for path in sorted(Path(folder).glob("[!_.]*.py")):
        try:
            if kind == "lookup":
                plugins[path.stem] = path
                continue
            if HAS_ANSIBLE and b"ansible_collections" in path.read_bytes():
                ansible_loaders(playbook_dir)
            provider = getattr(import_file(path), f"{kind.title()}Module")()
            plugins = {**getattr(provider, f"{kind}s")(), **plugins}
        except Exception as error:
            problems.append(f"cannot load {path.name}: {describe(error)}")
    return plugins, problems


def find(request: dict[str, Any], name: str) -> Callable[..., Any] | None:
    """Returns a plugin of the project, or else one of Ansible or of a collection."""
    kind, playbook_dir = request["kind"], request["playbook_dir"]
    name = name.replace("ansible.legacy.", "", 1)
    folders = (read_folder(kind, folder, playbook_dir)[0] for folder in request["folders"])
    custom = next((plugins[name] for plugins in folders if name in plugins), None)
    if kind == "lookup":
        return find_lookup(name, custom, playbook_dir, ChainMap({}, Variables(request["variables"])))
    if custom or not HAS_ANSIBLE:
        return custom and require_plain_function(custom)
    try:
        plugin = getattr(ansible_loaders(playbook_dir), f"{kind}_loader").get(name)
    except KeyError:
        return None
    return plugin and require_plain_function(plugin.j2_function)


def require_plain_function(function: Callable[..., Any]) -> Callable[..., Any]:
    """Refuses a function that expects Jinja's state, which it would otherwise take its input for."""
    if hasattr(function, "jinja_pass_arg"):
        raise NotImplementedError("it needs Jinja's context or environment, which is not available")
    return function


def find_lookup(name: str, path: Path | None, playbook_dir: str, variables: Mapping) -> Callable[..., Any] | None:
    if HAS_ANSIBLE:
        from ansible import template
        from ansible.parsing.dataloader import DataLoader

        loader, files = ansible_loaders(playbook_dir).lookup_loader, DataLoader()
        files.set_basedir(playbook_dir)
        if path:
            loader.add_directory(str(path.parent))
        # Before ansible-core 2.19, a templar evaluates any string, including a host's output.
        templar = template.Templar(files, variables) if hasattr(template, "trust_as_template") else None
        plugin = loader.get(name, loader=files, templar=templar)
    else:
        plugin = path and import_file(path).LookupModule()
    return plugin and (lambda *terms, **named: plugin.run(list(terms), variables, **named))


def plain(value: Any) -> Any:
    if isinstance(value, (str, int, float, bool, type(None))):
        return value
    if isinstance(value, bytes):
        return value.decode()
    if isinstance(value, Mapping):
        return {str(key): plain(item) for key, item in value.items()}
    if isinstance(value, Iterable):
        return [plain(item) for item in value]
    return str(value)


def respond(request: dict[str, Any]) -> Any:
    action = request["action"]
    if "list" in action:
        plugins, problems = read_folder(request["kind"], action["list"], request["playbook_dir"])
        return list(plugins), problems
    if "find" in action:
        try:
            return find(request, action["find"]) is not None
        except Exception:
            return True
    plugin: Any = find(request, action["call"])
    return plugin(*action["arguments"], **action["named"])


def main() -> None:
    for line in iter(sys.stdin.readline, ""):
        try:
            send(value=plain(respond(json.loads(line))))
        except Exception as error:
            send(error=describe(error))


main()
