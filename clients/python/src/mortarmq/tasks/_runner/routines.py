"""The code that a runner runs for a message: the function of a task, or its `on_dead` handlers."""

import asyncio
import functools
import inspect
import itertools
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import copy_context
from typing import Any

from ..._dispatcher.logs import JobLog
from ..._dispatcher.protocol import DEAD_LETTERS, GROUP, TaskInfo
from ...client import Client
from ...errors import Reject
from ...message import Publish
from .._definition import Definition
from .._registry import Registry
from .._steps.attempt import AttemptSteps
from .._storage import packed_in
from .._waiting import on_thread, run_async
from ..listing import UNSEEN_CAUSES, DeadJob
from ..middleware import Middleware, RunningJob, provided_parameters
from .chain import Chain
from .conclusions import announcing
from .execution import Execution, current_job
from .step_requests import read_own

_LOGGED_MAX = 1024

_TOPICS_MAX = 10_000
"""The broker's limit on the topics of a receive, and on each list of a declaration."""


class TaskRoutine:
    group = GROUP

    def __init__(self, task: Definition, middleware: Sequence[Middleware]) -> None:
        announces, terms = task.announce_end is not None, task.terms
        self.info = TaskInfo(
            task.name, task.timeout, task.is_async, announces, is_fair=terms.is_fair, is_unique=terms.is_unique
        )
        self.holds_key = task.holds_key
        self.functions: Sequence[object] = [task.function]
        self._task = task
        self._chain = Chain(self._bind, middleware, task.provided)

    def call(self, execution: Execution) -> object:
        self._check_project(execution)
        if packed := packed_in(execution.message.value):
            execution.message.value = read_own(execution, packed)
        if _may_have_stored_steps(execution):
            _preload_steps(execution)
        return self._chain.call(execution)

    async def call_async(self, execution: Execution) -> object:
        self._check_project(execution)
        if packed := packed_in(execution.message.value):
            execution.message.value = await _on_own_thread(functools.partial(read_own, execution, packed))
        if _may_have_stored_steps(execution):
            await _on_own_thread(functools.partial(_preload_steps, execution))
        return await self._chain.call_async(execution)

    def encode_result(self, result: object) -> object:
        return self._task.codec.encode_result(result)

    def _check_project(self, execution: Execution) -> None:
        """Comes before the middleware, which could act on a foreign job's arguments, or swallow its rejection."""
        if project := self._task.project:
            project.check_job(self._task.name, execution.message.headers)

    def _bind(self, execution: Execution, provided: Mapping[str, object]) -> functools.partial[Any]:
        arguments = self._task.codec.decode_arguments(execution.message.json())
        return functools.partial(self._task.function, **arguments, **provided)


class DeadRoutine:
    """A hidden task, whose jobs are the dead letters of another. It is `async` if any of its handlers is.

    Every handler runs even if an earlier one has failed, because that one may never succeed.
    """

    group = "on_dead"
    holds_key = False

    def __init__(self, task: Definition, registry: Registry, tracing: Sequence[Middleware]) -> None:
        functions = task.dead_handlers + registry.dead_handlers
        self.functions: Sequence[object] = functions
        self.handlers = [_DeadHandler(it, task, registry, tracing) for it in functions]
        self.info = TaskInfo(DEAD_LETTERS + task.name, task.timeout, any(it.is_async for it in self.handlers))
        self._task = task
        self._announces = task.announce_end is not None
        # A postponement repeats the first attempt.
        self._log_death_once = functools.lru_cache(_LOGGED_MAX)(functools.partial(_log_death, task))

    def call(self, execution: Execution) -> None:
        errors: list[BaseException] = []
        for handler in self._handlers_for(execution):
            with _collect_error(execution, errors):
                _check_result(execution, handler.chain.call(execution))
        _conclude(execution, errors)

    async def call_async(self, execution: Execution) -> None:
        errors: list[BaseException] = []
        is_blocking = self._announces or packed_in(execution.message.value)
        find = functools.partial(self._handlers_for, execution)
        for handler in await _on_own_thread(find) if is_blocking else find():
            with _collect_error(execution, errors):
                if handler.is_async:
                    _check_result(execution, await handler.chain.call_async(execution))
                else:
                    _check_result(execution, await asyncio.to_thread(handler.chain.call, execution))
        _conclude(execution, errors)

    def encode_result(self, result: object) -> None:
        return None

    def _handlers_for(self, execution: Execution) -> Iterable[_DeadHandler]:
        """They end with one that is suspended. This also logs and announces a death that no worker has seen."""
        death = execution.fields.get("dead_letter", {})
        # A message that has died in another group of the topic is no job of the task.
        if death.get("group") != GROUP:
            return []
        if (project := self._task.project) and project.is_foreign(self._task.name, execution.message.headers):
            return []

        if death["reason"] in UNSEEN_CAUSES and execution.message.attempt == 1:
            self._log_death_once(death["job_id"], death["attempts"], death["reason"], execution.fields["id"])
        if packed := packed_in(execution.message.value):
            try:
                execution.message.value = read_own(execution, packed)
            except Reject as error:
                execution.arguments_error = str(error)
        return itertools.takewhile(lambda _: execution.suspension is None, self.handlers)


class _DeadHandler:
    def __init__(
        self, function: Callable[..., object], task: Definition, registry: Registry, tracing: Sequence[Middleware]
    ) -> None:
        def bind(execution: Execution, provided: Mapping[str, object]) -> functools.partial[object]:
            payload = execution.arguments_error or execution.message.value
            job = DeadJob(task, execution.fields["dead_letter"], payload, execution.message.tags, registry)
            return functools.partial(function, job, **provided)

        self.is_async = inspect.iscoroutinefunction(function)
        self.chain = Chain(bind, tracing, provided_parameters(function))


def check_tasks(registry: Registry, tasks: Sequence[Definition]) -> None:
    """Raises `TypeError` now for a mistake that would fail every job of a task, and `ValueError` for too many tasks."""
    with_handlers = sum(bool(task.dead_handlers or registry.dead_handlers) for task in tasks)
    if len(tasks) + with_handlers > _TOPICS_MAX:
        problem = f"the worker has {len(tasks)} tasks, of which {with_handlers} have `on_dead` and count twice"
        raise ValueError(f"{problem}, and the limit is {_TOPICS_MAX}; divide them among workers with `--task`")
    if (others := len(registry.definitions) - len(tasks)) > _TOPICS_MAX:
        problem = f"the app has {others} tasks beside those of this worker, and the limit is {_TOPICS_MAX}"
        raise ValueError(f"{problem}; divide them among several apps")

    async_middleware = next((it for it in registry.middleware if it.is_async), None)
    for task in tasks:
        task.check_annotations()
        if async_middleware and not task.is_async:
            problem = f"the async middleware {async_middleware.name} cannot surround the blocking task {task.name}"
            raise TypeError(f"{problem}; remove `@app.middleware`, and let the async tasks ask for it with `provide`")


def tracing_middleware(client: Client) -> list[Middleware]:
    """Is empty if the client has no tracing."""
    if (tracing := client._tracing) is None:
        return []

    def trace(job: RunningJob) -> Iterator[None]:
        with tracing._process(current_job(), client._nodes.current):
            yield

    return [Middleware(trace)]


def _may_have_stored_steps(execution: Execution) -> bool:
    return execution.host.storage.store is not None and execution.message.cause != "first"


def _preload_steps(execution: Execution) -> None:
    steps = execution.steps = AttemptSteps(execution)
    steps.values.preload()


async def _on_own_thread[T](function: Callable[[], T]) -> T:
    """In an outage, the job's timeout would pass in the queue of the event loop's executor."""
    return await run_async(on_thread(functools.partial(copy_context().run, function)))


def _log_death(task: Definition, job_id: str, attempts: int, reason: str, _dead_letter_id: str) -> None:
    """The id of the dead letter tells the cache one death of a job from the next."""
    JobLog({"topic": task.name, "id": job_id, "attempt": attempts}).death(UNSEEN_CAUSES[reason])
    if task.announce_end:
        with announcing(task.name, job_id, attempts):
            task.announce_end(job_id, attempts)


@contextmanager
def _collect_error(execution: Execution, errors: list[BaseException]) -> Iterator[None]:
    """Surrounds one handler, and drops its follow-ups if it fails."""
    count = execution.follow_ups.count
    try:
        yield
    except BaseException as error:
        if execution.was_stopped or isinstance(error, KeyboardInterrupt):
            raise
        execution.follow_ups.truncate(count)
        errors.append(error)


def _check_result(execution: Execution, result: object) -> None:
    execution.check_result(result)
    if isinstance(result, Publish):
        raise TypeError("an on_dead handler cannot return Publish; use `follow_up`")


def _conclude(execution: Execution, errors: Sequence[BaseException]) -> None:
    """`Reject` gives up only if no other handler needs a retry."""
    for error in errors:
        if not isinstance(error, Reject):
            raise error
    execution.rejection = errors[0] if errors else None
