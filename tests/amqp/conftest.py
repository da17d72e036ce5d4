"""Fixtures. Tests share a node, and each declares its own queues.

With `AMQP_URL`, the tests run against that broker instead, which shows that they expect what RabbitMQ does. Those that
use the fixture `node` are then skipped.
"""

import os
import uuid
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import pika
import pytest

pytest.register_assert_rewrite("harness", "support")

from harness.nodes import Node, running  # noqa: E402


@pytest.fixture(scope="session")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    """An open node with default settings."""
    if "AMQP_URL" in os.environ:
        pytest.skip("specific to MortarMQ")

    node = Node(tmp_path_factory.mktemp("node"), amqp=True)
    with running(node):
        yield node


@pytest.fixture(scope="session")
def url(request: pytest.FixtureRequest) -> str:
    return os.environ.get("AMQP_URL") or str(request.getfixturevalue("node").amqp_url)


@pytest.fixture
def connect(url: str) -> Iterator[Callable[..., Any]]:
    """Opens connections, which end with the test."""
    connections = []

    def connect(url: str = url) -> Any:
        connections.append(pika.BlockingConnection(pika.URLParameters(url)))
        return connections[-1]

    yield connect

    for connection in connections:
        with suppress(pika.exceptions.AMQPError):
            connection.close()


@pytest.fixture
def connection(connect: Callable[..., Any]) -> Any:
    return connect()


@pytest.fixture
def channel(connection: Any) -> Any:
    return connection.channel()


@pytest.fixture
def confirming(connection: Any) -> Any:
    """A channel on which a publish waits for its confirm."""
    channel = connection.channel()
    channel.confirm_delivery()
    return channel


@pytest.fixture
def name() -> str:
    """A name that no other test uses."""
    return uuid.uuid4().hex


@pytest.fixture
def queue(channel: Any, name: str) -> str:
    channel.queue_declare(name, durable=True)
    return name
