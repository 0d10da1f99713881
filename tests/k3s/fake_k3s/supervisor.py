"""The HTTPS endpoints of a server under `/v1-k3s`. Source: pkg/server/handlers/router.go and token.go (v1.36)."""

import base64
import http.server
import json
import ssl
import threading

from .bootstrap import own_cluster
from .files import CERTIFICATES
from .state import Json, State
from .token import can_rotate, rotate


def supervise(config: Json, known: str) -> None:
    """Serve in the background. Until its next start, a server accepts the token `known` that it started with."""
    address, name, data_dir = config["node-ip"], config["node-name"], config["data-dir"]

    class Handler(http.server.BaseHTTPRequestHandler):
        def answer(self, status: int, message: str = "") -> None:
            body = json.dumps({"kind": "Status", "message": message, "code": status}).encode() if message else b""
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def is_authorized(self) -> bool:
            scheme, _, credentials = self.headers.get("Authorization", "").partition(" ")
            if scheme == "Basic" and base64.b64decode(credentials).decode() == f"server:{known}":
                return True
            self.answer(401, "not authorized")
            return False

        def do_GET(self) -> None:
            if self.path not in ("/v1-k3s/server-bootstrap", "/v1-k3s/encrypt/status"):
                self.answer(404, "the fake has no such path")
            elif self.is_authorized():
                self.answer(200)

        def do_PUT(self) -> None:
            new = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["newToken"]
            if self.path != "/v1-k3s/token" or not can_rotate():
                self.answer(404, "the fake has no such path")
            elif self.is_authorized():
                with State() as state:
                    wrong = rotate(state, own_cluster(state, data_dir), config, new)
                    if new != known:
                        state["rotations"] = state.get("rotations", []) + [{"server": name, "token": new, "wrong": wrong}]
                self.answer(500 if wrong else 200, wrong)

        def log_message(self, *_: object) -> None:
            pass

    class Server(http.server.ThreadingHTTPServer):
        def handle_error(self, *_: object) -> None:
            pass

    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(CERTIFICATES + ".crt", CERTIFICATES + ".key")
    server = Server((address, 6443), Handler)
    server.daemon_threads = True
    # Defer the handshake, so that a port probe does not block other clients.
    server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    threading.Thread(target=server.serve_forever, daemon=True).start()
