"""A backend for Django's tasks framework.

    INSTALLED_APPS += ["mortarmq.django"]
    TASKS = {"default": {"BACKEND": "mortarmq.django.tasks.Backend"}}

`python -m mortarmq worker mortarmq.django.tasks:app` runs the jobs. Each of Django's queues is one topic, because its
priorities order the jobs of different tasks.
"""

import json
import time
from collections.abc import Mapping
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Any

import django
from django.apps import apps
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from .. import views
from .._operations.jobs import ENDED
from .._retry import encode_json
from ..client import Client
from ..errors import InvalidRequestError, NotFoundError, Reject
from ..message import Message
from ..tasks import App, Job, Task, _django, current_job
from ..tasks._steps.transactions import check_enqueue
from ..tasks._storage import packed_in
from ..tasks.task import Enqueuer
from . import _attempts, _declared, _project, _result_ids, _results, _transactions
from ._framework import (
    FAILED,
    MAX_PRIORITY,
    MIN_PRIORITY,
    BaseTaskBackend,
    ResultDoesNotExist,
    base,
    signals,
    task_backends,
)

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
_OPTIONS = (*_CLIENT_OPTIONS, *_TASK_OPTIONS, "store", "inline_bytes", "topic_prefix", "imports", "database")
_DATABASE_OPTION = '`"database": {!r}` in the OPTIONS of TASKS'
_ENQUEUE_REMEDY = "enqueue it after the commit, or inside Django's `transaction.atomic()` to send it anyway"
_REMOVED_OPTIONS = ("on_commit", "outbox", "outbox_table")

type _Queue = Task[[str, list[Any], dict[str, Any]], object]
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
    """Stores Django's tasks in MortarMQ. `OPTIONS` takes those of `Client`, `App` and `App.task` that suit a queue."""

    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        self.options = params.get("OPTIONS", {})
        if keyed := self.options.keys() & _KEY_OPTIONS:
            problem = f"TASKS cannot have {min(keyed)!r}: Django's tasks share their queue, and their jobs have no key"
            raise ImproperlyConfigured(f"{problem}; declare such a task with mortarmq.tasks")
        if removed := self.options.keys() & _REMOVED_OPTIONS:
            raise ImproperlyConfigured(_describe_removed(min(removed), self.options))
        if unknown := self.options.keys() - _OPTIONS:
            raise ImproperlyConfigured(f"TASKS has the unknown option {min(unknown)!r}; use {', '.join(_OPTIONS)}")
        if not self.queues:
            raise ImproperlyConfigured("QUEUES in TASKS must list the queues, so that a worker can serve each")

        self._database = self.options.get("database")
        if self._database is not None and (not isinstance(self._database, str) or self._database not in connections):
            raise ImproperlyConfigured(f"database in TASKS must be the alias of a database, not {self._database!r}")

        self._prefix = self.options.get("topic_prefix", _project.DEFAULT_PREFIX)
        configuration = repr((alias, sorted(self.queues), self.options))
        self._app, self._queues = _shared.get(configuration) or _shared.setdefault(configuration, self._create_app())
        self._queue_names = {queue.name: name for name, queue in self._queues.items()}
        """By topic."""

    def validate_task(self, task: base.Task[..., Any]) -> None:
        super().validate_task(task)
        _declared.declare(task)

    def check(self, **kwargs: Any) -> list[checks.CheckMessage]:
        messages = list(super().check(**kwargs))
        # Django and an installed backport each check an instance of their own, and one warning is enough.
        if self in task_backends.all() and not _transactions.is_installed():
            problem = f"The backend {self.alias!r} of TASKS cannot enqueue inside a transaction without its table."
            messages.append(checks.Warning(problem, f"To create it, {_transactions.INSTALL}.", id="mortarmq.W001"))
        return messages

    def enqueue[**P, R](self, task: base.Task[P, R], args: list[Any], kwargs: dict[str, Any]) -> base.TaskResult[P, R]:
        self.validate_task(task)
        call = _call_of(task, args, kwargs)
        message = self._message_of(task, call)
        queue = self._queues[task.queue_name]
        enqueuer = Enqueuer[..., object](queue._registry, queue._definition, _options_of(task, message))

        if connection := _transactions.choose(self._database, _DATABASE_OPTION):
            rows = _django.rows()
            message.id = message.headers[_result_ids.HEADER] = rows.new_id(connection.alias)
            rows.insert(connection, queue._registry, queue._definition, [message.id], enqueuer._rows([call]))
        else:
            check_enqueue(task.module_path, _ENQUEUE_REMEDY)
            message.id = self._app.client._run(enqueuer._enqueue(call)).id

        result = _results.new_result(task, self.alias, message)
        signals.task_enqueued.send(type(self), task_result=result)
        return result

    async def aenqueue[**P, R](
        self, task: base.Task[P, R], args: list[Any], kwargs: dict[str, Any]
    ) -> base.TaskResult[P, R]:
        _transactions.refuse_hidden(is_blocking=False)
        return await super().aenqueue(task, args, kwargs)

    def get_result(self, result_id: str) -> base.TaskResult[..., Any]:
        """Needs the `consume` grant, because a result includes the task's name and arguments."""
        result_id = str(result_id)
        try:
            found = _django.rows().find(result_id) if _django.is_row_id(result_id) else self.job(result_id).id
            job = self._app.job(found).status() if isinstance(found, str) else None
        except (NotFoundError, InvalidRequestError, ValueError) as error:
            raise ResultDoesNotExist(result_id) from error

        if not (result := self._stored_result(job) if job else self._unsent_result(found)):
            raise ResultDoesNotExist(result_id)
        _results.update(result, id=result_id)
        return result

    def job(self, result_id: str) -> Job[Any]:
        """The job of a result, which you can wait for, cancel or retry. It waits up to 10 s until the job is sent.

        Raises:
            TaskResultDoesNotExist: There is no such job.
            TransactionManagementError: The job belongs to the caller's open transaction.
        """
        if _django.is_row_id(result_id):
            try:
                return self._app.job(_django.resolve(result_id))
            except NotFoundError as error:
                raise ResultDoesNotExist(result_id) from error

        if not (topics := [topic for topic in self._queue_names if _result_ids.belongs_to(result_id, topic)]):
            return self._app.job(result_id)
        for topic in topics:
            with suppress(LookupError, NotFoundError, InvalidRequestError):
                return self._app.job(_result_ids.find_job_id(self._app.client, topic, result_id))
        raise ResultDoesNotExist(result_id)

    def _create_app(self) -> tuple[App, dict[str, _Queue]]:
        connection = {name: value for name, value in self.options.items() if name in _CLIENT_OPTIONS}
        settings = {name: value for name, value in self.options.items() if name in _TASK_OPTIONS}
        settings["max_priority"] = MAX_PRIORITY - MIN_PRIORITY

        store, inline_bytes = self.options.get("store"), self.options.get("inline_bytes")
        app = App(Client(**connection) if connection else None, name=None, store=store, inline_bytes=inline_bytes)
        app._registry.backend = self.alias
        app._registry.project = _project.Project(self.alias, self.options.get("topic_prefix"), self.queues)
        app._registry.declared_name = app._registry.project.app_name

        queues = {queue: self._add_queue(app, queue, settings) for queue in sorted(self.queues)}
        # The rows of a project that was refused on the default topics must follow it to its own.
        app._registry.former_topics = {_project.DEFAULT_PREFIX + queue: it.name for queue, it in queues.items()}
        return app, queues

    def _add_queue(self, app: App, queue: str, settings: dict[str, Any]) -> _Queue:
        def run(task: str, args: list[Any], kwargs: dict[str, Any]) -> object:
            job = current_job()
            if job.id and _django.is_row_id(result_id := job.headers.get(_result_ids.HEADER, "")):
                _django.rows().remember(result_id, job.id)
            return _attempts.run(type(self), app.client, self._result_of(job.topic, job))

        task = app.task(run, name=self._prefix + queue, **settings)
        task._definition.announce_end = self._announce_end
        return task

    def _announce_end(self, job_id: str, attempt: int) -> None:
        """Sends `task_finished` if the job has ended with this attempt. A later attempt announces its own outcome."""
        try:
            job = self._app.job(job_id).status()
            has_ended = job["attempts"] == attempt and job["state_name"] in ENDED
            result = self._stored_result(job) if has_ended else None
        except NotFoundError, LookupError:
            # The topic is deleted, or the message names no task, and so has no result.
            return

        if result and result.is_finished:
            cause = job["last_error"] if job["state_name"] == "dead" else None
            _attempts.announce(type(self), result, RuntimeError(cause or f"the job is {job['state_name']}"))

    def _stored_result(self, job: views.Job) -> base.TaskResult[..., Any] | None:
        if job["topic"] not in self._queue_names or job["state_name"] == "ended":
            return None

        trace = self._app.client.trace(job["topic"], job["partition"], job["sequence"])
        if not (message := _results.stored_call(self._app.client, job, trace)):
            return None
        if (project := self._app._registry.project) and project.is_foreign(job["topic"], message.headers):
            return None
        if not self._read_stored_call(message):
            return None

        result = self._result_of(job["topic"], message)
        _results.update(result, id=message.headers.get(_result_ids.HEADER, job["id"]))
        _results.add_status(result, message, job, trace)
        return result

    def _unsent_result(self, row: Any) -> base.TaskResult[..., Any] | None:
        topic = row.topic if row.topic in self._queue_names else self._app._registry.former_topics.get(row.topic)
        if topic is None:
            return None

        fields = json.loads(row.message)
        value = encode_json(fields["payload"]).encode()
        if not self._read_stored_call(
            message := Message(value, headers=fields["headers"], priority=fields["priority"])
        ):
            return None

        result = self._result_of(topic, message)
        if row.error:
            _results.update(result, status=FAILED)
            _results.set_error(result, f"InvalidRequestError: {row.error}")
        return result

    def _read_stored_call(self, message: Message) -> bool:
        """Replaces a reference in the message. Returns false if the store has lost the call, which names the task."""
        try:
            if packed := packed_in(message.value):
                message.value = self._app._registry.storage.read(packed)
        except Reject:
            return False
        return True

    def _message_of(self, task: base.Task[..., Any], call: Mapping[str, object]) -> Message:
        headers = {_results.ENQUEUED_AT: str(int(time.time() * 1000))}
        if task.run_after:
            headers[_results.RUN_AFTER] = task.run_after.isoformat()

        topic, priority = self._queues[task.queue_name].name, int(task.priority) - MIN_PRIORITY
        return Message(encode_json(call).encode(), topic=topic, headers=headers, priority=priority)

    def _enqueuer(self, task: base.Task[..., Any]) -> Enqueuer[..., object]:
        """For `step.start` and `step.map`."""
        self.validate_task(task)
        return _ChildEnqueuer(self._queues[task.queue_name], task, _options_of(task, self._message_of(task, {})))

    def _result_of(self, topic: str, message: Message) -> base.TaskResult[..., Any]:
        path = message.json()["task"]
        # A web process may not have imported the module of the task yet.
        if not _declared.find(path):
            _declared.import_modules(self.options.get("imports", ()))
        if not (task := _declared.find(path)):
            raise LookupError(f"no task {path} is declared here; list its module in the option `imports`")

        run_after = message.headers.get(_results.RUN_AFTER)
        task = task.using(
            priority=message.priority + MIN_PRIORITY,
            queue_name=self._queue_names[topic],
            run_after=datetime.fromisoformat(run_after) if run_after else None,
            backend=self.alias,
        )
        return _results.new_result(task, self.alias, message)


class _ChildEnqueuer(Enqueuer[..., object]):
    """Enqueues at once, and not as a row, because the parent must save the ids of its children."""

    def __init__(self, queue: _Queue, task: base.Task[..., Any], options: Mapping[str, Any]) -> None:
        super().__init__(queue._registry, queue._definition, options)
        self._task = task

    def _payload(self, args: tuple[object, ...], kwargs: Mapping[str, object]) -> dict[str, object]:
        return _call_of(self._task, list(args), dict(kwargs))

    def _input_of(self, payload: Mapping[str, Any]) -> object:
        return payload["args"][0]


def _call_of(task: base.Task[..., Any], args: list[Any], kwargs: dict[str, Any]) -> dict[str, object]:
    return {"task": task.module_path, "args": _results.to_json(args), "kwargs": _results.to_json(kwargs)}


def _options_of(task: base.Task[..., Any], message: Message) -> dict[str, Any]:
    return {"headers": message.headers, "priority": message.priority, "delay": _delay_of(task)}


def _delay_of(task: base.Task[..., Any]) -> timedelta | None:
    """Without `USE_TZ`, a naive time is local."""
    return timedelta(seconds=max(task.run_after.timestamp() - time.time(), 0)) if task.run_after else None


def _describe_removed(name: str, options: Mapping[str, Any]) -> str:
    steps = f"remove it, {_transactions.INSTALL}"
    if isinstance(alias := options.get("outbox") or options.get("on_commit"), str):
        steps += f" for each database. To keep the choice of one, set {_DATABASE_OPTION.format(alias)}"
    if options.get("outbox"):
        steps += ". Keep the relay running until `mortarmq outbox status` shows no rows"
    return f"TASKS no longer has the option {name!r}, because a job always commits with its transaction; {steps}"
