"""The parts of steps that only Python has, direct calls, and `drain`. tests/clients/workers has the shared cases."""

import asyncio
import contextvars
import dataclasses
import functools
import gc
import itertools
import sqlite3
import subprocess
import sys
import threading
import time
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from uuid import UUID, uuid4

import httpx
import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from harness import until
from mortarmq import Client, Publish, sqlite
from mortarmq.otel import OpenTelemetry
from mortarmq.tasks import App, JobFailedError, Progress, Reject, ResultUnavailableError, current_job, step
from mortarmq.tasks._status import read_saved

DAY = timedelta(days=1)


@dataclasses.dataclass(frozen=True)
class FrozenError(Exception):
    code: int


@pytest.fixture
def double(app):
    @app.task(max_attempts=1)
    def double(number: int, extra: int = 0) -> int:
        if number < 0:
            raise ValueError("negative")
        return 2 * number + extra

    return double


def test_values_and_results_keep_their_annotated_types(app):
    seen = []

    def now(offset: int) -> datetime:
        return datetime.now(UTC)

    @app.task
    def create() -> UUID:
        return uuid4()

    @app.task
    def parent() -> None:
        values = [
            step.run("now", now, 0),
            step.run("partial", functools.partial(now, 0)),
            step.run("pair", lambda: (1,)),
        ]
        seen.append([*values, step.wait("created", app.job(step.start("create", create).id))])
        step.sleep("nap", DAY)

    parent.enqueue()
    app.drain(skip_delays=True, raise_errors=True)
    assert seen[0] == seen[1]
    assert [type(it) for it in seen[0]] == [datetime, datetime, list, UUID]


def test_drain_wakes_parents_and_ends_sleeps_only_on_request(app, double):
    @app.task
    def parent() -> int:
        first = sum(step.wait("many", step.map("map", double, [1, 2, 3], extra=1)))
        step.sleep("nap", DAY)
        step.progress("awake")
        step.save("cursor", 1)
        if step.load("fails", default=True):
            step.save("fails", False)
            raise ValueError
        return step.wait("one", step.start("start", double.options(delay=DAY), first))

    job = parent.enqueue()
    assert app.drain(raise_errors=False) == 5
    assert (job.status()["state_name"], job.progress()) == ("delayed", Progress(None, 3, 3))
    app.drain(skip_delays=True, raise_errors=False)
    assert (job.result(0), job.progress()) == (30, Progress("awake", 1, 1))


def test_drain_wakes_a_parent_after_a_restart_of_the_broker(app, double, mortarmq_broker):
    @app.task
    def parent() -> int:
        return step.wait("one", step.start("start", double.options(delay=DAY), 1))

    job = parent.enqueue()
    app.drain()
    mortarmq_broker.restart()
    next(double.list_jobs("delayed")).run_now()
    assert app.drain() == 2
    assert job.result(0) == 2


def test_a_direct_call_runs_children_inline_and_does_not_sleep(app, double):
    @app.task
    async def halve(number: int) -> int:
        return await step.arun("same name", asyncio.sleep, 0, number // 2)

    @app.task
    def parent(numbers: list[int]) -> list[int]:
        step.sleep("nap", DAY)
        step.progress(1)
        step.save("cursor", step.load("cursor", 0) + 1)
        doubled = step.wait("doubled", step.map("double", double, numbers))
        return [*doubled, step.wait("halved", step.start("same name", halve, 8)), step.load("cursor")]

    @app.task
    async def outer() -> list[object]:
        jobs = [*await step.amap("halve", halve, [2, 4]), await step.astart("fail", double, -1)]
        return [*await step.await_("all", jobs, return_exceptions=True), parent([5])]

    assert parent([1, 2]) == parent([1, 2]) == [2, 4, 4, 1]
    with pytest.raises(JobFailedError, match="of double is dead: ValueError: negative") as raised:
        parent([1, -1])
    assert isinstance(raised.value.__cause__, ValueError)

    one, two, error, nested = asyncio.run(outer())
    assert (one, two, error.job["state_name"], nested) == (1, 2, "dead", [10, 4, 1])
    assert app.client.list_topics() == []


def test_a_direct_call_runs_the_rounds_of_a_loop(app, double):
    def grow(number: int) -> int | step.Done[list[int]]:
        step.sleep("nap", DAY)
        return step.done([number]) if number > 5 else step.wait("doubled", step.start("double", double, number))

    assert app.task(lambda: step.loop("grow", grow, 1), name="parent")() == [8]


@pytest.mark.parametrize("is_direct", [True, False])
def test_a_round_may_change_only_what_outlasts_its_run(app, is_direct):
    recorded, calls = [], 0

    def collect(into: list[int], number: int) -> int | step.Done[None]:
        nonlocal calls
        calls += 1
        into.append(number)
        return step.done() if number else 1

    @app.task
    def parent(is_lost: bool) -> None:
        step.loop("rounds", functools.partial(collect, [] if is_lost else recorded), 0)

    def call(is_lost):
        return parent(is_lost) if is_direct else (parent.enqueue(is_lost), app.drain())

    call(False)
    assert (recorded, calls) == ([0, 1], 2)
    with pytest.raises(Reject, match="has changed 'into'"):
        call(True)


def test_a_round_may_not_change_a_list_in_a_frozendict(app):
    @app.task
    def parent() -> None:
        pages = frozendict(seen=[])
        step.loop("rounds", lambda _: pages["seen"].append(1) or step.done(), 0)

    with pytest.raises(Reject, match="has changed 'pages'"):
        parent()


LAZY_CACHE = """
from mortarmq.tasks import App, step
lazy from caches import shared

@App().task
def parent():
    step.loop("before the import", lambda _: step.done(), 0)
    cache = shared
    step.loop("rounds", lambda _: cache.append(1) or step.done(), 0)

parent()
assert shared == [1]
"""


def test_a_round_may_change_what_its_module_imports_lazily(tmp_path):
    (tmp_path / "caches.py").write_text("shared = []")
    subprocess.run([sys.executable, "-c", LAZY_CACHE], cwd=tmp_path, check=True)


def new_service():
    cache = []
    return lambda: step.loop("rounds", lambda _: cache.append(1) or step.done("synced"), 0)


sync = new_service()


def test_the_cache_of_a_service_that_a_task_uses_outlasts_its_run(app):
    assert app.task(lambda: [sync()], name="parent")() == ["synced"]


def test_a_direct_call_inside_a_job_has_its_own_steps(app):
    @app.task
    def inner(number: int) -> int:
        step.sleep("nap", DAY)
        return step.run("name", lambda: number)

    @app.task
    def outer() -> list[int]:
        return [inner(1), step.run("name", inner, 2), inner(3)]

    @app.task
    def drains() -> int:
        return app.drain(raise_errors=True)

    job, sleeper = outer.enqueue(), inner.enqueue(1)
    assert drains() == 2
    assert (job.result(0), sleeper.status()["state_name"]) == ([1, 2, 3], "delayed")


def test_a_direct_call_that_never_starts_does_not_warn(app):
    @app.task
    async def idle() -> None: ...

    idle().close()
    with pytest.raises(TypeError, match="argument"):
        idle(1)


@pytest.mark.parametrize(
    ("body", "kind", "text"),
    [
        (lambda double: step.run("a", object), Reject, "cannot be saved"),
        (lambda double: step.save("a", float("nan")), Reject, "cannot be saved"),
        (lambda double: step.save("a", "\ud800"), Reject, "no JSON form"),
        (lambda double: step.progress(object()), Reject, "no JSON form"),
        (lambda double: step.run("a", asyncio.sleep, 0), Reject, "instead of doing its work"),
        (lambda double: step.loop("a", asyncio.sleep, 0), Reject, "instead of doing its work"),
        (lambda double: step.run(1, int), TypeError, "must be a str"),
        (lambda double: step.run("", int), Reject, "empty"),
        (lambda double: step.load("a\n"), Reject, "control character"),
        (lambda double: step.sleep("a", 1e12), ValueError, "must be from 0"),
        (lambda double: step.sleep_until("a", datetime.now()), ValueError, "time zone"),
        (lambda double: step.map("a", double, itertools.count()), Reject, "more than 1000 jobs"),
        (lambda double: step.wait("a", ["an id"]), TypeError, r"app\.job"),
        (lambda double: step.map("a", double, "text"), TypeError, "must be a list"),
        (lambda double: step.start("a", double, "text"), TypeError, "number is invalid"),
        (lambda double: step.start("a", double.options(connection=object()), 1), TypeError, "without a connection"),
        (lambda double: step.start("a", double.options(idempotency_key="k"), 1), TypeError, "idempotency_key"),
        (lambda double: [step.save(str(it), 0) for it in range(100_001)], Reject, "100000 names"),
        (lambda double: [step.save(str(it), "x" * 10**6) for it in range(68)], Reject, "64 MiB"),
    ],
)
def test_a_direct_call_has_the_checks_of_a_job(body, kind, text):
    app = App()

    @app.task
    def double(number: int) -> None: ...

    with pytest.raises(kind, match=text):
        app.task(lambda: body(double), name="parent")()


def test_steps_need_their_task_and_must_not_block_its_event_loop(app, tmp_path):
    errors = []

    def attempt(function, *arguments):
        with pytest.raises((RuntimeError, Reject)) as raised:
            function(*arguments)
        errors.append(str(raised.value))

    @app.task
    async def blocks() -> None:
        attempt(step.sleep, "nap", 1)
        thread = threading.Thread(target=attempt, args=(step.sleep, "nap", 1))
        thread.start()
        thread.join()

    @app.task
    @sqlite.idempotent(tmp_path / "db", scope="test", key=lambda order: order)
    def charge(order: str, db: sqlite3.Connection) -> None:
        step.progress(1)
        attempt(step.sleep, "nap", 1)

    for enqueue in (blocks.enqueue, lambda: charge.enqueue("a")):
        enqueue()
        app.drain(raise_errors=False)
    attempt(step.progress, 1)
    for error, part in zip(errors, ["asyncio form", "only inside", "idempotent", "only inside"], strict=True):
        assert part in error


def test_a_swallowed_suspension_still_suspends(app):
    calls = []

    @app.task
    def bare() -> str:
        with suppress(BaseException):
            step.sleep("nap", DAY)
        with suppress(BaseException):
            step.run("later", calls.append, "bare")
        return "done"

    @app.task
    async def gathers() -> None:
        await asyncio.gather(step.asleep("nap", DAY), return_exceptions=True)

    jobs = [bare.enqueue(), gathers.enqueue()]
    app.drain(raise_errors=True)
    assert ([job.status()["state_name"] for job in jobs], calls) == (["delayed"] * 2, [])
    app.drain(skip_delays=True, raise_errors=True)
    assert ([job.result(0) for job in jobs], calls) == (["done", None], ["bare"])


def test_a_task_group_suspends_after_its_running_steps(app):
    calls = []

    async def slow():
        await asyncio.sleep(0.1)
        calls.append("slow")

    @app.task
    async def parent() -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(step.asleep("nap", DAY))
            for index in range(40):
                group.create_task(step.arun(f"slow {index}", slow))

    job = parent.enqueue()
    assert app.drain(raise_errors=True) == 1
    assert app.drain(skip_delays=True, raise_errors=True) == 1
    assert (job.result(0), len(calls)) == (None, 40)


@pytest.mark.parametrize("kind", ["sleep", "wait"])
def test_a_failed_step_beside_a_pause_fails_the_attempt(app, kind):
    async def stall_the_event_loop():
        time.sleep(0.3)  # noqa: ASYNC251

    async def fail():
        await asyncio.sleep(0.1)
        raise FrozenError(1)

    @app.task
    def child() -> None: ...

    @app.task(max_attempts=1)
    async def parent() -> None:
        later = await step.astart("child", child.options(delay=DAY))
        pause = step.asleep("nap", DAY) if kind == "sleep" else step.await_("end", later)
        await asyncio.gather(pause, stall_the_event_loop(), step.arun("fail", fail))

    job = parent.enqueue()
    app.drain(raise_errors=False)
    assert job.status()["last_error"].startswith(f"{__name__}.FrozenError")


def test_a_timeout_cancels_the_steps_that_outlast_a_failure(app):
    events = []

    async def fail():
        raise ValueError

    async def endless():
        events.append("step began")
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0.05)
            events.append("step ended")

    @app.middleware
    def observe(job):
        try:
            yield
        finally:
            events.append("attempt ended")

    @app.task(timeout=1, max_attempts=1)
    async def parent() -> None:
        await asyncio.gather(step.arun("endless", endless), step.arun("fail", fail))

    def has_begun():
        """A stall can use up the timeout before the first step."""
        events.clear()
        parent.enqueue()
        app.drain(raise_errors=False)
        return "step began" in events

    until(has_begun)
    assert events == ["step began", "step ended", "attempt ended"]


def test_a_further_cancel_does_not_cut_short_the_wait_for_canceled_steps():
    """A job can notice that it must stop before its own cancellation arrives."""
    events, tasks, has_begun, has_returned = [], [], asyncio.Event(), asyncio.Event()

    async def endless(job):
        has_begun.set()
        await has_returned.wait()
        job.cancel()
        try:
            await asyncio.Event().wait()
        finally:
            job.cancel()
            await asyncio.sleep(0.05)
            events.append("step ended")

    @App().task
    async def parent() -> None:
        tasks.append(asyncio.create_task(step.arun("endless", endless, asyncio.current_task())))
        await has_begun.wait()
        has_returned.set()

    async def main():
        with pytest.raises(asyncio.CancelledError):
            await parent()
        events.append("call ended")

    asyncio.run(main())
    assert events == ["step ended", "call ended"]


def test_a_failure_waits_for_the_steps_of_other_threads(app):
    has_started = threading.Event()

    def slow():
        has_started.set()
        time.sleep(0.3)

    @app.task(max_attempts=1)
    def parent() -> None:
        threading.Thread(target=contextvars.copy_context().run, args=(step.run, "slow", slow)).start()
        has_started.wait()
        raise ValueError

    job = parent.enqueue()
    app.drain(raise_errors=False)
    assert app.client._run(read_saved(job.id, "default"))["values"] == {"slow": None}


def test_a_wait_saves_its_results_as_they_were(app, mortarmq_broker):
    """No annotation converts the result of another app's task, which would copy it."""
    child = app.task(lambda: [1, 2, 3], name="child").enqueue()
    app.drain()

    other = App(Client(mortarmq_broker.url))

    @other.task
    def parent() -> int:
        last = step.wait("child", other.job(child.id)).pop()
        step.sleep("nap", DAY)
        return last

    job = parent.enqueue()
    other.drain(skip_delays=True, raise_errors=True)
    assert job.result(0) == 3
    other.close()


def test_a_start_that_is_canceled_during_its_enqueue_still_saves_its_child(relay, topic):
    app = App(Client(relay.url))
    child = app.task(lambda: None, name=f"{topic}-child")
    is_enqueuing, is_canceled = threading.Event(), threading.Event()

    @app.task(name=f"{topic}-parent")
    async def parent() -> None:
        starting = asyncio.create_task(step.astart("child", child))
        await asyncio.to_thread(is_enqueuing.wait)
        starting.cancel()
        is_canceled.set()
        raise Reject("a sibling has failed")

    def hold_enqueue(route, forward):
        if route == "start":
            is_enqueuing.set()
            is_canceled.wait()
            time.sleep(0.1)
        return forward()

    relay.intercept = lambda route, forward: forward()
    job = parent.enqueue()
    relay.intercept = hold_enqueue
    app.drain(raise_errors=False)
    assert len(app.client._run(read_saved(job.id, "default"))["values"]["child"]["ids"]) == 1
    app.close()


def test_middleware_commits_at_a_suspension_and_spans_show_no_error(mortarmq_broker):
    exporter, provider = InMemorySpanExporter(), TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    app = App(Client(mortarmq_broker.url, tracing=OpenTelemetry(provider)))
    events = []

    @app.middleware
    def transaction(job):
        yield
        events.append("commit")

    @app.task
    def parent() -> Publish:
        step.sleep("nap", DAY)
        return Publish("output", [step.run("value", lambda: "text")])

    app.client.create_topic("output")
    parent.enqueue()
    app.drain(skip_delays=True, raise_errors=True)
    assert (events, [it.text for it in app.client.peek("output")]) == (["commit"] * 2, ["text"])
    assert [it.status.is_ok for it in exporter.get_finished_spans() if it.name == "process parent"] == [True] * 2
    app.close()


def test_middleware_can_sleep_and_sees_other_exception_groups_unchanged(app):
    class Several(ExceptionGroup):
        pass

    @app.middleware
    def delay(job):
        step.sleep("nap", DAY)
        yield

    @app.task
    def parent() -> None:
        raise Several("both", [ValueError(), KeyError()])

    job = parent.enqueue()
    assert (app.drain(raise_errors=True), job.status()["last_error"]) == (1, None)
    with pytest.raises(Several):
        app.drain(skip_delays=True, raise_errors=True)


def test_a_child_without_a_stored_result_is_no_failed_job(app):
    @app.task
    def huge() -> str:
        return "x" * 2**20

    @app.task
    def parent() -> None:
        step.wait("ended", step.start("child", huge))

    parent.enqueue()
    with pytest.raises(Reject, match="can never succeed: .* has succeeded, but .* the limit is 1048576"):
        app.drain(raise_errors=True)


def test_a_step_that_is_told_to_stop_is_not_saved(app, serve):
    def interruptible() -> str:
        if current_job().attempt > 1:
            return "whole"
        until(lambda: current_job().lease_lost, interval_s=0.005)
        return "half"

    @app.task(timeout=1, backoff=0.01)
    def parent() -> str:
        return step.run("work", interruptible)

    serve()
    assert parent.enqueue().result(30) == "whole"


def test_enqueue_many_is_one_batch_with_the_options_of_a_job(app, double):
    once = double.options(idempotency_key="batch", run_at=datetime.now(UTC) + DAY)
    jobs = once.enqueue_many(range(3), extra=1)
    assert once.enqueue_many(range(3), extra=1) == jobs
    assert double.enqueue_many([]) == []
    with pytest.raises(TypeError, match="number is invalid"):
        double.enqueue_many([1, "2"])
    with pytest.raises(ValueError, match="limit of 1000"):
        double.enqueue_many(range(1001))

    assert (app.drain(), app.drain(skip_delays=True)) == (0, 3)
    assert [job.result(0) for job in jobs] == [1, 3, 5]


def test_enqueue_many_derives_the_key_of_each_unique_job(app):
    @app.task(unique=True)
    async def sync(user: int) -> int:
        return user

    async def main():
        jobs = await sync.aenqueue_many([1, 2, 1])
        assert await app.adrain() == 2
        assert [await job.aresult(0) for job in jobs] == [1, 2, 1]
        await app.aclose()

    asyncio.run(main())


def test_many_large_results_can_be_read_at_once(app):
    """They exceed one response."""

    @app.task
    def large(number: int) -> str:
        return f"{number:65000}"

    async def read(jobs):
        return await asyncio.gather(*(job.aresult(0) for job in jobs))

    jobs = large.enqueue_many(range(150))
    app.drain()
    assert [int(it) for it in asyncio.run(read(jobs))] == list(range(150))


@pytest.mark.parametrize(
    ("state", "kind", "text"),
    [
        ("scheduled", TimeoutError, "is still delayed"),
        ("leased", TimeoutError, "is still running"),
        ("acked", ResultUnavailableError, "was not stored: why"),
        ("settled", ResultUnavailableError, "retention removed"),
        ("dead", JobFailedError, "is dead: why"),
    ],
)
def test_wait_that_was_saved_without_state_name_loads(app, mortarmq_broker, state, kind, text):
    errors = []
    parent = app.task(lambda: errors.extend(step.wait("old", [app.job("a")], return_exceptions=True)), name="parent")
    parent.enqueue()

    error = {"state": state, "cause": None, "message": "why", "topic": "child"}
    values = {"old": {"$step": "wait", "outcomes": [{"id": "a", "error": error}]}}
    with httpx.Client(base_url=f"{mortarmq_broker.url}/v1/topics/parent", trust_env=False) as http:
        lease = {"receipt_handle": http.get("/consume").json()["receipt_handle"]}
        http.post("/ack", params=lease | {"settle": "save"}, json={"values": values}).raise_for_status()
        http.post("/ack", params=lease | {"settle": "release"}).raise_for_status()

    app.drain(raise_errors=True, skip_delays=True)
    (raised,) = errors
    assert isinstance(raised, kind)
    assert text in str(raised)
    assert kind is TimeoutError or raised.job["state"] == state


def test_saved_wait_has_both_names_of_a_state(app, double):
    child = double.options(delay=DAY).enqueue(1)

    @app.task
    def parent() -> None:
        step.wait("late", [child], timeout=0, return_exceptions=True)
        step.save("next", 1)

    job = parent.enqueue()
    app.drain(raise_errors=True)
    (outcome,) = app.client._run(read_saved(job.id, "default"))["values"]["late"]["outcomes"]
    assert (outcome["error"]["state"], outcome["error"]["state_name"]) == ("scheduled", "delayed")


def test_a_start_that_has_timed_out_does_so_in_every_run(relay, topic):
    app = App(Client(relay.url))
    child = app.task(lambda: None, name=f"{topic}-child")
    timeouts = []

    async def one_round(state: int):
        try:
            async with asyncio.timeout(0.1):
                await step.astart("child", child.options(delay=DAY))
        except TimeoutError:
            timeouts.append(state)
        await step.asleep("nap", DAY)
        return step.done() if state else 1

    @app.task(name=f"{topic}-parent")
    async def parent() -> None:
        await step.aloop("rounds", one_round, 0)

    def delay_start(route, forward):
        time.sleep(0.3 if route == "start" else 0)
        return forward()

    relay.intercept = delay_start
    job = parent.enqueue()
    runs = app.drain(skip_delays=True, raise_errors=True)
    job.result(0)
    # The run that ends the first round also begins the second. Each child has one run too.
    assert len(timeouts) == runs - 2 + 1
    assert len(list(app.client.peek(child.name))) == 2
    app.close()


@pytest.mark.parametrize("kind", ["sleep", "wait"])
def test_a_pause_that_has_timed_out_does_so_in_every_run(app, double, kind):
    child = double.options(delay=DAY).enqueue(1)

    async def pause() -> str:
        try:
            async with asyncio.timeout(0.1):
                await (step.asleep("pause", DAY) if kind == "sleep" else step.await_("pause", child))
        except TimeoutError:
            return "late"
        return "in time"

    @app.task
    async def parent() -> str:
        # The running step keeps the pause from suspending the job.
        outcome, _ = await asyncio.gather(pause(), step.arun("slow", asyncio.sleep, 0.4))
        await step.asleep("nap", DAY)
        return outcome

    job = parent.enqueue()
    app.drain(raise_errors=True)
    child.run_now()
    app.drain(raise_errors=True, skip_delays=True)
    assert job.result(0) == "late"


@pytest.mark.parametrize("timers", [1, 2])
def test_a_step_that_has_failed_after_its_timeout_is_late_in_a_retry_too(app, timers):
    calls = []

    async def call(name: str, seconds: float = 0) -> None:
        calls.append(name)
        if name in ("quote", "mail") and calls.count(name) == 1:
            await asyncio.sleep(seconds)
            raise ConnectionError

    @app.task
    async def order() -> None:
        quote = asyncio.ensure_future(step.arun("quote", call, "quote", 1))
        for index in range(timers):
            ended, _ = await asyncio.wait([quote], timeout=0.2)
            name = f"{'ship' if ended else 'remind'} {index}"
            await step.arun(name, call, name)
        await step.arun("mail", call, "mail")
        await quote

    job = order.enqueue()
    app.drain(skip_delays=True, raise_errors=False)
    job.result(0)
    assert [it for it in calls if it not in ("quote", "mail")] == [f"remind {it}" for it in range(timers)]


def test_the_asyncio_forms_take_a_function_that_is_not_async(app):
    sent = []

    @app.task(max_attempts=1)
    async def parent() -> list[int | None]:
        return [await step.arun("send", sent.append, "mail"), await step.aloop("rounds", step.done, 1)]

    job = parent.enqueue()
    app.drain(raise_errors=True)
    assert (job.result(0), sent) == ([None, 1], ["mail"])


async def in_lost_race():
    await asyncio.wait([asyncio.ensure_future(step.asleep("nap", DAY))])
    await step.arun("next", int)


async def in_nested_task():
    await asyncio.wait([asyncio.ensure_future(asyncio.wait_for(asyncio.ensure_future(step.asleep("nap", DAY)), None))])


async def in_gather():
    await asyncio.gather(step.asleep("nap", DAY), step.arun("other", int))


@pytest.mark.parametrize("body", [in_lost_race, in_nested_task, in_gather])
def test_asyncio_does_not_log_a_suspension_that_nothing_has_read(app, caplog, body):
    job = app.task(body, name="parent").enqueue()
    app.drain(raise_errors=True)
    gc.collect()
    assert (job.status()["state_name"], "Suspension" in caplog.text) == ("delayed", False)


async def under_timeout(pause, seconds):
    async with asyncio.timeout(seconds):
        await pause


async def in_group(pause, beside=None):
    async with asyncio.TaskGroup() as group:
        group.create_task(pause)
        if beside:
            await beside()


TIMERS = {
    "group": lambda pause, seconds: under_timeout(in_group(pause), seconds),
    "busy group": lambda pause, seconds: under_timeout(in_group(pause, asyncio.Event().wait), seconds),
    "group in wait_for": lambda pause, seconds: asyncio.wait_for(in_group(pause), seconds),
    "timeout": under_timeout,
    "wait_for": asyncio.wait_for,
    "wait": lambda pause, seconds: asyncio.wait([asyncio.ensure_future(pause)], timeout=seconds),
    "shield": lambda pause, seconds: asyncio.wait_for(asyncio.shield(pause), seconds),
    "gather": lambda pause, seconds: under_timeout(asyncio.gather(pause), seconds),
}


@pytest.mark.parametrize("timer", TIMERS)
def test_a_timer_that_a_suspension_would_discard_is_refused(app, double, timer):
    child = double.options(delay=DAY).enqueue(1)

    @app.task
    async def parent(kind: str, seconds: float | None) -> None:
        pause = step.asleep("pause", 600) if kind == "sleep" else step.await_("pause", child)
        await TIMERS[timer](pause, seconds)

    refused = [parent.enqueue("wait", 60), parent.enqueue("sleep", 60)]
    suspended = [parent.enqueue("wait", None), parent.enqueue("sleep", 3600)]
    app.drain(raise_errors=False)
    assert [job.status()["state_name"] for job in refused + suspended] == ["dead", "dead", "delayed", "delayed"]
    assert all("its own `timeout`" in job.status()["last_error"] for job in refused)


def test_a_timer_of_a_middleware_or_of_another_branch_allows_a_suspension(app):
    @app.middleware
    async def limit_each_run(job):
        async with asyncio.timeout(60):
            yield

    @app.task
    async def parent() -> None:
        beside = asyncio.ensure_future(under_timeout(asyncio.Event().wait(), 60))
        try:
            await asyncio.gather(step.asleep("nap", DAY), beside)
        finally:
            beside.cancel()

    job = parent.enqueue()
    app.drain(raise_errors=True)
    assert job.status()["state_name"] == "delayed"


@pytest.mark.parametrize("timer", [under_timeout, asyncio.wait_for])
def test_a_timer_inside_the_block_of_a_task_group_allows_a_suspension(app, timer):
    @app.task
    async def parent() -> None:
        await in_group(step.asleep("nap", DAY), lambda: timer(asyncio.Event().wait(), 60))

    job = parent.enqueue()
    app.drain(raise_errors=True)
    assert job.status()["state_name"] == "delayed"
