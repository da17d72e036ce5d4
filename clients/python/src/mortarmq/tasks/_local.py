"""A task worker whose dispatcher and runner are in one process."""

import functools
from collections.abc import Callable, Sequence

from .._dispatcher.clock import monotonic
from .._dispatcher.lanes import Lanes
from .._dispatcher.local import TICK, LocalDispatcher
from .._dispatcher.monitor import Monitor
from .._dispatcher.protocol import Declaration, Event
from .._dispatcher.requests import record_spans
from ._definition import Definition
from ._registry import Registry
from ._runner.event_loop import EventLoop
from ._runner.runner import Runner


class LocalWorker:
    """Connects a dispatcher, its lanes and its runner. Use the dispatcher only inside `monitor`.

    `stop` must follow a `start` that has succeeded, and `runner.close` must come last in any case.
    """

    def __init__(
        self,
        registry: Registry,
        tasks: Sequence[Definition],
        dispatcher: LocalDispatcher,
        declaration: Declaration,
        loop: EventLoop | None = None,
    ) -> None:
        self.client = registry.client
        self.monitor = Monitor()
        self.dispatcher = dispatcher
        self.runner = Runner(registry, tasks, self._handle, self.fail, loop)
        self.runner.hooks.grace = dispatcher.grace
        dispatcher.tasks = {task.name: task for task in self.runner.served}
        dispatcher.runner.send = self.runner.handle

        self.lanes = Lanes(self.client, dispatcher, self.monitor, declaration)
        if self.client._tracing:
            self.lanes.on_settled = functools.partial(record_spans, self.client)

    def start(self, is_stopping: Callable[[], bool]) -> None:
        """Does all that precedes the first receive. An app whose start hook fails changes no settings."""
        self.runner.check_broker()
        if self.runner.hooks.start(is_stopping) and self.lanes.declarer:
            self.lanes.declarer.start()

    def fail(self, error: BaseException) -> None:
        self.lanes.stop(error)

    def tick(self) -> None:
        now = monotonic()
        self.runner.send_heartbeat()
        with self.monitor:
            self.dispatcher.tick(now)

    def stop(self) -> None:
        """Waits for the running jobs and their settlements, and ends all threads that no job holds."""
        try:
            with self.monitor:
                self.dispatcher.stop(monotonic())
            while not self._wait_for_end():
                self.tick()
        finally:
            self.lanes.close()
            self.runner.end_threads()

    def _wait_for_end(self) -> bool:
        def is_done() -> bool:
            return self.lanes.is_done(are_jobs_done=self.dispatcher.is_done(monotonic()))

        with self.monitor:
            return self.monitor.wait(is_done, TICK)

    def _handle(self, *events: Event) -> None:
        with self.monitor:
            for event in events:
                self.dispatcher.handle(self.dispatcher.runner, event, monotonic())
