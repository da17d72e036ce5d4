"""The backend for Django's tasks, and `idempotent` on the ORM. Before Django 6, they run with the backport."""

import logging
import os
import subprocess
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from datetime import UTC, datetime, timedelta
from importlib import import_module
from pathlib import Path

import django
import pytest
from django.core.exceptions import ImproperlyConfigured
from django.db import DatabaseError, connections, transaction
from django.utils.connection import ConnectionProxy

from harness import until
from mortarmq import Worker
from mortarmq.django.db import idempotent


@pytest.fixture(scope="module", autouse=True)
def project(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("DJANGO_SETTINGS_MODULE", "django_project.settings")
        patch.setenv("SQLITE_FILE", str(tmp_path_factory.mktemp("django") / "db"))
        # Django sets the time zone of the process, which later tests would inherit.
        patch.setenv("TZ", "UTC")
        django.setup()
        yield
        connections.close_all()


@pytest.fixture
def framework():
    return import_module("mortarmq.django._framework")


@pytest.fixture
def tasks():
    tasks = import_module("django_project.tasks")
    tasks.calls.clear()
    return tasks


@pytest.fixture
def queues(mortarmq_broker):
    with closing(import_module("mortarmq.django.tasks").app()) as app:
        yield app


@pytest.fixture
def database():
    return "default"


@pytest.fixture
def payments(database):
    model = import_module("django_project.models").Payment
    with connections[database].schema_editor() as editor:
        editor.create_model(model)
    yield model.objects.using(database)
    with connections[database].schema_editor() as editor:
        editor.delete_model(model)


def test_result(tasks, queues):
    result = tasks.divide.using(priority=-100).enqueue(6, b=3)
    assert (result.status, tasks.divide.get_result(result.id).status) == ("READY", "READY")
    queues.drain()

    found = tasks.divide.get_result(result.id)
    assert (found.status, found.return_value, found.attempts, found.errors) == ("SUCCESSFUL", 2, 1, [])
    assert (found.args, found.kwargs, found.task.priority) == ([6], {"b": 3}, -100)
    assert found.enqueued_at <= found.started_at <= found.finished_at <= datetime.now(UTC) + timedelta(minutes=1)


def test_failure(tasks, queues):
    result = tasks.divide.enqueue(1, 0)
    queues.drain()
    result.refresh()
    assert (result.status, result.attempts, result.finished_at) == ("READY", 1, None)

    queues.drain(skip_delays=True)
    result.refresh()
    (error,) = result.errors
    assert (result.status, result.attempts, error.exception_class) == ("FAILED", 2, ZeroDivisionError)
    assert "return a / b" in error.traceback


def test_dead_job_outlasts_its_retention(tasks, queues):
    result = tasks.divide.using(priority=7).enqueue(1, 0)
    queues.drain(skip_delays=True)
    job = queues.job(result.id).status()
    queues.client.update_topic(job["topic"], retention_bytes=1)
    for _ in range(5):
        tasks.divide.using(priority=7).enqueue(1)
    until(lambda: queues.client.peek(job["topic"], partition=job["partition"])[0].sequence > 1)

    found = tasks.divide.get_result(result.id)
    assert (found.id, found.status, found.args, found.task.priority) == (result.id, "FAILED", [1, 0], 7)

    queues.job(result.id).retry()
    assert tasks.divide.get_result(result.id).status == "READY"


@pytest.mark.parametrize("propagates", [True, False])
def test_failure_logs_one_traceback(tasks, queues, framework, caplog, monkeypatch, propagates):
    monkeypatch.setattr(logging.getLogger(framework.signals.__package__), "propagate", propagates)
    result = tasks.divide.enqueue(1, 0)
    queues.drain()

    assert caplog.text.count("Traceback") == 1
    assert f"the job {result.id} failed in attempt 1" in caplog.text


def test_middleware_and_on_dead_apply_to_a_queue(tasks, queues, monkeypatch):
    seen = []
    for name in ("middleware", "dead_handlers"):
        monkeypatch.setattr(queues._registry, name, [])

    @queues.middleware
    def note(job):
        seen.append((job.task, job.arguments["args"]))
        yield

    queues.on_dead(lambda job: seen.append(job.id))
    result = tasks.divide.enqueue(1, 0)
    with pytest.raises(ZeroDivisionError):
        queues.drain(raise_errors=True)
    queues.drain(skip_delays=True)
    assert (seen[0], seen[-1]) == (("django.default", [1, 0]), result.id)


def test_ends_without_a_result(tasks, queues):
    canceled, unstored = tasks.divide.enqueue(1), tasks.unserializable.enqueue()
    queues.job(canceled.id).cancel()
    queues.drain(skip_delays=True)

    assert tasks.calls == ["unserializable"]
    for result, name in [(canceled, "JobFailedError"), (unstored, "ResultUnavailableError")]:
        result.refresh()
        assert (result.status, result.errors[-1].exception_class.__name__) == ("FAILED", name)


def test_priority_spans_tasks_and_defer_waits(tasks, queues):
    tasks.divide.enqueue(1)
    tasks.urgent.enqueue()
    later = tasks.urgent.using(run_after=datetime.now(UTC) + timedelta(hours=1)).enqueue()

    queues.drain()
    assert tasks.calls == ["urgent", "divide"]
    assert queues.job(later.id).status()["due_in_ms"] > 3_000_000


def test_context_queue_and_signals(tasks, queues, framework):
    seen = []

    def record(task_result, **_):
        seen.append(task_result.status)

    for name in ("task_enqueued", "task_started", "task_finished"):
        getattr(framework.signals, name).connect(record)
    result = tasks.describe.enqueue({1: (b"a",)})
    queues.drain()

    result.refresh()
    assert result.return_value == {"id": result.id, "attempt": 1, "value": {"1": ["a"]}}
    assert queues.job(result.id).status()["topic"] == "django.mail"
    assert seen == ["READY", "RUNNING", "SUCCESSFUL"]


def test_unknown_results(tasks, queues, framework):
    queues.client.create_topic("other")
    for result_id in ("", "nonsense", queues.client.publish("other", 1).id):
        with pytest.raises(framework.exceptions.TaskResultDoesNotExist):
            tasks.divide.get_result(result_id)
    with pytest.raises(framework.exceptions.TaskResultMismatch):
        tasks.urgent.get_result(tasks.divide.enqueue(1).id)


@pytest.mark.parametrize("path", ["django_project.tasks.undeclared", "os.getpid", "this.s"])
def test_message_runs_only_a_declared_task(tasks, queues, path):
    queues.drain()
    published = queues.client.publish("django.default", {"task": path, "args": [], "kwargs": {}})
    queues.drain()

    assert queues.job(published.id).status()["last_error"].startswith(f"LookupError: no task {path} is declared")
    assert (tasks.calls, "this" in sys.modules) == ([], False)


def test_worker_command_finds_the_tasks(tasks, queues, payments):
    result = tasks.pay.enqueue(7)
    command = [sys.executable, "-m", "mortarmq", "worker", "mortarmq.django.tasks:app"]
    with subprocess.Popen(command, cwd=Path(__file__).parent) as worker:
        try:
            until(lambda: result.refresh() or result.is_finished)
        finally:
            worker.terminate()

    assert (worker.returncode, result.return_value, payments.get().amount) == (0, 7, 7)


def test_drain_sees_the_transaction_of_a_test(tasks, queues, payments):
    with transaction.atomic():
        tasks.pay.enqueue(7)
        queues.drain()
        assert payments.count() == 1
        transaction.set_rollback(True)
    assert payments.count() == 0


def test_bad_settings():
    backend = import_module("mortarmq.django.tasks")
    for params, text in [
        ({"OPTIONS": {"url": ""}}, "unknown option 'url'"),
        ({"OPTIONS": {"unique": True}}, "share their queue"),
        ({"QUEUES": []}, "must list"),
    ]:
        with pytest.raises(ImproperlyConfigured, match=text):
            backend.Backend("default", params)
    with pytest.raises(ImproperlyConfigured, match="alias other"):
        backend.app("other")


@pytest.mark.parametrize("database", ["default", "postgres"])
class TestIdempotent:
    @pytest.fixture
    def once(self, database, request):
        return idempotent(key=lambda number: number, using=database, scope=request.node.name)

    def test_task_takes_effect_once(self, app, once, payments):
        @app.task
        @once
        def charge(amount: int) -> int:
            return payments.create(amount=amount).amount

        jobs = [charge.enqueue(amount) for amount in (1, 1, 2)]
        app.drain()
        assert Counter(job.result() for job in jobs) == Counter([1, None, 2])
        assert payments.count() == 2

    def test_concurrent_calls(self, once, payments):
        charge = once(lambda amount: payments.create(amount=amount))

        def call(number):
            with closing(connections[payments.db]):
                charge(number // 4)

        with ThreadPoolExecutor(4) as threads:
            list(threads.map(call, range(40)))
        assert sorted(payments.values_list("amount", flat=True)) == list(range(10))

    def test_handler_of_a_plain_worker(self, database, payments, mortarmq_client):
        @idempotent(key=lambda message: message.id, using=database)
        def charge(message):
            payments.create(amount=message.json())

        def handle(message):
            with closing(connections[database]):
                charge(message)

        mortarmq_client.create_topic("payments")
        mortarmq_client.publish("payments", 5)
        Worker(mortarmq_client, "payments", handle, duplicates=1).run(until_empty=True)
        assert payments.count() == 1

    @pytest.mark.parametrize("fault", ["raises", "catches", "commits"])
    def test_fault_records_nothing(self, once, payments, fault):
        @once
        def faulty(amount):
            payments.create(amount=amount)
            if fault == "raises":
                raise DatabaseError
            with suppress(DatabaseError), connections[payments.db].cursor() as cursor:
                cursor.execute("COMMIT") if fault == "commits" else payments.create(amount=None)

        with pytest.raises(DatabaseError):
            faulty(1)
        assert payments.count() == 0
        assert once(lambda amount: "ran")(1) == "ran"


def test_locked_database_costs_no_attempt(app, payments, serve, caplog, monkeypatch):
    monkeypatch.setitem(connections.settings["default"], "OPTIONS", {"timeout": 0.05})
    charge = idempotent(key=lambda: 1, scope="locked")(lambda: payments.create(amount=1).amount)

    @app.task(max_attempts=1)
    def task():
        with closing(connections["default"]):
            return charge()

    with transaction.atomic():
        payments.create(amount=0)
        job = task.enqueue()
        serve()
        until(lambda: "cannot use the database" in caplog.text)
    assert job.result(30) == 1


def test_outbox_job_commits_with_the_atomic_block(app):
    @app.task
    def resize(width: int) -> None: ...

    table = "django%outbox"
    command = [os.environ["MORTARMQ_BINARY"], "outbox", "schema", "--table", table]
    with connections["postgres"].cursor() as cursor:
        cursor.execute(subprocess.check_output(command, text=True))
        enqueuer = resize.options(connection=ConnectionProxy(connections, "postgres"), table=table)

        with pytest.raises(RuntimeError, match=r"transaction\.atomic"):
            enqueuer.enqueue(1)
        with pytest.raises(TypeError, match="needs PostgreSQL"):
            resize.options(connection=connections["default"]).enqueue(2)
        with suppress(ZeroDivisionError), transaction.atomic("postgres"):
            enqueuer.enqueue(3)
            raise ZeroDivisionError
        with transaction.atomic("postgres"):
            message_id = enqueuer.enqueue(4)

        cursor.execute(f'SELECT message_id::text, value FROM "{table}"')
        assert cursor.fetchall() == [(message_id, b'{"width":4}')]
