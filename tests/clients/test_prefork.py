"""The workers of `gunicorn --preload` publish through a client that they have inherited."""

import json
import os
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from mortarmq import Client
from mortarmq.testing import Broker

WORKERS = 4


@pytest.fixture
def broker():
    with Broker() as broker:
        yield broker


@pytest.fixture
def post(broker):
    """Sends an order to the application, and returns its response."""

    def post(order):
        with closing(HTTPConnection(*listener.getsockname(), timeout=60)) as connection:
            connection.request("POST", "/", json.dumps(order))
            return json.load(connection.getresponse())

    with socket.create_server(("127.0.0.1", 0)) as listener:
        options = ["--preload", "--no-control-socket", f"--bind=fd://{listener.fileno()}"]
        command = [sys.executable, "-m", "gunicorn", *options, "preloaded_app"]
        variables = os.environ | {"MORTARMQ_URL": broker.url, "WEB_CONCURRENCY": str(WORKERS)}
        with subprocess.Popen(
            command, cwd=Path(__file__).parent, env=variables, pass_fds=[listener.fileno()]
        ) as server:
            yield post
            server.terminate()


@pytest.mark.parametrize("count", [400, pytest.param(10_000, marks=pytest.mark.long)])
def test_p2_every_response_is_true(broker, post, count):
    orders = [{"id": index, "amount": 1} if index % 2 else {"id": index} for index in range(count)]

    with ThreadPoolExecutor(2 * WORKERS) as threads:
        responses = list(threads.map(post, orders))
    results = [response["result"] for response in responses]

    with Client(broker.url) as client:
        stored = client.peek("orders", limit=count)
    sequences = {message.json()["id"]: message.sequence for message in stored}

    assert len(stored) == count // 2
    assert results == [sequences[order["id"]] if "amount" in order else "InvalidRequestError" for order in orders]
    assert all(response["has_own_connection"] for response in responses)
