"""What follows a failure: log records, `on_dead`, and the pause of a throttled task."""

import asyncio
import logging
import re
import sys
import threading
import time
from datetime import date
from typing import Annotated

import pydantic
import pytest

from harness import until
from mortarmq import Publish, Worker
from mortarmq._retry import Request
from mortarmq.tasks import Postpone, Reject, Retry, current_job, provide, step


def records(caplog, level):
    return [it for it in caplog.records if it.levelname == level]


def failing(app, error, name="charge", **options):
    def charge(day: date = date.min) -> None:
        raise error

    return app.task(charge, name=name, **options)


def test_retry_is_a_warning_and_a_death_is_an_error(app, caplog):
    error = ConnectionError("the bank is down")
    job = failing(app, error, max_attempts=2, backoff=60).enqueue()
    app.drain(skip_delays=True, raise_errors=False)

    (retry,), (death,) = records(caplog, "WARNING"), records(caplog, "ERROR")
    cause = "ConnectionError: the bank is down"
    match = re.fullmatch(
        rf"charge: the job {job.id} failed in attempt 1, and is retried in (.+) s: {cause}", retry.message
    )
    assert 30 <= float(match[1]) <= 60
    assert death.message == f"charge: the job {job.id} is dead after 2 attempts: {cause}"
    for attempt, record in enumerate([retry, death], 1):
        assert (record.task, record.job_id, record.attempt, record.exc_info[1]) == ("charge", job.id, attempt, error)


@pytest.mark.parametrize(("error", "attempts"), [(Reject("no"), "1 attempt"), (Retry("no", delay=7), "2 attempts")])
def test_requested_death_is_an_error(app, caplog, error, attempts):
    failing(app, error, max_attempts=2).enqueue()
    app.drain(skip_delays=True, raise_errors=False)

    (death,) = records(caplog, "ERROR")
    assert f"is dead after {attempts}: mortarmq.errors.{type(error).__name__}: no" in death.message
    assert death.exc_info[1] is error
    assert ("is retried in 7.0 s" in caplog.text) == isinstance(error, Retry)


def test_death_by_timeout_is_one_error(app, caplog):
    @app.task(timeout=0.05, max_attempts=2)
    async def hang() -> None:
        await asyncio.sleep(30)

    job = hang.enqueue()
    app.drain(skip_delays=True, raise_errors=False)

    (death,) = records(caplog, "ERROR")
    assert "is dead after 2 attempts: HandlerTimeoutError" in death.message
    assert "failed in attempt 1, and is retried in" in caplog.text
    assert {(it.task, it.job_id) for it in [death, *records(caplog, "WARNING")]} == {("hang", job.id)}


def test_death_that_only_the_broker_sees_is_one_error(app, serve, caplog):
    calls, errors = [], [Retry(delay=0.01), Postpone(0)]
    charge = failing(app, KeyError("card"), max_attempts=2, backoff=3600)

    @charge.on_dead
    def refund(job):
        calls.append(job)
        if errors:
            raise errors.pop()

    job = charge.enqueue()
    app.drain(raise_errors=False)
    job.run_now()
    # A worker takes the last attempt, and is never heard of again.
    app.client._send(Request("GET", "/topics/charge/consume", {"lease_ms": 1000, "wait": "10s"}))
    serve()
    until(lambda: len(calls) == 3)

    (death,) = records(caplog, "ERROR")
    cause = "its lease expired, as when its worker is killed"
    assert death.message == f"charge: the job {job.id} is dead after 2 attempts: {cause}"
    assert (death.task, death.job_id, death.attempt) == ("charge", job.id, 2)
    assert calls[0].error.startswith(cause)


def test_fields_replace_those_of_a_record_factory(app, caplog, monkeypatch):
    def create(*arguments):
        record = logging.LogRecord(*arguments)
        record.task = "-"
        return record

    monkeypatch.setattr(logging, "_logRecordFactory", create)
    failing(app, Reject()).enqueue()
    app.drain(raise_errors=False)
    assert [it.task for it in records(caplog, "ERROR")] == ["charge"]


def test_on_dead_gets_the_job_which_stays_dead(app):
    seen, surrounded = [], []
    charge, other = failing(app, KeyError("card"), max_attempts=2), failing(app, Reject("no"), name="other")

    def session(job):
        yield job.task, job.id

    @app.middleware
    def note(job):
        surrounded.append(job.task)
        yield

    @app.on_dead
    async def alert(job):
        seen.append(("app", job.task, job.reason, (await job.astatus())["state_name"]))
        await app.aclose()

    @charge.on_dead
    def refund(job, db=provide(session)):  # noqa: B008
        seen.append((db, job.arguments, job.attempts, job.error.partition("\n")[0]))

    job = charge.enqueue(date.max)
    assert app.drain(skip_delays=True, raise_errors=False) == 2
    other.enqueue()
    assert app.drain(raise_errors=False) == 1
    assert seen == [
        (("charge", job.id), {"day": date.max}, 2, "KeyError: 'card'"),
        ("app", "charge", "nacked", "dead"),
        ("app", "other", "rejected", "dead"),
    ]
    assert surrounded == ["charge", "charge", "other"]

    job.retry()
    assert (app.drain(skip_delays=True, raise_errors=False), len(seen)) == (2, 5)


def test_on_dead_runs_for_arguments_that_cannot_be_decoded(app):
    seen = []
    failing(app, Reject(), max_attempts=1).on_dead(seen.append)
    app.drain(raise_errors=False)
    app.client.publish("charge", {"wrong": 1})
    app.drain(raise_errors=False)
    assert (seen[0].arguments, "'wrong'" in seen[0].arguments_error) == (None, True)


def test_on_dead_runs_although_a_validator_is_broken(app):
    @app.task(max_attempts=1)
    def ship(country: Annotated[str, pydantic.AfterValidator(lambda code: {"de": "de"}[code])]) -> None: ...

    seen = []
    ship.on_dead(seen.append)
    app.drain(raise_errors=False)
    app.client.publish("ship", {"country": "xx"})
    app.drain(raise_errors=False)
    (listed,) = ship.list_jobs("dead")
    assert [(it.arguments, it.arguments_error) for it in [*seen, listed]] == [(None, "KeyError: 'xx'")] * 2


@pytest.mark.parametrize("is_async", [False, True])
def test_on_dead_that_gives_up_drops_only_its_own_follow_ups(app, caplog, is_async):
    mail = app.task(lambda to: None, name="mail").options(delay=3600)
    charge = failing(app, Reject())
    charge.on_dead(lambda job: mail.follow_up("customer"))

    def give_up(job):
        mail.follow_up("nobody")
        raise Reject("no account")

    async def give_up_async(job):
        give_up(job)

    app.on_dead(give_up_async if is_async else give_up)
    app.on_dead(lambda job: mail.follow_up("support"))
    charge.enqueue()
    app.drain(raise_errors=False)

    stored = [it["message"]["payload"] for it in app.client.list_jobs("mail", "delayed", include_messages=True)]
    assert sorted(it["to"] for it in stored) == ["customer", "support"]
    assert (caplog.text.count("gives up"), app.client.get_group("$dlq.charge", "on_dead")["depth"]) == (1, 0)


def test_on_dead_that_exits_holds_up_no_other(app):
    seen = []
    job = failing(app, Reject()).enqueue()
    app.on_dead(lambda job: sys.exit(1))
    app.on_dead(seen.append)
    app.drain(raise_errors=False)
    assert seen == [job]


def test_on_dead_can_retry_its_job_and_follow_up(app):
    errors = [Reject()]
    mail = app.task(lambda to: None, name="mail")

    @app.task
    def flaky() -> str:
        if errors:
            raise errors.pop()
        return "done"

    @flaky.on_dead
    def revive(job):
        job.retry()

    failing(app, Reject()).enqueue()
    app.on_dead(lambda job: mail.options(delay=3600).follow_up(job.task) if job.task == "charge" else None)
    job = flaky.enqueue()
    app.drain(raise_errors=False)
    assert (job.result(0), mail.enqueued()) == ("done", [{"to": "charge"}])


def test_failing_on_dead_is_retried_and_holds_up_no_other(app, serve, caplog):
    attempts, others = [], []
    charge = failing(app, Reject(), max_attempts=1)
    app.on_dead(others.append)

    @charge.on_dead
    def refund(job):
        attempts.append(current_job().attempt)
        raise Retry(delay=0.01) if len(attempts) < 3 else Reject("no account")

    job = charge.enqueue()
    serve()
    until(lambda: "gives up after 3 attempts" in caplog.text)
    assert (attempts, others) == ([1, 2, 3], [job] * 3)
    assert f"charge: on_dead for the job {job.id} failed in attempt 2" in caplog.text
    assert [(it.task, it.job_id) for it in records(caplog, "ERROR")] == [("charge", job.id)] * 2
    assert job.status()["state_name"] == "dead"


@pytest.mark.parametrize(
    "handler", [lambda job: 1 / 0, lambda job: Publish("charge", [{}])], ids=["raises", "publishes"]
)
def test_drain_ends_although_on_dead_always_fails(app, handler, caplog):
    failing(app, Reject()).enqueue()
    app.on_dead(handler)
    assert app.drain(skip_delays=True, raise_errors=False) == 1
    assert "on_dead for the job" in caplog.text


def test_on_dead_ignores_other_groups(app):
    def reject(message):
        raise Reject

    seen = []
    work = app.task(lambda: None, name="work")
    work.on_dead(seen.append)
    work.enqueue()
    app.drain()
    app.client.create_group("work", "audit")
    Worker(app.client, "work", reject, group="audit").run(until_empty=True)

    app.drain()
    assert (seen, app.client.get_group("$dlq.work", "on_dead")["delivered"]) == ([], 1)


def test_on_dead_must_be_a_function_of_the_job(app):
    with pytest.raises(TypeError, match=r"on_dead must be a function of \(job\)"):
        app.on_dead(lambda: None)


def test_throttled_task_backs_off_as_a_whole(app, serve):
    refused, lock = [], threading.Lock()
    opens_at = None

    @app.task
    def sync(row: int) -> None:
        nonlocal opens_at
        time.sleep(0.02)
        with lock:
            opens_at = opens_at or time.monotonic() + 1.5
        if (left := opens_at - time.monotonic()) > 0:
            refused.append(row)
            raise Postpone(left, pause_task=True)

    jobs = [sync.enqueue(row) for row in range(40)]
    serve(concurrency=4)
    for job in jobs:
        job.result(30)
    assert 1 <= len(refused) <= 4


def test_drain_skips_the_pause_of_a_task_with_its_delays(app):
    errors = [Postpone(3600, pause_task=True)]

    @app.task
    def sync() -> None:
        if errors:
            raise errors.pop()

    sync.enqueue()
    sync.enqueue()
    assert (app.drain(), app.drain(skip_delays=True), sync.enqueued()) == (1, 2, [])


@pytest.mark.parametrize("in_step", [False, True])
def test_drain_skips_the_pause_of_a_key_with_its_delays(app, in_step):
    errors, calls = [Postpone(3600, pause_key=True)], []

    def call(customer: str) -> None:
        calls.append(customer)
        if customer == "acme" and errors:
            raise errors.pop()

    @app.task
    def sync(customer: str) -> None:
        step.run("call", lambda: call(customer)) if in_step else call(customer)

    for customer in ["acme", "nova"] * 2:
        sync.options(key=customer).enqueue(customer)
    app.drain()
    assert sorted(calls) == ["acme", "nova", "nova"]
    assert (app.drain(skip_delays=True), sync.enqueued()) == (2, [])


@pytest.mark.parametrize(
    ("options", "key", "problem"),
    [
        ({}, None, "needs a job with a key"),
        ({"fair": False}, "acme", "a task with fair=False cannot"),
        ({"unique": True}, None, "a unique or debounced task cannot"),
    ],
)
def test_pause_of_a_key_that_cannot_hold_is_refused(app, options, key, problem):
    @app.task(max_attempts=1, **options)
    def sync() -> None:
        raise Postpone(3600, pause_key=True)

    job = sync.options(key=key).enqueue()
    with pytest.raises(TypeError, match=problem):
        app.drain()
    assert problem in job.status()["last_error"]


def test_on_dead_cannot_pause_a_key(app):
    sync = app.task(lambda: 1 / 0, name="sync", max_attempts=1)

    @sync.on_dead
    def report(job) -> None:
        raise Postpone(3600, pause_key=True)

    sync.options(key="acme").enqueue()
    with pytest.raises(ZeroDivisionError):
        app.drain()
    with pytest.raises(TypeError, match="an on_dead handler cannot use pause_key"):
        app.drain()


def test_wrong_pause_fails_where_it_is_raised():
    for option in ("pause_task", "pause_key"):
        with pytest.raises(ValueError, match="from 0 to 86400 seconds"):
            Postpone(86_401, **{option: True})
        with pytest.raises(TypeError, match=f"{option} must be True or False"):
            Postpone(1, **{option: "acme"})
    with pytest.raises(TypeError, match="cannot be combined"):
        Postpone(1, pause_task=True, pause_key=True)


def test_returned_exception_fails_the_attempt(app):
    job = app.task(lambda: ValueError("declined"), name="charge", max_attempts=1).enqueue()
    app.drain(raise_errors=False)
    status = job.status()
    assert (status["state_name"], "ValueError('declined') instead of raising" in status["last_error"]) == ("dead", True)
