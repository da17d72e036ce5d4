"""The backend for Django's tasks, and `idempotent` on the ORM. With `USES_BACKPORT`, they use `django_tasks`."""

import functools
import logging
import os
import sqlite3
import subprocess
import sys
import textwrap
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext, suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, timezone
from importlib import import_module
from ipaddress import IPv4Address

import pytest
from asgiref.sync import async_to_sync
from django.core.exceptions import ImproperlyConfigured
from django.core.management import call_command
from django.db import DatabaseError, connections, transaction
from django.test import override_settings
from django.utils.connection import ConnectionProxy

from django_project.fixtures import *  # noqa: F403
from django_project.fixtures import errors, outcome
from harness import until
from harness.nodes import token, token_entry
from mortarmq import ConflictError, Reject, Worker
from mortarmq.django.db import idempotent
from mortarmq.tasks import DirectoryStore, TaskWorker, provide
from mortarmq.testing import Broker


def test_result(tasks, queues):
    result = tasks.divide.using(priority=-100).enqueue(6, b=3)
    assert (result.status, tasks.divide.get_result(result.id).status) == ("READY", "READY")
    queues.drain()

    found = tasks.divide.get_result(result.id)
    assert (found.status, found.return_value, errors(found)) == ("SUCCESSFUL", 2, [])
    assert found.attempts == 1
    assert (found.args, found.kwargs, found.task.priority) == ([6], {"b": 3}, -100)
    assert found.enqueued_at <= found.started_at <= found.finished_at <= datetime.now(UTC) + timedelta(minutes=1)


@pytest.mark.parametrize("block", [nullcontext, transaction.atomic])
def test_signal_output_and_store(tasks, configure, signals, unsent, tmp_path, block):
    queues, question = configure(store=DirectoryStore(tmp_path), inline_bytes=0), "x" * (2 << 20)
    with block():
        result = tasks.ask.enqueue(question)
        assert all(len(row.message) < 1000 for row in unsent())
        assert tasks.ask.get_result(result.id).args == [question]
    queues.drain()

    job = tasks.ask.get_backend().job(result.id)
    assert job.signal("answer", "yes").accepted
    queues.drain()
    result.refresh()
    assert result.return_value == signals[-1][1]["value"] == f"yes{question}"
    assert [it.value for it in job.events() if it.type == "output"] == ["xxxxx"]


@pytest.mark.parametrize("name", ["speak", "speak_atomically"])
def test_a_task_emits(tasks, queues, name):
    task = getattr(tasks, name)
    job = task.get_backend().job(task.enqueue("word").id)
    queues.drain()
    assert [it.value for it in job.events() if it.type == "output"] == ["word"]


def test_schema_refuses_the_row_of_stored_arguments(tasks, configure, unsent, tmp_path):
    queues = configure(store=DirectoryStore(tmp_path))
    queues.client.create_topic("django.default", preset="jobs", max_priority=200, schema={"type": "object"})
    with transaction.atomic():
        tasks.divide.enqueue(1)
        tasks.divide.enqueue("x" * 100_000)
    until(lambda: ["has a schema" in (row.error or "") for row in unsent()] == [True])
    assert len(queues.client.peek("django.default")) == 1


def test_failure(tasks, queues):
    result = tasks.divide.enqueue(1, 0)
    queues.drain(raise_errors=False)
    result.refresh()
    assert (result.status, result.attempts, result.finished_at) == ("READY", 1, None)

    queues.drain(skip_delays=True, raise_errors=False)
    result.refresh()
    ((kind, text),) = errors(result)
    assert (result.status, result.attempts, kind) == ("FAILED", 2, ZeroDivisionError)
    assert "return a / b" in text


@pytest.mark.parametrize("block", [nullcontext, transaction.atomic])
def test_dead_job_outlasts_its_retention(tasks, queues, block):
    with block():
        result = tasks.divide.using(priority=7).enqueue(1, 0)
    queues.drain(skip_delays=True, raise_errors=False)
    (job,) = queues.client.list_jobs("django.default", "dead")
    queues.client.update_topic(job["topic"], retention_bytes=1)
    for _ in range(5):
        tasks.divide.using(priority=7).enqueue(1)
    until(lambda: queues.client.peek(job["topic"], partition=job["partition"])[0].sequence > 1)

    found = tasks.divide.get_result(result.id)
    assert (found.id, found.status, found.args, found.task.priority) == (result.id, "FAILED", [1, 0], 7)

    assert found.enqueued_at == result.enqueued_at
    queues.job(job["id"]).retry()
    assert tasks.divide.get_result(result.id).status == "READY"


@pytest.mark.parametrize("propagates", [True, False])
def test_each_failure_logs_one_traceback_and_only_a_death_is_an_error(
    tasks, queues, framework, caplog, monkeypatch, propagates
):
    monkeypatch.setattr(logging.getLogger(framework.signals.__package__), "propagate", propagates)
    result = tasks.divide.enqueue(1, 0)
    queues.drain(raise_errors=False)

    assert caplog.text.count("Traceback") == 1
    assert f"the job {result.id} failed in attempt 1" in caplog.text
    assert max(record.levelno for record in caplog.records) == logging.WARNING

    caplog.clear()
    queues.drain(skip_delays=True, raise_errors=False)
    assert caplog.text.count("return a / b") == 1
    assert max(record.levelno for record in caplog.records) == logging.ERROR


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
    queues.drain(skip_delays=True, raise_errors=False)
    assert (seen[0], seen[-1]) == (("django.default", [1, 0]), result.id)


def test_ends_without_a_result(tasks, queues):
    canceled, unstored = tasks.divide.enqueue(1), tasks.unserializable.enqueue()
    queues.job(canceled.id).cancel()
    queues.drain(skip_delays=True)

    assert tasks.calls == ["unserializable"]
    for result, name in [(canceled, "JobFailedError"), (unstored, "ResultUnavailableError")]:
        result.refresh()
        assert (result.status, errors(result)[-1][0].__name__) == ("FAILED", name)


def test_priority_spans_tasks_and_defer_waits(tasks, queues):
    tasks.divide.enqueue(1)
    tasks.urgent.enqueue()
    later = tasks.urgent.using(run_after=datetime.now(UTC) + timedelta(hours=1)).enqueue()

    queues.drain()
    assert tasks.calls == ["urgent", "divide"]
    assert queues.job(later.id).status()["due_in_ms"] > 3_000_000


@pytest.mark.parametrize("block", [nullcontext, transaction.atomic])
def test_get_result_equals_the_result_of_enqueue(tasks, queues, block):
    later = datetime.now(timezone(timedelta(hours=2))) + timedelta(hours=1)
    with block():
        results = [tasks.echo.using(run_after=at, priority=3).enqueue({1: ("a",)}) for at in (None, later) * 2]

    assert [tasks.echo.get_result(result.id) for result in results] == results
    assert any(result.enqueued_at.microsecond for result in results)


def test_times_without_time_zones(tasks, queues):
    with override_settings(USE_TZ=False):
        result = tasks.echo.using(run_after=datetime.now() + timedelta(hours=1)).enqueue(1)
        assert tasks.echo.get_result(result.id) == result
        assert abs(result.enqueued_at - datetime.now()) < timedelta(minutes=1)
    assert 3_000_000 < queues.job(result.id).status()["due_in_ms"] <= 3_600_000


def test_job_of_another_producer_has_the_time_of_the_broker(tasks, queues):
    queues.drain()
    call = {"task": tasks.urgent.module_path, "args": [], "kwargs": {}}
    published = queues.client.publish("django.default", call)

    stored = queues.client.trace("django.default", published.partition, published.sequence)["events"][0]
    assert round(tasks.urgent.get_result(published.id).enqueued_at.timestamp() * 1000) == stored["time_ms"]


def test_context(tasks, queues):
    result = tasks.describe.enqueue()
    queues.drain()

    result.refresh()
    assert result.return_value == {"id": result.id, "attempt": 1}


def test_queue_and_signals(tasks, queues, signals):
    result = tasks.echo.enqueue({1: (b"a",)})
    queues.drain()

    result.refresh()
    assert result.return_value == {"1": ["a"]}
    assert queues.job(result.id).status()["topic"] == "django.mail"
    assert [seen["status"] for _, seen in signals] == ["READY", "RUNNING", "SUCCESSFUL"]


@pytest.mark.parametrize(
    ("behavior", "statuses"),
    [
        ("returns", ["SUCCESSFUL"]),
        ("returns too much", ["FAILED"]),
        ("returns an object", ["FAILED"]),
        ("returns NaN", ["FAILED"]),
        ("returns a generator", ["READY", "FAILED"]),
        ("raises", ["READY", "FAILED"]),
        ("raises once", ["READY", "SUCCESSFUL"]),
        ("rejects", ["FAILED"]),
        ("retries", ["READY", "FAILED"]),
        ("postpones", ["READY", "SUCCESSFUL"]),
        ("exits", ["READY", "FAILED"]),
        ("times out", ["READY", "FAILED"]),
        ("hides its timeout", ["READY", "FAILED"]),
    ],
)
def test_signal_agrees_with_the_stored_result(tasks, configure, signals, behavior, statuses):
    queues = configure(backoff=600, max_backoff=600, timeout=0.2 if "time" in behavior else 60)
    result = tasks.behave.using(run_after=datetime.now(UTC)).enqueue(behavior)

    for attempt, expected in enumerate(statuses):
        queues.drain(skip_delays=attempt > 0, raise_errors=False)
        result.refresh()
        assert result.status == expected
        assert signals[-1] == ("task_finished", outcome(result))
    assert len(tasks.calls) == len(statuses)


def test_signal_agrees_after_middleware_and_with_a_follow_up(tasks, configure, signals):
    queues = configure(max_attempts=1, topic_prefix="wrapped.")
    following = queues.task(lambda: None, name="following")

    @queues.middleware
    def interfere(job):
        yield
        if job.arguments.get("args") == ["returns"]:
            raise OSError
        if job.arguments:
            following.follow_up()

    for behavior in ("returns", "returns too much"):
        result = tasks.behave.enqueue(behavior)
        queues.drain(raise_errors=False)
        result.refresh()
        assert (result.status, signals[-1]) == ("FAILED", ("task_finished", outcome(result)))


@pytest.mark.parametrize("error", [OSError, SystemExit])
def test_receiver_that_fails_repeats_no_job(tasks, queues, framework, error):
    def fail(**_):
        raise error

    result = tasks.echo.enqueue(1)
    framework.signals.task_finished.connect(fail)
    try:
        queues.drain(skip_delays=True)
    finally:
        framework.signals.task_finished.disconnect(fail)
    assert (tasks.echo.get_result(result.id).return_value, tasks.calls) == (1, [1])


def test_unknown_results(tasks, queues, framework):
    queues.client.create_topic("other")
    never_issued = "01900000-0000-7064-8000-000000000000"
    for result_id in ("", "nonsense", never_issued, queues.client.publish("other", 1).id):
        with pytest.raises(framework.ResultDoesNotExist):
            tasks.divide.get_result(result_id)
    with pytest.raises(framework.exceptions.TaskResultMismatch):
        tasks.urgent.get_result(tasks.divide.enqueue(1).id)


@pytest.mark.parametrize("path", ["django_project.tasks.undeclared", "os.getpid", "this.s"])
def test_message_runs_only_a_declared_task(tasks, queues, path):
    queues.drain(raise_errors=False)
    published = queues.client.publish("django.default", {"task": path, "args": [], "kwargs": {}})
    queues.drain(raise_errors=False)

    assert queues.job(published.id).status()["last_error"].startswith(f"LookupError: no task {path} is declared")
    assert (tasks.calls, "this" in sys.modules) == ([], False)


def test_worker_command_finds_the_tasks(tasks, queues, payments, worker):
    result = tasks.pay.enqueue(7)
    worker()
    until(lambda: result.refresh() or result.is_finished)
    assert (result.return_value, payments.get().amount) == (7, 7)


@pytest.fixture
def second(tmp_path):
    """Runs a program with other settings, and with the names `app`, `tasks` and `transaction`."""

    def run(package, lines, options, code="print(app().drain())"):
        text = f"from django_project.settings import *\n{lines}\nTASKS['default']['OPTIONS'] |= {options}"
        (tmp_path / "second.py").write_text(text)
        # The settings are a module of the package, and outside the repository.
        program = f"import sys, second; sys.modules['{package}.second'] = second\n"
        program += "from mortarmq.django.tasks import app; app()\n"
        program += f"from django.db import transaction; from django_project import tasks\n{code}"
        variables = {"DJANGO_SETTINGS_MODULE": f"{package}.second", "PYTHONPATH": os.pathsep.join(sys.path)}
        command = [sys.executable, "-B", "-c", program]
        return subprocess.run(command, cwd=tmp_path, env=os.environ | variables, capture_output=True, text=True)

    return run


OTHER_DATABASE = "DATABASES['default']['NAME'] += '.other'"
other_projects = pytest.mark.parametrize(
    ("package", "lines", "difference"),
    [
        ("other", "", "its settings in the package django_project"),
        ("django_project", OTHER_DATABASE, "another database"),
    ],
)


@other_projects
def test_worker_of_a_second_project_is_refused(tasks, queues, second, package, lines, difference):
    run = functools.partial(second, package, lines)
    queues.drain()
    result = tasks.echo.enqueue(1)
    refusal = run({}).stderr
    assert f"the topic django.default belongs to a Django project with {difference}" in refusal
    assert '"topic_prefix": "django."' in refusal

    assert run({"topic_prefix": "own."}).stdout == "0\n"
    assert run({"topic_prefix": "django."}).stdout == "1\n"
    assert tasks.echo.get_result(result.id).return_value == 1


@other_projects
def test_producer_of_a_second_project_is_refused(tasks, configure, second, package, lines, difference):
    # With this prefix, the worker would run a job of any project.
    queues = configure(topic_prefix="django.")
    queues.drain()
    refusal = second(package, lines, {}, "tasks.echo.enqueue(1)").stderr
    assert f"the topic django.mail belongs to a Django project with {difference}" in refusal
    assert queues.drain() == 0


def test_second_project_cannot_change_the_jobs(tasks, queues, second):
    queues.drain()
    result = tasks.echo.enqueue(1)
    assert "belongs to a Django project" in second("other", "", {}, "app().cancel_jobs(all=True)").stderr
    assert [job.id for job in queues.jobs(text="echo", state="pending")] == [result.id]


def test_producer_needs_only_the_grant_produce(tasks, second):
    with Broker(tokens=[token_entry("admin", admin=[]), token_entry("web", produce=["*"])]) as broker:
        worker = {"urls": broker.url, "token": token("admin")}
        web = {"urls": broker.url, "token": token("web")}
        assert second("django_project", "", worker).stdout == "0\n"
        assert "belongs to a Django project" in second("other", "", web, "tasks.echo.enqueue(1)").stderr
        assert second("django_project", "", web, "tasks.echo.enqueue(1)").returncode == 0
        assert second("django_project", "", worker).stdout == "1\n"


def test_rows_of_a_second_project_wait_for_its_prefix(tasks, queues, second):
    run = functools.partial(second, "other", "DATABASES['default']['NAME'] = 'other.db'")
    queues.drain()
    migrate = "from django.core.management import call_command; call_command('migrate', 'mortarmq', verbosity=0)"
    view = run({}, f"{migrate}\nwith transaction.atomic(): print(tasks.echo.enqueue(7).id)")
    assert (view.returncode, queues.drain()) == (0, 0)
    assert '"topic_prefix": "other."' in view.stderr

    code = f"result = tasks.echo.get_result({view.stdout.strip()!r}); job = tasks.echo.get_backend().job(result.id)"
    later = run({"topic_prefix": "other."}, f"{code}; print(result.status, app().drain(), job.result(0))")
    assert later.stdout == "READY 1 7\n", later.stderr


@other_projects
def test_job_from_before_the_first_worker_is_rejected(tasks, configure, signals, second, package, lines, difference):
    job_id = second(package, lines, {}, "print(tasks.echo.enqueue(1).id)").stdout.strip()
    queues = configure()
    queues.drain(raise_errors=False)
    job = queues.job(job_id).status()
    assert (job["state_name"], job["attempts"], signals) == ("dead", 1, [])
    assert '"topic_prefix": "django."' in job["last_error"]

    # The project has only been renamed.
    shared = configure(topic_prefix="django.")
    shared.job(job_id).retry()
    shared.drain()
    assert shared.job(job_id).result(0) == 1


@pytest.mark.parametrize(
    ("producer", "worker", "is_run"),
    [
        (None, None, False),
        ("other.", None, False),
        (None, "own.", False),
        ("other.", "own.", False),
        ("own.", "own.", True),
        (None, "django.", True),
    ],
)
def test_job_of_an_app_task_names_its_project(configure, second, monkeypatch, producer, worker, is_run):
    def options(prefix):
        return {"topic_prefix": prefix} if prefix else {}

    code = "print(app().task(lambda: None, name='cleanup').enqueue().id)"
    job_id = second("other", "", options(producer), code).stdout.strip()
    own, calls = configure(**options(worker)), []
    monkeypatch.setattr(own._registry, "middleware", [])
    monkeypatch.setattr(own._registry, "definitions", dict(own._registry.definitions))
    own.task(lambda: calls.append("task"), name="cleanup").on_dead(lambda job: calls.append("on_dead"))

    @own.middleware
    def note(job):
        calls.append("middleware")
        yield

    own.drain(raise_errors=False)
    job = own.job(job_id).status()
    assert (job["state_name"], calls) == (("done", ["middleware", "task"]) if is_run else ("dead", []))
    assert is_run or "another Django project" in job["last_error"]


@pytest.mark.parametrize("statement", ["BEGIN", "SELECT 1"])
def test_enqueue_under_a_provided_connection_is_refused(tasks, queues, monkeypatch, statement):
    def connection(job):
        with closing(sqlite3.connect(":memory:")) as db:
            db.execute(statement)
            yield db

    monkeypatch.setattr(queues._registry, "definitions", dict(queues._registry.definitions))

    @queues.task
    def charge(db: object = provide(connection)) -> None:
        for enqueue in (tasks.echo.enqueue, async_to_sync(tasks.echo.aenqueue)):
            with pytest.raises(RuntimeError, match="would run even after its rollback.*transaction.atomic"):
                enqueue(1)
        with transaction.atomic():
            tasks.echo.enqueue(2)

    charge.enqueue()
    assert queues.drain() == 2


@pytest.mark.parametrize(
    ("package", "lines", "options"),
    [
        ("django_project", "", {}),
        ("django_project", "DATABASES['default']['NAME'] = os.path.relpath(DATABASES['default']['NAME'])", {}),
        ("other", OTHER_DATABASE, {"topic_prefix": "django."}),
    ],
)
def test_producer_with_other_settings_shares_the_topics(tasks, queues, second, package, lines, options):
    queues.drain()
    job_id = second(package, lines, options, "print(tasks.echo.enqueue(1).id)").stdout.strip()
    queues.drain()
    assert tasks.echo.get_result(job_id).return_value == 1


@pytest.mark.parametrize("first", [{}, {"topic_prefix": "production."}])
def test_periodic_task_of_another_prefix_is_refused(configure, first):
    own = configure(**first)
    job = own.task(lambda: "own", name="cleanup").options(delay=3600).enqueue()
    other = configure(topic_prefix="staging.")
    cleanup = other.task(lambda: "other", name="cleanup")

    try:
        own.drain()
        with pytest.raises(ConflictError, match="the topic cleanup belongs to another Django project"):
            other.drain(skip_delays=True)
        with pytest.raises(ConflictError, match="the topic cleanup belongs to another Django project"):
            cleanup.enqueue()
        # A worker may have no grant on the tasks that it does not serve.
        worker = TaskWorker(other, tasks=["staging.default"])
        worker.stop()
        worker.run()

        own.drain(skip_delays=True)
        assert job.result(0) == "own"
    finally:
        # The process keeps the app of each configuration.
        del own._registry.definitions["cleanup"], other._registry.definitions["cleanup"]


def test_keyboard_interrupt_fails_only_its_job(tasks, queues, worker):
    interrupted = [tasks.interrupt.enqueue(), tasks.interrupt_async.enqueue()]
    worker()
    for result in interrupted:
        until(lambda result=result: result.refresh() or result.is_finished)
        assert (result.status, errors(result)[0][0]) == ("FAILED", KeyboardInterrupt)
    assert queues.job(tasks.echo.enqueue(1).id).result(30) == 1


def test_slow_receiver_does_not_time_out_its_job(tasks, configure, framework, caplog):
    def linger(**_):
        time.sleep(4.5)

    queues = configure(timeout=3, max_attempts=1)
    result = tasks.echo.enqueue(1)
    framework.signals.task_finished.connect(linger)
    try:
        queues.drain()
    finally:
        framework.signals.task_finished.disconnect(linger)
    assert tasks.echo.get_result(result.id).return_value == 1
    assert "timeout" not in caplog.text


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
        ({"OPTIONS": {"database": "other"}}, "database .* alias of a database, not 'other'"),
        ({"OPTIONS": {"on_commit": False}}, "no longer .* 'on_commit'.* INSTALLED_APPS, and run .*migrate`$"),
        ({"OPTIONS": {"on_commit": "postgres"}}, "\"database\": 'postgres'"),
        ({"OPTIONS": {"outbox": True}}, "no longer .* 'outbox'.*migrate.* `mortarmq outbox status`"),
    ]:
        with pytest.raises(ImproperlyConfigured, match=text):
            backend.Backend("default", params)
    with pytest.raises(ImproperlyConfigured, match="alias other"):
        backend.app("other")


@dataclass
class Line:
    payment: object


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
        assert Counter(job.result() for job in jobs) == Counter([1, 1, 2])
        assert payments.count() == 2

    def test_flush_forgets_the_keys_with_their_effects(self, database, once, payments):
        charge = once(lambda amount: payments.create(amount=amount).amount)
        charge(1)
        call_command("flush", database=database, interactive=False)
        charge(1)
        assert payments.count() == 1

        call_command("migrate", database=database, verbosity=0)
        charge(1)
        assert payments.count() == 1

    def test_key_with_other_arguments_is_rejected(self, app, database, payments):
        @app.task
        @idempotent(key=lambda order, amounts: order, using=database, scope="other arguments")
        def charge(order: int, amounts: set[int]) -> None:
            payments.create(amount=sum(amounts))

        charge.enqueue(1, {10})
        app.drain()
        job = charge.enqueue(1, {20})
        app.drain(raise_errors=False)
        assert ("other arguments" in job.status()["last_error"], payments.count()) == (True, 1)

    @pytest.mark.parametrize(
        "build",
        [
            lambda model, number: [model(pk=number)],
            lambda model, number: {number, "a"},
            lambda model, number: {(number, 0): Line(model(pk=1))},
            lambda model, number: Line(model(pk=number)),
            lambda model, number: datetime(2030, 1, 1, microsecond=number, tzinfo=UTC),
            lambda model, number: IPv4Address(number),
        ],
        ids=["model", "set", "keys", "dataclass", "datetime", "pydantic"],
    )
    def test_helper_compares_arguments_that_are_not_json(self, database, payments, request, build):
        charge = idempotent(key=lambda _: 1, using=database, scope=request.node.name)(lambda _: payments.count())
        assert charge(build(payments.model, 1)) == 0
        payments.create(amount=1)
        assert charge(build(payments.model, 1)) == 0
        with pytest.raises(Reject, match="other arguments"):
            charge(build(payments.model, 2))

    def test_helper_refuses_an_argument_that_it_cannot_compare(self, database, payments):
        charge = idempotent(key=lambda _: 1, using=database, scope="unknown")(lambda order: payments.create(amount=1))
        for order in (object(), payments.all(), payments.model()):
            with pytest.raises(TypeError, match="cannot compare the argument order"):
                charge(order)
        assert payments.count() == 0

    def test_context_of_a_task_is_not_compared(self, database, framework):
        context = framework.base.TaskContext
        charge = idempotent(key=lambda _: 1, using=database, scope="context")(lambda it: it.task_result)
        assert [charge(context(task_result=number)) for number in (1, 2)] == [1, 1]

    def test_scope_is_required_and_the_error_has_the_former_one(self, database):
        with pytest.raises(TypeError, match=r'scope="textwrap\.dedent"'):
            idempotent(key=str, using=database)(textwrap.dedent)

    def test_concurrent_calls(self, once, payments):
        charge = once(lambda amount: payments.create(amount=amount))

        def call(number):
            with closing(connections[payments.db]):
                charge(number // 4)

        with ThreadPoolExecutor(4) as threads:
            list(threads.map(call, range(40)))
        assert sorted(payments.values_list("amount", flat=True)) == list(range(10))

    def test_handler_of_a_plain_worker(self, database, payments, mortarmq_client):
        @idempotent(key=lambda message: message.id, using=database, scope="handler")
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


@pytest.mark.parametrize("database", ["postgres"])
def test_write_to_a_database_without_the_key_needs_using(payments):
    def charge(amount):
        payments.create(amount=payments.count() + amount)

    with pytest.raises(transaction.TransactionManagementError, match="using='postgres'"):
        idempotent(key=str, scope="elsewhere")(charge)(1)
    assert idempotent(key=str, scope="reading")(lambda _: payments.count())(1) == 0

    idempotent(key=str, scope="elsewhere", using="default")(charge)(1)
    assert payments.count() == 1


def test_locked_database_costs_no_attempt(app, payments, serve, caplog, monkeypatch):
    monkeypatch.setitem(connections.settings["default"], "OPTIONS", {"timeout": 0.05})
    charge = idempotent(key=lambda: 1, scope="locked")(lambda: payments.create(amount=1).amount)

    @app.task(max_attempts=1)
    def task():
        with closing(connections["default"]):
            return charge()

    job = task.enqueue()
    with transaction.atomic():
        payments.create(amount=0)
        serve()
        until(lambda: "cannot use the database" in caplog.text)
    assert job.result(30) == 1
    assert {it.levelname for it in caplog.records if "cannot use the database" in it.getMessage()} == {"ERROR"}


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
