"""The HTTPS port of a node."""

import http.server
import json
import socketserver
import ssl
import threading
from collections.abc import Callable
from typing import NamedTuple

from .log import fatal
from .resources import Response
from .state import Json


class Request(NamedTuple):
    """What a client has sent."""

    method: str
    url: str
    body: Json
    authorization: str
    has_certificate: bool


def serve(address: tuple[str, int], files: Json, answer: Callable[[Request], Response | None]) -> None:
    """Serve in the background, with the `files` of `credentials`. Without an answer, the connection is closed."""

    class Handler(http.server.BaseHTTPRequestHandler):
        protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

        def do_GET(self) -> None:
            length = int(self.headers.get("Content-Length") or 0)
            body = json.loads(self.rfile.read(length)) if length else {}
            authorization = self.headers.get("Authorization", "")
            response = answer(
                Request(self.command, self.path, body, authorization, bool(self.connection.getpeercert()))
            )
            if response is None:
                self.close_connection = True
                return
            code, content = response
            if isinstance(content, tuple):
                content = {"kind": "Status", "reason": content[0], "message": content[1], "code": code}
            text = content if isinstance(content, bytes) else json.dumps(content).encode()
            self.send_response(code)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(text)))
            self.end_headers()
            self.wfile.write(text)

        do_POST = do_PUT = do_DELETE = do_GET

        def log_message(self, *_: object) -> None:
            """Do not log requests."""

    class Server(socketserver.ThreadingTCPServer):
        allow_reuse_address, daemon_threads, request_queue_size = True, True, 64

        def handle_error(self, *_: object) -> None:
            """Ignore clients that disconnect."""

    try:
        server = Server(address, Handler)
    except OSError:
        fatal(f"Error: listen tcp {address[0]}:{address[1]}: bind: address already in use")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(files["client-certificate"], files["client-key"])
    tls.load_verify_locations(files["certificate-authority"])
    tls.verify_mode, tls.num_tickets = ssl.CERT_OPTIONAL, 0
    # Defer the handshake, so that a port probe does not block other clients.
    server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    threading.Thread(target=server.serve_forever, args=[None], daemon=True).start()
