"""Measures what idle consumers and blocked messages cost a delivery, and how FIFO workers scale.

docs/internals/benchmarking.md describes the method.
"""

import json
import resource
import selectors
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from harness.consumers import TOPIC, WAIT_MS, HttpConsumer, WireConsumer
from harness.nodes import Node, request, running

type Connect = Callable[[Node], WireConsumer | HttpConsumer]

CONSUMERS: dict[str, Connect] = {
    "shared, push": partial(WireConsumer, is_exclusive=False, pulls=False),
    "shared, pull": partial(WireConsumer, is_exclusive=False, pulls=True),
    "exclusive, push": partial(WireConsumer, is_exclusive=True, pulls=False),
    "exclusive, pull": partial(WireConsumer, is_exclusive=True, pulls=True),
    "HTTP long poll": HttpConsumer,
}
FEW = 10
MANY = 1000
ROUNDS = 9
ROUND_MESSAGES = 100
BLOCKED_MESSAGES = 500_000
FIFO_GROUPS = 10
FIFO_MESSAGES = 1000
WORK_S = 0.01


@contextmanager
def new_node() -> Iterator[Node]:
    with tempfile.TemporaryDirectory() as directory:
        node = Node(Path(directory), http_max_wait_ms=WAIT_MS, poll_max_wait_ms=WAIT_MS)
        with running(node):
            yield node


def cpu_ns(node: Node) -> int:
    """The CPU time of all threads. The clock's id is that of `clock_getcpuclockid` on Linux."""
    assert node.process
    return time.clock_gettime_ns(~node.process.pid << 3 | 2)


class IdleGroup:
    """A node with one group of `size` waiting consumers on as many partitions."""

    def __init__(self, stack: ExitStack, connect: Connect, size: int) -> None:
        self.node = stack.enter_context(new_node())
        self.selector = stack.enter_context(selectors.DefaultSelector())
        self.producer = stack.enter_context(closing(HTTPConnection(self.node.address("http"))))
        self.node.http("POST", "/v1/topics", {"name": TOPIC, "partitions": size})
        self.pinged_at = time.monotonic()

        for _ in range(size):
            consumer = connect(self.node)
            self.selector.register(stack.enter_context(consumer.socket), selectors.EVENT_READ, consumer)
            self._handle_inputs(0)
            self._keep_alive()
        self._await_silence()

    def cpu_us_per_message(self) -> float:
        self._keep_alive()

        before = cpu_ns(self.node)
        for number in range(ROUND_MESSAGES):
            route = f"/v1/topics/{TOPIC}/produce?partition={number % FEW}"
            self.producer.request("POST", route, b"1", {"Content-Type": "application/json"})
            response = self.producer.getresponse()
            body = response.read()
            assert response.status == 202, body

            while not any(inputs := self._handle_inputs(30)):
                assert inputs, "no consumer received the message"
        return (cpu_ns(self.node) - before) / ROUND_MESSAGES / 1000

    def _keep_alive(self) -> None:
        """The node closes a wire connection that is silent for 45 s."""
        if time.monotonic() < self.pinged_at + 15:
            return

        self.pinged_at = time.monotonic()
        for key in self.selector.get_map().values():
            if isinstance(key.data, WireConsumer):
                key.data.ping()
        self._await_silence()

    def _await_silence(self) -> None:
        while self._handle_inputs(0.3):
            pass

    def _handle_inputs(self, timeout_s: float) -> list[bool]:
        return [key.data.handle_input() for key, _ in self.selector.select(timeout_s)]


class FifoQueue:
    def __init__(self, node: Node, name: str, keys: list[str]) -> None:
        self.node = node
        self.name = name
        self._call("CreateQueue", QueueName=name, Attributes={"FifoQueue": "true", "VisibilityTimeout": "600"})

        for first in range(0, len(keys), 1000):
            messages = [{"payload": 1, "key": key} for key in keys[first : first + 1000]]
            node.http("POST", f"/v1/topics/{name}/produce/batch", {"messages": messages})

    def receive(self, count: int) -> list[str]:
        body = self._call("ReceiveMessage", QueueUrl=self.name, MaxNumberOfMessages=count, WaitTimeSeconds=1)
        return [message["ReceiptHandle"] for message in body.get("Messages", [])]

    def delete(self, handles: list[str]) -> None:
        entries = [{"Id": str(number), "ReceiptHandle": handle} for number, handle in enumerate(handles)]
        body = self._call("DeleteMessageBatch", QueueUrl=self.name, Entries=entries)
        assert not body.get("Failed"), body

    def _call(self, action: str, **fields: Any) -> Any:
        headers = {"Content-Type": "application/x-amz-json-1.0", "X-Amz-Target": f"AmazonSQS.{action}"}
        response = request(self.node.ports["sqs"], "POST", "/", json.dumps(fields).encode(), headers)
        assert response.status == 200, response.body
        return response.json()


def idle_ratio(name: str, connect: Connect) -> float:
    with ExitStack() as stack:
        groups = [IdleGroup(stack, connect, size) for size in (MANY, FEW)]
        _warm_up, *rounds = ([group.cpu_us_per_message() for group in groups] for _ in range(ROUNDS + 1))

    ratio = statistics.median(many / few for many, few in rounds)
    many_us, few_us = (statistics.median(costs) for costs in zip(*rounds, strict=True))
    print(f"  {name:16} {few_us:5,.0f} µs beside {FEW}, {many_us:5,.0f} µs beside {MANY:,}: {ratio:.2f}")
    return ratio


def blocked_ratio(node: Node) -> float:
    queue = FifoQueue(node, "blocked.fifo", ["blocked"] * BLOCKED_MESSAGES + ["other"])

    began = time.monotonic()
    # The first message blocks its group, so the second one is that of the other group.
    for _ in range(2):
        while not queue.receive(1):
            pass
    passing_s = time.monotonic() - began

    route = f"/v1/topics/{queue.name}"
    consumed = 0
    began = time.monotonic()
    while consumed < BLOCKED_MESSAGES:
        response = node.http("GET", f"{route}/consume?group=all&max=100&wait=10s", headers={"X-Narad-Client": "bench"})
        handles = [message["receipt_handle"] for message in response.json()["messages"]]
        node.http("POST", f"{route}/ack?group=all", {"receipt_handles": handles})
        consumed += len(handles)
    consuming_s = time.monotonic() - began

    print(f"  {passing_s:.2f} s to pass over {BLOCKED_MESSAGES:,} messages, {consuming_s:.2f} s to consume them")
    return passing_s / consuming_s


def drain_seconds(node: Node, workers: int) -> float:
    keys = [str(number % FIFO_GROUPS) for number in range(FIFO_MESSAGES)]
    queue = FifoQueue(node, f"workers-{workers}.fifo", keys)
    deleted_at: list[float] = []

    def work() -> None:
        while len(deleted_at) < FIFO_MESSAGES:
            assert time.monotonic() < began + 120, "the queue does not drain"
            if handles := queue.receive(10):
                time.sleep(WORK_S * len(handles))
                queue.delete(handles)
                deleted_at.extend([time.monotonic()] * len(handles))

    began = time.monotonic()
    with ThreadPoolExecutor(workers) as pool:
        for worker in [pool.submit(work) for _ in range(workers)]:
            worker.result()

    seconds = max(deleted_at) - began
    print(f"  {seconds:.2f} s for {FIFO_MESSAGES:,} messages, workers: {workers}")
    return seconds


def main() -> None:
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))

    worst = max(idle_ratio(name, connect) for name, connect in CONSUMERS.items())
    print(f"idle consumers    ratio {worst:.2f}  (target: at most 1.5)")

    with new_node() as node:
        print(f"blocked messages  ratio {blocked_ratio(node):.2f}  (target: at most 1)")

    with new_node() as node:
        speedup = drain_seconds(node, 1) / drain_seconds(node, FIFO_GROUPS)
        print(f"FIFO workers      ratio {speedup:.2f}  (target: at least 7)")


if __name__ == "__main__":
    main()
