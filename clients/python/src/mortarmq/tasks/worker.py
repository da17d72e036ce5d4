"""The worker that runs the jobs of an app inside a program."""

import os
from collections.abc import Iterable, Sequence
from contextlib import closing

from .._dispatcher.clock import monotonic
from .._dispatcher.local import TICK, LocalDispatcher
from .._dispatcher.protocol import TaskInfo
from .._durations import Duration, seconds
from .._signals import stop_on_signals
from ..message import log
from . import _django
from ._declaration import declaration_of
from ._definition import Definition
from ._local import LocalWorker
from ._runner.routines import check_tasks
from .app import App

CONCURRENCY = 8
GRACE = 25


class TaskWorker:
    """Runs the jobs of an app in this process. Blocking functions run on threads, and `async` ones on one event loop.

    Prefer `python -m mortarmq worker`, which supervises the processes that run jobs. This class cannot:

    - end a job that ignores its interruption, such as one in a long `time.sleep`. The job keeps its slot and its lease
      until it stops;
    - replace the process after it has interrupted a blocking function, which can leave a lock held;
    - renew leases while a call holds the GIL;
    - outlive a job that crashes the process, which costs every running job an attempt.

    Args:
        tasks: The names of the tasks to serve, with or without the app's name. Defaults to all.
        concurrency: How many jobs run at once, over all tasks.
        grace: Seconds that running jobs get to finish when the worker stops.
        lease_ahead: Whether to lease very short jobs before they have a slot, as the command does. It is off here,
            because a call that holds the GIL would keep those jobs from other workers until it returns.
    """

    def __init__(
        self,
        app: App,
        *,
        tasks: Iterable[str] | None = None,
        concurrency: int = CONCURRENCY,
        grace: Duration = GRACE,
        lease_ahead: bool = False,
    ) -> None:
        self._app = app
        self._tasks = _select(app, tasks)
        self._concurrency = concurrency
        self._grace = seconds("grace", grace)
        self._leases_ahead = lease_ahead
        self._is_stopped = False

        if concurrency < 1:
            raise ValueError("concurrency must be at least 1")
        if not self._grace >= 0:
            raise ValueError("grace must be at least 0")
        check_tasks(app._registry, self._tasks)

    def run(self) -> None:
        """Runs jobs until `stop`, or on the main thread until SIGINT or SIGTERM. It outlasts outages.

        Raises:
            RefusedError: At the start, the broker is unreachable, is too old, or rejects the credentials or an option.
            Exception: That of a start hook.
            RuntimeError: Jobs that do not stop have held every slot for the grace period.
        """
        registry = self._app._registry
        check_tasks(registry, self._tasks)
        dispatcher = LocalDispatcher(self._concurrency, self._grace, leases_ahead=self._leases_ahead)
        worker = LocalWorker(registry, self._tasks, dispatcher, declaration_of(registry, self._tasks))

        with stop_on_signals(self.stop), worker.client._nodes.outage.enabled(), closing(worker.runner):
            try:
                worker.start(lambda: self._is_stopped)
                _django.start_senders()
                log_start(os.getpid(), worker.client._nodes.urls, self._concurrency, dispatcher.tasks.values())
                self._serve(worker)
            finally:
                worker.stop()
                self._is_stopped = False

        if failure := dispatcher.failure:
            raise failure

    def stop(self) -> None:
        """Makes `run` finish the running jobs and return. Any thread or signal handler may call it.

        If the worker is not running, its next `run` stops at once.
        """
        self._is_stopped = True

    def _serve(self, worker: LocalWorker) -> None:
        if not self._is_stopped:
            worker.lanes.start()

        while not self._is_stopped and not worker.dispatcher.is_stopping:
            worker.monitor.sleep(TICK, worker.dispatcher.release_due_at)
            worker.tick()
            with worker.monitor:
                worker.dispatcher.fail_if_exhausted(monotonic())

        with worker.monitor:
            worker.dispatcher.stop(monotonic())
            log_stop(os.getpid(), worker.dispatcher.unfinished)


def log_start(pid: int, urls: Sequence[str], concurrency: int, tasks: Iterable[TaskInfo]) -> None:
    names = ", ".join(task.name for task in tasks if not task.is_on_dead)
    log.info("worker %d started on %s with concurrency %d, for %s", pid, ",".join(urls), concurrency, names)


def log_stop(pid: int, running: int) -> None:
    log.info("worker %d is stopping; running jobs: %d", pid, running)


def _select(app: App, names: Iterable[str] | None) -> list[Definition]:
    if isinstance(names, str):
        raise TypeError("tasks must be a list of names, not a str")

    known = app._registry.definitions
    full_names = {name.removeprefix(f"{app.name}."): name for name in known if app.name} | {it: it for it in known}
    selected = list(known if names is None else dict.fromkeys(full_names.get(name, name) for name in names))
    if not selected:
        raise ValueError("there is no task to serve; import the modules of the tasks in the module of the app")
    for name in selected:
        if app._registry.remotes.keys() & {name, f"{app.name}.{name}"} and name not in known:
            raise ValueError(f"the task {name} is remote, so only the program that has its function can serve it")
    if unknown := [name for name in selected if name not in known]:
        raise ValueError(f"the app has no task named {unknown[0]}; it has {', '.join(known)}")
    return [known[name] for name in selected]
