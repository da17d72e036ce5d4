"""Concurrent publishes share requests, and a busy worker settles and receives in one."""

import asyncio
import json
import re
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest

from harness import until
from mortarmq import AsyncClient, Client, InvalidRequestError, OutcomeUnknownError, _combine
from test_transaction import BAD_GATEWAY, texts
from test_worker import counters, kind_of


@pytest.fixture
def together(connect, relay, topic, monkeypatch):
    """Publishes values while an earlier request is held up. Returns their results, and the number of requests."""
    monkeypatch.setattr("mortarmq.client.PATIENCE", 30)
    joined, join = [], _combine.Batches.join
    monkeypatch.setattr(_combine.Batches, "join", lambda *arguments: (join(*arguments), joined.append(1))[0])

    def together(values, respond=lambda forward: forward(), **options):
        client, requests = connect(relay.url), []

        def intercept(_, forward):
            requests.append(1)
            if len(requests) > 1:
                return respond(forward) if len(requests) == 2 else forward()
            until(lambda: len(joined) > len(values))
            return forward()

        relay.intercept = intercept
        with ThreadPoolExecutor(len(values) + 1) as threads:
            threads.submit(client.publish, topic, "first")
            until(lambda: requests)
            calls = [threads.submit(client.publish, topic, value, **options) for value in values]
        return [call.exception() or call.result() for call in calls], len(requests) - 1

    return together


def test_each_call_learns_the_place_of_its_own_message(client, topic, together):
    results, requests = together(list("abcdefgh"))
    stored = texts(client, topic)
    assert ([stored[it.sequence - 1] for it in results], requests) == (list("abcdefgh"), 1)


def test_p3_calls_with_one_idempotency_key_store_one_message(client, topic, together):
    results, _ = together(["a"] * 4, idempotency_key="k")
    assert sorted(it[:3] for it in results) == [(0, 2, False), *[(0, 2, True)] * 3]
    assert texts(client, topic) == ["first", "a"]


def test_p2_an_invalid_or_oversized_message_fails_alone(client, topic, together):
    client.update_topic(topic, max_message_bytes=1000)
    (a, empty, large, huge, b), _ = together(["a", "", "x" * 2000, "y" * 2**21, "b"])

    assert [type(it) for it in (empty, large, huge)] == [InvalidRequestError] * 3
    assert "empty" in str(empty)
    stored = texts(client, topic)
    assert (len(stored), stored[a.sequence - 1], stored[b.sequence - 1]) == (3, "a", "b")


def test_p3_a_shared_request_whose_response_is_lost_is_stored_once(client, topic, together):
    results, _ = together(list("abc"), lambda forward: forward() and BAD_GATEWAY)
    assert [it.deduplicated for it in results] == [True] * 3
    assert sorted(texts(client, topic)) == ["a", "b", "c", "first"]


def test_p2_a_refusal_does_not_undo_the_unknown_outcome_of_a_shared_request(client, topic, together):
    def store_and_delete(forward):
        forward()
        client.delete_topic(topic)
        return BAD_GATEWAY

    results, _ = together(list("abc"), store_and_delete)
    assert [type(it) for it in results] == [OutcomeUnknownError] * 3
    assert len({it.idempotency_key for it in results}) == 3


def test_a_request_that_hangs_holds_up_no_other_publish(connect, relay, topic):
    client, held, is_done = connect(relay.url), [], threading.Event()
    relay.intercept = lambda _, forward: forward() if held else (held.append(1), is_done.wait(), forward())[-1]

    with ThreadPoolExecutor() as threads:
        threads.submit(client.publish, topic, 1)
        until(lambda: held)
        try:
            assert threads.submit(client.publish, topic, 2).result(timeout=5).sequence == 1
        finally:
            is_done.set()


@pytest.mark.parametrize(("earlier", "stored"), [("", "abc"), ("0", "0bc")], ids=["sent", "waiting"])
def test_canceling_one_call_does_not_affect_those_in_its_request(broker, topic, earlier, stored):
    async def start(client, values):
        calls = [asyncio.create_task(client.publish(topic, value)) for value in values]
        for _ in range(2):
            await asyncio.sleep(0)
        return calls

    async def main():
        async with AsyncClient(broker.url) as client:
            others = await start(client, earlier)
            first, *rest = await start(client, "abc")
            first.cancel()

            assert not any(it.deduplicated for it in await asyncio.gather(*others, *rest))
            return "".join(sorted(message.text for message in await client.peek(topic)))

    assert asyncio.run(main()) == stored


def test_a_signal_handler_can_publish_during_a_publish(relay, topic):
    results, main = [], threading.get_ident()

    def interrupt(_, forward):
        relay.intercept = lambda _, forward: forward()
        signal.pthread_kill(main, signal.SIGUSR1)
        until(lambda: results)
        return forward()

    relay.intercept = interrupt
    with Client(relay.url) as client:
        previous = signal.signal(signal.SIGUSR1, lambda *_: results.append(client.publish(topic, 2)))
        try:
            results.append(client.publish(topic, 1))
        finally:
            signal.signal(signal.SIGUSR1, previous)
    assert [it.sequence for it in results] == [1, 2]


def test_a_busy_worker_needs_one_request_and_one_sync_per_job(broker, client, connect, relay, topic, drain):
    def syncs():
        metrics = httpx.get(f"{broker.url}/metrics", trust_env=False).text
        return int(re.search(r"^mortarmq_journal_fsync_seconds_count.* (\d+)$", metrics, re.M)[1])

    client.publish_batch(topic, range(50))
    routes, seen, before = [], [], syncs()

    def intercept(route, forward):
        routes.append(kind_of(route, response := forward()))
        return response

    relay.intercept = intercept
    drain(topic, lambda message: seen.append(message.json()), client=connect(relay.url))
    assert seen == list(range(50))
    assert routes[:51] == ["poll", *["ack"] * 50]
    # A loop that happens to be awake can take a settlement before its receive is there.
    assert 50 < syncs() - before < 70


def test_a_worker_polls_if_its_acks_receive_nothing(client, connect, relay, topic, drain):
    """The broker omits `messages` if only the receive has failed."""
    client.publish_batch(topic, range(5))
    causes = []

    def intercept(route, forward):
        response = forward()
        if kind_of(route, response) != "ack" or not (messages := response.json().get("messages")):
            return response

        handles = {"receipt_handles": [message["receipt_handle"] for message in messages]}
        release = response.url.copy_with(path=f"/v1/topics/{topic}/ack", query=b"settle=release")
        httpx.post(release, json=handles, trust_env=False).raise_for_status()
        return httpx.Response(200, content=json.dumps({"results": response.json()["results"]}))

    relay.intercept = intercept
    drain(topic, lambda message: causes.append(message.cause), client=connect(relay.url))
    assert causes == ["first", "released", "first", "first", "first"]


def test_a_stopping_worker_releases_what_its_last_ack_received(client, connect, relay, topic, start):
    client.publish_batch(topic, range(3))
    runs = []

    def intercept(route, forward):
        if kind_of(route, response := forward()) == "ack":
            until(lambda: runs)[0].stop()
            time.sleep(0.2)
        return response

    relay.intercept = intercept
    runs.append(start(topic, lambda _: None, client=connect(relay.url)))
    runs[0].result()
    assert counters(client, topic) == {"delivered": 1, "depth": 2}
