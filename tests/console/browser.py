"""Chromium, and the API calls that put a broker into the states that the console shows."""

import os
import shutil
import subprocess
import sys
import uuid
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlencode

import pika
from pika.adapters.blocking_connection import BlockingChannel
from playwright.sync_api import Browser, sync_playwright

from harness import until
from harness.nodes import Node, token

# A page that parsed this as HTML would have an image.
MARKUP = '<img src=x alt="x"><b>&amp;'


@contextmanager
def chromium() -> Iterator[Browser]:
    """The browser that `CHROMIUM` names, or `chromium`. It can reach only loopback."""
    path = shutil.which(os.environ.get("CHROMIUM", "chromium"))
    assert path, "install chromium, or set CHROMIUM"
    flags = ["--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--disable-gpu", "--disable-quic"]
    with sync_playwright() as playwright, playwright.chromium.launch(executable_path=path, args=flags) as browser:
        yield browser


@contextmanager
def amqp_channel(node: Node, vhost: str = "/") -> Iterator[BlockingChannel]:
    """A channel with confirms, on a connection of its own."""
    with pika.BlockingConnection(pika.URLParameters(f"{node.amqp_url}/{quote(vhost, safe='')}")) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        yield channel


def shop_worker(node: Node, *, has_bug: bool = False) -> AbstractContextManager[None]:
    """Runs a Python worker with the tasks of `shop.py`."""
    here = Path(__file__).parent
    variables = os.environ | {"PYTHONPATH": str(here.parents[1] / "clients/python/src"), "MORTARMQ_URL": node.url}
    variables |= {"MORTARMQ_TOKEN": token("admin")} if "tokens" in node.config else {}
    variables |= {"SHOP_BUG": "1"} if has_bug else {}
    command = [sys.executable, "-m", "mortarmq", "worker", "shop:app", "--grace", "1"]
    return running_worker(node, command, here, variables)


@contextmanager
def running_worker(node: Node, command: list[str], directory: Path, variables: dict[str, str]) -> Iterator[None]:
    """Runs a task worker's command, and waits until the broker lists it."""

    def is_listed(pid: int) -> bool:
        return any(worker["pid"] == pid for worker in node.http("GET", "/v1/workers").json()["workers"])

    with (node.directory / "worker.log").open("ab") as log:
        worker = subprocess.Popen(command, cwd=directory, env=variables, stderr=log)
    with worker:
        try:
            until(lambda: is_listed(worker.pid), timeout_s=60)
            yield
        finally:
            worker.terminate()


def declare(node: Node, host: str, tasks: list[str], app: str | None = None, **options: Any) -> None:
    """Sends the first heartbeat of a task worker, which stays listed for 30 s. Each task gets the `options`."""
    declared = [{"topic": task} | options for task in tasks]
    body = {"worker": uuid.uuid4().hex, "phase": "start", "tasks": declared} | ({"app": app} if app else {})
    assert not node.http("POST", "/v1/declarations", body, {"X-Narad-Client": f"tests {host}:1"}).json()["errors"]


def create(node: Node, name: str, **settings: Any) -> None:
    node.http("POST", "/v1/topics", {"name": name, "partitions": 1} | settings)


def publish(node: Node, topic: str, messages: list[dict[str, Any]]) -> list[str]:
    """Returns the jobs' ids."""
    ids: list[str] = []
    for start in range(0, len(messages), 1000):
        response = node.http("POST", f"/v1/topics/{topic}/produce/batch", {"messages": messages[start : start + 1000]})
        ids += [message["id"] for message in response.json()["messages"]]
    return ids


def enqueue(node: Node, task: str, argument: str, values: Iterable[Any]) -> list[str]:
    """Adds jobs to a task of `shop.py`."""
    return publish(node, f"shop.{task}", [{"payload": {argument: value}} for value in values])


def consume(node: Node, topic: str, count: int = 1, **query: Any) -> list[str]:
    """Leases up to `count` messages, and returns their receipt handles."""
    target = f"/v1/topics/{topic}/consume?{urlencode({'max': min(count, 100), 'wait': '5s'} | query)}"
    response = node.http("GET", target, headers={"X-Narad-Client": "tests"})
    return [message["receipt_handle"] for message in response.json()["messages"]] if response.body else []


def settle(node: Node, topic: str, handles: list[str], **query: Any) -> None:
    if handles:
        node.http("POST", f"/v1/topics/{topic}/ack?{urlencode(query)}", {"receipt_handles": handles})


def finish(node: Node, topic: str, **outcome: Any) -> None:
    """Acks the next message with a `result` or a `result_error`."""
    (handle,) = consume(node, topic)
    node.http("POST", f"/v1/topics/{topic}/ack?{urlencode({'receipt_handle': handle})}", outcome)


def reject(node: Node, topic: str, count: int, error: str, **query: Any) -> None:
    """Turns the next messages into dead letters."""
    while count > 0:
        handles = consume(node, topic, count, **query)
        assert handles
        settle(node, topic, handles, settle="dead", reason=error, **query)
        count -= len(handles)
