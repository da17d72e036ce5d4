"""Tasks, which enqueue jobs."""

import functools
import itertools
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from typing import TYPE_CHECKING, Any, Generic, NoReturn, ParamSpec, Protocol, TypeVar, cast, overload
from zoneinfo import ZoneInfo

from .. import _operations as operations
from .. import views
from .._database import outbox
from .._dispatcher.protocol import GROUP
from .._durations import Duration
from .._handlers.checks import is_in_idempotent_call
from .._operations import Operation
from .._tags import Tags, check_tags, inherit_tags
from ..errors import Reject
from ..message import Outgoing
from . import _django
from . import schedule as scheduling
from ._checks import check_dead_handler
from ._definition import Definition
from ._options import check_options, job_options, publish_options
from ._registry import Registry
from ._runner.execution import current_execution
from ._steps.inline import call_directly
from ._steps.open_step import inside_run
from ._steps.transactions import check_enqueue
from ._storage import Blobs
from ._topic import prepare_for_jobs, read_terms, store
from .job import Job
from .listing import DeadJob, ListedJob, allow_missing_topic, arguments_in_order, listed
from .schedule import Schedule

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
_SCHEDULE_REMEDY = "set the schedule after the commit, or use `options(immediate=True)` to set it anyway"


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
        execution.follow_ups.add(self._registry.client, task, payload, {**self._options, "tags": tags})

    def schedule(
        self, name: str, cron: str, time_zone: str | ZoneInfo, /, *args: P.args, **kwargs: P.kwargs
    ) -> Schedule:
        """Creates or replaces a schedule, which stores a job with these arguments at each occurrence.

        Of the options, it takes `key`, `unique_key`, `tags`, `priority`, `ttl` and `immediate`. It is safe to repeat.

        Args:
            name: Any text of up to 255 bytes without a control character, such as the id of a user.
            cron: An expression such as "0 9 * * MON-FRI".
            time_zone: The zone of `cron`, such as "Europe/Berlin".

        Raises:
            TypeError: An argument does not match, an option does not suit a schedule, or the task is debounced.
            RuntimeError: Django or the job's middleware has a transaction open, whose rollback would not undo this.
            ConflictError: The task or its app has too many schedules.
        """
        self._check_no_transaction()
        return self._registry.client._run(self._schedule(name, cron, time_zone, self._payload(args, kwargs)))

    async def aschedule(
        self, name: str, cron: str, time_zone: str | ZoneInfo, /, *args: P.args, **kwargs: P.kwargs
    ) -> Schedule:
        """As `schedule`, for asyncio."""
        await _django.call(self._check_no_transaction)
        return await self._registry.async_client._run(
            self._schedule(name, cron, time_zone, self._payload(args, kwargs))
        )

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
            "key": key,
            "unique_key": unique_key,
            "tags": None if tags is None else check_tags(tags),
            "priority": priority,
            "ttl": ttl,
            "idempotency_key": idempotency_key,
            "database": database,
            "immediate": immediate or None,
        }
        options = {**self._options, **{name: value for name, value in given.items() if value is not None}}
        check_options(self._definition, options)
        if connection is not _NO_CONNECTION:
            return OutboxEnqueuer(self._registry, self._definition, options, connection, table)
        if table is not None:
            raise TypeError("table needs a connection")
        return Enqueuer(self._registry, self._definition, options)

    def _enqueue(self, payload: Mapping[str, object]) -> Operation[Job[R]]:
        task = self._definition
        yield from self._read_terms()
        options = job_options(task, self._options, payload)
        blobs: Blobs = {}
        value = task.pack(payload, options.get("key"), blobs)
        published = yield from store(
            task,
            options.get("priority", 0),
            lambda: operations.publish(task.name, value, **publish_options(options)),
            blobs,
        )
        return Job(published.id, self._registry)

    def _read_terms(self) -> Operation[None]:
        return read_terms(self._definition, self._options)

    def _schedule(
        self, name: str, cron: str, time_zone: str | ZoneInfo, payload: Mapping[str, object]
    ) -> Operation[Schedule]:
        return scheduling.set_schedule(self._definition, name, cron, time_zone, payload, self._options)

    def _check_no_transaction(self) -> None:
        if "immediate" not in self._options:
            _django.check_no_transaction(self.name, _SCHEDULE_REMEDY)
            check_enqueue(self.name, _SCHEDULE_REMEDY)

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

        ids = _django.store(self._registry, self._definition, self._options, messages)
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
        yield from self._read_terms()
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
        messages = [Outgoing(payload, **job_options(self._definition, shared, payload)) for payload in payloads]
        for message in messages:
            message.value = self._definition.pack(message.value, message.key, blobs)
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
        yield from read_terms(task, self._options)
        options = job_options(task, self._options, payload)
        blobs: Blobs = {}
        row = outbox.encode_row(task.name, task.pack(payload, options.get("key"), blobs), **publish_options(options))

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

    def schedules(self) -> Iterator[Schedule]:
        """The schedules that `schedule` has set, without that of the option `cron`. It reads a page at a time."""
        client, token = self._registry.client, None
        while token != "":
            page, token = client._run(scheduling.read_page(self._definition, token))
            for view in page:
                yield client._run(scheduling.decode_schedule(self._definition, view))

    async def aschedules(self) -> AsyncIterator[Schedule]:
        """As `schedules`, for `async for`."""
        client, token = self._registry.async_client, None
        while token != "":
            page, token = await client._run(scheduling.read_page(self._definition, token))
            for view in page:
                yield await client._run(scheduling.decode_schedule(self._definition, view))

    def get_schedule(self, name: str) -> Schedule | None:
        """The schedule that `schedule` has set under this name, if there is one."""
        return self._registry.client._run(scheduling.get_schedule(self._definition, name))

    async def aget_schedule(self, name: str) -> Schedule | None:
        """As `get_schedule`, for asyncio."""
        return await self._registry.async_client._run(scheduling.get_schedule(self._definition, name))

    def unschedule(self, name: str) -> None:
        """Deletes the schedule with this name, if there is one. The jobs that it has stored stay."""
        self._registry.client._run(scheduling.delete_schedule(self._definition, name))

    async def aunschedule(self, name: str) -> None:
        """As `unschedule`, for asyncio."""
        await self._registry.async_client._run(scheduling.delete_schedule(self._definition, name))


class RemoteTask(_BaseTask[P, R]):
    """A stub that `App.remote` has decorated. Another program has its function, so it cannot be called."""

    # A type checker then reports the call.
    if not TYPE_CHECKING:

        def __call__(self, /, *args, **kwargs):
            self._definition.check_direct_call(args, kwargs)


class _OwnTask(_BaseTask[P, R]):
    def on_dead[F: Callable[[DeadJob], object]](self, handler: F) -> F:
        """Registers a function of a `DeadJob` for this task. `App.on_dead` describes when it runs."""
        check_dead_handler(handler)
        self._registry.refuse_if_running("on_dead", self.name)
        self._definition.dead_handlers.append(handler)
        return handler


class Task(_OwnTask[P, R]):
    """A function that `App.task` has decorated. Calling it runs the function here, without the broker."""

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        self._definition.check_direct_call(args, kwargs)
        return cast(R, call_directly(self._definition, args, kwargs))


class AsyncTask(_OwnTask[P, R]):
    """As `Task`, for an `async def` function."""

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, R]:
        self._definition.check_direct_call(args, kwargs)
        return cast(Coroutine[Any, Any, R], call_directly(self._definition, args, kwargs))
