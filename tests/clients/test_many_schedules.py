"""100,000 schedules on three nodes, of which 20,000 are due when the leader is killed. Then their topic moves."""

import re
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest

from harness import until
from harness.nodes import Cluster, running
from mortarmq import Client

SCHEDULES, DUE = 100_000, 20_000
ZONES = ["UTC", "Europe/Berlin", "America/St_Johns", "Asia/Kathmandu", "Pacific/Chatham", "America/Los_Angeles"]


def resident_mib(node):
    status = Path(f"/proc/{node.process.pid}/status").read_text()
    return int(re.search(r"RssAnon:\s*(\d+)", status)[1]) >> 10


def set_all(client, numbers, at):
    def set_one(number):
        zone = ZONES[number % len(ZONES)]
        cron = f"{datetime.fromtimestamp(at, ZoneInfo(zone)):%S %M %H %d %m} *"
        client.set_schedule("digest", f"user{number}@example.com", number, cron=cron, time_zone=zone, key=str(number))

    with ThreadPoolExecutor(32) as threads:
        list(threads.map(set_one, numbers))


def stored(client, topic):
    return sum(partition["last_seq"] for partition in client.get_topic(topic)["partition_stats"])


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_each_occurrence_is_published_once_through_a_failover(tmp_path):
    cluster = Cluster(tmp_path)
    with running(*cluster.nodes), Client(",".join(node.url for node in cluster.nodes), timeout=120) as client:
        for topic in ("digest", "tick"):
            client.create_topic(topic, preset="jobs")
        before, began = [resident_mib(node) for node in cluster.nodes], time.time()

        set_all(client, range(DUE, SCHEDULES), began + 100 * 86_400)
        due_at = int(time.time() + 2 * (time.time() - began) * DUE / (SCHEDULES - DUE) + 10)
        set_all(client, range(DUE), due_at)
        for name in ("changed", "deleted"):
            client.set_schedule("tick", name, "old", interval=1)
        growth = max(resident_mib(node) - mib for node, mib in zip(cluster.nodes, before, strict=True))
        leader = cluster.leader()

        time.sleep(due_at + 0.2 - time.time())
        leader.kill()
        client.set_schedule("tick", "changed", "new", interval=1)
        client.delete_schedule("tick", "deleted")
        old = sum(message.value == b"old" for message in client.peek("tick", limit=10_000))

        until(lambda: stored(client, "digest") >= DUE, timeout_s=120)
        print(f"the last job was {time.time() - due_at:.1f} s late; the schedules took {growth} MiB")
        cluster.heal()
        cluster.add_shard()
        cluster.move("digest")
        cluster.fail_over()

        jobs = client.peek("digest", limit=2 * DUE)
        assert Counter(job.json() for job in jobs) == Counter(range(DUE))
        assert {job.headers["mortarmq-scheduled-at"] for job in jobs} == {str(due_at * 1000)}
        assert Counter(it["published"] for it in client.schedules("digest")) == {0: SCHEDULES - DUE, 1: DUE}

        ticks = Counter(message.value for message in client.peek("tick", limit=10_000))
        assert (ticks[b"old"], ticks[b"new"] > 0) == (old, True)
