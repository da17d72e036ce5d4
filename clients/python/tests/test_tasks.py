"""Enqueuing, results, errors and `drain`."""

import asyncio
import json
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, datetime, timedelta

import pytest

from harness import until
from mortarmq import Client, JobConflictError, Publish
from mortarmq.tasks import App, JobFailedError, Postpone, Reject, ResultUnavailableError, Retry, current_job, step
from mortarmq.testing import Broker


@pytest.fixture
def add(app):
    @app.task(max_priority=2)
    def add(a: int, b: int = 0) -> int:
        """Adds."""
        return a + b

    return add


def test_calling_a_task_needs_no_broker():
    @App().task
    def attempt():
        """Reports the attempt."""
        current_job().check_lease()
        return current_job().id, current_job().attempt

    assert attempt() == (None, 1)
    assert (attempt.name, attempt.__doc__) == ("attempt", "Reports the attempt.")


def test_task_lists_jobs_with_arguments(app):
    @app.task
    def remind(at: datetime) -> None: ...

    async def list_delayed():
        arguments = [job.arguments async for job in remind.alist_jobs("delayed")]
        await app.aclose()
        return arguments

    assert list(remind.list_jobs()) == []
    now = datetime.now(UTC)
    valid = remind.enqueue(now)
    outdated = app.client.publish(remind.name, {"when": 1})
    remind.options(delay=3600).enqueue(now)

    jobs = {job.id: job for job in remind.list_jobs()}
    assert {job.id: job.arguments for job in jobs.values()} == {valid.id: {"at": now}, outdated.id: None}
    assert "argument" in jobs[outdated.id].arguments_error
    assert asyncio.run(list_delayed()) == [{"at": now}]

    jobs[outdated.id].cancel()
    assert list(remind.list_jobs()) == [valid]


def test_result_in_another_app(app, add):
    job = add.enqueue(1, b=2)
    assert job.status()["state_name"] == "pending"
    with pytest.raises(TimeoutError, match="still pending"):
        job.result(timeout=0)

    assert app.drain() == 1
    other = App(app.client)
    assert other.job(job.id) == job
    assert other.job(job.id).result() == job.result() == 3


def test_result_outlasts_a_restart(app, add, serve, mortarmq_broker):
    job = add.enqueue(1, 2)
    with ThreadPoolExecutor() as threads:
        waiter = threads.submit(job.result)
        until(waiter.running)
        mortarmq_broker.restart()
        serve()
        assert waiter.result() == 3

    mortarmq_broker.restart()
    assert job.result() == 3


def test_asyncio(app, serve):
    @app.task(max_attempts=1)
    async def invert(number: int) -> float:
        return 1 / number

    async def main():
        assert await invert(4) == 0.25
        jobs = await asyncio.gather(*(invert.aenqueue(number) for number in (1, 2, 4)))
        assert await asyncio.gather(*(job.aresult(30) for job in jobs)) == [1, 0.5, 0.25]

        failing, canceled = [await invert.options(delay=3600).aenqueue(0) for _ in range(2)]
        await canceled.acancel()
        assert (await canceled.astatus())["state_name"] == "canceled"
        await failing.arun_now()
        with pytest.raises(JobFailedError, match="ZeroDivisionError"):
            await failing.aresult()
        await failing.aretry()
        await app.aclose()

    serve()
    asyncio.run(main())


def test_run_at_and_delay(app, add):
    now = datetime.now(UTC)
    past = add.options(run_at=now - timedelta(days=1)).enqueue(1)
    later = add.options(run_at=now + timedelta(hours=1)).enqueue(2)
    delayed = add.options(delay=timedelta(hours=1)).enqueue(3)
    assert abs(later.status()["due_at_ms"] / 1000 - now.timestamp() - 3600) < 60

    assert (app.drain(), past.result()) == (1, 1)
    later.run_now()
    assert (app.drain(), later.result()) == (1, 2)
    assert (app.drain(skip_delays=True), delayed.result()) == (1, 3)


def test_priority_and_idempotency_key(app):
    seen = []
    record = app.task(lambda text: seen.append(text), name="record", max_priority=2)
    record.enqueue("low")
    urgent = record.options(priority=2).options(idempotency_key="k")
    assert urgent.enqueue("high") == urgent.enqueue("high")

    app.drain()
    assert seen == ["high", "low"]


def test_options_are_never_ignored(add, caplog):
    for options, text in [
        ({"priority": 3}, "max_priority, which is 2"),
        ({"run_at": datetime.now()}, "time zone"),
        ({"run_at": time.time()}, "must be a datetime"),
        ({"run_at": datetime.now(UTC), "delay": 1}, "not both"),
    ]:
        with pytest.raises((TypeError, ValueError), match=text):
            add.options(**options)

    unfair = App().task(lambda: None, name="unfair", fair=False)
    for task in (add, unfair, unfair):
        task.options(key="a")
    assert caplog.text.count("ordered=True") == 1


def test_job_that_would_never_run_in_time_is_refused(app):
    idle = app.task(lambda: None, name="idle")
    debounced = app.task(lambda: None, name="debounced", debounce=60)
    soon, distant = (datetime.now(UTC) + timedelta(days=days) for days in (1, 57 * 365))
    for enqueuer in (idle.options(delay=2, ttl=1), idle.options(run_at=soon, ttl=1), debounced.options(ttl=1)):
        with pytest.raises(ValueError, match="dropped before it is due"):
            enqueuer.enqueue()
    with pytest.raises(ValueError, match="looks like a timestamp"):
        idle.options(delay=time.time()).enqueue()
    assert idle.options(run_at=distant).enqueue().status()["state_name"] == "delayed"

    for name, function, text in [
        ("follows", lambda: idle.options(run_at=soon, ttl=1).follow_up(), "dropped before it is due"),
        ("sleeps", lambda: step.sleep("nap", time.time()), "looks like a timestamp"),
    ]:
        app.task(function, name=name, max_attempts=1).enqueue()
        with pytest.raises(ValueError, match=text):
            app.drain(raise_errors=True)

    job = app.task(lambda: step.sleep_until("nap", distant), name="waits").enqueue()
    app.drain(raise_errors=True)
    assert job.status()["state_name"] == "delayed"


def test_result_of_a_job_that_never_ran(app, add):
    canceled = add.enqueue(1)
    canceled.cancel()
    expired = add.options(ttl=0.001).enqueue(2)
    until(lambda: expired.status()["state_name"] == "dropped")

    assert app.drain() == 0
    for job, text in [(canceled, "is canceled$"), (expired, r"is dropped \(ttl\)")]:
        with pytest.raises(JobFailedError, match=text):
            job.result()


def test_failure_keeps_its_trace_and_can_be_retried(app, caplog):
    users = {}

    @app.task(max_attempts=3)
    def greet(user: str) -> str:
        try:
            return users[user]
        except KeyError as error:
            raise RuntimeError("no such\nuser") from error

    job = greet.enqueue("ada")
    assert app.drain(raise_errors=False) == 1
    assert job.status()["reason"] == "backoff"
    with pytest.raises(JobConflictError):
        job.retry()

    assert app.drain(skip_delays=True, raise_errors=False) == 2
    with pytest.raises(JobFailedError, match="is dead") as raised:
        job.result()
    text = raised.value.job["last_error"]
    assert text.startswith("RuntimeError: no such user\nTraceback")
    assert all(part in text for part in ("return users[user]", "KeyError: 'ada'", "direct cause"))
    assert f"greet: the job {job.id} is dead after 3 attempts: RuntimeError: no such user" in caplog.text

    users["ada"] = "hello"
    job.retry()
    app.drain(raise_errors=False)
    assert job.result() == "hello"


def test_long_trace_keeps_its_end_and_its_cause(app):
    def down(depth):
        return up(depth - 1) if depth else {}["innermost"]

    def up(depth):
        return down(depth)

    @app.task
    def deep():
        try:
            down(200)
        except KeyError as error:
            raise Reject("é\ud800" * 10_000) from error

    job = deep.enqueue()
    app.drain(raise_errors=False)
    text = job.status()["last_error"]
    assert text.startswith("mortarmq.errors.Reject: é?")
    assert all(part in text for part in ("[...]", "KeyError: 'innermost'", "raise Reject("))


def test_context_and_control_exceptions(app):
    seen = []
    errors = [Postpone(3600), Retry("busy", delay=3600), SystemExit(), Reject("no")]

    @app.task
    def fussy():
        seen.append((current_job().id, current_job().attempt, threading.current_thread()))
        raise errors.pop(0)

    job = fussy.enqueue()
    app.drain(skip_delays=True, raise_errors=False)
    assert seen == [(job.id, attempt, threading.current_thread()) for attempt in (1, 1, 2, 3)]
    assert job.status()["cause"] == "rejected"


@pytest.mark.parametrize(
    ("result", "text"),
    [
        ("é" * 2**19, "has 1048578 bytes"),
        ({1}, "not a JSON type"),
        (float("inf"), "cannot represent"),
        ("\ud800", "Unicode"),
    ],
    ids=["large", "set", "infinite", "surrogate"],
)
def test_unstorable_result_does_not_run_again(app, result, text):
    job = app.task(lambda: result, name="odd").enqueue()
    assert app.drain(skip_delays=True) == 1
    assert job.status()["state_name"] == "done"
    with pytest.raises(ResultUnavailableError, match=text):
        job.result()


def test_results_at_the_limits(app, serve):
    nested = []
    for _ in range(200):
        nested = [nested]
    results = ["é" * 2047, nested, None] * 100 + ["é" * (2**19 - 1)] * 10

    pick = app.task(lambda index: results[index], name="pick")
    jobs = [pick.enqueue(index) for index in range(len(results))]
    serve(concurrency=200)
    assert [job.result(30) for job in jobs] == results


def test_forgotten_outcome_is_not_a_result(stub):
    job = {"id": "a", "topic": "t", "state_name": "ended"}
    stub.responses = [(200, {}, json.dumps({"results": [{"status": 200, "job": job}]}))]
    with closing(App(Client(stub.url))) as app, pytest.raises(ResultUnavailableError, match="retention"):
        app.job("a").result()


def test_publish_chains_jobs(app, add):
    @app.task
    def first() -> Publish | None:
        return Publish(add.name, [{"a": 1}])

    @app.task
    async def second() -> Publish:
        return Publish(add.name, [{"a": 2}])

    jobs = [first.enqueue(), second.enqueue()]
    assert app.drain() == 4
    assert [job.result() for job in jobs] == [None, None]


def test_unawaited_work_is_a_failure(app):
    job = app.task(lambda: asyncio.sleep(0), name="lazy").enqueue()
    app.drain(raise_errors=False)
    assert "instead of doing its work" in job.status()["last_error"]


def test_drain_waits_for_a_rate_limit_but_not_for_a_pause(app):
    limited = app.task(lambda: None, name="limited", rate_limit=1, rate_interval=0.2)
    paused = app.task(lambda: None, name="paused")
    for task in (limited, paused) * 3:
        task.enqueue()

    app.client.pause("paused")
    assert app.drain() == 3


def test_app_follows_the_broker_of_each_test(app, add, monkeypatch):
    add.enqueue(1)
    with Broker() as second:
        monkeypatch.setenv("MORTARMQ_URL", second.url)
        job = add.enqueue(2)
        assert (app.drain(), job.result()) == (1, 2)


def test_drain_leaves_jobs_that_wait_for_their_key(app):
    @app.task(ordered=True, backoff=3600)
    def fail() -> None:
        raise RuntimeError

    for _ in range(2):
        fail.options(key="k").enqueue()
    assert app.drain(raise_errors=False) == 1


def test_timeout_without_a_worker_says_to_start_one(app):
    task = app.task(lambda: None, name="task")
    with pytest.raises(TimeoutError, match="no worker runs this task, so start one"):
        task.enqueue().result(0)
    with pytest.raises(TimeoutError, match=r"\(delayed\)$"):
        task.options(delay=60).enqueue().result(0)


@pytest.mark.parametrize("name", ["delay", "ttl"])
def test_negative_duration_names_its_option(app, name):
    with pytest.raises(ValueError, match=f"task: {name} must be at least 0 seconds, not -1"):
        app.task(lambda: None, name="task").options(**{name: -1})
