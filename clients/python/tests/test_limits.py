"""Under a limit or priorities, a worker leases only the messages that it can start."""

import asyncio

import pytest

from harness import until
from mortarmq import Outgoing


@pytest.fixture
def hold(start):
    """Starts a worker whose handlers never finish, and returns the list of their messages."""
    started = []

    async def handle(message):
        started.append(message)
        while not message.lease_lost:
            await asyncio.sleep(0.01)

    def hold(topic, **options):
        start(topic, handle, grace=0, **options)
        return started

    return hold


@pytest.mark.parametrize("limit", ["rate_limit", "max_leases", "max_leases_per_key", "key_interval_ms", "max_priority"])
def test_limit_turns_prefetch_off(client, topic, hold, caplog, limit):
    name = client.create_topic(f"{topic}-limited", **{limit: 9})["name"]
    client.publish_batch(name, range(20))

    started = hold(name, group="new", concurrency=3, prefetch=50)
    until(lambda: len(started) == 3)
    assert client.get_group(name, "new")["in_flight"] == 3
    assert caplog.text.count(f"prefetch is off, because it would defeat {limit}") == 1


@pytest.mark.parametrize(("setting", "leases"), [("keep_latest", 3), ("fair", 20)])
def test_prefetch_in_a_fair_group(client, topic, hold, caplog, setting, leases):
    client.update_group(topic, order="none", **{setting: True})
    client.publish_batch(topic, [Outgoing(1, key=str(key)) for key in range(20)])

    started = hold(topic, concurrency=3, prefetch=50)
    until(lambda: len(started) == 3 and client.get_group(topic)["in_flight"] == leases)
    assert "order=none" not in caplog.text


def test_hot_key_wastes_no_rate(client, topic, hold):
    client.update_group(topic, rate_limit=3, rate_interval_ms="1h")
    client.publish_batch(topic, [Outgoing(1, key=key) for key in "aaaabc"])

    started = hold(topic, concurrency=8)
    until(lambda: {it.key for it in started} == set("abc"))


def test_first_hot_key_is_released(client, topic, hold):
    client.update_group(topic, max_leases=4)
    client.publish_batch(topic, [Outgoing(1, key=key) for key in [None, *"aaaabc"]])

    started = hold(topic, concurrency=8)
    until(lambda: {it.key for it in started} == {None, *"abc"})


def test_urgent_job_passes_its_key(client, topic, hold):
    name = client.create_topic(f"{topic}-ranked", max_priority=1)["name"]
    client.publish(name, "slow", key="k")
    started = hold(name, concurrency=2)
    until(lambda: started)

    client.publish(name, "urgent", key="k", priority=1)
    until(lambda: len(started) == 2)


def test_running_worker_follows_a_limit(client, topic, hold, caplog):
    client.publish(topic, 1)
    started = hold(topic, concurrency=2, prefetch=50)
    until(lambda: started)

    client.update_group(topic, max_leases=9)
    client.publish_batch(topic, range(20))
    until(lambda: "prefetch is off" in caplog.text and len(started) == 2)
    # The response that names the limit was asked for with prefetch, and its surplus is released.
    until(lambda: client.get_group(topic)["in_flight"] == 2)
