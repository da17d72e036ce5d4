"""Each committed transaction of Django has one job, and no other has any, whenever web processes and the broker die."""

import json
import os
import random
import sqlite3
import subprocess
import sys
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest

from harness import until
from harness.postgres import PASSWORD
from mortarmq import Client
from mortarmq.testing import Broker

PROGRAM = ["-c", "import django_orders; django_orders.main()"]
WEB_PROCESSES = 2


@pytest.fixture(params=["sqlite3", "postgresql"])
def database(request, tmp_path):
    """Django's settings for it, and a connection."""
    settings = {"ENGINE": f"django.db.backends.{request.param}"}
    if request.param == "sqlite3":
        with closing(sqlite3.connect(tmp_path / "db", timeout=60)) as connection:
            yield settings | {"NAME": str(tmp_path / "db"), "OPTIONS": {"timeout": 60}}, connection
    else:
        outbox = request.getfixturevalue("outbox")
        login = {"USER": "postgres", "PASSWORD": PASSWORD, "HOST": "127.0.0.1", "PORT": outbox.server.port}
        yield settings | login | {"NAME": "postgres"}, outbox.db


@pytest.mark.parametrize("rounds", [2, pytest.param(30, marks=pytest.mark.long)])
def test_each_commit_has_its_job(database, rounds):
    settings, db = database

    @contextmanager
    def running(*arguments):
        variables = os.environ | {"DATABASE": json.dumps(settings)}
        command = [sys.executable, *arguments]
        with subprocess.Popen(command, cwd=Path(__file__).parent, env=variables, stdout=subprocess.PIPE) as process:
            try:
                yield process
            finally:
                process.terminate() if "worker" in arguments else process.kill()

    def wait_for_orders(processes):
        for process in processes:
            for _ in range(random.randint(1, 20)):
                assert process.stdout.readline()

    with Broker() as broker, Client(broker.url) as client:
        with running(*PROGRAM, "migrate") as process:
            assert process.wait() == 0

        with running("-m", "mortarmq", "worker", "django_orders:app", "--processes", "1"):
            until(client.list_topics)
            for number in range(rounds):
                with ExitStack() as stack:
                    web = [stack.enter_context(running(*PROGRAM, "take_orders")) for _ in range(WEB_PROCESSES)]
                    wait_for_orders(web)
                    if is_outage := number % 2:
                        broker.kill()
                        wait_for_orders(web)
                if is_outage:
                    broker.restart()

            until(lambda: not db.execute("SELECT 1 FROM mortarmq_unsent_job").fetchall())
            jobs = client.peek("django.default", partition=100, limit=10**6)
            orders = [name for (name,) in db.execute("SELECT name FROM orders").fetchall()]
            assert orders
            assert sorted(job.json()["args"][0] for job in jobs) == sorted(orders)
            assert {client.job(job.id, wait=90)["result"] for job in jobs} == {1}
            print(f"{len(orders)} orders")
