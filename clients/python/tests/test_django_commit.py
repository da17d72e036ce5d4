"""The options `on_commit` and `outbox` of the Django backend."""

import os
import subprocess
import time
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from importlib import import_module
from types import SimpleNamespace
from urllib.parse import quote

import pytest
from asgiref.sync import async_to_sync
from django.conf import settings
from django.core.handlers.base import BaseHandler
from django.db import connections, transaction
from django.test import override_settings

from django_project.fixtures import *  # noqa: F403
from django_project.fixtures import outcome, status
from harness import until
from harness.nodes import Node, running
from mortarmq import MortarMQError, Outgoing, RefusedError

TABLE = "django_jobs"


@contextmanager
def rolled_back(using):
    with suppress(ZeroDivisionError), transaction.atomic(using):
        yield
        raise ZeroDivisionError


def execute(statement):
    with connections["postgres"].cursor() as cursor:
        cursor.execute(statement)
        return cursor.rowcount


@pytest.fixture
def mortarmq_broker(tmp_path, monkeypatch):
    """The relay needs the admin listener."""
    with running(node := Node(tmp_path)):
        monkeypatch.setenv("MORTARMQ_URL", node.url)
        monkeypatch.delenv("MORTARMQ_TOKEN", raising=False)
        yield node


@pytest.fixture
def relay(mortarmq_broker):
    """Creates the outbox table, and returns a function that runs a relay until the table is empty."""
    binary = os.environ["MORTARMQ_BINARY"]
    url = "postgres://{PGUSER}@/{PGDATABASE}?port={PGPORT}&host=".format_map(os.environ) + quote(os.environ["PGHOST"])
    command = [binary, "outbox", "relay", "--table", TABLE, "--admin", mortarmq_broker.address("admin")]
    variables = {"MORTARMQ_OUTBOX_URL": url, "XDG_CONFIG_HOME": str(mortarmq_broker.directory)}

    def relay():
        if execute(f"SELECT FROM {TABLE}") and not connections["postgres"].in_atomic_block:
            with subprocess.Popen(command, env=variables) as process:
                try:
                    until(lambda: not execute(f"SELECT FROM {TABLE}"))
                finally:
                    process.terminate()

    execute(subprocess.check_output([binary, "outbox", "schema", "--table", TABLE], text=True))
    yield relay
    execute(f"DROP TABLE {TABLE}")


@pytest.fixture(params=["on_commit", "outbox"])
def run(request, configure, relay, tasks):
    """Sets an option, and returns a function that runs the committed jobs, and returns the calls so far."""
    options = {"outbox": "postgres", "outbox_table": TABLE} if request.param == "outbox" else {}
    queues = configure(on_commit=True, **options)
    queues.drain()

    def run():
        relay()
        queues.drain()
        return sorted(tasks.calls)

    return run


def test_job_waits_for_the_commit(tasks, run, signals):
    with transaction.atomic("postgres"):
        with transaction.atomic("postgres"):
            result = tasks.echo.enqueue(1)
        assert (run(), signals) == ([], [])
        assert tasks.echo.get_result(result.id) == result
        enqueued = outcome(result)

    assert signals == [("task_enqueued", enqueued)]
    assert tasks.echo.get_result(enqueued["id"]) == result
    assert run() == [1]

    result.refresh()
    assert (result.id, result.return_value) == (enqueued["id"], 1)
    assert signals[-1] == ("task_finished", outcome(result))
    assert tasks.echo.get_backend().job(result.id).result(30) == 1


def test_rollback_drops_only_its_jobs(tasks, run, signals, framework):
    with rolled_back("postgres"):
        dropped = [tasks.echo.enqueue(1)]
    with transaction.atomic("postgres"):
        tasks.echo.enqueue(2)
        with rolled_back("postgres"), transaction.atomic("postgres"):
            dropped.append(tasks.echo.enqueue(3))
        tasks.echo.enqueue(4)

    assert len(signals) == 2
    assert run() == [2, 4]
    for result in dropped:
        with pytest.raises(framework.ResultDoesNotExist):
            result.refresh()


@pytest.mark.parametrize("using", ["default", "postgres"])
@pytest.mark.parametrize("reuses_ids", [False, True])
def test_manual_savepoint_drops_only_its_jobs(tasks, run, signals, framework, using, reuses_ids):
    with transaction.atomic(using):
        transaction.clean_savepoints(using)
        first = connections[using].savepoint()
        dropped = [tasks.echo.enqueue(1)]
        with transaction.atomic(using):
            dropped.append(tasks.echo.enqueue(2))
        transaction.savepoint_rollback(first, using)
        tasks.echo.enqueue(3)
        transaction.savepoint_commit(first, using)

        if reuses_ids:
            transaction.clean_savepoints(using)
        second = connections[using].savepoint()
        dropped.append(tasks.echo.enqueue(4))
        transaction.savepoint_rollback(second, using)
        tasks.echo.enqueue(5)
        with rolled_back(using):
            dropped.append(tasks.echo.enqueue(6))

    assert len(signals) == 2
    assert run() == [3, 5]
    for result in dropped:
        with pytest.raises(framework.ResultDoesNotExist):
            result.refresh()


def test_job_outside_a_transaction(tasks, run, signals):
    result = tasks.echo.enqueue(1)
    assert signals == [("task_enqueued", outcome(tasks.echo.get_result(result.id)))]
    assert run() == [1]


@pytest.mark.parametrize(("outer", "inner"), [("default", "postgres"), ("postgres", "default")])
def test_job_waits_for_every_database(tasks, run, outer, inner):
    with rolled_back(outer), transaction.atomic(inner):
        tasks.echo.enqueue(1)
    with transaction.atomic(outer), rolled_back(inner):
        tasks.echo.enqueue(2)
    with transaction.atomic(outer):
        with transaction.atomic(inner):
            tasks.echo.enqueue(3)
        assert run() == []
    assert run() == [3]


def test_alias_waits_for_one_database(tasks, configure):
    queues = configure(on_commit="postgres")
    with rolled_back("default"):
        with transaction.atomic("postgres"):
            tasks.echo.enqueue(1)
            assert queues.drain() == 0
        assert queues.drain() == 1


def test_aenqueue(tasks, run):
    with rolled_back("postgres"):
        async_to_sync(tasks.echo.aenqueue)(1)
    with transaction.atomic("postgres"):
        result = async_to_sync(tasks.echo.aenqueue)(2)
        assert (run(), async_to_sync(tasks.echo.aget_result)(result.id)) == ([], result)
    assert run() == [2]


def test_atomic_requests(tasks, run, monkeypatch):
    def view(number):
        tasks.echo.enqueue(number)
        assert run() == []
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
def test_result_is_found_among_many_jobs_with_a_wrong_clock(tasks, configure, monkeypatch, skew):
    queues = configure(on_commit=True)
    queues.drain()
    clock = SimpleNamespace(time=lambda: time.time() + skew)
    monkeypatch.setattr(import_module("mortarmq.django.tasks"), "time", clock)

    results = []
    for _ in range(3):
        with transaction.atomic():
            results.append(tasks.echo.enqueue(1))
        queues.client.publish_batch("django.mail", [Outgoing({}, priority=100)] * 700)
    assert [tasks.echo.get_result(result.id) for result in results] == results


def test_broker_that_is_down_at_the_commit(tasks, configure, mortarmq_broker, signals, caplog, monkeypatch):
    queues = configure(on_commit=True)
    monkeypatch.setattr(queues.client._nodes, "timeout", 0.2)
    results, callbacks = [], []

    @transaction.atomic
    def view():
        results.append(tasks.echo.enqueue(1))
        # After the first failure, the others must not wait for the broker again.
        transaction.on_commit(lambda: monkeypatch.setattr(queues.client._nodes, "timeout", 3600))
        transaction.on_commit(lambda: callbacks.append("ran"))
        results.extend(tasks.echo.enqueue(number) for number in (2, 3))
        mortarmq_broker.kill()

    with pytest.raises(MortarMQError):
        view()
    logged = [record.getMessage() for record in caplog.records if record.levelname == "ERROR"]
    assert [result.id in text for result, text in zip(results, logged, strict=True)] == [True] * 3
    assert (callbacks, signals) == (["ran"], [])


def test_refused_job_does_not_lose_the_others(tasks, configure):
    queues = configure(on_commit=True)
    queues.drain()
    queues.client.update_topic("django.default", schema={"type": "string"})

    @transaction.atomic
    def view():
        tasks.urgent.enqueue()
        tasks.echo.enqueue(1)

    with pytest.raises(RefusedError):
        view()
    queues.drain()
    assert tasks.calls == [1]


@pytest.mark.parametrize("on_commit", [False, True])
def test_outbox_row_joins_the_transaction_without_a_broker(tasks, configure, mortarmq_broker, relay, on_commit):
    queues = configure(on_commit=on_commit, outbox="postgres", outbox_table=TABLE)
    mortarmq_broker.kill()
    with transaction.atomic("postgres"):
        result = tasks.echo.enqueue(1)
        assert execute(f"SELECT FROM {TABLE}") == 1
    assert status(tasks.echo.get_result(result.id)) == "READY"

    mortarmq_broker.start()
    until(mortarmq_broker.is_ready)
    queues.drain()
    relay()
    queues.drain()
    assert tasks.echo.get_result(result.id).return_value == 1


def test_job_waits_for_the_relay(tasks, configure, relay, monkeypatch):
    queues = configure(outbox="postgres", outbox_table=TABLE)
    queues.drain()
    with transaction.atomic("postgres"):
        result = tasks.echo.enqueue(1)
        with pytest.raises(Exception, match="waits for a commit or in the outbox"):
            tasks.echo.get_backend().job(result.id)

    with monkeypatch.context() as patch:
        patch.setattr("mortarmq.django._outbox.sleep", lambda _: relay())
        job = tasks.echo.get_backend().job(result.id)
    queues.drain()
    assert job.result(30) == 1


def test_manual_transaction_is_refused(tasks, configure):
    queues = configure(on_commit=True)
    transaction.set_autocommit(False)
    try:
        with pytest.raises(transaction.TransactionManagementError):
            tasks.echo.enqueue(1)
    finally:
        transaction.set_autocommit(True)
    assert queues.drain() == 0


def test_default_is_that_of_the_framework(tasks, queues):
    backend = {name: it for name, it in settings.TASKS["default"].items() if name != "ENQUEUE_ON_COMMIT"}
    with override_settings(TASKS={"default": backend}), rolled_back("default"):
        tasks.urgent.enqueue()
        if waits := "enqueue_on_commit" in tasks.FEATURES:
            tasks.at_once.enqueue()
    queues.drain()
    assert tasks.calls == ["at_once" if waits else "urgent"]
