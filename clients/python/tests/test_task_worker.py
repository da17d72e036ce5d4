"""How a worker shares its slots among tasks, stops jobs, and outlasts their failures."""

import asyncio
import dataclasses
import logging
import sys
import threading
import time
from collections import Counter
from contextlib import suppress

import httpx
import pytest

from harness import until
from mortarmq import Client, JobConflictError, UnreachableError
from mortarmq.tasks import App, JobFailedError, TaskWorker, current_job


@pytest.fixture
def gate():
    """Holds jobs until it is set, at the latest when the test ends."""
    yield (event := threading.Event())
    event.set()


def flood(app, task, count):
    task.enqueue()
    app.client.publish_batch(task.name, [{}] * (count - 1))


def leases_of(app, job):
    status = job.status()
    events = app.client.trace(status["topic"], status["partition"], status["sequence"])["events"]
    return sum(event["stage"] == "leased" for event in events)


def test_all_tasks_share_the_concurrency(app, serve):
    running, peaks = set(), []

    def enter():
        running.add(current_job().id)
        peaks.append(len(running))

    @app.task
    def blocking():
        enter()
        time.sleep(0.02)
        # On a busy machine, a job can end before the next has arrived.
        while max(peaks) < 3:
            time.sleep(0.02)
        running.remove(current_job().id)

    @app.task
    async def awaiting():
        enter()
        await asyncio.sleep(0.02)
        while max(peaks) < 3:
            await asyncio.sleep(0.02)
        running.remove(current_job().id)

    jobs = [task.enqueue() for task in (blocking, awaiting) * 40]
    serve(concurrency=3)
    for job in jobs:
        job.result(30)
    assert (max(peaks), len(peaks)) == (3, 80)


def test_one_task_can_use_every_slot(app, serve):
    barrier = threading.Barrier(4, timeout=30)
    meet = app.task(lambda: barrier.wait(), name="meet")
    app.task(lambda: None, name="idle")

    serve(concurrency=4)
    jobs = [meet.enqueue() for _ in range(4)]
    assert {job.result(30) for job in jobs} == {0, 1, 2, 3}


@pytest.mark.parametrize("concurrency", [1, 4])
def test_flooded_task_does_not_starve_another(app, serve, concurrency):
    flooded = app.task(lambda: time.sleep(0.5), name="flooded")
    rare = app.task(lambda: "ran", name="rare")
    flood(app, flooded, 1000)

    serve(concurrency=concurrency)
    until(lambda: app.client.get_group("flooded")["delivered"] >= 3 * concurrency)
    assert rare.enqueue().result(30) == "ran"


def test_backlogs_take_turns(app, serve):
    order = []
    for name in "abc":
        flood(app, app.task(lambda: order.append(current_job().topic), name=name), 300)

    serve(concurrency=1)
    until(lambda: len(order) == 900)
    all_started = max(map(order.index, "abc"))
    assert set(Counter(order[all_started + 30 : all_started + 60]).values()) <= {9, 10, 11}


def test_long_jobs_do_not_take_the_slots_of_short_ones(app, serve, gate):
    flood(app, app.task(lambda: gate.wait(), name="long"), 10)
    short = app.task(lambda: "ran", name="short").enqueue()
    serve(concurrency=4)
    assert short.result(30) == "ran"
    gate.set()


def test_busy_worker_keeps_no_job_from_an_idle_one(app, serve, gate):
    slow = app.task(lambda: gate.wait(), name="slow")
    quick = app.task(lambda: current_job().attempt, name="quick")

    serve(concurrency=1)
    assert quick.enqueue().result(30) == 1
    held = slow.enqueue()
    until(lambda: held.status()["state_name"] == "running")

    # The busy worker's poll is the oldest, so it gets this job.
    job = quick.enqueue()
    serve(tasks=["quick"])
    assert job.result(20) == 1
    assert leases_of(app, job) <= 2
    assert held.status()["state_name"] == "running"


def test_busy_worker_does_not_use_up_a_rate_limit(app, serve):
    flood(app, app.task(lambda: time.sleep(0.4), name="flooded"), 1000)
    limited = app.task(lambda: None, name="limited", rate_limit=1, rate_interval=1)

    serve(concurrency=1)
    # By then, the polls from before the worker was busy have ended.
    until(lambda: app.client.get_group("flooded")["delivered"] >= 4)
    jobs = [limited.enqueue() for _ in range(3)]
    for job in jobs:
        job.result(30)
    assert [leases_of(app, job) for job in jobs] == [1, 1, 1]


def test_ordered_keys(app, serve):
    seen = {key: [] for key in "abc"}

    @app.task(ordered=True, backoff=0.01)
    def step(number: int) -> None:
        assert number % 5 or current_job().attempt > 1
        time.sleep(0.002 * (number % 3))
        seen[current_job().key].append(number)

    jobs = [step.options(key=key).enqueue(number) for number in range(15) for key in seen]
    serve()
    for job in jobs:
        job.result(30)
    assert list(seen.values()) == [list(range(15))] * 3


def test_lease_is_renewed(app, serve):
    job = app.task(lambda: time.sleep(2.5), name="long", lease=1).enqueue()
    serve()
    job.result(30)
    assert leases_of(app, job) == 1


def test_timeouts_free_their_slots(app, serve):
    @app.task(timeout=0.1, max_attempts=1)
    def checking():
        while True:
            current_job().check_lease()
            time.sleep(0.01)

    @app.task(timeout=0.1, max_attempts=1)
    async def awaiting():
        await asyncio.Event().wait()

    @app.task(timeout=0.1, max_attempts=1)
    def spinning():
        while True:
            with suppress(Exception):
                time.sleep(0.01)

    untimed = app.task(lambda: time.sleep(0.3), name="untimed")

    serve(concurrency=1)
    for task in (checking, awaiting, spinning):
        with pytest.raises(JobFailedError, match="exceeded its timeout of 0.1 s"):
            task.enqueue().result(30)
    assert untimed.enqueue().result(30) is None


def test_blocked_loop_keeps_no_job_that_it_cannot_start(app, serve, gate):
    is_blocked = threading.Event()

    @app.task
    async def block():
        is_blocked.set()
        gate.wait()

    @app.task
    async def awaiting(): ...

    blocking = app.task(lambda: "ran", name="blocking")
    serve(concurrency=3)
    block.enqueue()
    is_blocked.wait()
    jobs = [awaiting.enqueue() for _ in range(3)]

    assert blocking.enqueue().result(5) == "ran"
    time.sleep(1.5)
    until(lambda: all(job.status()["state_name"] == "pending" for job in jobs))
    leases = [leases_of(app, job) for job in jobs]
    time.sleep(0.5)
    assert [leases_of(app, job) for job in jobs] == leases

    gate.set()
    assert [(job.result(30), job.status()["attempts"]) for job in jobs] == [(None, 1)] * 3


def test_job_that_blocks_the_loop_fails(app, serve, gate):
    @app.task(max_attempts=1, lease=1)
    async def block():
        gate.wait()

    serve()
    with pytest.raises(JobFailedError):
        block.enqueue().result(12)
    gate.set()


@pytest.mark.parametrize("is_async", [False, True], ids=["thread", "loop"])
def test_stuck_job_keeps_its_lease_until_it_stops(app, serve, gate, caplog, is_async):
    async def block():
        gate.wait()

    job = app.task(
        block if is_async else lambda: gate.wait(), name="stuck", timeout=0.1, lease=1, max_attempts=1
    ).enqueue()
    serve()
    until(lambda: "has not stopped" in caplog.text)
    with pytest.raises(TimeoutError, match="still running"):
        job.result(2)

    gate.set()
    with pytest.raises(JobFailedError, match="exceeded its timeout of 0.1 s"):
        job.result(30)


def test_async_job_has_not_stopped_while_its_thread_runs(app, serve, gate, caplog):
    @app.task(timeout=0.1, max_attempts=1)
    async def offload():
        await asyncio.to_thread(gate.wait)

    job = offload.enqueue()
    serve()
    until(lambda: "has not stopped" in caplog.text)
    assert job.status()["state_name"] == "running"

    gate.set()
    with pytest.raises(JobFailedError, match="exceeded its timeout"):
        job.result(30)


@pytest.mark.parametrize(("max_attempts", "level"), [(2, "ERROR"), (1, "WARNING")], ids=["retried", "dying"])
def test_stuck_job_is_an_error_unless_its_death_will_be(app, serve, gate, caplog, max_attempts, level):
    async def offload():
        await asyncio.to_thread(gate.wait)

    app.task(offload, timeout=1, max_attempts=max_attempts).enqueue()
    serve()
    assert until(lambda: [it.levelname for it in caplog.records if "has not stopped" in it.getMessage()]) == [level]
    gate.set()


def test_run_fails_if_stuck_jobs_hold_every_slot(app, serve, gate):
    job = app.task(lambda: gate.wait(), name="stuck", timeout=0.1).enqueue()
    with pytest.raises(RuntimeError, match=f"has not stopped: {job.id} of stuck"):
        serve(concurrency=1, grace=0.1).result(30)


def test_job_that_outlasts_the_grace_period_is_released(app, serve):
    started = threading.Event()

    @app.task
    async def endless():
        started.set()
        await asyncio.Event().wait()

    job = endless.enqueue()
    run = serve(grace=0)
    started.wait()
    run.stop()
    run.result()
    assert (job.status()["state_name"], job.status()["attempts"]) == ("pending", 0)


def test_worker_outlasts_an_outage_but_not_a_wrong_address(app, serve, mortarmq_broker):
    task = app.task(lambda: "ran", name="task")
    serve()
    task.enqueue().result(30)

    mortarmq_broker.kill()
    unreachable = App(Client(mortarmq_broker.url, timeout=1.5))
    unreachable.task(lambda: None, name="task")
    with pytest.raises(UnreachableError):
        TaskWorker(unreachable).run()

    mortarmq_broker.restart()
    assert task.enqueue().result(30) == "ran"


@dataclasses.dataclass(frozen=True)
class Frozen(Exception):
    code: int = 51


class Unprintable(Exception):
    def __str__(self):
        raise SystemExit


class Unreadable(Exception):
    def __getattribute__(self, name):
        raise RuntimeError(name)


@pytest.mark.parametrize("kind", [Frozen, Unprintable, Unreadable, SystemExit, KeyboardInterrupt, GeneratorExit])
def test_any_exception_fails_only_its_job(app, serve, kind, monkeypatch):
    # pytest's handler would fail the test if it cannot format a record.
    monkeypatch.setattr(logging.getLogger("mortarmq"), "propagate", False)

    @app.task(max_attempts=1)
    def blocking():
        raise kind

    @app.task(max_attempts=1)
    async def awaiting():
        raise kind

    run = serve(concurrency=1)
    for task in (blocking, awaiting) * 2:
        with pytest.raises(JobFailedError, match=kind.__name__):
            task.enqueue().result(30)
    assert not run.done()


def test_no_async_job_ends_the_event_loop(app, serve):
    async def leave():
        sys.exit(2)

    @app.task(max_attempts=1)
    async def exits():
        await asyncio.gather(leave())

    @app.task
    async def stops():
        asyncio.get_running_loop().call_soon(sys.exit)
        asyncio.get_running_loop().stop()
        await asyncio.sleep(0.01)
        return "ran"

    serve()
    with pytest.raises(JobFailedError, match="SystemExit: 2"):
        exits.enqueue().result(30)
    assert [stops.enqueue().result(30) for _ in range(2)] == ["ran"] * 2


def test_cancel_interrupts_running_async_and_blocking_jobs(app, serve):
    started, stopped = [], []

    @app.task(lease=1)
    def spinning():
        started.append(None)
        try:
            while True:
                time.sleep(0.01)
        finally:
            stopped.append(current_job().lease_lost)

    @app.task(lease=1)
    async def awaiting():
        started.append(None)
        try:
            await asyncio.Event().wait()
        finally:
            stopped.append(current_job().lease_lost)

    first, second = spinning.enqueue(), awaiting.enqueue()
    serve()
    until(lambda: len(started) == 2)
    with pytest.raises(JobConflictError, match="running=True"):
        first.cancel()

    assert first.cancel(running=True)["state_name"] == "canceled"
    assert app.client.cancel_batch([second.id], running=True)[0]["status"] == 200
    until(lambda: stopped == [True, True])
    until(lambda: not any(app.client.get_group(task.name)["in_flight"] for task in (spinning, awaiting)))
    assert len(started) == 2


def test_threads_do_not_grow_with_the_tasks(app, serve):
    tasks = [app.task(lambda: None, name=f"task{number}") for number in range(20)]
    jobs = [task.enqueue() for task in tasks]
    before = threading.active_count()
    serve(concurrency=1)
    until(lambda: all(job.status()["state_name"] == "done" for job in jobs))
    # The thread of `run`, four lanes, one for the declarations, and one for the jobs.
    assert threading.active_count() <= before + 7


def test_proxy_at_the_first_poll_is_an_outage(relay):
    pages = [httpx.Response(404, text="404 page not found")] * 3

    def intercept(route, forward):
        return pages.pop() if pages and (route == "work" or len(pages) < 3) else forward()

    relay.intercept = intercept
    app = App(Client(relay.url))
    app.task(lambda: None, name="behind-a-proxy").enqueue()
    assert (app.drain(), pages) == (1, [])


def test_worker_logs_each_outage_once(app, serve, mortarmq_broker, caplog):
    def lines():
        return [
            it.levelname for it in caplog.records if "the broker is" in it.msg and mortarmq_broker.url in it.message
        ]

    caplog.set_level("INFO", "mortarmq")
    tasks = [app.task(lambda: None, name=name) for name in ("first", "second")]
    mortarmq_broker.kill()
    serve()

    for outage in range(2):
        until(lambda count=2 * outage: len(lines()) > count)
        mortarmq_broker.restart()
        for task in tasks:
            task.enqueue().result(30)
        assert lines() == ["WARNING", "INFO"] * (outage + 1)
        if not outage:
            mortarmq_broker.kill()
