"""The app, which holds the tasks of a program."""

from collections.abc import Callable, Coroutine
from typing import Any, ParamSpec, Protocol, TypeVar, Unpack, overload

from ..client import Client
from ..message import check_str
from ._definition import Definition, TaskOptions
from ._drain import drain
from ._registry import Registry
from .job import Job
from .task import AsyncTask, Task

P = ParamSpec("P")
R = TypeVar("R")


class _Decorator(Protocol):
    @overload
    def __call__(self, function: Callable[P, Coroutine[Any, Any, R]], /) -> AsyncTask[P, R]: ...  # type: ignore[overload-overlap]

    @overload
    def __call__(self, function: Callable[P, R], /) -> Task[P, R]: ...


class App:
    """A set of tasks. Threads, event loops and forked processes can share it, and it connects at its first request.

    Args:
        client: Gives the nodes, credentials, timeout and tracing, also for asyncio. The default is `Client()`, which
            is replaced whenever its environment variables change.
    """

    def __init__(self, client: Client | None = None) -> None:
        if not isinstance(client, Client | None):
            raise TypeError(f"App takes a Client, also for asyncio, not {type(client).__name__}: App(Client(url))")
        self._registry = Registry(client)

    @property
    def client(self) -> Client:
        """The client, for calls such as `app.client.list_jobs(task.name, "dead")`."""
        return self._registry.client

    @overload
    def task(  # type: ignore[overload-overlap]
        self, function: Callable[P, Coroutine[Any, Any, R]], /, **options: Unpack[TaskOptions]
    ) -> AsyncTask[P, R]: ...

    @overload
    def task(self, function: Callable[P, R], /, **options: Unpack[TaskOptions]) -> Task[P, R]: ...

    @overload
    def task(self, /, **options: Unpack[TaskOptions]) -> _Decorator: ...

    def task(self, function: Callable[..., Any] | None = None, /, **options: Unpack[TaskOptions]) -> Any:
        """Declares a task. Its topic is created at first use, and a worker applies these options when it starts.

        An option that is left out leaves its setting as it is, except for `cron`.
        Durations are seconds or a `timedelta`.

        Args:
            name: The name of the task and its topic. Defaults to the function's.
            timeout: How long an attempt may run. Then the function is interrupted, and fails once it has stopped.
            max_attempts: Attempts until the job is dead; 0 for no limit. A new topic has 40, which take about a day.
            backoff: The wait before the first retry, which doubles up to `max_backoff`. A new topic has 2 s and 1 h.
            rate_limit: How many attempts all workers together start per `rate_interval`, by default a second.
            max_leases: How many jobs all workers together run at once.
            fair: Whether the keys of its jobs take turns, as they do in a new topic.
            max_leases_per_key: How many jobs with the same `key` all workers together run at once.
            key_interval: The least time between the starts of two attempts with the same `key`.
            unique: Whether a job supersedes the waiting ones that have equal arguments, or the `key` that it is given.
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

        definition = Definition(function, options)
        if self._registry.definitions.setdefault(definition.name, definition) is not definition:
            raise ValueError(f"the app already has a task named {definition.name}; pass another `name`")
        return (AsyncTask if definition.is_async else Task)(self._registry, definition)

    def job(self, job_id: str) -> Job[Any]:
        """The job with this id. It sends no request, so a wrong id fails in the methods of the job."""
        check_str("job_id", job_id)
        return Job(job_id, self._registry)

    def drain(self, *, skip_delays: bool = False) -> int:
        """For tests: runs jobs until none is due, one at a time, and returns the number of attempts.

        Blocking functions run on the calling thread. A failure is logged and stored, not raised. No schedule is set.
        While one waits in `Job.result`, the others run on other threads. A function that ignores its timeout is
        waited for.

        Args:
            skip_delays: Also run delayed jobs and retries, so that a job that always fails ends up dead.
        """
        return drain(self._registry, skip_delays=skip_delays)

    def close(self) -> None:
        """Closes the connections of the blocking calls. The app stays usable."""
        self._registry.close()

    async def aclose(self) -> None:
        """Also closes the connections of the running event loop."""
        await self._registry.aclose()
