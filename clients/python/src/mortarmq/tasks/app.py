"""The app, which holds the tasks of a program."""

import re
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from typing import Any, Protocol, Unpack, overload

from ..client import Client
from ..message import check_str
from ..search import BulkResult, JobCount
from . import _django, _search
from ._checks import check_dead_handler, check_hook
from ._definition import Definition, TaskOptions
from ._drain import drain, drain_async
from ._registry import Registry
from ._remote import Remote
from ._search import AppBulkCancelOptions, AppBulkOptions, AppJobQuery
from ._storage import Storage
from .job import Job
from .listing import DeadJob, ListedJob
from .middleware import Middleware, RunningJob
from .store import AppStore, Store
from .task import AsyncTask, RemoteTask, Task

_NAME = re.compile(r"[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*")
_NAME_LENGTH_MAX = 64
_OMITTED = sentinel("_OMITTED")


class _Decorator(Protocol):
    @overload
    def __call__[**P, R](self, function: Callable[P, Coroutine[Any, Any, R]], /) -> AsyncTask[P, R]: ...  # type: ignore[overload-overlap]

    @overload
    def __call__[**P, R](self, function: Callable[P, R], /) -> Task[P, R]: ...


class _RemoteDecorator(Protocol):
    @overload
    def __call__[**P, R](self, stub: Callable[P, Coroutine[Any, Any, R]], /) -> RemoteTask[P, R]: ...

    @overload
    def __call__[**P, R](self, stub: Callable[P, R], /) -> RemoteTask[P, R]: ...


class App:
    """A set of tasks. Threads, event loops and forked processes can share it, and it connects at its first request.

    Args:
        client: Gives the nodes, credentials, timeout and tracing, also for asyncio. The default is `Client()`, which
            is replaced whenever its environment variables change. While a `mortarmq.testing.Broker` runs, the app
            uses that instead. Inside a test without one, it sends no request.
        name: Prefixes the names of its tasks, as in `billing.charge`, so that apps can share a cluster. It also lets
            the broker delete the schedule of a task that has left the code. For a broker on another host or with
            credentials it is required. `None` shares the plain names of topics with other programs.
        store: Takes every argument, result, step value and signal that has more than `inline_bytes` of JSON, up to
            256 MiB. The broker then gets only a reference. Without a store, each has at most 1 MiB.
        inline_bytes: By default 65,536. With 0, the broker gets none of these values, and only the types of errors.
    """

    def __init__(
        self,
        client: Client | None = None,
        *,
        name: str | None | _OMITTED = _OMITTED,
        store: Store | None = None,
        inline_bytes: int | None = None,
    ) -> None:
        if not isinstance(client, Client | None):
            raise TypeError(f"App takes a Client, also for asyncio, not {type(client).__name__}: App(Client(url))")
        if name is not None and name is not _OMITTED:
            _check_name(name)
        prefix = None if name is _OMITTED else name
        self._registry = Registry(client, prefix, Storage(prefix, store, inline_bytes), is_local_only=name is _OMITTED)

    @property
    def name(self) -> str | None:
        """The prefix of its tasks' names."""
        return self._registry.name

    @property
    def client(self) -> Client:
        """The client, for calls such as `app.client.list_jobs(task.name, "dead")`."""
        return self._registry.client

    @property
    def store(self) -> AppStore:
        """Its values in its store, as in `app.store.erase(key="42")`."""
        return AppStore(self._registry.storage)

    @overload
    def task[**P, R](  # type: ignore[overload-overlap]
        self, function: Callable[P, Coroutine[Any, Any, R]], /, **options: Unpack[TaskOptions]
    ) -> AsyncTask[P, R]: ...

    @overload
    def task[**P, R](self, function: Callable[P, R], /, **options: Unpack[TaskOptions]) -> Task[P, R]: ...

    @overload
    def task(self, /, **options: Unpack[TaskOptions]) -> _Decorator: ...

    def task(self, function: Callable[..., Any] | None = None, /, **options: Unpack[TaskOptions]) -> Any:
        """Declares a task. Its topic is created at first use, and a worker applies these options when it starts.

        An option that is removed from the code is reset once no running worker of the app declares it.
        Durations are seconds or a `timedelta`.

        Args:
            name: The name of the task and its topic. Defaults to the function's. The app's name prefixes it.
            timeout: How long an attempt may run. Then the function is interrupted, and fails once it has stopped.
            max_attempts: Attempts until the job is dead; 0 for no limit. A new topic has 40, which take about a day.
            backoff: The wait before the first retry, which doubles up to `max_backoff`. A new topic has 2 s and 1 h.
            rate_limit: How many attempts all workers together start per `rate_interval`, by default a second.
            max_leases: How many jobs all workers together run at once.
            fair: Whether the keys of its jobs take turns, as they do in a new topic.
            max_leases_per_key: How many jobs with the same `key` all workers together run at once.
            key_interval: The least time between the starts of two attempts with the same `key`.
            unique: Whether a job supersedes the waiting ones that have equal arguments, or an equal `unique_key`.
            debounce: As `unique`, and delays each job by this time, so that only the last of a burst runs.
            lease: How long the job of a worker that has died waits for its retry.
            ordered: Whether jobs with the same `key` run one at a time, in order.
            max_priority: The highest `priority` of a job. It is fixed when the topic is created.
            cron: Enqueues a job at each occurrence in `time_zone`, by default UTC, with the keywords `cron_arguments`.
        """
        if function is None:
            return lambda function: self.task(function, **options)
        if not callable(function):
            raise TypeError("the options of a task are keywords, as in `@app.task(name=...)`")

        definition = Definition(function, options, self.name, self._registry.storage)
        definition.project = self._registry.project
        self._check_is_new(definition)
        self._registry.definitions[definition.name] = definition
        return (AsyncTask if definition.is_async else Task)(self._registry, definition)

    @overload
    def remote[**P, R](
        self, stub: Callable[P, Coroutine[Any, Any, R]], /, *, name: str | None = None
    ) -> RemoteTask[P, R]: ...

    @overload
    def remote[**P, R](self, stub: Callable[P, R], /, *, name: str | None = None) -> RemoteTask[P, R]: ...

    @overload
    def remote(self, /, *, name: str | None = None) -> _RemoteDecorator: ...

    def remote(self, stub: Callable[..., Any] | None = None, /, *, name: str | None = None) -> Any:
        """Declares the types of a task that another program runs, in either language. No worker here serves it.

            @app.remote
            def ocr(document: int, language: str = "en") -> str:
                raise NotImplementedError

        Its options, such as `unique`, are those that its workers have declared. The stub's defaults are sent as
        arguments, except a sentinel.

        Args:
            name: The name of the task. Defaults to the stub's. The app's name prefixes it.
        """
        if stub is None:
            return lambda stub: self.remote(stub, name=name)
        if not callable(stub):
            raise TypeError("the name of a remote is a keyword, as in `@app.remote(name=...)`")

        remote = Remote(stub, {} if name is None else {"name": name}, self.name, self._registry.storage)
        self._check_is_new(remote)
        self._registry.remotes[remote.name] = remote
        return RemoteTask(self._registry, remote)

    def middleware[F: Callable[[RunningJob], Iterator[object] | AsyncIterator[object]]](self, function: F) -> F:
        """Registers a generator function that surrounds every attempt, as a context manager would.

            @app.middleware
            def session(job: RunningJob) -> Iterator[Session]:
                with Session(engine) as db, db.begin():
                    yield db

        The first one is the outermost. It runs in the job's thread and context, and counts toward its timeout. Its
        exception fails the attempt, and if it swallows one, the attempt succeeds with `None`. A task gets the yielded
        value with `provide`. An `async` middleware needs all functions to be `async`.
        """
        middleware = Middleware(function)
        if any(it.function == function for it in self._registry.middleware):
            raise ValueError(f"the app already has the middleware {middleware.name}")
        self._registry.refuse_if_running("middleware")
        self._registry.middleware.append(middleware)
        return function

    def on_start[F: Callable[[], object]](self, hook: F) -> F:
        """Registers a function that each process runs before its first job. Its exception fails the worker's start.

        An `async` hook runs on the event loop of the `async` jobs.
        """
        check_hook("on_start", hook)
        self._registry.start_hooks.append(hook)
        return hook

    def on_stop[F: Callable[[], object]](self, hook: F) -> F:
        """Registers a function that each process runs after its last job, unless it crashes or is killed.

        The last one runs first. An exception is logged, and the other hooks still run. All of them get one more grace
        period, but only the worker command can end a blocking one.
        """
        check_hook("on_stop", hook)
        self._registry.stop_hooks.append(hook)
        return hook

    def on_dead[F: Callable[[DeadJob], object]](self, handler: F) -> F:
        """Registers a function of a `DeadJob`, which a worker runs at least once for every job that dies from then on.

        That includes a death by a timeout or a crash. The handlers of the job's task run first, and all share its
        `timeout`. If one raises, all run again after a backoff, without a limit; `Reject` gives up. Middleware does
        not surround a handler, but its parameters can use `provide`.

        A worker also logs the deaths that only the broker has seen, such as that of an expired lease, if their task has
        a handler.
        """
        check_dead_handler(handler)
        self._registry.refuse_if_running("on_dead")
        self._registry.dead_handlers.append(handler)
        return handler

    def job(self, job_id: str) -> Job[Any]:
        """The job with this id. It sends no request, so a wrong id fails in the methods of the job."""
        check_str("job_id", job_id)
        return Job(job_id, self._registry)

    def jobs(self, **query: Unpack[AppJobQuery]) -> Iterator[ListedJob[Any]]:
        """The retained jobs that meet every condition of a `JobQuery`, task by task and newest first.

        It searches only this app's tasks, or those in `task`. With a name, the app also has the tasks that this process
        has not imported.

        Raises:
            IncompleteSearchError: Some jobs could not be searched. It follows the jobs that were found.
        """
        client = self.client
        pages = client._run(_search.find(self._registry, query))
        while not pages.is_done:
            for view in client._run(pages.read()).get("jobs", ()):
                yield client._run(_search.found(self._registry, view))
        pages.check()

    def count_jobs(self, **query: Unpack[AppJobQuery]) -> JobCount:
        """The number of jobs that `jobs` would find, by state and by error."""
        return self.client._run(_search.count(self._registry, query))

    def retry_jobs(self, **options: Unpack[AppBulkOptions]) -> BulkResult:
        """Runs all dead jobs that match again, each at most once. It leaves out those that die after its start.

        It takes the conditions of `jobs`. A job that cannot be changed is in the result's `failed`.

        Args:
            all: Allows the call without any condition.
            dry_run: Only counts the matches.
            on_progress: Gets the result so far, after the count and after each batch.

        Raises:
            IncompleteSearchError: Some jobs could not be searched. The others are changed.
        """
        return self.client._run(_search.change(self._registry, "retry", options))

    def cancel_jobs(self, **options: Unpack[AppBulkCancelOptions]) -> BulkResult:
        """Cancels all waiting jobs that match. It takes `running` and `children`. Otherwise like `retry_jobs`."""
        return self.client._run(_search.change(self._registry, "cancel", options))

    def purge_jobs(self, **options: Unpack[AppBulkOptions]) -> BulkResult:
        """Gives up all dead jobs that match, so that they cannot be retried. Otherwise like `retry_jobs`."""
        return self.client._run(_search.change(self._registry, "purge", options))

    async def ajobs(self, **query: Unpack[AppJobQuery]) -> AsyncIterator[ListedJob[Any]]:
        client = self._registry.async_client
        pages = await client._run(_search.find(self._registry, query))
        while not pages.is_done:
            for view in (await client._run(pages.read())).get("jobs", ()):
                yield await client._run(_search.found(self._registry, view))
        pages.check()

    async def acount_jobs(self, **query: Unpack[AppJobQuery]) -> JobCount:
        return await self._registry.async_client._run(_search.count(self._registry, query))

    async def aretry_jobs(self, **options: Unpack[AppBulkOptions]) -> BulkResult:
        return await self._registry.async_client._run(_search.change(self._registry, "retry", options))

    async def acancel_jobs(self, **options: Unpack[AppBulkCancelOptions]) -> BulkResult:
        return await self._registry.async_client._run(_search.change(self._registry, "cancel", options))

    async def apurge_jobs(self, **options: Unpack[AppBulkOptions]) -> BulkResult:
        return await self._registry.async_client._run(_search.change(self._registry, "purge", options))

    def drain(self, *, skip_delays: bool = False, raise_errors: bool = True) -> int:
        """For tests: runs jobs until none is due, one at a time, and returns the number of attempts.

        It runs middleware, hooks and `on_dead` as a worker does, but sets no schedule. Blocking functions run on the
        calling thread. While one waits in `Job.result`, the others run on other threads. A function that ignores its
        timeout is waited for. A job in `step.wait` continues once its jobs have ended, and one in
        `step.wait_for_signal` once it has its signal.

        Args:
            skip_delays: Also run delayed jobs and retries, so that a job that always fails ends up dead. This also ends
                a `step.sleep`, the timeout of a signal and a pause that has a duration, but not the backoff of
                `on_dead`.
            raise_errors: Stop at the first failed attempt, and raise its exception. With `False`, a failure is only
                logged and stored. `Postpone` is no failure, and `Retry` is one only in the last attempt.

        Raises:
            RuntimeError: A job keeps failing or postponing itself, or delayed jobs keep coming.
        """
        return _django.drain(lambda: drain(self._registry, skip_delays=skip_delays, raise_errors=raise_errors))

    async def adrain(self, *, skip_delays: bool = False, raise_errors: bool = True) -> int:
        """As `drain`, but `async` functions run on the caller's event loop, and blocking ones on a thread."""
        return await _django.adrain(
            lambda: drain_async(self._registry, skip_delays=skip_delays, raise_errors=raise_errors)
        )

    def close(self) -> None:
        """Closes the connections of the blocking calls. The app stays usable."""
        self._registry.close()

    async def aclose(self) -> None:
        """Also closes the connections of the running event loop."""
        await self._registry.aclose()

    def _check_is_new(self, task: Definition) -> None:
        if self._registry.find(task.name):
            raise ValueError(f"the app already has a task named {task.name}; pass another `name`")


def _check_name(name: str) -> None:
    check_str("name", name)
    if not _NAME.fullmatch(name) or len(name) > _NAME_LENGTH_MAX:
        rule = f"up to {_NAME_LENGTH_MAX} ASCII letters, digits, `_` and `-`, with single dots between them"
        raise ValueError(f"{name!r} cannot name an app: use {rule}")
