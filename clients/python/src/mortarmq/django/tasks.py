"""A backend for Django's tasks framework.

    TASKS = {"default": {"BACKEND": "mortarmq.django.tasks.Backend"}}

`python -m mortarmq worker mortarmq.django.tasks:app` runs the jobs. Each of Django's queues is one topic, because its
priorities order the jobs of different tasks.
"""

from __future__ import annotations

import logging
import os
import socket
import time
from contextlib import suppress
from typing import Any, ParamSpec, TypeVar

import django
from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from ..client import Client
from ..errors import InvalidRequestError, NotFoundError, Postpone
from ..message import Message, log
from ..tasks import App, Task, current_job
from ..tasks._definition import GROUP
from ..tasks._failure import describe
from ..tasks._runner.execution import JobInterrupted
from ..tasks._runner.outcome import logged_error
from . import _declared, _results
from ._framework import BaseTaskBackend, base, exceptions, signals, task_backends

P = ParamSpec("P")
R = TypeVar("R")

_CLIENT_OPTIONS = ("urls", "token", "auth", "tls_ca", "tracing")
_TASK_OPTIONS = (
    "timeout",
    "max_attempts",
    "backoff",
    "max_backoff",
    "rate_limit",
    "rate_interval",
    "max_leases",
    "lease",
)
_KEY_OPTIONS = ("fair", "max_leases_per_key", "key_interval", "unique", "debounce")
_OPTIONS = (*_CLIENT_OPTIONS, *_TASK_OPTIONS, "topic_prefix", "imports")

_Queue = Task[[str, list[Any], dict[str, Any]], object]
_shared: dict[str, tuple[App, dict[str, _Queue]]] = {}
"""By configuration. Django creates a backend for each thread, and they must share a client to share its requests."""


def app(alias: str | None = None) -> App:
    """Sets Django up, imports its tasks, and returns the app that runs them, for the worker command or `drain`.

    Args:
        alias: The key in `TASKS`. Defaults to the only one that has this backend.
    """
    if not apps.ready:
        django.setup()

    aliases = [name for name in task_backends if alias in (name, None) and isinstance(task_backends[name], Backend)]
    if len(aliases) != 1:
        problem = f"{len(aliases)} entries of TASKS have the backend {__name__}.Backend"
        raise ImproperlyConfigured(
            f"{problem} and the alias {alias}" if alias else f"{problem}; expected one, or an alias"
        )

    backend = task_backends[aliases[0]]
    assert isinstance(backend, Backend)
    _declared.import_modules(backend.options.get("imports", ()))
    return backend._app


class Backend(BaseTaskBackend):
    """Stores Django's tasks in MortarMQ. `OPTIONS` takes those of `Client` and `App.task` that suit a whole queue."""

    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        if keyed := self.options.keys() & _KEY_OPTIONS:
            problem = f"TASKS cannot have {min(keyed)!r}: Django's tasks share their queue, and their jobs have no key"
            raise ImproperlyConfigured(f"{problem}; declare such a task with mortarmq.tasks")
        if unknown := self.options.keys() - _OPTIONS:
            raise ImproperlyConfigured(f"TASKS has the unknown option {min(unknown)!r}; use {', '.join(_OPTIONS)}")
        if not self.queues:
            raise ImproperlyConfigured("QUEUES in TASKS must list the queues, so that a worker can serve each")

        configuration = repr((alias, sorted(self.queues), self.options))
        self._app, self._queues = _shared.get(configuration) or _shared.setdefault(configuration, self._create_app())

    def validate_task(self, task: base.Task[..., Any]) -> None:
        super().validate_task(task)
        _declared.declare(task)

    def enqueue(self, task: base.Task[P, R], args: list[Any], kwargs: dict[str, Any]) -> base.TaskResult[P, R]:
        self.validate_task(task)
        args, kwargs = _results.to_json(args), _results.to_json(kwargs)

        # Without `USE_TZ`, a naive time is local.
        run_at = task.run_after.astimezone() if task.run_after else None
        queue = self._queues[task.queue_name].options(
            run_at=run_at, priority=int(task.priority) - base.TASK_MIN_PRIORITY
        )
        job = queue.enqueue(task.module_path, args, kwargs)

        result = _results.new_result(task, self.alias, job.id, args, kwargs, time.time())
        signals.task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> base.TaskResult[..., Any]:
        """Needs the `consume` grant, because a result includes the task's name and arguments."""
        client = self._app.client
        try:
            job = client.job(str(result_id), group=GROUP)
        except (NotFoundError, InvalidRequestError, ValueError) as error:
            raise exceptions.TaskResultDoesNotExist(result_id) from error

        queue = next((name for name, it in self._queues.items() if it.name == job["topic"]), None)
        if queue is None or job["state"] == "settled":
            raise exceptions.TaskResultDoesNotExist(result_id)

        trace = client.trace(job["topic"], job["partition"], job["sequence"])
        if not (message := _results.stored_call(client, job, trace)):
            raise exceptions.TaskResultDoesNotExist(result_id)

        result = self._result_of(queue, message)
        _results.update(result, id=job["id"])
        _results.add_status(result, job, trace)
        return result

    def _create_app(self) -> tuple[App, dict[str, _Queue]]:
        connection = {name: value for name, value in self.options.items() if name in _CLIENT_OPTIONS}
        settings = {name: value for name, value in self.options.items() if name in _TASK_OPTIONS}
        settings["max_priority"] = base.TASK_MAX_PRIORITY - base.TASK_MIN_PRIORITY

        app = App(Client(**connection) if connection else None)
        return app, {queue: self._add_queue(app, queue, settings) for queue in sorted(self.queues)}

    def _add_queue(self, app: App, queue: str, settings: dict[str, Any]) -> _Queue:
        def run(task: str, args: list[Any], kwargs: dict[str, Any]) -> object:
            _close_old_connections()
            try:
                return self._run(self._result_of(queue, current_job()))
            finally:
                _close_old_connections()

        return app.task(run, name=self.options.get("topic_prefix", "django.") + queue, **settings)

    def _result_of(self, queue: str, message: Message) -> base.TaskResult[..., Any]:
        call = message.json()
        # A web process may not have imported the module of the task yet.
        if not _declared.find(call["task"]):
            _declared.import_modules(self.options.get("imports", ()))
        if not (task := _declared.find(call["task"])):
            raise LookupError(f"no task {call['task']} is declared here; list its module in the option `imports`")

        assert message.id is not None
        task = task.using(priority=message.priority + base.TASK_MIN_PRIORITY, queue_name=queue, backend=self.alias)
        return _results.new_result(task, self.alias, message.id, call["args"], call["kwargs"], message.timestamp)

    def _run(self, result: base.TaskResult[..., Any]) -> object:
        """Runs one attempt, and sends Django's signals. A receiver that fails must not make the task run again."""
        now = _results.to_datetime(time.time())
        _results.update(result, status=base.TaskResultStatus.RUNNING, started_at=now, last_attempted_at=now)
        result.worker_ids.extend(["unknown"] * (current_job().attempt - 1) + [f"{socket.gethostname()}:{os.getpid()}"])
        signals.task_started.send_robust(type(self), task_result=result)

        context = [base.TaskContext(task_result=result)] if result.task.takes_context else []
        try:
            value = result.task.call(*context, *result.args, **result.kwargs)
        except Postpone:
            raise
        except (Exception, JobInterrupted) as error:
            result.errors.append(_results.to_error(describe(error)))
            self._finish(result, base.TaskResultStatus.FAILED)
            if _framework_logs_failures():
                logged_error.set(error)
            raise

        # The worker reports a value that is not JSON, and does not run the task again.
        with suppress(TypeError, ValueError):
            value = _results.to_json(value)
        _results.update(result, _return_value=value)
        self._finish(result, base.TaskResultStatus.SUCCESSFUL)
        return value

    def _finish(self, result: base.TaskResult[..., Any], status: base.TaskResultStatus) -> None:
        _results.update(result, status=status, finished_at=_results.to_datetime(time.time()))
        signals.task_finished.send_robust(type(self), task_result=result)


def _framework_logs_failures() -> bool:
    """Whether the traceback that Django logs on `task_finished` goes everywhere that the worker's would."""
    logger = logging.getLogger(signals.__package__)
    return logger.isEnabledFor(logging.ERROR) and _handlers(log) <= _handlers(logger)


def _handlers(logger: logging.Logger) -> set[logging.Handler]:
    inherited = _handlers(logger.parent) if logger.propagate and logger.parent else set()
    return {*logger.handlers, *inherited}


def _close_old_connections() -> None:
    """As Django does around a request. Under `drain`, a connection may be inside the transaction of a test."""
    for connection in connections.all(initialized_only=True):
        if not connection.in_atomic_block:
            connection.close_if_unusable_or_obsolete()
