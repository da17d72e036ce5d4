"""Tasks, which enqueue jobs."""

import functools
import itertools
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any, Generic, NoReturn, ParamSpec, Protocol, TypeVar, cast, overload

from .. import _operations as operations
from .. import views
from .._database import outbox
from .._dispatcher.protocol import GROUP
from .._durations import Duration, seconds
from .._handlers.checks import is_in_idempotent_call
from .._operations import Operation
from .._tags import Tags, check_tags, inherit_tags
from ..errors import Reject
from ..message import Outgoing, check_str, log
from . import _django
from ._checks import check_dead_handler
from ._definition import Definition
from ._follow_ups import publish_options
from ._registry import Registry
from ._runner.execution import current_execution
from ._steps.inline import call_directly
from ._steps.open_step import inside_run
from ._steps.transactions import check_enqueue
from ._storage import Blobs
from ._topic import prepare_for_jobs, store
from .job import Job
from .listing import DeadJob, ListedJob, allow_missing_topic, arguments_in_order, listed

BATCH_MAX = 1000
"""The broker's limit on the messages of one publish."""
_WAITING: tuple[views.JobFilter, ...] = ("retrying", "delayed", "pending")
"""A job that becomes due between two lists is in the later one."""

# mypy would infer that a type parameter of `Enqueuer` is invariant, so that no task would be a `Task[..., object]`.
P = ParamSpec("P")
R = TypeVar("R", covariant=True)

_NO_CONNECTION = sentinel("_NO_CONNECTION")
"""The default, so that `connection=None` fails instead of enqueuing outside the transaction."""
_ENQUEUE_REMEDY = (
    "use `follow_up`, or `options(connection=db)` with an outbox, or `options(immediate=True)` to send it anyway"
)


class _TakesInput[Input, **Q, R](Protocol):
    """An `Enqueuer` with its first parameter split off. In the type of `self`, mypy cannot infer a `Concatenate`."""

    def enqueue(self, first: Input, /, *args: Q.args, **kwargs: Q.kwargs) -> Job[R]: ...


class Enqueuer(Generic[P, R]):  # noqa: UP046
    """Enqueues jobs of one task with the same options."""

    def __init__(self, registry: Registry, definition: Definition, options: Mapping[str, Any]) -> None:
        self._registry = registry
        self._definition = definition
        self._options = options

    @property
    def name(self) -> str:
        """The name of the task, and of its topic."""
        return self._definition.name

    def enqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> Job[R]:
        """Stores a job with these arguments, and returns when a majority of the nodes has fsynced it.

        Inside a transaction of Django, the job is a row of that transaction, and is sent after the commit.

        Raises:
            TypeError: An argument does not match the function's signature or annotations.
            RuntimeError: The middleware of the running job has a transaction open, whose rollback would leave this job.
            RefusedError: The job was not stored.
            OutcomeUnknownError: It may be stored. Enqueue it again with the error's `idempotency_key`.
        """
        payload = self._payload(args, kwargs)
        jobs = self._insert([payload], False)
        return jobs[0] if jobs else self._registry.client._run(self._enqueue(payload))

    async def aenqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> Job[R]:
        """As `enqueue`, for asyncio."""
        payload = self._payload(args, kwargs)
        jobs = await self._ainsert([payload], False)
        return jobs[0] if jobs else await self._registry.async_client._run(self._enqueue(payload))

    def enqueue_many[T, **Q, S](
        self: _TakesInput[T, Q, S], inputs: Iterable[T], /, *args: Q.args, **kwargs: Q.kwargs
    ) -> list[Job[S]]:
        """Stores up to 1,000 jobs, all or none. Each has one input as its first argument, and they share the others.

        An `idempotency_key` applies to the whole batch. Otherwise like `enqueue`.
        """
        task = cast(Enqueuer[..., S], self)
        if not (payloads := task._payloads(inputs, args, kwargs)):
            return []
        return task._insert(payloads, True) or task._registry.client._run(task._enqueue_many(payloads))

    async def aenqueue_many[T, **Q, S](
        self: _TakesInput[T, Q, S], inputs: Iterable[T], /, *args: Q.args, **kwargs: Q.kwargs
    ) -> list[Job[S]]:
        """As `enqueue_many`, for asyncio."""
        task = cast(Enqueuer[..., S], self)
        if not (payloads := task._payloads(inputs, args, kwargs)):
            return []
        jobs = await task._ainsert(payloads, True)
        return jobs or await task._registry.async_client._run(task._enqueue_many(payloads))

    def follow_up(self, /, *args: P.args, **kwargs: P.kwargs) -> None:
        """Inside a job, enqueues another in the commit of its ack. If the attempt fails, nothing is enqueued.

        A job can have up to 1,000 follow-ups, all of one task. This does no I/O, so asyncio needs no other form.

        Raises:
            TypeError: An argument does not match the function's signature or annotations.
            ValueError: The job has too many follow-ups or one of another task, this task's app has other nodes, or
                the tags are too many with those of the job.
            RuntimeError: No job is running here, or its function is idempotent.
            Reject: This is inside `step.run`.
        """
        task = self._definition
        if "idempotency_key" in self._options:
            raise TypeError(f"{task.name}: a follow-up is stored exactly once, so it takes no idempotency_key")
        if names := self._options.keys() & {"database", "immediate"}:
            raise TypeError(f"{task.name}: a follow-up is stored with the ack of its job, so it takes no {min(names)}")
        execution = current_execution.get()
        if execution is None or not execution.is_running():
            raise RuntimeError(f"{task.name}: follow_up works only inside a job that a worker or `drain` runs")
        if is_in_idempotent_call.get():
            problem = "an idempotent function is skipped when its job runs again, which would lose the follow-up"
            raise RuntimeError(f"{task.name}: {problem}; enqueue it with `options(connection=db)`")
        if step := inside_run.get():
            problem = f"a resume would skip a follow-up inside the step {step.name!r}, so add it outside"
            raise step.steps.refuse(Reject(f"{task.name}: {problem}"))

        payload = task.codec.encode_arguments(args, kwargs)
        tags = inherit_tags(task.name, execution.message.tags, self._options.get("tags", ()))
        options = _job_options(task, {**self._options, "tags": tags}, payload)
        execution.follow_ups.add(self._registry.client, task, payload, options)

    @overload
    def options(
        self,
        *,
        run_at: datetime | None = None,
        delay: Duration | None = None,
        key: str | None = None,
        unique_key: str | None = None,
        tags: Tags | None = None,
        priority: int | None = None,
        ttl: Duration | None = None,
        idempotency_key: str | None = None,
        database: str | None = None,
        immediate: bool = False,
    ) -> Enqueuer[P, R]: ...

    @overload
    def options(
        self,
        *,
        connection: object,
        table: str | None = None,
        run_at: datetime | None = None,
        delay: Duration | None = None,
        key: str | None = None,
        unique_key: str | None = None,
        tags: Tags | None = None,
        priority: int | None = None,
    ) -> OutboxEnqueuer[P]: ...

    def options(
        self,
        *,
        run_at: datetime | None = None,
        delay: Duration | None = None,
        key: str | None = None,
        unique_key: str | None = None,
        tags: Tags | None = None,
        priority: int | None = None,
        ttl: Duration | None = None,
        idempotency_key: str | None = None,
        database: str | None = None,
        immediate: bool = False,
        connection: object = _NO_CONNECTION,
        table: str | None = None,
    ) -> Enqueuer[P, R] | OutboxEnqueuer[P]:
        """Returns an enqueuer that adds these options. The task itself does not change.

        Args:
            run_at: When the job is due, as an aware `datetime`. The past means now.
            delay: Seconds until the job is due, in place of `run_at`.
            key: Usually the tenant: keys take turns, and `ordered` and the limits per key apply to each.
            unique_key: Takes the place of `key` if the task has `unique` or `debounce`. The job supersedes the waiting
                ones with this key, whatever their arguments.
            tags: Up to 10 strings of 128 bytes, by which `App.jobs` finds the job. Its children and follow-ups inherit
                them.
            priority: From 0 to the task's `max_priority`. Higher ones run first among the jobs of this task.
            ttl: Seconds from the enqueue after which the job is dropped if it has not started.
            idempotency_key: A repeat of this key returns the first job, by default for 5 minutes.
            database: If Django has transactions open on several databases, the alias of the one that the job joins.
            immediate: Sends the job at once, even inside a transaction, so that it also runs after a rollback.
            connection: Inserts the job into the outbox table, in this connection's transaction, as `postgres.enqueue`
                does. The enqueuer then returns a `message_id` instead of a job.
            table: The outbox table, as the relay's `--table`.
        """
        given = {
            "run_at": run_at,
            "delay": delay,
            "key": _given_key(self._definition, key, unique_key),
            "tags": None if tags is None else check_tags(tags),
            "priority": priority,
            "ttl": ttl,
            "idempotency_key": idempotency_key,
            "database": database,
            "immediate": immediate or None,
        }
        options = {**self._options, **{name: value for name, value in given.items() if value is not None}}
        _check_options(self._definition, options)
        if connection is not _NO_CONNECTION:
            return OutboxEnqueuer(self._registry, self._definition, options, connection, table)
        if table is not None:
            raise TypeError("table needs a connection")
        return Enqueuer(self._registry, self._definition, options)

    def _enqueue(self, payload: Mapping[str, object]) -> Operation[Job[R]]:
        task = self._definition
        options = _job_options(task, self._options, payload)
        blobs: Blobs = {}
        value = task.storage.pack(payload, options.get("key"), blobs)
        published = yield from store(
            task,
            options.get("priority", 0),
            lambda: operations.publish(task.name, value, **publish_options(options)),
            blobs,
        )
        return Job(published.id, self._registry)

    def _insert(self, payloads: Sequence[Mapping[str, object]], is_batch: bool) -> list[Job[R]]:
        """Stores the jobs in a transaction of Django. It returns none if they must be sent now."""
        if "immediate" in self._options:
            return []

        def messages() -> list[Outgoing]:
            outgoing = self._rows(payloads)
            if (key := self._options.get("idempotency_key")) is not None:
                for index, message in enumerate(outgoing):
                    message.idempotency_key = operations.key_in_batch(key, index) if is_batch else key
            return outgoing

        ids = _django.store(self._registry, self._definition, self._options.get("database"), messages)
        if not ids:
            check_enqueue(self.name, _ENQUEUE_REMEDY)
        return [Job(job_id, self._registry) for job_id in ids]

    async def _ainsert(self, payloads: Sequence[Mapping[str, object]], is_batch: bool) -> list[Job[R]]:
        if "immediate" not in self._options:
            _django.refuse_hidden_transaction()
        return await _django.call(self._insert, payloads, is_batch)

    def _payloads(
        self, inputs: Iterable[object], args: tuple[object, ...], kwargs: Mapping[str, object]
    ) -> list[dict[str, object]]:
        self._check_inputs(inputs)
        # A generator may be endless.
        payloads = [self._payload((first, *args), kwargs) for first in itertools.islice(inputs, BATCH_MAX + 1)]
        if len(payloads) > BATCH_MAX:
            raise ValueError(f"{self.name}: the jobs exceed a batch's limit of {BATCH_MAX}")
        return payloads

    def _check_inputs(self, inputs: object) -> None:
        if isinstance(inputs, str | bytes | Mapping):
            raise TypeError(f"{self.name}: inputs must be a list with an item per job, not {type(inputs).__name__}")

    def _input_of(self, payload: Mapping[str, Any]) -> object:
        """The first argument, which `_payload` puts first."""
        return next(iter(payload.values()))

    def _with_options(self, options: Mapping[str, Any]) -> Enqueuer[P, R]:
        return Enqueuer(self._registry, self._definition, options)

    def _payload(self, args: tuple[object, ...], kwargs: Mapping[str, object]) -> dict[str, object]:
        is_repeatable = "idempotency_key" in self._options
        return self._definition.codec.encode_arguments(args, kwargs, is_stable=is_repeatable)

    def _enqueue_many(self, payloads: Sequence[Mapping[str, object]]) -> Operation[list[Job[R]]]:
        key = self._options.get("idempotency_key")
        published = yield from self._store_all(
            payloads, lambda messages: operations.publish_batch(self.name, messages, idempotency_key=key)
        )
        return [Job(it.id, self._registry) for it in published]

    def _store_all[T](
        self, payloads: Sequence[Mapping[str, object]], send: Callable[[list[Outgoing]], Operation[T]]
    ) -> Operation[T]:
        blobs: Blobs = {}
        messages = self._messages(payloads, blobs)
        return store(self._definition, self._options.get("priority", 0), lambda: send(messages), blobs)

    def _rows(self, payloads: Sequence[Mapping[str, object]]) -> list[Outgoing]:
        """The messages for a transaction of Django, whose arguments it puts into the store. It needs no broker."""
        blobs: Blobs = {}
        messages = self._messages(payloads, blobs)
        if blobs:
            self._definition.storage.put(blobs)
        return messages

    def _messages(self, payloads: Sequence[Mapping[str, object]], blobs: Blobs) -> list[Outgoing]:
        shared = publish_options(self._options)
        shared.pop("idempotency_key", None)
        messages = [Outgoing(payload, **_job_options(self._definition, shared, payload)) for payload in payloads]
        for message in messages:
            message.value = self._definition.storage.pack(message.value, message.key, blobs)
        return messages


class OutboxEnqueuer[**P]:
    """Enqueues jobs of one task in a PostgreSQL transaction. They exist only if it commits."""

    def __init__(
        self,
        registry: Registry,
        definition: Definition,
        options: Mapping[str, Any],
        connection: object,
        table: str | None,
    ) -> None:
        for name in ("ttl", "idempotency_key", "database", "immediate"):
            if name in options:
                raise TypeError(f"{name} cannot be combined with connection, because the outbox does not store it")

        self._registry = registry
        self._definition = definition
        self._options = options if table is None else {**options, "table": table}
        self._connection = connection

    def enqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> str:
        """Inserts a job with these arguments into the outbox table, and returns its `message_id`. It never commits.

        The first call of a process needs the broker, to find or create the task's topic.
        """
        return outbox.insert(self._connection, self._registry.client._run(self._prepare(args, kwargs)))

    async def aenqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> str:
        """As `enqueue`, for the asyncio classes of psycopg and SQLAlchemy."""
        row = await self._registry.async_client._run(self._prepare(args, kwargs))
        return await outbox.async_insert(self._connection, row)

    def follow_up(self, /, *args: P.args, **kwargs: P.kwargs) -> NoReturn:
        """Always raises, because a job is stored either in the connection's transaction or in the commit of an ack."""
        raise TypeError(f"{self._definition.name}: follow_up cannot be combined with connection; use `enqueue`")

    def _prepare(self, args: tuple[object, ...], kwargs: Mapping[str, object]) -> Operation[outbox.Row]:
        task = self._definition
        payload = task.codec.encode_arguments(args, kwargs)
        options = _job_options(task, self._options, payload)
        blobs: Blobs = {}
        row = outbox.encode_row(
            task.name, task.storage.pack(payload, options.get("key"), blobs), **publish_options(options)
        )

        # The relay creates no topic, so the row would be stuck without one.
        yield from prepare_for_jobs(task, options.get("priority", 0), blobs)
        return row


class _BaseTask(Enqueuer[P, R]):
    def __init__(self, registry: Registry, definition: Definition) -> None:
        super().__init__(registry, definition, {})
        functools.update_wrapper(cast(Callable[..., object], self), definition.function, updated=())

    def __repr__(self) -> str:
        return f"<task {self.name}>"

    def list_jobs(self, state: views.JobFilter = "pending") -> Iterator[ListedJob[R]]:
        """The task's jobs in one state, with their arguments. It reads a page at a time."""
        with allow_missing_topic():
            for view in self._registry.client.list_jobs(self.name, state, group=GROUP, include_messages=True):
                yield self._registry.client._run(listed(view, self._registry, self._definition.codec))

    async def alist_jobs(self, state: views.JobFilter = "pending") -> AsyncIterator[ListedJob[R]]:
        """As `list_jobs`, for `async for`."""
        with allow_missing_topic():
            async for view in self._registry.async_client.list_jobs(
                self.name, state, group=GROUP, include_messages=True
            ):
                yield await self._registry.async_client._run(listed(view, self._registry, self._definition.codec))

    def enqueued(self) -> list[dict[str, Any]]:
        """For tests: the arguments of the jobs that wait, even for a delay or a retry, in the order of their enqueue.

        Use it as in `assert mail.enqueued() == [{"user": 7}]`. The follow-ups of one job are sorted by their JSON.
        """
        unsent = _django.unsent_arguments(self._registry, self._definition)
        return arguments_in_order(job for state in _WAITING for job in self.list_jobs(state)) + unsent

    async def aenqueued(self) -> list[dict[str, Any]]:
        """As `enqueued`, for asyncio."""
        unsent = await _django.call(_django.unsent_arguments, self._registry, self._definition)
        return arguments_in_order([job for state in _WAITING async for job in self.alist_jobs(state)]) + unsent

    def on_dead[F: Callable[[DeadJob], object]](self, handler: F) -> F:
        """Registers a function of a `DeadJob` for this task. `App.on_dead` describes when it runs."""
        check_dead_handler(handler)
        self._registry.refuse_if_running("on_dead", self.name)
        self._definition.dead_handlers.append(handler)
        return handler


class Task(_BaseTask[P, R]):
    """A function that `App.task` has decorated. Calling it runs the function here, without the broker."""

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        self._definition.check_direct_call(args, kwargs)
        return cast(R, call_directly(self._definition, args, kwargs))


class AsyncTask(_BaseTask[P, R]):
    """As `Task`, for an `async def` function."""

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, R]:
        self._definition.check_direct_call(args, kwargs)
        return cast(Coroutine[Any, Any, R], call_directly(self._definition, args, kwargs))


def _job_options(task: Definition, given: Mapping[str, Any], payload: Mapping[str, object]) -> Mapping[str, Any]:
    """Adds the key, the delay and the headers that the task implies."""
    if problem := task.missing_key(given.get("key")):
        raise TypeError(problem)
    if task.project:
        given = {**given, "headers": {**given.get("headers", {}), **task.project.headers(task.name)}}

    key = given.get("key") or task.derived_key(payload)
    if key is None:
        return given
    headers = {**given.get("headers", {}), **(task.headers(key) or {})}
    return {**given, "key": key, "delay": given.get("delay", task.debounce), "headers": headers}


def _given_key(task: Definition, key: str | None, unique_key: str | None) -> str | None:
    """Both options set the key of the message, but only `unique_key` lets one job supersede another."""
    if not task.is_unique:
        if unique_key is not None:
            raise TypeError(f"{task.name}: unique_key has no effect without unique or debounce; pass `key`")
        return key

    if key is not None:
        remedy = "omit it, or write `options(unique_key=...)` to supersede jobs whatever their arguments"
        raise TypeError(f"{task.name}: a unique or debounced task takes no key; {remedy}")
    if unique_key is not None:
        check_str("unique_key", unique_key)
    if unique_key == "":
        raise ValueError(f"{task.name}: an empty key supersedes no job; omit it to derive one from the arguments")
    return unique_key


def _check_options(task: Definition, options: Mapping[str, Any]) -> None:
    if "run_at" in options:
        if not isinstance(run_at := options["run_at"], datetime):
            raise TypeError(f"run_at must be a datetime, not {type(run_at).__name__}")
        if run_at.utcoffset() is None:
            raise ValueError("run_at must have a time zone, as in `datetime.now(UTC)`")
        if "delay" in options:
            raise TypeError("pass run_at or delay, not both")

    if "immediate" in options and "database" in options:
        raise TypeError("pass immediate or database, not both")

    for name in ("delay", "ttl"):
        if name in options and (value := seconds(name, options[name])) < 0:
            raise ValueError(f"{task.name}: {name} must be at least 0 seconds, not {value:g}")

    # The broker would lower a higher priority without saying so.
    highest = task.settings.get("max_priority", 0)
    if not 0 <= options.get("priority", 0) <= highest:
        raise ValueError(f"{task.name}: priority must be from 0 to the task's max_priority, which is {highest}")

    if task.debounce and ("delay" in options or "run_at" in options):
        raise TypeError(f"{task.name}: its debounce delays each job, so omit delay and run_at")

    is_key_unused = task.options.get("fair") is False and not task.options.get("ordered")
    if "key" in options and is_key_unused and not task.has_warned_of_key:
        task.has_warned_of_key = True
        log.warning("%s: jobs of one key run in parallel, because the task does not have ordered=True", task.name)
