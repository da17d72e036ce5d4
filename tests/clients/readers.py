"""Every way to read the group `default`.

Each reader consumes from many topics for the length of a block, one message at a time per topic. It fails the message
`fail` until its attempt `LAST_ATTEMPT`, and acks all others. After the message `stop` it may leave that topic, which
saves the cost of idle polls.
"""

import subprocess
import sys
import textwrap
import threading
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager
from typing import Any

from creators import NODE_JS, TYPESCRIPT, call_sqs, connect_amqp
from harness.nodes import Node

LAST_ATTEMPT = 6


def cli(node: Node, topics: list[str]) -> AbstractContextManager[None]:
    """`sub` uses the Rust client and the wire protocol."""
    handler = f"""
        while read -r line; do
          case $line in *'"attempt":'[1-{LAST_ATTEMPT - 1}],*'"fail"'*) echo nack ;; *) echo ack ;; esac
        done
    """
    return _processes(node.start_cli("sub", topic, "--group=default", "--pipe", handler) for topic in topics)


def http(node: Node, topics: list[str]) -> AbstractContextManager[None]:
    def poll(topic: str) -> Iterator[str]:
        response = node.http("GET", f"/v1/topics/{topic}/consume?wait=10s")
        if response.status == 200:
            message = response.json()
            settle = "nack" if _fails(message["payload"], message["attempt"]) else "ack"
            node.http("POST", f"/v1/topics/{topic}/ack?receipt_handle={message['receipt_handle']}&settle={settle}")
            yield message["payload"]

    return _polling(poll, topics)


def sqs(node: Node, topics: list[str]) -> AbstractContextManager[None]:
    """An SQS consumer fails a message by letting its visibility timeout end. A timeout of 0 would skip the backoff."""

    def poll(topic: str) -> Iterator[str]:
        terms = {"VisibilityTimeout": 600, "WaitTimeSeconds": 10, "AttributeNames": ["All"]}
        for message in call_sqs(node, "ReceiveMessage", QueueUrl=topic, **terms).get("Messages", []):
            receipt = {"QueueUrl": topic, "ReceiptHandle": message["ReceiptHandle"]}
            if _fails(message["Body"], int(message["Attributes"]["ApproximateReceiveCount"])):
                call_sqs(node, "ChangeMessageVisibility", VisibilityTimeout=1, **receipt)
            else:
                call_sqs(node, "DeleteMessage", **receipt)
            yield message["Body"]

    return _polling(poll, topics)


@contextmanager
def amqp(node: Node, topics: list[str]) -> Iterator[None]:
    """One connection serves all topics. It counts attempts itself, because AMQP reports them only under a limit."""
    attempts: Counter[tuple[str, bytes]] = Counter()

    def receive(channel: Any, method: Any, _properties: Any, body: bytes) -> None:
        attempts[method.consumer_tag, body] += 1
        settle = channel.basic_nack if _fails(body.decode(), attempts[method.consumer_tag, body]) else channel.basic_ack
        settle(method.delivery_tag)

    with connect_amqp(node) as connection, ThreadPoolExecutor(1) as pool:
        channel = connection.channel()
        channel.basic_qos(prefetch_count=1)
        for topic in topics:
            channel.basic_consume(topic, receive)

        consuming = pool.submit(channel.start_consuming)
        try:
            yield
        finally:
            connection.add_callback_threadsafe(channel.stop_consuming)
            consuming.result()


def python(node: Node, topics: list[str]) -> AbstractContextManager[None]:
    """In the test's own process, the many threads of the workers would compete with it for the interpreter lock."""
    program = """
        import logging, sys, threading
        from mortarmq import Client, Worker

        def handle(message):
            if message.value == b"fail" and message.attempt < int(last_attempt):
                raise ValueError("failed")
            if message.value == b"stop":
                workers[message.topic].stop()

        url, last_attempt, *topics = sys.argv[1:]
        logging.disable()
        workers = {topic: Worker(Client(url, timeout=120), topic, handle) for topic in topics}
        for worker in workers.values():
            threading.Thread(target=worker.run).start()
        threading.Event().wait()
    """
    command = [sys.executable, "-c", textwrap.dedent(program), node.url, str(LAST_ATTEMPT), *topics]
    return _processes([subprocess.Popen(command)])


def typescript(node: Node, topics: list[str]) -> AbstractContextManager[None]:
    program = """
        import { Client, Worker } from "mortarmq";
        const [url, lastAttempt, ...topics] = process.argv.slice(1);
        const handle = (message) => {
          if (message.text() === "fail" && message.attempt < Number(lastAttempt)) throw new Error("failed");
          if (message.text() === "stop") void workers[topics.indexOf(message.topic)].stop();
        };
        const logger = { warn: console.warn, error() {} };
        const client = new Client({ urls: url, timeoutMs: 120_000 });
        const workers = topics.map((topic) => new Worker(client, topic, handle, { logger }));
        await Promise.all(workers.map((worker) => worker.run()));
    """
    return _processes([subprocess.Popen([*NODE_JS, program, node.url, str(LAST_ATTEMPT), *topics], cwd=TYPESCRIPT)])


def _fails(body: str, attempt: int) -> bool:
    return body == "fail" and attempt < LAST_ATTEMPT


@contextmanager
def _processes(processes: Iterable[subprocess.Popen[bytes]]) -> Iterator[None]:
    with ExitStack() as waits, ExitStack() as signals:
        for process in processes:
            waits.enter_context(process)
            signals.callback(process.terminate)
        yield


@contextmanager
def _polling(poll: Callable[[str], Iterator[str]], topics: list[str]) -> Iterator[None]:
    stopped = threading.Event()

    def run(topic: str) -> None:
        while not stopped.is_set():
            if "stop" in poll(topic):
                break

    with ThreadPoolExecutor(len(topics)) as pool:
        runs = pool.map(run, topics)
        try:
            yield
        finally:
            stopped.set()
            list(runs)
