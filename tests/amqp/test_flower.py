"""Flower, Celery's monitor, reads its queues from the management API."""

import os
import subprocess
import sys
from contextlib import suppress

import pytest

from console.browser import chromium
from harness import until
from harness.nodes import free_port, request, running
from support import Consumer
from support.management import ManagedNode

pytestmark = [pytest.mark.long, pytest.mark.skipif("AMQP_URL" in os.environ, reason="specific to MortarMQ")]


def is_up(port):
    with suppress(OSError):
        return request(port, "GET", "/healthcheck").status == 200
    return False


@pytest.fixture
def node(tmp_path):
    node = ManagedNode(tmp_path)
    with running(node):
        yield node


@pytest.fixture(params=["", "/shop"], ids=["default", "shop"])
def url(node, request):
    return node.amqp_url + request.param


@pytest.fixture
def flower(node, url):
    port = free_port()
    command = [sys.executable, "-m", "celery", f"--broker={url}", "flower", "--address=127.0.0.1", f"--port={port}"]
    command.append(f"--broker-api=http://guest:guest@{node.address('management')}/api/")
    variables = os.environ | {"PYTHONPATH": f"{os.environ['AMQP_TOOLS']}/flower"}

    with subprocess.Popen(command, env=variables, cwd=node.directory) as process:
        try:
            until(lambda: is_up(port))
            yield f"http://127.0.0.1:{port}"
        finally:
            process.kill()


def test_the_broker_page_shows_the_queue(flower, confirming, tmp_path):
    confirming.queue_declare("celery", durable=True)
    for _ in range(7):
        confirming.basic_publish("", "celery", b"task")
    confirming.basic_qos(prefetch_count=2)
    Consumer(confirming, "celery").take(2)

    with chromium() as browser:
        page = browser.new_page()

        def row():
            page.goto(f"{flower}/broker")
            return page.locator("tr#celery td").all_inner_texts()[:5]

        # The columns are the name, all messages, unacked ones, ready ones and consumers.
        until(lambda: row() == ["celery", "7", "2", "5", "1"])
        page.screenshot(path=tmp_path / "broker.png")
