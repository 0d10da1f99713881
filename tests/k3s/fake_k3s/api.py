"""A minimal Kubernetes API: the resources in the state, and the namespaces and ConfigMaps of a drill."""

import base64
import itertools
import json
import os
import threading
import time

from .files import LAB, read, write
from .https import Request
from .resources import Response, refresh_nodes, respond
from .state import Json, State, has_api, quorum

# The files of the namespaces, which all servers share.
OBJECTS = f"{LAB}/fake-k3s-objects"

# Numbers the ConfigMaps that this server creates.
CREATED = itertools.count(1)


def answer(request: Request, ca_hash: str) -> Response | None:
    """Answer a request to the cluster with this key in the state."""
    if not request.has_certificate:
        return 401, ("Unauthorized", "Unauthorized")
    if "watch=" in request.url:
        return 405, ("MethodNotAllowed", "the fake has no watches")
    with State() as state:
        cluster = state["clusters"].get(ca_hash)
        if cluster is None or (cluster["members"] and not quorum(state, cluster)):
            return 500, ("InternalError", "etcdserver: request timed out")
        if request.url != "/db/info" and not has_api(state, cluster):
            return 503, ("ServiceUnavailable", "apiserver disabled")
        refresh_nodes(state, cluster)
        return respond(state, cluster, request.method, request.url, request.body) or respond_about_namespaces(request)


def respond_about_namespaces(request: Request) -> Response | None:
    """Answer from the files in `OBJECTS`."""
    path, _, query = request.url.partition("?")
    method, parts = request.method, path.split("/")[3:]
    not_found = 404, ("NotFound", f"the fake has no {request.url}")
    if parts[:1] != ["namespaces"]:
        return not_found
    if parts[2:] == ["serviceaccounts", "default"]:
        return 200, {}
    namespace = parts[1] if len(parts) > 1 else request.body.get("metadata", {}).get("name")
    space, going = f"{OBJECTS}/{namespace}", f"{OBJECTS}/{namespace}.going"
    # Deleting a namespace takes a while.
    if os.path.exists(going) and time.time() - os.path.getmtime(going) > 2:
        for name in os.listdir(space):
            os.remove(f"{space}/{name}")
        os.rmdir(space)
        os.remove(going)
    if method == "POST" and parts == ["namespaces"]:
        if os.path.isdir(space):
            return 409, ("AlreadyExists", f'namespaces "{namespace}" already exists')
        os.makedirs(space)
        return 201, request.body
    if not os.path.isdir(space):
        return (200, {"metadata": {}, "items": []}) if method == "GET" and len(parts) == 3 else not_found
    if len(parts) == 2:
        if method == "DELETE" and not os.path.exists(going):
            write(going, "")
        phase = "Terminating" if os.path.exists(going) else "Active"
        return 200, {"metadata": {"name": namespace}, "status": {"phase": phase}}
    if parts[2:] != ["configmaps"]:
        return not_found
    if method == "GET":
        return 200, page(space, query)
    return (
        (403, ("Forbidden", f"namespace {namespace} is being terminated"))
        if os.path.exists(going)
        else create(space, request.body)
    )


def create(space: str, body: Json) -> Response | None:
    """Store a ConfigMap. Occasionally the response is dropped."""
    number = next(CREATED)
    if os.path.exists(f"{LAB}/fake-k3s-forgets") and number % 10 == 0:
        return 201, body
    name = body["metadata"]["name"]
    part = f"{space}.{os.getpid()}-{threading.get_ident()}"
    write(part, json.dumps(body))
    try:
        os.link(part, f"{space}/{name}")
    except FileExistsError:
        return 409, ("AlreadyExists", f'configmaps "{name}" already exists')
    finally:
        os.remove(part)
    return None if number % 20 == 0 else (201, body)


def page(space: str, query: str) -> Json:
    """Return one page of a list: at most 100 objects, whatever the limit."""
    asked = dict(pair.split("=", 1) for pair in query.split("&") if pair)
    after = base64.urlsafe_b64decode(asked["continue"] + "==").decode() if "continue" in asked else ""
    names = sorted(name for name in os.listdir(space) if name > after)
    shown = names[: min(int(asked["limit"]), 100)]
    more = base64.urlsafe_b64encode(shown[-1].encode()).decode().rstrip("=") if len(names) > len(shown) else ""
    return {"metadata": {"continue": more}, "items": [json.loads(read(f"{space}/{name}")) for name in shown]}
