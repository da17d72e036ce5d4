"""Jobs that are rows of Django's transactions."""

import asyncio
import logging
import os
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from datetime import UTC, datetime, timedelta
from importlib import import_module
from pathlib import Path
from uuid import UUID
from zlib import crc32

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.core.handlers.base import BaseHandler
from django.core.management import call_command
from django.core.signals import request_started
from django.db import connections, transaction
from django.db.transaction import TransactionManagementError
from django.test import modify_settings

from django_project.fixtures import *  # noqa: F403
from django_project.fixtures import errors, outcome
from harness import until
from mortarmq import Client, InvalidRequestError, NotFoundError, OutcomeUnknownError, Outgoing
from mortarmq.tasks import App, DirectoryStore, JobFailedError, step

on_each_database = pytest.mark.parametrize("database", ["default", "postgres"])


@contextmanager
def rolled_back(using="default"):
    with suppress(ZeroDivisionError), transaction.atomic(using):
        yield
        raise ZeroDivisionError


def outbox(module):
    return import_module(f"mortarmq.django._outbox.{module}")


@pytest.fixture
def run(queues, tasks, unsent):
    """Runs the jobs once the background has sent them, and returns the calls so far."""

    def run():
        until(lambda: not unsent())
        queues.drain()
        return sorted(tasks.calls)

    return run


@pytest.fixture
def no_senders(monkeypatch):
    """Leaves committed rows in their table, as a process does that dies after its commit."""
    monkeypatch.setattr(outbox("background"), "_start", lambda alias: None)


@pytest.fixture
def note(app):
    """A task of `mortarmq.tasks`, and its calls."""

    @app.task
    def note(value):
        note.calls.append(value)
        return value

    note.calls = []
    return note


@on_each_database
def test_job_waits_for_the_commit(tasks, queues, run, signals, database):
    with transaction.atomic(database):
        with transaction.atomic(database):
            result = tasks.echo.enqueue(1)
        assert tasks.echo.get_result(result.id) == result
        with pytest.raises(TransactionManagementError, match="after its transaction commits"):
            tasks.echo.get_backend().job(result.id)
        assert not queues.client.list_topics()

    enqueued = outcome(result)
    assert signals == [("task_enqueued", enqueued)]
    assert tasks.echo.get_result(result.id) == result
    assert run() == [1]

    outbox("sender").broker_ids.clear()
    result.refresh()
    assert (result.id, result.return_value) == (enqueued["id"], 1)
    assert signals[-1] == ("task_finished", outcome(result))
    assert tasks.echo.get_backend().job(result.id).result(30) == 1


def test_remote_needs_the_broker_only_for_its_first_job(app, unsent, no_senders, monkeypatch):
    @app.remote
    def ocr(page: int) -> None: ...

    def commit(page):
        with transaction.atomic():
            ocr.enqueue(page)

    commit(1)
    with closing(App()) as workers:
        workers.task(lambda page: None, name="ocr", unique=True)
        workers.drain()
    monkeypatch.setattr("mortarmq.tasks._remote.TERMS_AGE_MAX", 0)
    monkeypatch.setattr("mortarmq.tasks._topic._REFRESH_TIMEOUT", 120)
    with monkeypatch.context() as patch:
        patch.setattr(Client, "_send", lambda *_: pytest.fail("the transaction waits for the broker"))
        commit(2)

    outbox("background")._Thread("default")._send(is_last=False)
    commit(3)
    assert ["mortarmq-unique" in row.message for row in unsent()] == [True]
    assert ocr.enqueued() == [{"page": 2}, {"page": 3}]


@pytest.mark.parametrize("kind", ["task", "remote"])
def test_sender_creates_a_topic_with_its_inline_bytes(app, unsent, no_senders, tmp_path, kind):
    with closing(App(store=DirectoryStore(tmp_path), inline_bytes=0)) as private:
        with transaction.atomic():
            getattr(private, kind)(lambda page: None, name="ocr").enqueue(1)
        with suppress(NotFoundError):
            app.client.delete_topic("ocr")
        outbox("background")._Thread("default")._send(is_last=False)
    assert app.client.get_topic("ocr")["settings"]["inline_bytes"] == 0


def test_schedule_cannot_join_a_transaction(note):
    with transaction.atomic():
        with pytest.raises(RuntimeError, match="after the commit"):
            note.schedule("early", "@daily", "UTC", 1)
        note.options(immediate=True).schedule("immediate", "@daily", "UTC", 1)
        transaction.on_commit(lambda: note.schedule("late", "@daily", "UTC", 1))
    assert [it.name for it in note.schedules()] == ["immediate", "late"]


def test_rollback_drops_only_its_jobs(tasks, run, framework):
    with rolled_back("postgres"):
        dropped = [tasks.echo.enqueue(1)]
    with transaction.atomic("postgres"):
        tasks.echo.enqueue(2)
        with rolled_back("postgres"), transaction.atomic("postgres"):
            dropped.append(tasks.echo.enqueue(3))
        tasks.echo.enqueue(4)

    assert run() == [2, 4]
    for result in dropped:
        with pytest.raises(framework.ResultDoesNotExist):
            result.refresh()


@on_each_database
def test_manual_savepoint_drops_only_its_jobs(tasks, run, database):
    with transaction.atomic(database):
        savepoint = transaction.savepoint_create(database)
        tasks.echo.enqueue(1)
        transaction.savepoint_rollback(savepoint, database)
        tasks.echo.enqueue(2)
    assert run() == [2]


def test_manual_transaction(tasks, run):
    transaction.set_autocommit(False, "postgres")
    try:
        tasks.echo.enqueue(1)
        transaction.rollback("postgres")
        tasks.echo.enqueue(2)
        transaction.commit("postgres")
    finally:
        transaction.set_autocommit(True, "postgres")
    assert run() == [2]


def test_commit_callback_that_raises_loses_no_job(tasks, run, monkeypatch):
    monkeypatch.setattr(outbox("background"), "_POLL_INTERVAL", 0.05)
    with suppress(ZeroDivisionError), transaction.atomic():
        transaction.on_commit(lambda: 1 / 0)
        tasks.echo.enqueue(1)
    assert run() == [1]


def test_job_outside_a_transaction_is_no_row(tasks, queues, no_senders):
    assert queues.client.job(tasks.echo.enqueue(1).id)["state_name"] == "pending"


def test_immediate_job_stays_out_of_the_transaction(note):
    with rolled_back():
        note.options(immediate=True).enqueue(1)
    assert note.enqueued() == [{"value": 1}]


def test_several_transactions_need_an_option(tasks, configure, note, unsent):
    with transaction.atomic("default"), transaction.atomic("postgres"):
        with pytest.raises(TransactionManagementError, match='"database": '):
            tasks.echo.enqueue(1)
        with pytest.raises(TransactionManagementError, match=r"options\(database="):
            note.enqueue(1)

    queues = configure(database="postgres")
    with rolled_back("default"):
        tasks.echo.enqueue(2)
        with transaction.atomic("postgres"):
            tasks.echo.enqueue(3)
            note.options(database="postgres").enqueue(3)
    until(lambda: not unsent())
    queues.drain()
    assert (tasks.calls, note.enqueued()) == ([3], [{"value": 3}])


def test_missing_app_or_table_fails_before_the_commit(tasks, queues, note, monkeypatch):
    assert checks.run_checks() == []
    with modify_settings(INSTALLED_APPS={"remove": "mortarmq.django"}):
        assert [it.id for it in checks.run_checks()] == ["mortarmq.W001"]
        for task in (tasks.echo, note):
            with transaction.atomic(), pytest.raises(ImproperlyConfigured, match='"mortarmq.django" to INSTALLED_APPS'):
                task.enqueue(1)
            task.enqueue(2)

    call_command("migrate", "mortarmq", "zero", database="postgres", verbosity=0)
    monkeypatch.setattr("mortarmq.django._transactions.with_table", set())
    try:
        with transaction.atomic("postgres"), pytest.raises(ImproperlyConfigured, match="--database postgres"):
            tasks.echo.enqueue(3)
    finally:
        call_command("migrate", "mortarmq", database="postgres", verbosity=0)


def test_migration_matches_the_models():
    call_command("makemigrations", "mortarmq", check=True, dry_run=True, verbosity=0)


def test_aenqueue(tasks, run, app, note):
    async def view(number):
        return await tasks.echo.aenqueue(number), await note.aenqueue(number), await note.aenqueue_many([-number])

    with rolled_back("postgres"):
        async_to_sync(view)(1)
    with transaction.atomic("postgres"):
        result, job, _ = async_to_sync(view)(2)
        assert async_to_sync(tasks.echo.aget_result)(result.id) == result
        with pytest.raises(TransactionManagementError):
            async_to_sync(job.aresult)()

    assert run() == [2]
    assert async_to_sync(app.adrain)() == 2
    assert (async_to_sync(app.job(job.id).aresult)(30), sorted(note.calls)) == (2, [-2, 2])


def test_event_loop_that_hides_a_transaction_is_refused(tasks, run, app, note):
    async def blocking(task):
        task.enqueue(1)

    async def awaiting(task):
        await task.aenqueue(1)

    for task in (tasks.echo, note):
        with rolled_back("postgres"):
            with pytest.raises(TransactionManagementError, match="aenqueue"):
                async_to_sync(blocking)(task)
            for enqueue in (blocking, awaiting):
                with pytest.raises(TransactionManagementError, match="async_to_sync"):
                    asyncio.run(enqueue(task))
    assert (run(), app.drain()) == ([], 0)

    for task in (tasks.echo, note):
        async_to_sync(blocking)(task)
    with rolled_back("postgres"):
        async_to_sync(blocking)(note.options(immediate=True))
    assert (run(), app.drain()) == ([1], 2)


def test_blocking_view_under_asgi_can_run_an_event_loop(app):
    async def enqueue():
        job = await app.task(lambda: None, name="plain").aenqueue()
        await app.aclose()
        return job

    job = asyncio.run(sync_to_async(lambda: asyncio.run(enqueue()))())
    assert job.status()["state_name"] == "pending"


def test_atomic_requests(tasks, run, monkeypatch):
    def view(number):
        tasks.echo.enqueue(number)
        return 1 / number

    monkeypatch.setitem(connections.settings["postgres"], "ATOMIC_REQUESTS", True)
    atomic_view = BaseHandler().make_view_atomic(view)
    with pytest.raises(ZeroDivisionError):
        atomic_view(0)
    atomic_view(1)
    assert run() == [1]


def test_job_keeps_its_arguments_priority_and_time(tasks, run):
    later = datetime.now(UTC) + timedelta(hours=1)
    with transaction.atomic("postgres"):
        tasks.echo.enqueue(value := [1])
        value.append(2)
        result = tasks.echo.using(run_after=later, priority=-7).enqueue([3])

    assert run() == [[1]]
    assert tasks.echo.get_result(result.id) == result
    job = tasks.echo.get_backend().job(result.id).status()
    assert (job["partition"], job["due_at_ms"]) == (93, pytest.approx(later.timestamp() * 1000, abs=30_000))


@pytest.mark.parametrize("value", [object(), float("nan"), "a" * 2**20], ids=["object", "NaN", "large"])
def test_invalid_job_fails_before_the_commit(tasks, run, value):
    with transaction.atomic("postgres"):
        with pytest.raises((TypeError, ValueError)):
            tasks.echo.enqueue(value)
        tasks.echo.enqueue(1)
    assert run() == [1]


@pytest.mark.parametrize("skew", [-3600, 0, 3600])
def test_result_id_of_0_5_0_is_found_among_many_jobs_with_a_wrong_clock(tasks, queues, skew):
    queues.drain()
    ids = []
    for number in range(3):
        checksum = crc32(b"django.mail") & 0xFFF
        ids.append(str(UUID(f"{int((time.time() + skew) * 1000):012x}70648{checksum:03x}{number:012x}")))
        call = {"task": tasks.echo.module_path, "args": [number], "kwargs": {}}
        queues.client.publish("django.mail", call, priority=100, headers={"django-result-id": ids[-1]})
        queues.client.publish_batch("django.mail", [Outgoing({}, priority=100)] * 700)
    assert [tasks.echo.get_result(it).args for it in ids] == [[0], [1], [2]]


@on_each_database
def test_view_needs_no_broker(tasks, run, note, mortarmq_broker, caplog, database):
    mortarmq_broker.kill()
    with transaction.atomic(database):
        result, job = tasks.echo.enqueue(1), note.enqueue(2)
    assert tasks.echo.get_result(result.id).status == "READY"
    with pytest.raises(TimeoutError, match="still waits in the database"):
        job.result(0)
    until(lambda: "jobs wait in the table" in caplog.text)

    mortarmq_broker.restart()
    assert (run(), job.status()["state_name"]) == ([1], "pending")


def test_refused_job_stays_and_blocks_no_other(tasks, queues, unsent, caplog):
    queues.drain()
    queues.client.update_topic("django.mail", schema={"properties": {"args": {"items": {"type": "integer"}}}})
    with transaction.atomic():
        results = [tasks.echo.enqueue(value) for value in (1, 2, "text", 3)]

    until(lambda: len(unsent()) == 1)
    queues.drain()
    refused = tasks.echo.get_result(results[2].id)
    assert (tasks.calls, refused.status, errors(refused)[0][0]) == ([1, 2, 3], "FAILED", InvalidRequestError)
    assert [refused.id in it.getMessage() for it in caplog.records if it.levelno == logging.ERROR] == [True]
    with pytest.raises(InvalidRequestError, match="has refused"):
        queues.job(refused.id).result()

    queues.client.delete_topic("django.mail")
    outbox("models").UnsentJob.objects.update(error=None)
    queues.drain()
    assert tasks.echo.get_result(refused.id).return_value == "text"


def test_full_topic_takes_the_rows_that_fit(app, note, unsent, no_senders):
    app.drain()
    app.client.update_topic("note", max_ready=3)
    with transaction.atomic():
        note.options(key="k").enqueue_many(range(20))

    (error,) = outbox("sender").Sender("default").send().values()
    assert error.code == "QUEUE_FULL"
    sent = [message.json()["value"] for message in app.client.peek("note")]
    assert (sent, [row.error for row in unsent()]) == ([0, 1, 2], [None] * 17)


def test_topics_that_cannot_be_sent_block_no_other(tasks, queues, unsent, no_senders):
    queues.client.create_topic("django.default", preset="jobs")
    with transaction.atomic():
        for _ in range(150):
            tasks.urgent.enqueue()
            tasks.divide.enqueue(1)
        tasks.echo.enqueue(1)
    outbox("models").UnsentJob.objects.filter(message__contains="divide").update(topic="unknown")

    failures = outbox("sender").Sender("default").send()
    assert sorted(topic for _, topic in failures) == ["django.default", "unknown"]
    assert ([row.error for row in unsent()], len(queues.client.peek("django.mail"))) == ([None] * 300, 1)


@on_each_database
def test_task_joins_the_transaction(app, note, unsent, database):
    @app.task
    def caller():
        return note.enqueue(2)

    with rolled_back(database):
        dropped = [note.enqueue(1), caller(), *note.enqueue_many([3])]
        assert note.enqueued() == [{"value": 1}, {"value": 2}, {"value": 3}]
    with transaction.atomic(database):
        job = note.enqueue(4)
        with pytest.raises(TransactionManagementError, match="after its transaction commits"):
            job.result()

    assert (job.status()["state_name"], note.enqueued(), app.drain()) == ("pending", [{"value": 4}], 1)
    outbox("sender").broker_ids.clear()
    assert app.job(job.id).result(30) == 4
    for job in dropped:
        with pytest.raises(NotFoundError):
            job.status()


def test_task_keeps_its_options(app, no_senders, monkeypatch):
    plain = app.task(lambda value: value, name="plain", max_priority=3)
    unique = app.task(lambda value: value, name="unique", unique=True)
    once = plain.options(idempotency_key="é 1")
    first = [once.enqueue(1), *once.enqueue_many([2, 3])]

    with transaction.atomic():
        repeats = [once.enqueue(1), *once.enqueue_many([2, 3]), once.enqueue(1)]
        delayed = plain.options(delay=7200, priority=2, key="acme", tags=["é"]).enqueue(4)
        expired = plain.options(ttl=60).enqueue(5)
        latest = [unique.options(unique_key="k").enqueue(number) for number in (6, 7)]
        for options in ({"key": "é" * 128}, {"idempotency_key": ""}):
            with pytest.raises(ValueError, match="255 bytes"):
                plain.options(**options).enqueue(8)

    monkeypatch.setattr(outbox("sender"), "_now_ms", lambda: int(time.time() * 1000) + 3_600_000)
    assert app.drain() == 4
    assert [job.status()["id"] for job in repeats] == [job.id for job in (*first, first[0])]
    assert [job.result(30) for job in latest] == [7, 7]
    assert delayed.status()["due_in_ms"] == pytest.approx(3_600_000, abs=60_000)
    assert [(it.key, it.tags) for it in app.client.peek("plain", partition=2)] == [("acme", ["é"])]
    with pytest.raises(JobFailedError, match="ttl"):
        expired.result(30)


def test_step_waits_for_a_job_of_its_transaction(app, note):
    @app.task
    def parent():
        job_id = step.run("enqueue", transaction.atomic(lambda: note.enqueue(7).id))
        return step.wait("noted", app.job(job_id))

    job = parent.enqueue()
    app.drain()
    assert job.result(30) == 7


def test_apps_with_one_task_and_two_brokers_are_refused(note):
    other = App(Client("http://127.0.0.1:1"), name=None).task(lambda value: None, name="note")
    with transaction.atomic(), pytest.raises(ValueError, match="another name"):
        other.enqueue(1)
    other._registry.definitions.clear()


@pytest.mark.parametrize("is_in_coroutine", [False, True])
def test_job_outside_a_transaction_does_not_overtake(app, note, no_senders, is_in_coroutine):
    async def view():
        keyed.enqueue(2)

    keyed = app.task(note.__wrapped__, name="ordered", ordered=True).options(key="k")
    with transaction.atomic("postgres"):
        keyed.enqueue(1)
    asyncio.run(view()) if is_in_coroutine else keyed.enqueue(2)
    app.drain()
    assert note.calls == [1, 2]


@on_each_database
def test_several_senders_keep_the_order_and_send_once(app, note, unsent, database):
    is_done = threading.Event()

    def send():
        sender = outbox("sender").Sender(database)
        with closing(connections[database]):
            while not is_done.wait(0.005):
                assert not sender.send()

    with ThreadPoolExecutor() as threads:
        senders = [threads.submit(send) for _ in range(3)]
        try:
            for number in range(0, 300, 5):
                with transaction.atomic(database):
                    note.options(key="k").enqueue_many(range(number, number + 5))
            until(lambda: not unsent())
        finally:
            is_done.set()
    assert [sender.result() for sender in senders] == [None] * 3
    assert [message.json()["value"] for message in app.client.peek("note", limit=1000)] == list(range(300))


def test_sender_repeats_nothing_after_a_stall_or_a_locked_database(app, note, no_senders, monkeypatch):
    with transaction.atomic():
        note.enqueue(1)
    sender = outbox("sender").Sender("default")
    with monkeypatch.context() as patch:
        patch.setattr(outbox("sender"), "_READ_AGE_MAX", -1)
        assert (len(sender.send()), app.client.list_topics()) == (1, [])

    with monkeypatch.context() as patch:
        patch.setattr(outbox("sender"), "transaction", None)
        with pytest.raises(AttributeError):
            sender.send()
    # The broker forgets the idempotency keys of a topic with it.
    app.client.delete_topic("note")
    assert (sender.send(), note.enqueued()) == ({}, [])


@pytest.mark.parametrize("fate", ["stored", "lost", "deleted"])
def test_row_is_stored_once_after_a_lost_response_and_a_long_outage(app, note, unsent, no_senders, monkeypatch, fate):
    send, sender = Client._send, outbox("sender").Sender("default")

    def commit(*values):
        with transaction.atomic():
            note.options(key="k").enqueue_many(values)

    def lose_response(client, request):
        if fate != "lost":
            send(client, request)
        raise OutcomeUnknownError("no response")

    commit(1)
    sender.send_or_raise()
    commit(2, 3)
    with monkeypatch.context() as patch:
        patch.setattr(Client, "_send", lose_response)
        assert len(sender.send()) == 1

    # To the broker, another idempotency key is like one whose window has passed.
    for row in unsent():
        row.message = row.message.replace(row.id, f"later {row.id}")
        row.save()
    if fate == "deleted":
        app.client.delete_topic("note")

    commit(4)
    outbox("sender").Sender("default").send_or_raise()
    commit(5)
    sender.send_or_raise()
    sent = [message.json()["value"] for message in app.client.peek("note")]
    assert (sent, unsent()) == ([2, 3, 4, 5] if fate == "deleted" else [1, 2, 3, 4, 5], [])


def test_sqlite_transaction_that_reads_first_waits_for_the_sender(tasks, payments, run):
    for number in range(100):
        with transaction.atomic():
            count = payments.count()
            time.sleep(0.002)
            payments.create(amount=count)
            tasks.echo.enqueue(number)
    assert run() == list(range(100))


def test_id_lasts_as_long_as_its_job(app, note, monkeypatch):
    other = app.task(lambda: None, name="other")
    with transaction.atomic():
        kept, removed = note.enqueue(1), other.enqueue()
    table = outbox("models").SentJob.objects.filter(id__in=[kept.id, removed.id])
    until(lambda: table.count() == 2)
    app.client.delete_topic("other")

    table.update(checked_ms=0)
    sender = outbox("sender").Sender("default")
    assert (sender.forget_ended(), sender.forget_ended(), table.get().id) == (True, False, kept.id)


def test_web_process_and_worker_send_what_is_left(tasks, queues, run, worker, monkeypatch):
    def leave(value):
        with monkeypatch.context() as patch:
            patch.setattr(outbox("background"), "_start", lambda alias: None)
            with transaction.atomic("postgres"):
                return tasks.echo.enqueue(value)

    leave(1)
    request_started.send(None)
    assert run() == [1]

    outbox("background").stop()
    result = leave(2)
    worker()
    until(lambda: result.refresh() or result.is_finished)
    assert result.return_value == 2


COMMAND = """
import django, os, sys
django.setup()
from django.db import connections, transaction
from django_project.tasks import echo

def commit(value):
    with transaction.atomic("postgres"):
        return echo.enqueue(value)

echo.get_backend().job(commit(1).id)
connections.close_all()
if not os.fork():
    commit(2)
    sys.exit()
os.wait()
"""


def test_forked_command_sends_its_jobs_before_it_exits(queues, unsent):
    subprocess.run([sys.executable, "-W", "ignore", "-c", COMMAND], cwd=Path(__file__).parent, check=True)
    assert ([it.json()["args"] for it in queues.client.peek("django.mail")], unsent()) == ([[1], [2]], [])


def test_drain_runs_the_jobs_of_jobs_in_the_transaction_of_a_test(tasks, queues, unsent):
    with rolled_back():
        result = tasks.echo_in_atomic.enqueue(1)
        assert (queues.drain(), tasks.calls, tasks.echo_in_atomic.get_result(result.id).status) == (
            2,
            [1],
            "SUCCESSFUL",
        )
    assert (unsent(), queues.drain()) == ([], 0)


@pytest.mark.parametrize("options", [[], ["--parallel", "2"]])
def test_runner_gives_each_test_an_empty_broker(mortarmq_client, tmp_path, options):
    command = [sys.executable, "-m", "django", "test", "django_project.cases", *options]
    command += ["--testrunner", "mortarmq.django.testing.Runner"]
    variables = {name: value for name, value in os.environ.items() if name != "MORTARMQ_TEST_BROKERS"}
    variables["TMPDIR"] = str(tmp_path)
    done = subprocess.run(command, cwd=Path(__file__).parent, env=variables, capture_output=True, text=True)

    assert (done.returncode, "Ran 6 tests" in done.stderr) == (0, True), done.stderr
    assert (mortarmq_client.list_topics(), list(tmp_path.glob("mortarmq-*"))) == ([], [])
