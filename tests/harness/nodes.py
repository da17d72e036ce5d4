"""Real broker processes on loopback."""

import hashlib
import http.client
import json
import os
import signal
import socket
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from . import until

# Below the ephemeral range, so that no outgoing connection takes the port of a node while it is down.
# Also below the ports of the Rust tests, which start at 20000 and may run at the same time.
# Above 10080, the highest port that browsers refuse.
_PORT_BLOCKS = range(10100, 20000, 100)


class Response(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    body: bytes

    def json(self) -> Any:
        return json.loads(self.body)


def request(
    port: int, method: str, target: str, body: bytes | None = None, headers: Mapping[str, str] | None = None
) -> Response:
    """One HTTP request to a port on loopback."""
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=30)) as connection:
        connection.request(method, target, body, headers or {})
        response = connection.getresponse()
        return Response(response.status, response.headers, response.read())


def token(name: str) -> str:
    return f"test-token-of-{name}-0123456789"


def token_entry(name: str, **grants: list[str]) -> dict[str, Any]:
    """An entry for `tokens`. Each keyword is an action, with its patterns."""
    listed = [{"action": action} | ({"patterns": patterns} if patterns else {}) for action, patterns in grants.items()]
    return {"name": name, "sha256": hashlib.sha256(token(name).encode()).hexdigest(), "grants": listed}


def _environment() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if not name.startswith(("MORTARMQ_", "NARAD_"))}


def _try_bind(endpoint: socket.socket, port: int) -> bool:
    try:
        endpoint.bind(("127.0.0.1", port))
    except OSError:
        return False
    return True


def _claim_ports() -> Iterator[int]:
    """Ports that no other suite gets. A process owns a block while it has bound the block's first port for UDP."""
    with ExitStack() as claims:
        for first in _PORT_BLOCKS:
            if _try_bind(claims.enter_context(socket.socket(type=socket.SOCK_DGRAM)), first):
                yield from range(first, first + _PORT_BLOCKS.step)


_PORTS = _claim_ports()
_INPUT, _ = os.pipe()
"""It ends with this process, and so do the nodes."""


def free_port() -> int:
    for port in _PORTS:
        with socket.socket() as probe:
            if _try_bind(probe, port):
                return port
    raise RuntimeError(f"the running suites have used every port below {_PORT_BLOCKS.stop}")


class Node:
    def __init__(self, directory: Path, *, amqp: bool = False, **config: Any) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.binary = os.environ["MORTARMQ_BINARY"]
        self.directory = directory
        self.config_file = directory / "node.json"
        self.ports = {name: free_port() for name in ("client", "peer", "admin", "http", "sqs", "amqp")}
        self.endpoint = f"http://{self.address('sqs')}"
        self.url = f"http://{self.address('http')}"
        self.console = f"http://{self.address('admin')}/"
        self.amqp_url = f"amqp://guest:guest@{self.address('amqp')}"
        listeners = {f"listen_{name}": self.address(name) for name in self.ports if amqp or name != "amqp"}
        # With a relative path, the node would use the data of a node in the working directory.
        data = directory.absolute() / "data"
        self.config: dict[str, Any] = listeners | {"data_dir": str(data), "disk_reserve_bytes": 0} | config
        self.prefix: list[str] = []
        """Comes before the command that starts the node."""
        self.process: subprocess.Popen[bytes] | None = None

    def address(self, listener: str) -> str:
        return f"127.0.0.1:{self.ports[listener]}"

    def start(self) -> None:
        self.config_file.write_text(json.dumps(self.config))
        with (self.directory / "log").open("ab") as log:
            command = [*self.prefix, self.binary, "serve", "--stop-on-eof", "--config", str(self.config_file)]
            self.process = subprocess.Popen(command, env=_environment(), stdin=_INPUT, stdout=log, stderr=log)

    def send_signal(self, number: signal.Signals) -> None:
        assert self.process
        self.process.send_signal(number)

    def stop(self) -> None:
        """Stops the node gracefully, which must succeed."""
        assert self.process
        self.process.terminate()
        assert self.process.wait(60) == 0
        self.process = None

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()
            self.process = None

    def is_ready(self, query: str = "") -> bool:
        if not self.process:
            return False
        assert self.process.poll() is None, f"the node exited:\n{(self.directory / 'log').read_text()[-4000:]}"
        try:
            return request(self.ports["admin"], "GET", f"/readyz{query}").status == 200
        except OSError:
            return False

    def http(self, method: str, target: str, body: Any = None, headers: Mapping[str, str] | None = None) -> Response:
        """A request to the native HTTP API, which must succeed. A body other than bytes is sent as JSON."""
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        kind = "application/octet-stream" if isinstance(body, bytes) else "application/json"
        login = {"Authorization": f"Bearer {token('admin')}"} if "tokens" in self.config else {}
        response = request(self.ports["http"], method, target, data, {"Content-Type": kind, **login, **(headers or {})})
        assert response.status < 300, response.body
        return response

    def _cli_environment(self) -> dict[str, str]:
        return _environment() | {
            "MORTARMQ_SERVER": self.address("client"),
            "MORTARMQ_ADMIN": self.address("admin"),
            # Hides the contexts of the person who runs the tests.
            "HOME": str(self.directory),
            "XDG_CONFIG_HOME": str(self.directory),
        }

    def start_cli(self, *arguments: str) -> subprocess.Popen[bytes]:
        """Starts a command that runs until the caller ends it."""
        command = [os.environ["MORTARMQ_BINARY"], *arguments]
        return subprocess.Popen(command, env=self._cli_environment(), cwd=self.directory, stdout=subprocess.DEVNULL)

    def cli(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        variables = self._cli_environment()
        command = [os.environ["MORTARMQ_BINARY"], *arguments]
        return subprocess.run(command, env=variables, cwd=self.directory, capture_output=True, text=True, timeout=60)

    def rows(self, *arguments: str) -> list[Any]:
        """The rows that a command prints. It must succeed."""
        done = self.cli(*arguments, "--json")
        assert done.returncode == 0, done.stderr
        return [json.loads(line) for line in done.stdout.splitlines()]

    def balance(self, topic: str) -> dict[str, int]:
        """The counters of a queue, which must add up (P9)."""
        paths = self.http("GET", f"/v1/balance?topic={topic}").json()["paths"]
        (path,) = (path for path in paths if (path["topic"], path["group"]) == (topic, "default"))
        counters = {name: path[name] for name in ("produced", "delivered", "dropped", "dlq", "depth")}
        assert sum(counters.values()) == 2 * counters["produced"], counters
        return {name: count for name, count in counters.items() if count}


class Cluster:
    def __init__(self, directory: Path, **config: Any) -> None:
        self.nodes = [Node(directory / f"node{index}", node_id=index, **config) for index in range(3)]
        peers = [
            {"id": index, "peer": node.address("peer"), "client": node.address("client")}
            for index, node in enumerate(self.nodes)
        ]
        for node in self.nodes:
            node.config |= {"peers": peers, "peer_secret": "a secret only for tests"}

    def leader(self) -> Node:
        return until(lambda: next((node for node in self.nodes if node.is_ready("?role=leader")), None))

    def followers(self) -> list[Node]:
        leader = self.leader()
        return [node for node in self.nodes if node is not leader]

    def heal(self) -> None:
        """Starts the nodes that are down, and waits until all are ready."""
        for node in self.nodes:
            if not node.process:
                node.start()
        until(lambda: all(node.is_ready() for node in self.nodes))

    def fail_over(self) -> None:
        """Kills the leader with SIGKILL, and restarts it once another node leads."""
        self.leader().kill()
        self.leader()
        self.heal()

    def add_shard(self) -> None:
        self.leader().rows("shards", "add")

    def move(self, topic: str) -> None:
        """Moves a topic's family to the other of two shards."""
        node = self.leader()
        (shard,) = (row["shard"] for row in node.http("GET", "/v1/topics").json()["topics"] if row["name"] == topic)
        node.rows("topics", "move", topic, "--shard", str(1 - shard))


@contextmanager
def running(*nodes: Node) -> Iterator[None]:
    """Runs the nodes for the length of a block. None of them may exit by itself."""
    try:
        for node in nodes:
            node.start()
        until(lambda: all(node.is_ready() for node in nodes))
        yield
        for node in nodes:
            node.is_ready()
    finally:
        for node in nodes:
            node.kill()
