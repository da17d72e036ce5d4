"""5,000 payments on three nodes, while the leader and the workers are killed at random.

Each client has a program with the same arguments. `publish COUNT` publishes the payments, with their account as the
key. `DATABASE PLACE GROUP LAST_CALL` inserts a row into `ledger` for each, with the idempotent handler if the group is
`once`, and kills itself between the effect and the ack of its last call.
"""

import os
import random
import signal
import sqlite3
import subprocess
import sys
import time
import uuid
from contextlib import ExitStack, closing
from pathlib import Path

import psycopg
import pytest

from harness.nodes import Cluster, running
from mortarmq import Client

CLIENTS = Path(__file__).parents[2] / "clients"
PROGRAMS = {
    "python": [sys.executable, CLIENTS / "python/tests/payments.py"],
    "typescript": ["node", CLIENTS / "typescript/test/payments.js"],
}
PAYMENTS, GROUPS, WORKERS_PER_GROUP, FAILOVERS = 5000, ("once", "naive"), 2, 3


def create_ledger(stack, database, directory):
    """Returns its place, for the program, and a connection."""
    place = f"ledger{uuid.uuid4().hex}"
    if database == "sqlite":
        place = directory / place
        db = stack.enter_context(closing(sqlite3.connect(place, isolation_level=None)))
        db.executescript("PRAGMA journal_mode = WAL; CREATE TABLE ledger (position integer PRIMARY KEY, id, account)")
    else:
        db = stack.enter_context(psycopg.connect(f"options=-csearch_path={place}", autocommit=True))
        db.execute(f"CREATE SCHEMA {place}; CREATE TABLE ledger (position serial, id integer, account integer)")
    return place, db


def progress(client):
    """The number of messages that are stored, and that the slower group has acked."""
    groups = {it["group"]: it for it in client.list_groups("payments")}
    return groups["default"]["produced"], min(groups[it]["delivered"] if it in groups else 0 for it in GROUPS)


@pytest.mark.long
@pytest.mark.parametrize(
    ("language", "database"), [("python", "sqlite"), ("python", "postgres"), ("typescript", "postgres")]
)
def test_each_payment_is_applied_once_with_the_helper_and_some_twice_without(language, database, tmp_path):
    seed = int(os.environ.get("PAYMENTS_SEED") or random.getrandbits(32))
    print(f"PAYMENTS_SEED={seed}")
    rng, cluster = random.Random(seed), Cluster(tmp_path)
    urls = ",".join(node.url for node in cluster.nodes)

    with running(*cluster.nodes), Client(urls) as client, ExitStack() as stack:

        def spawn(*arguments):
            command = [*PROGRAMS[language], *map(str, arguments)]
            process = stack.enter_context(subprocess.Popen(command, env=os.environ | {"MORTARMQ_URL": urls}))
            stack.callback(process.kill)
            return process

        def spawn_worker(group):
            return spawn(database, ledgers[group][0], group, rng.randrange(300, 1500))

        client.create_topic("payments", max_attempts=0, retry_backoff_base_ms=0)
        ledgers = {group: create_ledger(stack, database, tmp_path) for group in GROUPS}
        workers = [(group, spawn_worker(group)) for group in GROUPS * WORKERS_PER_GROUP]
        publisher = spawn("publish", PAYMENTS)
        # Kills follow the progress, so that a slow machine gets as many as a fast one.
        failovers = sorted(rng.sample(range(100, 2 * PAYMENTS - 1000), FAILOVERS))
        kills, deaths = sorted(rng.sample(range(2 * PAYMENTS), 8)), 0
        while (done := progress(client))[1] < PAYMENTS:
            assert publisher.poll() in (None, 0)
            if kills and sum(done) >= kills[0]:
                del kills[0]
                rng.choice(workers)[1].kill()
            for index, (group, worker) in enumerate(workers):
                if worker.poll() is not None:
                    assert worker.returncode == -signal.SIGKILL
                    workers[index], deaths = (group, spawn_worker(group)), deaths + 1
            if failovers and sum(done) >= failovers[0]:
                del failovers[0]
                cluster.fail_over()
            time.sleep(0.05)

        assert publisher.wait() == 0
        assert progress(client) == (PAYMENTS, PAYMENTS)
        once, naive = (
            db.execute("SELECT id FROM ledger ORDER BY account, position").fetchall() for _, db in ledgers.values()
        )

    print(f"{FAILOVERS - len(failovers)} failovers, {deaths} dead workers, {len(naive)} rows without the helper")
    assert len(failovers) < FAILOVERS
    # Each payment is there once, and those of an account are in order.
    assert once == [(number,) for account in range(50) for number in range(account, PAYMENTS, 50)]
    assert set(naive) == set(once)
    assert len(naive) > PAYMENTS
