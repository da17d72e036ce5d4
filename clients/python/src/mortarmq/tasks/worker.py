"""The worker, which runs the jobs of an app."""

import functools
import os
import queue
import threading
import time
from collections.abc import Iterable
from contextvars import copy_context

from .._consumer.leases import RELEASE, Lease
from .._consumer.runtime import Threads
from .._consumer.signals import stop_on_signals
from .._durations import Duration, seconds
from ..client import Client
from ..message import log
from ._consumer import SharingConsumer
from ._definition import Definition
from ._runner import EventLoop, run_blocking
from ._slots import Slots
from .app import App

CONCURRENCY = 8
GRACE = 25
_TICK = 0.05
_POLLS_PER_SECOND = 20
"""Each idle task renews its poll, and a stopping worker waits for the last. More tasks therefore get longer polls."""
_POLL_WAIT_MIN, _POLL_WAIT_MAX = 1.0, 5.0


class TaskWorker:
    """Runs the jobs of an app in this process. `python -m mortarmq worker` is the usual way to start one.

    Blocking functions run on threads, and `async` ones on one event loop.

    Args:
        tasks: The names of the tasks to serve. Defaults to all.
        concurrency: How many jobs run at once, over all tasks.
        grace: Seconds that running jobs get to finish when the worker stops.
    """

    def __init__(
        self, app: App, *, tasks: Iterable[str] | None = None, concurrency: int = CONCURRENCY, grace: Duration = GRACE
    ) -> None:
        self._app = app
        self._tasks = _select(app, tasks)
        self._concurrency = concurrency
        self._grace = seconds("grace", grace)
        self._is_stopped = False
        self._grace_ends_at = 0.0

        if concurrency < 1:
            raise ValueError("concurrency must be at least 1")
        if not self._grace >= 0:
            raise ValueError("grace must be at least 0")
        for task in self._tasks:
            task.check_annotations()

    def run(self) -> None:
        """Runs jobs until `stop`, or on the main thread until SIGINT or SIGTERM. It outlasts outages.

        Raises:
            RefusedError: The broker is unreachable at the start, or it rejects the credentials or an option.
        """
        client = self._app.client
        with stop_on_signals(self.stop), client._nodes.outage.enabled():
            run = _Run(client, self._tasks, self._concurrency, self._grace)
            try:
                run.start()
                while not self._is_stopped and not run.failure():
                    time.sleep(_TICK)
                    run.tick()
            finally:
                self._grace_ends_at = time.monotonic() + self._grace
                run.close()
                self._is_stopped = False

        if failure := run.failure():
            raise failure

    def stop(self) -> None:
        """Makes `run` finish the running jobs and return. Any thread or signal handler may call it.

        If the worker is not running, its next `run` stops at once.
        """
        self._is_stopped = True


class _Run:
    """The consumers, slots and threads of one call of `TaskWorker.run`."""

    def __init__(self, client: Client, tasks: list[Definition], concurrency: int, grace: float) -> None:
        self._client = client
        self._concurrency = concurrency
        self._slots = Slots(concurrency, len(tasks))
        self._context = copy_context()
        self._loop = EventLoop(self._context)
        self._ready: queue.SimpleQueue[tuple[SharingConsumer, Lease] | None] = queue.SimpleQueue()
        self._is_started = False

        poll_wait = min(max(len(tasks) / _POLLS_PER_SECOND, _POLL_WAIT_MIN), _POLL_WAIT_MAX)
        self._consumers = [
            SharingConsumer(
                client,
                task,
                self._slots,
                self._start_job,
                concurrency=concurrency,
                grace=grace,
                poll_wait=poll_wait,
                heartbeat=self._loop.heartbeat,
            )
            for task in tasks
        ]

    def start(self) -> None:
        for consumer in self._consumers:
            consumer.configure()

        self._is_started = True
        names = ", ".join(consumer.task.name for consumer in self._consumers)
        urls = ",".join(self._client._nodes.urls)
        log.info("worker %d started on %s with concurrency %d, for %s", os.getpid(), urls, self._concurrency, names)

        if not all(consumer.task.is_async for consumer in self._consumers):
            for _ in range(self._concurrency):
                self._start_thread()
        for consumer in self._consumers:
            consumer.start()

    def tick(self) -> None:
        for consumer in self._consumers:
            consumer.release_if_loop_is_blocked()
        for share, lease in self._slots.tick():
            next(it for it in self._consumers if it.share is share).release(lease)

    def failure(self) -> BaseException | None:
        return next((consumer.failure for consumer in self._consumers if consumer.failure), None)

    def close(self) -> None:
        for consumer in self._consumers:
            consumer.stop()

        if self._is_started:
            running = sum(consumer.leases.unfinished for consumer in self._consumers)
            log.info("worker %d is stopping; running jobs: %d", os.getpid(), running)

        # The consumers close in parallel, so that their grace periods do not add up.
        runtime = Threads(self._client)
        for thread in [runtime.spawn(consumer.close()) for consumer in self._consumers]:
            thread.join()

        self._loop.close()
        for _ in range(self._concurrency):
            self._ready.put(None)

    def _start_job(self, consumer: SharingConsumer, lease: Lease) -> None:
        if consumer.task.is_async:
            lease.replace = free_slot = functools.partial(consumer.free_slot, lease)
            self._loop.start(consumer, lease, free_slot)
        else:
            lease.replace = functools.partial(self._replace_thread, consumer, lease)
            self._ready.put((consumer, lease))

    def _replace_thread(self, consumer: SharingConsumer, lease: Lease) -> None:
        self._start_thread()
        consumer.free_slot(lease)

    def _start_thread(self) -> None:
        # A job that ignores the end of the grace period must not keep the process alive.
        threading.Thread(target=self._work, name="mortarmq", daemon=True).start()

    def _work(self) -> None:
        while job := self._ready.get():
            consumer, lease = job
            if not consumer.leases.start(lease, time.monotonic()):
                consumer.free_slot(lease)
                continue

            try:
                settlement = self._context.copy().run(run_blocking, consumer, lease)
            except KeyboardInterrupt as interrupt:
                consumer.stop(interrupt)
                settlement = RELEASE
            if not consumer.finish(lease, settlement):
                return


def _select(app: App, names: Iterable[str] | None) -> list[Definition]:
    if isinstance(names, str):
        raise TypeError("tasks must be a list of names, not a str")

    known = app._registry.definitions
    selected = list(known if names is None else dict.fromkeys(names))
    if not selected:
        raise ValueError("there is no task to serve; import the modules of the tasks in the module of the app")
    if unknown := [name for name in selected if name not in known]:
        raise ValueError(f"the app has no task named {unknown[0]}; it has {', '.join(known)}")
    return [known[name] for name in selected]
