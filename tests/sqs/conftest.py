"""Fixtures. Tests share nodes, and each creates its own queues."""

import functools
from collections.abc import Callable, Iterator
from typing import Any

import pytest

pytest.register_assert_rewrite("harness", "support")

from harness.nodes import Cluster, Node, running  # noqa: E402
from support.clients import client  # noqa: E402
from support.queues import Queue  # noqa: E402


@pytest.fixture(scope="session")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    """An open node. Its limit on native pulls is low, to show that it does not shorten long polls."""
    node = Node(tmp_path_factory.mktemp("node"), poll_max_wait_ms=200, http_max_wait_ms=200)
    with running(node):
        yield node


@pytest.fixture(scope="module")
def _shared_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path_factory.mktemp("cluster"), publish_timeout_ms=2000)
    with running(*cluster.nodes):
        yield cluster


@pytest.fixture
def cluster(_shared_cluster: Cluster) -> Cluster:
    """Three nodes, all ready."""
    _shared_cluster.heal()
    return _shared_cluster


@pytest.fixture(scope="session", params=["json", "query"])
def protocol(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture(scope="session")
def sqs(node: Node, protocol: str) -> Any:
    """A client of the open node. A test that uses it runs once for each protocol."""
    return client(node.endpoint, protocol=protocol)


@pytest.fixture
def create(sqs: Any) -> Callable[..., Queue]:
    return functools.partial(Queue.create, sqs)


@pytest.fixture(scope="session")
def create_json(node: Node) -> Callable[..., Queue]:
    """As `create`, but only over JSON: for tests that wait for timers, which do not depend on the protocol."""
    return functools.partial(Queue.create, client(node.endpoint, max_pool_connections=20))
