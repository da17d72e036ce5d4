"""Drives the programs `finder`, through a relay with which a test can change requests and responses."""

import itertools
import json
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from harness.nodes import Node, request, running

from .sites import Site

COMMANDS = {
    "python": [sys.executable, "finder.py"],
    "python-async": [sys.executable, "finder.py", "async"],
    "typescript": ["node", "finder.mjs"],
}
_numbers = itertools.count()


class Outcome(NamedTuple):
    seen: list[Any]
    result: Any = None
    error: str = ""


class Finder:
    def __init__(self, site: Site, relay: ThreadingHTTPServer, process: subprocess.Popen[str]) -> None:
        self.site, self.node, self._relay, self._process = site, site.node, relay, process
        self.reset()

    def reset(self) -> None:
        """Gives a test an app of its own."""
        self.app: str | None = f"shop{next(_numbers)}"
        self.tasks = ["sync", "mail"]
        self.intercept(lambda _route, body, forward: forward(body))

    def intercept(self, function: Callable[[str, Any, Callable[[Any], Any]], Any]) -> None:
        """It gets the last segment of each path, the body, and a function that sends a body and returns the answer."""
        self._relay.intercept = function

    def attempt(self, method: str, subject: str | None = None, value: object = None, **options: object) -> Outcome:
        print(json.dumps([self.app, self.tasks, method, subject, value or {}, options]), file=self._process.stdin)
        self._process.stdin.flush()
        return Outcome(**json.loads(self._process.stdout.readline()))

    def call(self, *arguments: Any, **options: object) -> Any:
        outcome = self.attempt(*arguments, **options)
        assert not outcome.error
        return outcome.result

    def seen(self, *arguments: Any, **options: object) -> list[Any]:
        outcome = self.attempt(*arguments, **options)
        assert not outcome.error
        return outcome.seen

    def publish(self, topic: str, count: int = 1, **message: object) -> list[str]:
        """Stores jobs as another program would."""
        if request(self.node.ports["http"], "GET", f"/v1/topics/{topic}").status == 404:
            self.site.create_topic(topic)
        messages = [{"payload": {}, **message}] * count
        stored = self.node.http("POST", f"/v1/topics/{topic}/produce/batch", {"messages": messages})
        return [it["id"] for it in stored.json()["messages"]]

    def states(self, *ids: str) -> list[str]:
        return ["purged" if job.get("purged") else job["state_name"] for job in map(self.site.status, ids)]


@contextmanager
def running_finder(style: str, directory: Path) -> Iterator[Finder]:
    class Handler(BaseHTTPRequestHandler):
        def respond(self) -> None:
            def forward(body: object) -> Any:
                nonlocal status
                data = None if body is None else json.dumps(body).encode()
                status, _, answer = request(node.ports["http"], self.command, self.path, data, dict(headers))
                return json.loads(answer) if answer else None

            status, content = 200, self.rfile.read(int(self.headers.get("Content-Length", 0)))
            headers = [it for it in self.headers.items() if it[0].lower() not in ("content-length", "host")]
            route = urlsplit(self.path).path.rpartition("/")[2]
            answer = relay.intercept(route, json.loads(content) if content else None, forward)
            self.send_response(status)
            self.end_headers()
            self.wfile.write(b"" if answer is None else json.dumps(answer).encode())

        def log_message(self, *arguments: object) -> None:
            pass

        do_GET = do_POST = do_PUT = do_PATCH = do_DELETE = respond

    with running(node := Node(directory / "node")), ThreadingHTTPServer(("127.0.0.1", 0), Handler) as relay:
        threading.Thread(target=relay.serve_forever, args=(0.05,), daemon=True).start()
        url = f"http://127.0.0.1:{relay.server_address[1]}"
        with closing(Site(style.removesuffix("-async"), directory / "site", node, url)) as site:
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
            with subprocess.Popen(COMMANDS[style], cwd=site.directory, env=site.variables, **pipes) as process:
                yield Finder(site, relay, process)
        relay.shutdown()
