"""Fixtures that pytest finds by itself once the package is installed."""

from collections.abc import Generator, Iterator

import pytest

from . import _test_brokers
from .client import Client
from .testing import Broker


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object]:
    _test_brokers.pytest_tests.add(item)
    yield
    _test_brokers.pytest_tests.discard(item)


@pytest.fixture
def mortarmq_broker(monkeypatch: pytest.MonkeyPatch) -> Iterator[Broker]:
    """An empty broker, which every `App` uses. `MORTARMQ_URL` names it, so a new `Client()` connects to it too."""
    with Broker() as broker:
        monkeypatch.setenv("MORTARMQ_URL", broker.url)
        for variable in ("MORTARMQ_TOKEN", "MORTARMQ_TLS_CA"):
            monkeypatch.delenv(variable, raising=False)
        yield broker


@pytest.fixture
def mortarmq_client(mortarmq_broker: Broker) -> Iterator[Client]:
    """A client of `mortarmq_broker`."""
    with Client(mortarmq_broker.url) as client:
        yield client
