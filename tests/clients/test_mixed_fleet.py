"""The example with a TypeScript server and Python workers, each as a process."""

import json
import os
import shutil
import subprocess
import sys
from contextlib import ExitStack
from http.client import HTTPConnection
from pathlib import Path

import pytest

from harness import until
from mortarmq import Client
from mortarmq.testing import Broker

ROOT = Path(__file__).parents[2]
WORKER = [sys.executable, "-m", "mortarmq", "worker"]


class Site:
    """A copy of the example with its running server."""

    def __init__(self, directory, broker, stack):
        self.directory, self.stack = directory, stack
        self.variables = {**os.environ, "MORTARMQ_URL": broker.url, "MORTARMQ_TOKEN": "", "PORT": "0"}
        self.client = stack.enter_context(Client(broker.url, token=""))

        shutil.copytree(ROOT / "examples/mixed-fleet", directory, ignore=shutil.ignore_patterns("node_modules"))
        (directory / "node_modules").mkdir()
        (directory / "node_modules/mortarmq").symlink_to(ROOT / "clients/typescript")
        (directory / "node_modules/zod").symlink_to(ROOT / "clients/typescript/node_modules/zod")
        server = self.start("node", "server.ts", stdout=subprocess.PIPE)
        self.address = server.stdout.readline().strip().removeprefix("http://")

    def start(self, *command, **options):
        process = subprocess.Popen(command, cwd=self.directory, env=self.variables, text=True, **options)
        self.stack.enter_context(process)
        self.stack.callback(process.terminate)
        return process

    def run_gpu_worker(self):
        assert self.start(*WORKER, "gpu:app", "--concurrency", "1", "--exit-when-idle", "0.1").wait(120) == 0

    def send(self, path, body=None, headers=None):
        connection = HTTPConnection(self.address, timeout=120)
        self.stack.callback(connection.close)
        method, data = ("GET", None) if body is None else ("POST", json.dumps(body))
        connection.request(method, path, data, headers or {})
        return connection.getresponse()

    def events(self, path, headers=None):
        lines = self.send(f"{path}/events", headers=headers)
        return (json.loads(line.removeprefix(b"data: ")) for line in lines if line.startswith(b"data: "))


@pytest.fixture
def site(tmp_path):
    with Broker(redirect_apps=False) as broker, ExitStack() as stack:
        yield Site(tmp_path / "example", broker, stack)


def test_post_is_streamed_approved_and_indexed(site):
    client = site.client
    # No worker has run yet.
    ann, bob = (json.load(site.send(f"/{author}/posts", {"subject": "tea"}))["id"] for author in ("ann", "bob"))
    post = f"/ann/posts/{ann}"
    assert site.send("/ann/posts", {"subject": 1}).status == 400
    assert site.send(f"/bob/posts/{ann}/approval", True).status == 404

    site.run_gpu_worker()
    schedule = client.get_schedule("blog.reindex", "task")
    site.start(*WORKER, "worker:app", "--concurrency", "1")

    words = (event for event in site.events(post) if event["type"] == "output")
    first = next(words)
    assert [first["value"], next(words)["value"], next(words)["value"]] == ["All", "about", "tea"]

    assert site.send(f"{post}/approval", True).status == 200
    assert site.send(f"{post}/approval", False).status == 409
    assert site.send(f"/bob/posts/{bob}/approval", False).status == 200
    rest = list(site.events(post, {"Last-Event-ID": first["id"]}))
    assert [event["value"] for event in rest if event["type"] == "output"] == ["about", "tea"]
    assert (rest[-1]["type"], rest[-1]["state"]) == ("end", "done")
    assert json.load(site.send("/ann/posts")) == [{"id": ann, "state": "done", "text": "All about tea"}]
    until(lambda: json.load(site.send("/bob/posts")) == [{"id": bob, "state": "done", "text": None}])

    # The other worker has declared its tasks since the GPU worker has exited.
    assert client.get_schedule("blog.reindex", "task")["updated_at_ms"] == schedule["updated_at_ms"]
    settings = client.get_group("blog.reindex")["settings"]
    assert (settings["max_leases"], settings["max_attempts"]) == (1, 2)

    (child,) = client.find_jobs("blog.reindex", tags=["author:ann"])
    nightly = client.run_schedule("blog.reindex", "task")
    assert child["state_name"] == "pending"

    def has_run_both():
        # A worker can exit while its limit holds the second job back. An autoscaler then starts another.
        site.run_gpu_worker()
        return [client.job(job).get("result") for job in (child["id"], nightly.id)] == ["indexed", "indexed"]

    until(has_run_both, 120)
