"""A TCP load balancer on loopback that can lose a response, hold back a POST, or answer with an error page."""

import json
import select
import socket
import socketserver
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

LOSE_RESPONSE = -1
"""From `Proxy.inspect`, passes the request on, and disconnects in place of its response."""

_METHODS = (b"GET /", b"POST /", b"PUT /", b"PATCH /", b"DELETE /")


class Proxy(socketserver.ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 128

    def __init__(self, ports: tuple[int, ...]) -> None:
        super().__init__(("127.0.0.1", 0), _Connection)
        self.ports = ports
        self.endpoint = f"http://127.0.0.1:{self.server_address[1]}"
        # While this is set, the next response is replaced by a disconnect.
        self.drop_response = threading.Event()
        # While this is clear, a POST waits, and sets `is_holding`.
        self.allow_posts = threading.Event()
        self.allow_posts.set()
        self.is_holding = threading.Event()
        # While this is a status, the proxy answers each new request with it, as if it had no backend.
        self.error_status: int | None = None
        # This sees each piece of a request. It returns a status to answer with, 0 to disconnect, or None to pass it on.
        self.inspect: Callable[[bytes], int | None] = lambda _: None
        # While this is set, an answer has it as its JSON body, as if the broker had refused the request.
        self.refusal: dict[str, str] | None = None
        self.connections: set[socket.socket] = set()
        self.connections_max = 0


class _Connection(socketserver.BaseRequestHandler):
    server: Proxy

    def setup(self) -> None:
        self.server.connections.add(self.request)
        self.server.connections_max = max(self.server.connections_max, len(self.server.connections))

    def finish(self) -> None:
        self.server.connections.remove(self.request)

    def handle(self) -> None:
        ports = self.server.ports
        self.server.ports = ports[1:] + ports[:1]
        for port in ports:
            try:
                upstream = socket.create_connection(("127.0.0.1", port))
            except OSError:
                continue
            with upstream, suppress(OSError):
                self.relay(upstream)
            return

    def relay(self, upstream: socket.socket) -> None:
        other = {self.request: upstream, upstream: self.request}
        for end in other:
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        loses_response = False
        while True:
            for source in select.select(list(other), [], [])[0]:
                if not (data := source.recv(65536)):
                    return
                if source is upstream and loses_response:
                    return
                if source is upstream and self.server.drop_response.is_set():
                    self.server.drop_response.clear()
                    return
                if source is not upstream and data.startswith(b"POST ") and not self.server.allow_posts.is_set():
                    self.server.is_holding.set()
                    self.server.allow_posts.wait()
                if source is not upstream and data.startswith(_METHODS) and (status := self.server.error_status):
                    self.refuse(status)
                    return
                status = None if source is upstream else self.server.inspect(data)
                if status == LOSE_RESPONSE:
                    loses_response = True
                elif status is not None:
                    if status:
                        self.refuse(status)
                    return
                other[source].sendall(data)

    def refuse(self, status: int) -> None:
        refusal = self.server.refusal
        kind, body = ("application/json", json.dumps(refusal)) if refusal else ("text/plain", "no backend")
        head = f"HTTP/1.1 {status} Error\r\nContent-Type: {kind}\r\nContent-Length: {len(body)}\r\nConnection: close"
        self.request.sendall(f"{head}\r\n\r\n{body}".encode())

        # Closing with an unread body would reset the connection, and the client might not see the status.
        self.request.shutdown(socket.SHUT_WR)
        while self.request.recv(65536):
            pass


@contextmanager
def proxy_to(*ports: int) -> Iterator[Proxy]:
    """Spreads connections over the loopback ports that accept them."""
    with Proxy(ports) as proxy:
        threading.Thread(target=proxy.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield proxy
        finally:
            proxy.shutdown()
