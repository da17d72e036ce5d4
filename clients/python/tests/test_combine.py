"""Concurrent writes share requests, and a busy worker settles and receives in one."""

import asyncio
import json
import re
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

import httpx
import pytest

from harness import until
from harness.nodes import token, token_entry
from harness.proxy import proxy_to
from mortarmq import AsyncClient, Client, InvalidRequestError, OutcomeUnknownError, _combine
from mortarmq._retry import Combinable, Request
from mortarmq.testing import Broker
from test_transaction import BAD_GATEWAY, lease, texts
from test_worker import counters, kind_of


@pytest.fixture
def joined(monkeypatch):
    """Gets an item for each call that has joined a batch."""
    joined, join = [], _combine.Batches.join
    monkeypatch.setattr(_combine.Batches, "join", lambda *args, **kwargs: (join(*args, **kwargs), joined.append(1))[0])
    return joined


@pytest.fixture
def patient(monkeypatch):
    """No request counts as stalled."""
    for module in ("client", "_combine"):
        monkeypatch.setattr(f"mortarmq.{module}.PATIENCE", 30)


@pytest.fixture
def at_once(connect, relay, topic, joined, patient):
    """Calls functions with one client while an earlier request is held up. Returns their results and their routes."""
    client = connect(relay.url)

    def at_once(functions, respond=lambda forward: forward()):
        routes = []
        joined.clear()

        def intercept(route, forward):
            routes.append(route)
            if len(routes) > 1:
                return respond(forward) if len(routes) == 2 else forward()
            until(lambda: len(joined) > len(functions))
            return forward()

        relay.intercept = intercept
        with ThreadPoolExecutor(len(functions) + 1) as threads:
            threads.submit(client.publish, topic, "first")
            until(lambda: routes)
            calls = [threads.submit(function, client) for function in functions]
        return [call.exception() or call.result() for call in calls], routes[1:]

    return at_once


@pytest.fixture
def together(at_once, topic):
    """Publishes values to one topic at once."""
    return lambda values, *respond, **options: at_once([publish(topic, it, **options) for it in values], *respond)


@pytest.fixture
def topics(client, topic):
    return [client.create_topic(f"{topic}-{name}", partitions=1)["name"] for name in "abc"]


def publish(topic, value, **options):
    return lambda client: client.publish(topic, value, **options)


def save(topic, handle):
    query = {"receipt_handle": handle, "settle": "save", "group": "default"}
    request = Request("POST", f"/topics/{topic}/ack", query, {"values": {"a": 1}}, combinable=Combinable("save", topic))
    return lambda client: client._send(request) and None


def commit(topic, handle, target):
    return lambda client: client.ack_and_publish(topic, [handle], target, ["out"])


def test_each_call_learns_the_place_of_its_own_message(client, topic, together):
    results, routes = together(list("abcdefgh"))
    stored = texts(client, topic)
    assert ([stored[it.sequence - 1] for it in results], routes) == (list("abcdefgh"), ["batch"])


def test_publishes_to_many_topics_share_a_request(client, topics, at_once):
    sent = [(topic, f"{topic} {number}") for number in range(3) for topic in topics]
    results, routes = at_once([publish(*it) for it in sent])
    assert ([(it.topic, texts(client, it.topic)[it.sequence - 1]) for it in results], routes) == (sent, ["writes"])


def test_p2_a_refused_write_fails_alone(broker, client, topics, at_once):
    source, target, other = topics
    jobs = client.publish_batch(source, range(3))
    saving, committing, ended = lease(broker, source)
    client.ack_and_publish(source, [ended], target, ["earlier"])

    taken = [publish(other, "a"), save(source, saving), commit(source, committing, target)]
    refused = [publish("missing", "b"), save(source, ended), commit(source, ended, target)]
    (published, saved, (committed,), *errors), routes = at_once(taken + refused)

    assert (published.sequence, saved, committed.sequence, routes) == (1, None, 2, ["writes"])
    assert [(it.status, it.outcome) for it in errors] == [(404, "refused"), (410, "refused"), (410, "refused")]
    assert errors[2].committed
    assert httpx.get(f"{broker.url}/v1/jobs/{jobs[0].id}/saved", trust_env=False).json()["values"] == {"a": 1}


def test_a_write_without_a_grant_fails_alone(patient):
    async def publish_both(client):
        async with client:
            return await asyncio.gather(client.publish("a", 1), client.publish("b", 1), return_exceptions=True)

    with Broker(tokens=[token_entry("admin", admin=[]), token_entry("web", produce=["a"])]) as broker:
        with Client(broker.url, token=token("admin")) as admin:
            for topic in "ab":
                admin.create_topic(topic)
        published, error = asyncio.run(publish_both(AsyncClient(broker.url, token=token("web"))))
    assert (published.deduplicated, error.code) == (False, "FORBIDDEN")


def test_a_full_topic_has_its_own_requests_until_one_succeeds(client, topics, at_once):
    client.update_topic(full := topics[0], max_ready=1)
    client.publish(full, "earlier")

    def make_room_afterward(forward):
        response = forward()
        client.update_topic(full, max_ready=100)
        return response

    calls = [publish(topic, "a") for topic in topics]
    assert at_once(calls, make_room_afterward)[1] == ["writes", "batch"]
    assert sorted(at_once(calls)[1]) == ["batch", "writes"]
    assert at_once(calls)[1] == ["writes"]
    assert [len(texts(client, topic)) for topic in topics] == [4, 3, 3]


@pytest.mark.parametrize("response", [BAD_GATEWAY, httpx.Response(204)], ids=["lost", "empty"])
def test_p3_writes_whose_response_is_lost_are_stored_once(broker, client, topics, at_once, response):
    source, target, other = topics
    client.publish_batch(source, range(2))
    saving, committing = lease(broker, source)

    calls = [publish(other, "a"), save(source, saving), commit(source, committing, target)]
    (published, *others), routes = at_once(calls, lambda forward: forward() and response)
    assert (published.deduplicated, others) == (True, [None, None])
    assert sorted(routes) == ["ack", "batch", "transaction", "writes"]
    assert (texts(client, other), texts(client, target)) == (["a"], ["out"])


@pytest.mark.parametrize("status", [403, 404, 405])
def test_publishes_share_requests_by_topic_if_a_gateway_blocks_the_route(broker, client, topics, at_once, status):
    source, *targets = topics
    client.publish_batch(source, range(2))
    saves = [save(source, handle) for handle in lease(broker, source)]
    calls = [*saves, *(publish(topic, "a") for topic in targets * 2)]

    assert at_once(calls, lambda _: httpx.Response(status))[1].count("writes") == 1
    results, routes = at_once(calls)
    assert (results[:2], set(routes)) == ([None, None], {"ack", "batch"})
    assert [texts(client, topic) for topic in targets] == [["a"] * 4] * 2


def test_an_empty_group_is_the_default_in_a_shared_request(broker, client, topics, at_once):
    source, target, other = topics
    client.publish(source, 1)
    handles = lease(broker, source)
    at_once([publish(other, "a"), lambda it: it.ack_and_publish(source, handles, target, ["out"], group="")])
    assert texts(client, target) == ["out"]


def test_a_call_with_its_own_headers_shares_no_request(broker, topic):
    async def publish_both():
        async with AsyncClient(broker.url) as client:
            calls = client.publish(topic, 1), client.publish_batch(topic, [1], idempotency_key="k")
            _, (published,) = await asyncio.gather(*calls)
            return published.deduplicated

    assert [asyncio.run(publish_both()) for _ in range(2)] == [False, True]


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


def test_a_topic_that_hangs_holds_up_no_other(broker, connect, topics, joined):
    slow, *others = topics
    held, is_done = [], threading.Event()

    with proxy_to(urlsplit(broker.url).port) as proxy, ThreadPoolExecutor(6) as threads:
        proxy.inspect = lambda data: (held.append(1), is_done.wait(), None)[-1] if slow.encode() in data else None
        client = connect(proxy.endpoint, timeout=600)
        try:
            threads.submit(client.publish, slow, 1)
            until(lambda: held, interval_s=0.001)
            for count, topic in enumerate(others):
                threads.submit(client.publish, slow, 1)
                until(lambda count=count: len(joined) >= 2 + 2 * count, interval_s=0.001)
                assert threads.submit(client.publish, topic, 1).result(timeout=30).sequence == 1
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
