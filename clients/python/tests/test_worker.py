"""The workers: settling, leases, order and shutdown."""

import asyncio
import collections
import contextvars
import functools
import os
import random
import signal
import subprocess
import sys
import time
from concurrent.futures import Future
from contextlib import suppress

import httpx
import pytest

from harness import until
from mortarmq import AsyncClient, AsyncWorker, Client, NotFoundError, Outgoing, Publish, Reject, Retry, Worker

TRACE = {"traceparent": "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01", "tracestate": "a=b"}


async def wait_for(condition):
    while not condition():
        await asyncio.sleep(0.01)


def kind_of(route, response):
    """Polls and settlements share a route, so a relay tells them apart by the broker's response."""
    if route != "work":
        return route
    return "ack" if response.json()["results"] else "poll"


def counters(client, topic):
    group = client.get_group(topic)
    return {name: group[name] for name in ("delivered", "dlq", "depth", "in_flight") if group[name]}


def test_an_exception_nacks_with_its_text_until_the_message_is_a_dead_letter(client, topic, drain):
    client.update_topic(topic, max_attempts=5)
    client.publish_batch(topic, ["good", "bad"])
    calls = []

    def handle(message):
        calls.append((message.text, message.attempt, message.cause))
        if message.text == "bad":
            raise ValueError("a&settle=ack\n\udc80" + "é" * 100_000)

    drain(topic, handle)
    assert calls == [("good", 1, "first"), ("bad", 1, "first"), *[("bad", n, "nacked") for n in range(2, 6)]]
    (letter,) = client.list_dead_letters(topic)
    assert letter.error.startswith("ValueError: a&settle=ack\n?ééé")
    assert counters(client, topic) == {"delivered": 1, "dlq": 1}


def test_retry_sets_the_delay_and_reject_skips_the_retries(client, topic, drain):
    client.publish(topic, 1)
    times = []

    def handle(message):
        times.append(time.monotonic())
        raise Retry("busy", delay=0.3) if message.attempt == 1 else Reject("hopeless")

    drain(topic, handle)
    assert times[1] - times[0] >= 0.3
    assert [(it.reason, it.error, it.attempts) for it in client.list_dead_letters(topic)] == [
        ("rejected", "hopeless", 2)
    ]


def test_ids_reveal_a_duplicate(client, broker, topic, drain):
    headers = {"Mortar-Producer-Id": str(2**63 - 3), "Mortar-Producer-Seq": "1"}
    httpx.post(f"{broker.url}/v1/topics/{topic}/produce", json=1, headers=headers, trust_env=False).raise_for_status()
    seen = []

    def handle(message):
        seen.append(message)
        if message.attempt == 1:
            raise Retry(delay=0)

    drain(topic, handle)
    client.publish(topic, 2)

    leased = [event["delivery_id"] for event in client.trace(topic, 0, 1)["events"] if event["stage"] == "leased"]
    assert [it.delivery_id for it in seen] == leased
    assert [(it.producer_id, it.producer_seq) for it in seen + client.peek(topic)] == [(2**63 - 3, 1)] * 3 + [(0, 0)]


def test_a_handler_that_runs_for_five_lease_lengths_runs_once(client, topic, start):
    client.update_group(topic, lease_ms=1000)
    client.publish_batch(topic, [Outgoing("slow", key="k"), Outgoing("waiting", key="k")])
    calls = []

    async def handle(message):
        calls.append((message.text, message.cause))
        await asyncio.sleep(5 if message.text == "slow" else 0)

    for _ in range(2):
        start(topic, handle, concurrency=2)
    until(lambda: counters(client, topic) == {"delivered": 2})
    assert calls == [("slow", "first"), ("waiting", "first")]


def test_handlers_that_never_wait_do_not_starve_the_renewals(client, topic, drain):
    client.publish_batch(topic, range(100))
    causes = []
    drain(topic, lambda message: (causes.append(message.cause), time.sleep(0.015)), prefetch=100, lease=1)
    assert causes == ["first"] * 100


@pytest.mark.parametrize("style", ["asyncio"])
@pytest.mark.parametrize("waits_first", [False, True])
def test_blocked_loop_keeps_leases(client, topic, drain, waits_first):
    client.publish_batch(topic, range(120))
    causes = []

    async def handle(message):
        if waits_first:
            await asyncio.sleep(0.05)
        causes.append(message.cause)
        time.sleep(0.025)

    drain(topic, handle, concurrency=120, lease=2)
    assert causes == ["first"] * 120


@pytest.mark.parametrize("style", ["asyncio"])
def test_hung_loop_loses_leases(client, broker, topic, drain, monkeypatch):
    monkeypatch.setattr("mortarmq._dispatcher.local.BLOCKED_LEASES_MAX", 1)
    client.publish(topic, 1)
    causes = []

    def handle(message):
        causes.append(message.cause)
        with Client(broker.url) as observer:
            until(lambda: len(causes) > 1 or counters(observer, topic) == {"depth": 1})

    drain(topic, handle, lease=1)
    assert causes == ["first", "lease_expired"]


def test_a_lost_lease_stops_the_handler(client, topic, start):
    client.publish_batch(topic, [Outgoing(index, key="k") for index in range(2)])
    events = []

    async def handle(message):
        events.append(message.text)
        try:
            await wait_for(message.check_lease)
        except BaseException as error:
            events.append(type(error).__name__)
            raise

    # With this lease, only the broker's response to a renewal can stop the handler within the timeout.
    run = start(topic, handle, prefetch=1, lease=4.5)
    until(lambda: events)
    client.purge(topic)
    until(lambda: len(events) == 2, timeout_s=3.5)
    run.stop()
    run.result()
    assert events == ["0", "LeaseLostError" if isinstance(client, Client) else "CancelledError"]


def test_p4_a_handler_that_returns_because_its_lease_is_lost_does_not_ack(connect, mortarmq_broker, start):
    client = connect(mortarmq_broker.url)
    client.create_topic("jobs")
    client.publish("jobs", 1)
    events = []

    async def handle(message):
        events.append(message.cause)
        with suppress(asyncio.CancelledError):
            await wait_for(lambda: message.lease_lost or message.cause != "first")
        events.append("returned")

    run = start("jobs", handle, client=client, lease=2, until_empty=True)
    until(lambda: events)
    # A lease does not run while the broker is down, so an ack would succeed afterward.
    mortarmq_broker.kill()
    until(lambda: len(events) == 2)
    mortarmq_broker.restart()
    run.result()
    assert events == ["first", "returned", "released", "returned"]


def test_a_worker_outlasts_an_outage_and_its_acks_wait_for_the_broker(connect, mortarmq_broker, start, caplog):
    client = connect(mortarmq_broker.url, timeout=1)
    client.create_topic("jobs")
    client.publish("jobs", "before")
    handled = []

    def handle(message):
        if not handled:
            mortarmq_broker.kill()
        handled.append(message.text)

    start("jobs", handle, client=client)
    until(lambda: "cannot settle" in caplog.text and "cannot receive" in caplog.text)
    mortarmq_broker.restart()
    client = connect(mortarmq_broker.url)
    client.publish("jobs", "after")
    until(lambda: counters(client, "jobs") == {"delivered": 2})
    assert handled == ["before", "after"]


def test_p8_each_key_is_handled_in_order_by_two_workers_despite_failures(client, topic, start):
    client.update_group(topic, max_attempts=0)
    client.publish_batch(topic, [Outgoing(index, key=f"k{index % 7}") for index in range(350)])
    done, running, overlaps, rng = collections.defaultdict(list), set(), [], random.Random(1)

    async def handle(message):
        overlaps.append((message.key in running, len(running)))
        running.add(message.key)
        await asyncio.sleep(rng.random() / 200)
        running.discard(message.key)
        if rng.random() < 0.1:
            raise Retry(delay=0)
        done[message.key].append(message.json())

    for run in [start(topic, handle, concurrency=4, prefetch=20, until_empty=True) for _ in range(2)]:
        run.result()
    assert done == {f"k{key}": list(range(key, 350, 7)) for key in range(7)}
    assert not any(same_key for same_key, _ in overlaps)
    assert max(others for _, others in overlaps) > 1


def test_concurrency_is_reached_and_not_exceeded_although_one_key_comes_first(client, topic, start):
    client.publish_batch(topic, [*(Outgoing("hot", key="hot") for _ in range(10)), *["other"] * 10])
    started, proceed = [], []

    async def handle(message):
        started.append(message.text)
        await wait_for(lambda: proceed)

    run = start(topic, handle, concurrency=3, until_empty=True)
    until(lambda: len(started) >= 3)
    assert counters(client, topic) == {"depth": 20, "in_flight": 3}
    assert sorted(started) == ["hot", "other", "other"]
    proceed.append(True)
    run.result()


def test_without_key_order_a_failing_message_does_not_block_its_key(client, topic, start, caplog):
    client.update_group(topic, order="none", max_attempts=0)
    client.publish_batch(topic, [Outgoing(text, key="k") for text in ("bad", "good")])

    def handle(message):
        if message.text == "bad":
            raise Retry(delay=0)

    start(topic, handle, prefetch=10)
    until(lambda: client.get_group(topic)["delivered"])
    assert f"mortarmq groups set {topic}/default order=key" in caplog.text
    assert "released" not in client.get_group(topic)["retries_by"]


@pytest.mark.parametrize("first_order", ["key", "none"])
def test_unordered_key_is_shared(client, topic, start, first_order):
    client.update_group(topic, order=first_order)
    client.publish(topic, "first", key="k")
    running = []

    async def handle(message):
        if message.text != "first":
            running.append(message)
            await wait_for(message.check_lease)

    start(topic, handle, concurrency=4, grace=0)
    until(lambda: counters(client, topic) == {"delivered": 1})
    client.update_group(topic, order="none")
    client.publish_batch(topic, [Outgoing(1, key="k")] * 50)

    until(lambda: len(running) == 4)
    assert counters(client, topic)["in_flight"] <= (4 if first_order == "none" else 7)


def test_p8_worker_follows_new_order(client, topic, start):
    client.update_group(topic, order="none")
    client.publish(topic, 0, key="k")
    events = []

    async def handle(message):
        events.append(message.json())
        await asyncio.sleep(0.05)
        events.append(message.json())

    start(topic, handle, concurrency=4)
    until(lambda: counters(client, topic) == {"delivered": 1})
    client.update_group(topic, order="key")
    client.publish_batch(topic, [Outgoing(index, key="k") for index in (1, 2)])

    until(lambda: len(events) == 6)
    assert events == [0, 0, 1, 1, 2, 2]


def test_a_message_that_crashed_its_consumers_is_handled_alone(client, broker, topic, start):
    client.publish(topic, "poison")
    for _ in range(2):
        assert httpx.get(f"{broker.url}/v1/topics/{topic}/consume?lease_ms=0", trust_env=False).status_code == 200
    client.publish(topic, "other")
    events = []

    async def handle(message):
        events.append(message.text)
        await asyncio.sleep(0.3 if message.text == "poison" else 0)
        events.append("done")

    start(topic, handle, concurrency=4, until_empty=True).result()
    assert events == ["poison", "done", "other", "done"]


def test_stop_releases_unstarted_messages_at_once_and_finishes_the_running_one(client, topic, start, drain):
    client.publish_batch(topic, range(10))
    started, proceed = [], []

    async def handle(message):
        started.append(message.json())
        await wait_for(lambda: proceed)

    run = start(topic, handle, prefetch=20)
    until(lambda: started and counters(client, topic).get("in_flight") == 10)
    run.stop()
    until(lambda: counters(client, topic)["in_flight"] == 1)
    assert not run.done()
    proceed.append(True)
    run.result()
    assert (started, counters(client, topic)) == ([0], {"delivered": 1, "depth": 9})
    rest = []
    drain(topic, lambda message: rest.append((message.attempt, message.cause)))
    assert rest == [(1, "released")] * 9


def test_a_handler_that_outlasts_the_grace_period_is_stopped_and_its_message_released(client, topic, start):
    client.publish(topic, 1)
    started = []

    async def handle(message):
        started.append(message)
        await wait_for(message.check_lease)

    run = start(topic, handle, grace=0.1)
    until(lambda: started)
    run.stop()
    run.result()
    assert counters(client, topic) == {"depth": 1}
    assert client.trace(topic, 0, 1)["events"][-1]["cause"] == "released"


def test_deleting_the_topic_ends_the_worker_with_an_error(client, topic, start):
    client.publish(topic, 1)
    run = start(topic, lambda _: None)
    until(lambda: client.get_group(topic)["delivered"])
    client.delete_topic(topic)
    with pytest.raises(NotFoundError):
        run.result()


def test_a_failed_check_of_a_test_ends_the_worker(client, topic, drain):
    client.publish(topic, 1)
    with pytest.raises(pytest.fail.Exception, match="wrong"):
        drain(topic, lambda _: pytest.fail("wrong"))
    assert counters(client, topic) == {"depth": 1}


@pytest.mark.parametrize(("share", "least", "most"), [(0, 200, 200), (0.5, 250, 350), (1, 400, 400)])
def test_a_share_of_messages_is_handled_twice_on_request(client, topic, drain, share, least, most):
    client.publish_batch(topic, range(200))
    calls = collections.Counter()
    drain(topic, lambda message: calls.update([message.json()]), duplicates=share, prefetch=100)
    assert (len(calls), max(calls.values()) <= 2) == (200, True)
    assert least <= calls.total() <= most


def test_a_publish_in_a_handler_continues_the_trace_of_its_message(client, broker, topic, drain):
    client.create_topic(target := f"{topic}-next", partitions=1)
    client.publish_batch(topic, [Outgoing("traced", headers=TRACE | {"other": "x"}), "plain"])
    parents = []

    async def handle(message):
        parents.append(message.traceparent)
        async with AsyncClient(broker.url) as inner:
            await inner.publish_batch(target, [message.text, Outgoing("own", headers={"traceparent": "mine"})])

    drain(topic, handle)
    assert parents == [TRACE["traceparent"], None]
    assert [it.headers for it in client.peek(target)] == [TRACE, {"traceparent": "mine"}, {}, {"traceparent": "mine"}]


def test_each_handler_starts_with_the_context_of_run(style, client, broker, topic):
    client.publish_batch(topic, [Outgoing(text, key="k") for text in "abc"])
    tenant, seen = contextvars.ContextVar("tenant", default=None), []

    async def handle(message):
        seen.append(tenant.get())
        tenant.set(message.text)

    async def main():
        async with AsyncClient(broker.url) as client:
            await AsyncWorker(client, topic, handle, prefetch=10).run(until_empty=True)

    tenant.set("outer")
    if style == "asyncio":
        asyncio.run(main())
    else:
        Worker(client, topic, lambda it: (seen.append(tenant.get()), tenant.set(it.text))).run(until_empty=True)
    assert (seen, tenant.get()) == (["outer"] * 3, "outer")


def test_threads_share_nothing_from_the_context_of_run(broker, topic):
    session, seen = contextvars.ContextVar("session", default=None), []
    session.set(object())
    with Client(broker.url) as client:
        client.publish(topic, 1)
        Worker(client, topic, lambda _: seen.append(session.get()), concurrency=2).run(until_empty=True)
    assert seen == [None]


def test_a_stop_before_the_start_ends_only_the_next_run(broker, topic):
    with Client(broker.url) as client:
        client.publish(topic, 1)
        worker = Worker(client, topic, lambda _: None)
        worker.stop()
        worker.run()
        assert counters(client, topic) == {"depth": 1}
        worker.run(until_empty=True)
        assert counters(client, topic) == {"delivered": 1}


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_p4_a_handler_of_the_wrong_kind_acks_nothing(broker, topic):
    async def coroutine(_):
        pass

    def generator(_):
        yield

    async def async_generator(_):
        yield

    async def run_async(handler):
        async with AsyncClient(broker.url) as client:
            await AsyncWorker(client, topic, handler).run(until_empty=True)

    with Client(broker.url) as client:
        client.publish(topic, 1)
        for handler in [coroutine, lambda message: coroutine(message), generator, async_generator, lambda _: generator]:
            with pytest.raises(TypeError, match=r"use AsyncWorker|instead of doing its work"):
                Worker(client, topic, handler).run(until_empty=True)
        with pytest.raises(TypeError, match="use Worker"):
            asyncio.run(run_async(lambda _: None))
        for handler in [coroutine, generator, async_generator]:
            with pytest.raises(TypeError, match="instead of doing its work"):
                asyncio.run(run_async(functools.partial(asyncio.to_thread, handler)))
        assert counters(client, topic) == {"depth": 1}


def test_canceling_an_async_worker_stops_it_gracefully(broker, topic):
    async def main():
        async def handle(_):
            run.cancel()
            await asyncio.sleep(0.3)

        async with AsyncClient(broker.url) as client:
            await client.publish_batch(topic, range(3))
            run = asyncio.create_task(AsyncWorker(client, topic, handle, prefetch=5).run())
            await asyncio.wait([run])
            return run.cancelled(), len(asyncio.all_tasks())

    assert asyncio.run(main()) == (True, 1)
    with Client(broker.url) as client:
        assert counters(client, topic) == {"delivered": 1, "depth": 2}


def test_p4_a_second_cancellation_acks_nothing(broker, topic):
    async def main():
        async def handle(_):
            with suppress(asyncio.CancelledError):
                while True:
                    run.cancel()
                    await asyncio.sleep(0.1)

        async with AsyncClient(broker.url) as client:
            await client.publish(topic, 1)
            run = asyncio.create_task(AsyncWorker(client, topic, handle).run())
            await asyncio.wait([run])

    asyncio.run(main())
    with Client(broker.url) as client:
        until(lambda: counters(client, topic) == {"depth": 1})


def test_a_worker_reads_dead_letters_in_its_own_group(client, topic, drain):
    def reject(_):
        raise Reject("hopeless")

    client.publish(topic, "bad")
    drain(topic, reject)
    seen = []
    drain(f"$dlq.{topic}", seen.append, group="audit")
    assert [(it.text, it.group) for it in seen] == [("bad", "audit")]


def test_a_missing_topic_fails_the_run(drain):
    with pytest.raises(NotFoundError):
        drain("missing", print)


def test_prefetched_messages_start_in_order(client, topic, drain):
    client.publish_batch(topic, range(1000))
    seen = []
    drain(topic, lambda message: seen.append(message.json()), prefetch=300)
    assert seen == list(range(1000))


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_stops_a_blocking_worker_gracefully(broker, topic, number):
    program = f"""
import os, time, mortarmq
def handle(message):
    os.kill(os.getpid(), {number})
    time.sleep(0.3)
mortarmq.Worker(mortarmq.Client(), {topic!r}, handle, prefetch=5).run()
"""
    with Client(broker.url) as client:
        client.publish_batch(topic, range(3))
        subprocess.run([sys.executable, "-c", program], env=os.environ | {"MORTARMQ_URL": broker.url}, check=True)
        assert counters(client, topic) == {"delivered": 1, "depth": 2}


@pytest.mark.parametrize("option", [{"concurrency": 0}, {"prefetch": -1}, {"lease": 0.5}, {"duplicates": 20}])
def test_a_bad_option_is_named(option):
    with Client() as client, pytest.raises(ValueError, match=f"^{next(iter(option))} must"):
        Worker(client, "jobs", print, **option)


@pytest.mark.parametrize(
    ("result", "mistake"),
    [
        (Retry(delay=1), "instead of raising"),
        (Reject, "instead of raising"),
        (ValueError, "instead of raising"),
        ([Publish("next", [1])], "output would be lost"),
        (frozendict(next=Publish("next", [1])), "output would be lost"),
        (Outgoing(1), "output would be lost"),
        (map(print, [1]), "instead of doing its work"),
        (Future(), "pending future"),
        ([Future()], "pending future"),
        ({Future(): "page"}, "pending future"),
    ],
)
def test_p4_mistaken_result_acks_nothing(client, topic, drain, result, mistake):
    client.publish(topic, 1)
    with pytest.raises(TypeError, match=mistake):
        drain(topic, lambda _: result)
    assert counters(client, topic) == {"depth": 1}


def test_p4_returned_exception_fails_its_attempt(client, topic, drain):
    attempts, result = [], ValueError("declined")
    client.publish(topic, 1)
    drain(topic, lambda message: attempts.append(message.attempt) or (result if message.attempt == 1 else None))
    assert attempts == [1, 2]


@pytest.mark.parametrize("group", ["", None])
def test_empty_group_warns(client, topic, drain, caplog, group):
    client.publish(topic, 1, key="k")
    messages = []

    drain(topic, messages.append, group=group)
    assert [message.group for message in messages] == [group]
    assert counters(client, topic) == {"delivered": 1}
    assert "group is empty" in caplog.text


def test_bad_handler_fails_at_once(topic, broker):
    for handler in [None, lambda: None, lambda message, ack: None]:
        with pytest.raises(TypeError, match="handler must be a function"):
            Worker(Client(broker.url), topic, handler)


@pytest.mark.parametrize("status", [200, 401, 404])
def test_a_response_from_a_proxy_is_an_outage(client, connect, relay, topic, drain, status):
    pages = []

    def intercept(route, forward):
        return pages.pop() if pages else forward()

    def handle(message):
        causes.append(message.cause)
        pages.extend([httpx.Response(status, json={"message": "no backend"})] * 4)

    causes, relay.intercept = [], intercept
    client.publish_batch(topic, [1, 2])
    drain(topic, handle, client=connect(relay.url))
    assert causes == ["first"] * 2
