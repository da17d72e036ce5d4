"""Handlers that run too long."""

import asyncio
import threading
from contextlib import suppress
from datetime import timedelta

import pytest

from harness import until
from mortarmq import Outgoing, Publish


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


def test_hung_handler_frees_its_slot(client, topic, start, unblocked):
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

    start(topic, handle, handler_timeout=1, prefetch=10)
    until(lambda: overlaps)
    assert [it.reason for it in client.list_dead_letters(topic)] == ["nacked"]

    unblocked.set()
    client.publish_batch(topic, range(10))
    until(lambda: client.get_group(topic)["depth"] == 0)
    assert overlaps == [1] * 11, "the late return must not add a slot"
    assert client.get_group(topic)["delivered"] == 11


def test_hung_handlers_are_bounded(client, topic, drain, unblocked, monkeypatch):
    monkeypatch.setattr("mortarmq._consumer._ABANDONED_MAX", 0)
    client.publish(topic, 1)

    async def handle(message):
        await ignore_stop_until(unblocked.is_set)

    with pytest.raises(RuntimeError, match="have not stopped after their timeout"):
        drain(topic, handle, handler_timeout=0.01)


def test_slow_handler_is_reported(client, topic, drain, caplog, monkeypatch):
    monkeypatch.setattr("mortarmq._consumer._SLOW_LEASES", 0)
    client.publish(topic, 1)

    async def handle(message):
        await ignore_stop_until(lambda: "handler_timeout" in caplog.text)
        await asyncio.sleep(0.2)

    drain(topic, handle)
    assert caplog.text.count("the handler of 0:1 has run for") == 1
