"""The outbox under crashes, long outages and load."""

import os
import random
import re
import signal
import subprocess
import sys
import time
from collections import Counter, defaultdict
from pathlib import Path

import pytest

from harness import until
from harness.nodes import Cluster, Node, running
from mortarmq import Client

pytestmark = [pytest.mark.long, pytest.mark.timeout(1500)]
ORDERS = 20_000
COMMITTED = [number for number in range(ORDERS) if number % 10 != 9]
TABLES = """
CREATE TABLE accounts AS SELECT id, 0 AS orders FROM generate_series(0, 49) id;
CREATE TABLE orders (number integer PRIMARY KEY, message_id text);
CREATE TABLE shipments (number integer)
"""


class Shop:
    """The programs of `orders.py`, two relays and three nodes."""

    def __init__(self, outbox, cluster):
        self.outbox, self.cluster = outbox, cluster
        self.urls = ",".join(node.url for node in cluster.nodes)
        self.relays = [outbox.relay(cluster.nodes) for _ in range(2)]
        self.programs = {}

    def start(self, *arguments):
        variables = os.environ | {"DATABASE_URL": self.outbox.url, "MORTARMQ_URL": self.urls}
        command = [sys.executable, Path(__file__).with_name("orders.py"), *arguments]
        process = self.outbox.stack.enter_context(subprocess.Popen(command, env=variables))
        self.outbox.stack.callback(process.kill)
        self.programs[arguments[0]] = process

    def kill(self, victim):
        if victim == "relay":
            assert self.relays[0].poll() is None
            self.relays.pop(0).kill()
            self.relays.append(self.outbox.relay(self.cluster.nodes))
        elif victim == "leader":
            self.cluster.fail_over()
        elif victim == "database":
            self.outbox.server.kill()
            self.outbox.server.start()
            self.outbox.db = self.outbox.connect(autocommit=True)
        else:
            self.programs[victim].kill()
            self.start(*self.programs[victim].args[2:])

    def count(self, table):
        assert all(process.poll() in (None, 0) for process in self.programs.values())
        return self.outbox.db.execute(f"SELECT count(*) FROM {table}").fetchone()[0]

    def place_orders(self, kills):
        """Spreads the kills over the orders, so that a slow machine gets as many as a fast one."""
        seed = int(os.environ.get("OUTBOX_SEED") or random.getrandbits(32))
        print(f"OUTBOX_SEED={seed}")
        victims = list(Counter(kills).elements())
        random.Random(seed).shuffle(victims)

        self.start("write", str(ORDERS))
        for index, victim in enumerate(victims):
            limit = len(COMMITTED) * (index + 1) // (len(victims) + 1)
            # The writers run on during each kill, but not so far that the last kills would find nothing to disturb.
            self.outbox.db.execute("UPDATE progress SET allowed = %s", (ORDERS * (index + 2) // (len(victims) + 1),))
            until(lambda limit=limit: self.count("orders") >= limit - 100, 120, 0.02)
            self.kill(victim)

        assert self.programs["write"].wait() == 0
        self.outbox.wait_until_empty(timeout_s=120)


@pytest.fixture
def shop(outbox, tmp_path):
    cluster = Cluster(tmp_path)
    outbox.db.execute(f"{TABLES}; CREATE TABLE progress AS SELECT 0 AS allowed")
    with running(*cluster.nodes):
        shop = Shop(outbox, cluster)
        with Client(shop.urls) as shop.client:
            shop.client.create_topic("orders", max_attempts=0, retry_backoff_base_ms=0, lease_ms=5000)
            yield shop


def test_atomicity(shop):
    shop.place_orders({"relay": 50, "leader": 10, "database": 3})

    orders = dict(shop.outbox.db.execute("SELECT number, message_id FROM orders").fetchall())
    messages = shop.client.peek("orders", limit=2 * ORDERS)
    assert sorted(orders) == COMMITTED
    assert sorted((it.json()["number"], it.headers["message-id"]) for it in messages) == sorted(orders.items())

    positions = defaultdict(list)
    for message in messages:
        positions[message.key].append(message.json()["position"])
    assert all(found == list(range(1, len(found) + 1)) for found in positions.values())


def test_each_committed_order_has_one_effect(shop):
    shop.start("work")
    shop.place_orders({"write": 5, "relay": 10, "leader": 3, "database": 3, "work": 8})

    until(lambda: shop.client.get_group("orders")["depth"] == 0, 900, 0.5)
    for table in ("orders", "shipments"):
        assert [it for (it,) in shop.outbox.db.execute(f"SELECT number FROM {table} ORDER BY 1")] == COMMITTED


def test_long_outage_repeats_one_batch_with_one_effect(outbox, tmp_path):
    node = Node(tmp_path / "node", idempotency_window_ms=60_000)
    with running(node), Client(node.url) as client:
        client.create_topic("orders", partitions=1)
        outbox.db.execute(TABLES)
        outbox.fill("orders", 1500, "json_build_object('number', n)::text")
        # The relay's batch is stored, but its commit fails, and the lock stops its next round.
        with outbox.held_relay(node) as relay:
            outbox.end_sessions()
            (gate := outbox.connect()).execute("LOCK mortarmq_outbox IN SHARE MODE")
        until(lambda: node.balance("orders").get("produced") == 1000)
        relay.kill()
        relay.wait()
        gate.commit()

        # The window has passed for the batch once it has for a later key.
        client.create_topic("probe")
        client.publish("probe", 1, idempotency_key="probe")
        until(lambda: not client.publish("probe", 1, idempotency_key="probe").deduplicated, 180, 1)
        outbox.relay([node])
        outbox.wait_until_empty()

        messages = client.peek("orders", limit=10_000)
        assert [message.json()["number"] for message in messages] == [*range(1000), *range(1500)]
        assert len({message.headers["message-id"] for message in messages}) == 1500

        command = [sys.executable, Path(__file__).with_name("orders.py"), "work"]
        with subprocess.Popen(
            command, env=os.environ | {"DATABASE_URL": outbox.url, "MORTARMQ_URL": node.url}
        ) as worker:
            try:
                until(lambda: node.balance("orders").get("delivered") == 2500, 120)
            finally:
                worker.kill()
    assert outbox.db.execute("SELECT count(*), count(DISTINCT number) FROM shipments").fetchone() == (1500, 1500)


# A large result does not fit into the socket's buffers, so the database is not idle while it waits for the relay.
@pytest.mark.parametrize(("padding", "is_socket"), [(0, False), (1_000_000, False), (1_000_000, True)])
def test_standby_replaces_a_frozen_relay(outbox, node, padding, is_socket):
    if is_socket:
        outbox.url = outbox.server.socket_url()
    for topic in ("early", "jobs"):
        node.http("POST", "/v1/topics", {"name": topic, "partitions": 1})
    frozen = outbox.relay([node])
    until(lambda: "relaying" in frozen.log.read_text())

    # This lock stops the round where it reads the rows.
    frozen.send_signal(signal.SIGSTOP)
    outbox.fill("jobs", 20, f"n || repeat(' ', {padding})", keys=1)
    (gate := outbox.connect()).execute("LOCK mortarmq_outbox IN EXCLUSIVE MODE")
    frozen.send_signal(signal.SIGCONT)
    until(lambda: outbox.db.execute("SELECT FROM pg_locks WHERE NOT granted").rowcount)
    frozen.send_signal(signal.SIGSTOP)
    gate.commit()

    start = time.monotonic()
    outbox.insert("early", "the standby's first row")
    standby = outbox.relay([node])
    until(lambda: node.balance("early"), 60)
    print(f"the standby continued after {time.monotonic() - start:.1f} s")
    assert 25 < time.monotonic() - start < 35
    outbox.wait_until_empty()

    standby.terminate()
    assert standby.wait() == 0
    outbox.insert("jobs", "20", "0")
    frozen.send_signal(signal.SIGCONT)
    outbox.wait_until_empty()
    with Client(node.url) as client:
        assert [message.json() for message in client.peek("jobs")] == list(range(21))


def test_large_rows_need_little_memory(outbox, node):
    node.http("POST", "/v1/topics", {"name": "jobs"})
    outbox.fill("jobs", 1000, "repeat('x', 1048576)")
    relay = outbox.relay([node])
    outbox.wait_until_empty(timeout_s=800)

    peak_mib = int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{relay.pid}/status").read_text())[1]) / 1024
    print(f"the relay's peak was {peak_mib:.0f} MiB")
    assert node.balance("jobs")["produced"] == 1000
    assert peak_mib < 100


def test_backlog_of_small_rows_drains(outbox, node):
    """It prints the rate and asserts none, because that depends on the machine."""

    def cpu_s(pid):
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    node.http("POST", "/v1/topics", {"name": "jobs"})
    outbox.fill("jobs", 100_000, "rpad(n::text, 256)", keys=1000)
    start = time.monotonic()
    relay = outbox.relay([node])
    outbox.wait_until_empty("id = 100000 AND topic = 'jobs'", timeout_s=300)
    elapsed_s = time.monotonic() - start

    backends = "SELECT pid FROM pg_stat_activity WHERE application_name = 'mortarmq outbox'"
    (backend,) = outbox.db.execute(backends).fetchone()
    used_s = [cpu_s(pid) for pid in (relay.pid, node.process.pid, backend)]
    print(f"{100_000 / elapsed_s:.0f} rows/s; CPU seconds of the relay, the node and the database: {used_s}")
    assert node.balance("jobs")["produced"] == 100_000
