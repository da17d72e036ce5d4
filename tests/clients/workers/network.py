"""A network namespace with only loopback, for the tests that need the default address."""

import http.client
import json
import os
import socket
import subprocess
import sys
from contextlib import closing

import pytest

from harness.nodes import Response

HTTP_PORT = 7191
ADMIN_PORT = 7190
_UNSHARE = ["unshare", "--map-root-user", "--net"]
# It holds the namespace and creates the test's sockets, which stay in the namespace wherever they are passed.
_HOLDER = """
import fcntl, socket, struct
SIOCSIFFLAGS, IFF_UP = 0x8914, 1
channel = socket.socket(fileno=0)
fcntl.ioctl(socket.socket(), SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", IFF_UP))
while channel.recv(1):
    with socket.socket() as created:
        socket.send_fds(channel, [b"."], [created.fileno()])
"""


class Network:
    """A `Site` takes it in place of a node: its requests go to the broker at the default address."""

    def __init__(self) -> None:
        if not os.environ.get("CI") and subprocess.run([*_UNSHARE, "true"]).returncode != 0:
            pytest.skip("user namespaces are not available")

        self._channel, other = socket.socketpair()
        with other:
            self._holder = subprocess.Popen([*_UNSHARE, sys.executable, "-c", _HOLDER], stdin=other)
        # Until the holder responds, it may still be in the test's own namespace.
        self.socket().close()
        self.prefix = ["nsenter", f"--target={self._holder.pid}", "--user", "--net", "--preserve-credentials"]
        """Runs the command that follows it inside the namespace, with the same pid."""

    def socket(self) -> socket.socket:
        self._channel.sendall(b".")
        _, (descriptor,), _, _ = socket.recv_fds(self._channel, 1, 1)
        return socket.socket(fileno=descriptor)

    def http(self, method: str, target: str, body: object = None, *, port: int = HTTP_PORT) -> Response:
        with closing(http.client.HTTPConnection("127.0.0.1", port)) as connection:
            connection.sock = self.socket()
            connection.sock.settimeout(30)
            connection.sock.connect(("127.0.0.1", port))
            connection.request(method, target, body and json.dumps(body), {"Content-Type": "application/json"})
            response = connection.getresponse()
            assert response.status < 300, response.read()
            return Response(response.status, response.headers, response.read())

    def close(self) -> None:
        self._channel.close()
        self._holder.wait()
