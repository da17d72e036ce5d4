"""A runner for `manage.py test`, which gives each test an empty broker.

TEST_RUNNER = "mortarmq.django.testing.Runner"
"""

import os
import unittest
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from multiprocessing.util import Finalize
from typing import Any
from unittest import mock

from django.test.runner import DiscoverRunner, ParallelTestSuite, RemoteTestResult, RemoteTestRunner

from .._fork import PerProcess
from ..client import Client
from ..testing import Broker

_clients: PerProcess[list[Client]] = PerProcess(list)
"""The client of this process's broker, while that runs."""


@contextmanager
def _running_broker() -> Iterator[None]:
    with Broker() as broker, Client(broker.url, token="") as client, mock.patch.dict(os.environ):
        os.environ["MORTARMQ_URL"] = broker.url
        os.environ.pop("MORTARMQ_TOKEN", None)
        _clients.get().append(client)
        try:
            yield
        finally:
            _clients.get().pop()


class _Emptying(unittest.TestResult):
    """Empties the broker after each test, which takes far less time than starting another."""

    def stopTest(self, test: unittest.TestCase) -> None:
        super().stopTest(test)
        client = _clients.get()[-1]
        for topic in client.list_topics():
            client.delete_topic(topic["name"])
        for exchange in client.list_exchanges():
            client.delete_exchange(exchange["name"])


class _RemoteResult(_Emptying, RemoteTestResult):
    pass


class _RemoteRunner(RemoteTestRunner):
    """Runs in a process of `--parallel`, which needs a broker of its own."""

    resultclass = _RemoteResult

    def run(self, test: Any) -> Any:
        if not _clients.get():
            stack = ExitStack()
            stack.enter_context(_running_broker())
            # A process of a pool does not call the functions of `atexit`.
            Finalize(None, stack.close, exitpriority=0)
        return super().run(test)


class _ParallelSuite(ParallelTestSuite):
    runner_class = _RemoteRunner


class Runner(DiscoverRunner):
    """Django's runner, with a `mortarmq.testing.Broker` that every app and every new `Client()` uses."""

    parallel_test_suite = _ParallelSuite

    def run_tests(self, *args: Any, **kwargs: Any) -> int:
        with _running_broker():
            return super().run_tests(*args, **kwargs)

    def get_resultclass(self) -> Any:
        result = super().get_resultclass() or unittest.TextTestResult
        # With `--parallel`, the results arrive here after their processes have emptied their own brokers.
        return type(result.__name__, (_Emptying, result), {})
