"""The fixtures of the Django tests, which run on `django.tasks` and on its backport."""

import subprocess
import sys
from contextlib import ExitStack, closing
from importlib import import_module
from pathlib import Path

import django
import pytest
from django.apps import apps
from django.conf import settings
from django.core.management import call_command
from django.db import connections
from django.test import override_settings

__all__ = [
    "configure",
    "database",
    "framework",
    "payments",
    "project",
    "queues",
    "signals",
    "tasks",
    "unsent",
    "worker",
]


def errors(result):
    """The class and the text of each."""
    return [(error.exception_class, error.traceback) for error in result.errors]


def outcome(result):
    """The parts of a result on which a signal and `get_result` must agree."""
    return {
        "id": result.id,
        "status": str(result.status),
        "errors": [[kind.__name__, text] for kind, text in errors(result)],
        "value": result._return_value,
        "attempts": result.attempts,
        "enqueued_at": str(result.enqueued_at),
        "run_after": str(result.task.run_after),
        "is_finished": result.finished_at is not None,
    }


@pytest.fixture(scope="module", autouse=True)
def project(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("DJANGO_SETTINGS_MODULE", "django_project.settings")
        patch.setenv("SQLITE_FILE", str(tmp_path_factory.getbasetemp() / "django.db"))
        # Django sets the time zone of the process, which later tests would inherit.
        patch.setenv("TZ", "UTC")
        django.setup()
        apps.models_ready = True
        for alias in connections:
            call_command("migrate", "mortarmq", database=alias, verbosity=0)
        yield
        connections.close_all()
        # The tests of other modules are those of programs without Django.
        apps.models_ready = False


@pytest.fixture(autouse=True)
def unsent(mortarmq_broker):
    """Returns the rows that wait in all databases. No row or sender outlasts the broker of its test."""
    models = import_module("mortarmq.django._outbox.models")
    yield lambda: [row for alias in connections for row in models.UnsentJob.objects.using(alias).order_by("position")]
    for alias in connections:
        models.UnsentJob.objects.using(alias).delete()
    import_module("mortarmq.django._outbox.background").stop()


@pytest.fixture
def framework():
    return import_module("mortarmq.django._framework")


@pytest.fixture
def tasks():
    tasks = import_module("django_project.tasks")
    tasks.calls.clear()
    return tasks


@pytest.fixture
def configure(mortarmq_broker):
    """Adds to the backend's `OPTIONS`, and returns its app."""

    def configure(**options):
        backend = settings.TASKS["default"]
        changed = backend | {"OPTIONS": backend["OPTIONS"] | options}
        stack.enter_context(override_settings(TASKS={"default": changed}))
        return stack.enter_context(closing(import_module("mortarmq.django.tasks").app()))

    with ExitStack() as stack:
        yield configure


@pytest.fixture
def queues(configure):
    return configure()


@pytest.fixture
def signals(framework):
    """The name of each signal that has been sent, with the outcome that it had then."""
    seen = []
    names = {it: name for name, it in vars(framework.signals).items() if name.startswith("task_")}

    def record(signal, task_result, **_):
        seen.append((names[signal], outcome(task_result)))

    for signal in names:
        signal.connect(record)
    yield seen
    for signal in names:
        signal.disconnect(record)


@pytest.fixture
def worker(mortarmq_broker):
    """Starts the worker command. It must last until the end of the test."""

    def start():
        command = [sys.executable, "-m", "mortarmq", "worker", "mortarmq.django.tasks:app"]
        processes.append(subprocess.Popen(command, cwd=Path(__file__).parents[1]))

    processes = []
    yield start
    for process in processes:
        was_running = process.poll() is None
        process.terminate()
        assert (process.wait(), was_running) == (0, True)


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
