"""The endpoints of a server under `/v1-k3s`. Source: pkg/server/handlers/router.go and token.go (v1.36)."""

import base64

from .bootstrap import own_cluster
from .https import Request
from .resources import Response
from .state import Json, State
from .token import can_rotate, rotate


def answer(request: Request, config: Json, known: str) -> Response:
    """Answer a request. Until its next start, a server accepts the token `known` that it started with."""
    paths = {
        "GET": ["/v1-k3s/server-bootstrap", "/v1-k3s/encrypt/status"],
        "PUT": ["/v1-k3s/token"] if can_rotate() else [],
    }
    if request.url not in paths.get(request.method, []):
        return 404, ("NotFound", "the fake has no such path")
    if request.authorization != "Basic " + base64.b64encode(f"server:{known}".encode()).decode():
        return 401, ("Unauthorized", "not authorized")
    if request.method == "GET":
        return 200, b""
    new = request.body["newToken"]
    with State() as state:
        wrong = rotate(state, own_cluster(state, config["data-dir"]), config, new)
        if new != known:
            state["rotations"] = state.get("rotations", []) + [
                {"server": config["node-name"], "token": new, "wrong": wrong}
            ]
    return (500, ("InternalError", wrong)) if wrong else (200, b"")
