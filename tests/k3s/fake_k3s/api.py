"""A minimal Kubernetes API server."""

import base64
import http.server
import json
import os
import socketserver
import ssl
import threading
import time
from typing import Any

from . import release
from .files import LAB, read, write
from .log import fatal
from .resources import refresh_nodes, respond
from .state import Json, State, quorum


def serve_api(address: tuple[str, int], cluster: str) -> None:
    """Serve nodes, namespaces and ConfigMaps in the background, from files that all servers share."""

    class Server(socketserver.ThreadingTCPServer):
        allow_reuse_address, daemon_threads, request_queue_size = True, True, 64

        def __init__(self, address: tuple[str, int], cluster: str) -> None:
            try:
                super().__init__(address, Requests)
            except OSError:
                fatal(f"Error: listen tcp {address}: bind: address already in use")
            self.cluster, self.created = cluster, 0
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(f"{release.TLS}/server.crt", f"{release.TLS}/server.key")
            context.load_verify_locations(f"{release.TLS}/ca.crt")
            context.verify_mode = ssl.CERT_REQUIRED
            self.socket = context.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
            threading.Thread(target=self.serve_forever, daemon=True).start()

        def handle_error(self, *_: object) -> None:
            """Ignore clients that disconnect."""

    class Requests(http.server.BaseHTTPRequestHandler):
        server: Server
        protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

        def do_POST(self) -> None:
            path, _, query = self.path.partition("?")
            parts = path.split("/")[3:]
            length = int(self.headers.get("Content-Length") or 0)
            body = json.loads(self.rfile.read(length)) if length else {}
            answer: tuple[int, Any]
            with State() as state:
                cluster = state["clusters"].get(self.server.cluster)
                if cluster:
                    refresh_nodes(state, cluster)
                if cluster is None or (cluster["members"] and not quorum(state, cluster)):
                    answer = 500, "InternalError"
                elif response := respond(state, cluster, self.command, self.path, body):
                    answer = response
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
            elif isinstance(said, tuple):
                said = {"kind": "Status", "reason": said[0], "message": said[1]}
            text = said if isinstance(said, bytes) else json.dumps(said).encode()
            self.send_response(code)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(text)))
            self.end_headers()
            self.wfile.write(text)

        do_GET = do_PUT = do_DELETE = do_POST

        def act(self, store: str, verb: str, parts: list[str], query: str, body: Json) -> tuple[int, Any]:
            if parts[:1] != ["namespaces"]:
                return 404, "NotFound"
            namespace = parts[1] if len(parts) > 1 else body.get("metadata", {}).get("name")
            space, going = f"{store}/{namespace}", f"{store}/{namespace}.going"
            # Deleting a namespace takes a while.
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

        def create(self, space: str, body: Json) -> tuple[int, Any]:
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
            # Occasionally a response is dropped.
            return 201, "no answer" if self.server.created % 20 == 0 else body

        def page(self, space: str, query: str) -> Json:
            """Return one page of a list: at most 100 objects, whatever the limit."""
            asked = dict(pair.split("=", 1) for pair in query.split("&") if pair)
            after = base64.urlsafe_b64decode(asked["continue"] + "==").decode() if "continue" in asked else ""
            names = sorted(name for name in os.listdir(space) if name > after)
            shown = names[:min(int(asked["limit"]), 100)]
            more = base64.urlsafe_b64encode(shown[-1].encode()).decode().rstrip("=") if len(names) > len(shown) else ""
            return {"metadata": {"continue": more}, "items": [json.loads(read(f"{space}/{name}")) for name in shown]}

        def log_message(self, *_: object) -> None:
            """Do not log requests."""

    Server(address, cluster)
