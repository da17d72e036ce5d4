"""Handlers that run too long."""

import asyncio
import threading
import time
from contextlib import suppress
from datetime import timedelta

import pytest

from harness import until
from mortarmq import AsyncClient, Client, Outgoing, Publish


async def ignore_stop_until(condition):
    while not condition():
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(0.01)


@pytest.fixture
def unblocked():
    event = threading.Event()
    yield event
    event.set()


@pytest.mark.parametrize("returns", [False, True])
def test_timeout_costs_an_attempt(client, topic, drain, returns):
    client.update_group(topic, max_attempts=2)
    client.publish(topic, 1)

    async def handle(message):
        while not returns:
            message.check_lease()
            await asyncio.sleep(0.01)
        await ignore_stop_until(lambda: message.lease_lost)
        return Publish(topic, ["late"])

    drain(topic, handle, handler_timeout=timedelta(milliseconds=100))

    (letter,) = client.list_dead_letters(topic)
    assert (letter.attempts, letter.error) == (2, "HandlerTimeoutError: the handler exceeded its timeout of 0.1 s")
    assert len(client.peek(topic)) == 1


@pytest.mark.parametrize("style", ["asyncio"])
def test_blocking_handler_times_out_alone(client, topic, drain):
    client.update_group(topic, max_attempts=1)
    client.publish_batch(topic, ["waits", "blocks"])

    async def handle(message):
        await asyncio.sleep(0.1 if message.text == "waits" else 0)
        if message.text == "blocks":
            time.sleep(2.5)

    drain(topic, handle, handler_timeout=1, concurrency=2)
    assert [letter.message.text for letter in client.list_dead_letters(topic)] == ["blocks"]


@pytest.mark.parametrize("style", ["asyncio"])
@pytest.mark.parametrize("overrun", [0.3, 1.5])
def test_handler_catches_up_after_a_block(client, topic, drain, caplog, overrun):
    client.update_group(topic, max_attempts=1)
    client.publish_batch(topic, ["waits", "blocks"])
    calls = []

    async def handle(message):
        calls.append(message.text)
        if message.text == "blocks":
            until(lambda: "exceeded its timeout" in caplog.text)
            time.sleep(overrun)
        await asyncio.sleep(0.1)

    drain(topic, handle, handler_timeout=3, concurrency=2)
    assert calls == ["waits", "blocks"]
    assert [letter.message.text for letter in client.list_dead_letters(topic)] == ["blocks"]


@pytest.mark.parametrize("style", ["asyncio"])
def test_hung_loop_keeps_only_the_lease_that_has_timed_out(client, broker, topic, drain, monkeypatch):
    monkeypatch.setattr("mortarmq._dispatcher.local.BLOCKED_LEASES_MAX", 1)
    client.publish_batch(topic, ["waits", "blocks"])
    causes = {}

    async def handle(message):
        causes[message.text] = message.cause
        if (message.text, message.cause) == ("blocks", "first"):
            with Client(broker.url) as observer:
                until(lambda: observer.get_group(topic)["in_flight"] == 1)
            time.sleep(1)
        await asyncio.sleep(0.1)

    drain(topic, handle, handler_timeout=2.5, concurrency=2, lease=5)
    assert causes == {"waits": "lease_expired", "blocks": "nacked"}


@pytest.mark.parametrize("turns", [2, 6, 12])
def test_blocked_loop_fails_no_request(broker, topic, turns):
    async def publish():
        async with AsyncClient(broker.url, timeout=0.6) as client:
            published = asyncio.create_task(client.publish(topic, 1))
            for _ in range(turns):
                await asyncio.sleep(0)
            time.sleep(0.7)
            await published
            return await client.peek(topic)

    assert len(asyncio.run(publish())) == 1


@pytest.mark.parametrize("concurrency", [1, 2])
def test_hung_handler_keeps_its_slot_and_its_lease(client, topic, start, unblocked, caplog, concurrency):
    client.publish_batch(topic, [Outgoing(text, key="k") for text in ("hangs", "next")])
    calls = []

    async def handle(message):
        calls.append((message.text, message.cause))
        await ignore_stop_until(unblocked.is_set)

    start(topic, handle, handler_timeout=3, lease=5, concurrency=concurrency, prefetch=10)
    until(lambda: "has not stopped" in caplog.text)
    time.sleep(5)
    assert calls == [("hangs", "first")]

    unblocked.set()
    until(lambda: client.get_group(topic)["delivered"] == 2)
    assert calls == [("hangs", "first"), ("hangs", "nacked"), ("next", "first")]


def test_late_return_adds_no_slot(client, topic, start, unblocked, caplog):
    client.update_group(topic, max_attempts=1)
    client.publish_batch(topic, [Outgoing(text, key="k") for text in ("hangs", "next")])
    running = set()
    overlaps = []

    async def handle(message):
        if message.text == "hangs":
            await ignore_stop_until(unblocked.is_set)
            return
        running.add(message.sequence)
        await asyncio.sleep(0.02)
        overlaps.append(len(running))
        running.remove(message.sequence)

    start(topic, handle, handler_timeout=3, prefetch=10)
    until(lambda: "has not stopped" in caplog.text)
    unblocked.set()
    until(lambda: overlaps)
    assert [it.reason for it in client.list_dead_letters(topic)] == ["nacked"]

    client.publish_batch(topic, range(10))
    until(lambda: client.get_group(topic)["depth"] == 0)
    assert overlaps == [1] * 11
    assert client.get_group(topic)["delivered"] == 11


def test_hung_handlers_in_every_slot_fail_the_run(client, topic, drain, unblocked):
    client.publish(topic, 1)

    async def handle(message):
        await ignore_stop_until(unblocked.is_set)

    with pytest.raises(RuntimeError, match=r"every slot is held .* restart the process$"):
        drain(topic, handle, handler_timeout=0.01, grace=0.1)


def test_slow_handler_is_reported(client, topic, drain, caplog, monkeypatch):
    monkeypatch.setattr("mortarmq._dispatcher.dispatcher._SLOW_LEASES", 0)
    client.publish(topic, 1)

    async def handle(message):
        await ignore_stop_until(lambda: "handler_timeout" in caplog.text)
        await asyncio.sleep(0.2)

    drain(topic, handle)
    assert caplog.text.count("the handler of 0:1 has run for") == 1
