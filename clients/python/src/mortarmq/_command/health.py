"""Answers the HTTP probes of a container or a load balancer."""

import socket
import socketserver
import threading
from collections.abc import Callable
from contextlib import suppress
from http.server import BaseHTTPRequestHandler
from typing import Any

_CLIENT_TIMEOUT = 5.0


class HealthServer(socketserver.ThreadingTCPServer):
    """Listens on all interfaces. Each client has a thread, so that a slow one delays no other."""

    allow_reuse_address = True
    daemon_threads = True
    request_queue_size = 128
    address_family = socket.AF_INET6 if socket.has_dualstack_ipv6() else socket.AF_INET

    def __init__(self, port: int, *, is_alive: Callable[[], bool], is_ready: Callable[[], bool]) -> None:
        self.is_alive = is_alive
        self.is_ready = is_ready
        super().__init__(("", port), _Handler)
        threading.Thread(target=self.serve_forever, name="mortarmq", daemon=True).start()

    def server_bind(self) -> None:
        if self.address_family == socket.AF_INET6:
            self.socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        super().server_bind()


class _Handler(BaseHTTPRequestHandler):
    server: HealthServer
    timeout = _CLIENT_TIMEOUT

    def handle(self) -> None:
        with suppress(OSError):
            super().handle()

    def do_GET(self) -> None:
        asks_readiness = self.path.partition("?")[0] == "/readyz"
        is_well = self.server.is_alive() and (not asks_readiness or self.server.is_ready())
        body = b"ok\n" if is_well else b"unavailable\n"

        self.send_response_only(200 if is_well else 503)
        self.send_header("Content-Type", "text/plain")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    do_HEAD = do_GET

    def log_message(self, format: str, *args: Any) -> None:
        """Probes are too frequent to log."""
