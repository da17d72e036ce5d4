"""Fixtures that pytest finds by itself once the package is installed."""

from collections.abc import Iterator

import pytest

from .client import Client
from .testing import Broker


@pytest.fixture
def mortarmq_broker(monkeypatch: pytest.MonkeyPatch) -> Iterator[Broker]:
    """An empty broker, which every `App` uses. `MORTARMQ_URL` names it, so a new `Client()` connects to it too."""
    with Broker() as broker:
        monkeypatch.setenv("MORTARMQ_URL", broker.url)
        monkeypatch.delenv("MORTARMQ_TOKEN", raising=False)
        yield broker


@pytest.fixture
def mortarmq_client(mortarmq_broker: Broker) -> Iterator[Client]:
    """A client of `mortarmq_broker`."""
    with Client(mortarmq_broker.url) as client:
        yield client
