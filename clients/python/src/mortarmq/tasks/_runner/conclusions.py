"""The work that follows the broker's response to a settlement: logging a death, and a framework's announcement.

Both need objects that cannot cross a pipe, such as the exception, so the runner of the attempt keeps them until then.
"""

import traceback
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from contextvars import Context

from ..._dispatcher.logs import JobLog
from ..._dispatcher.protocol import Concluded, Concluding, Conclusion, Report, Settlement
from ..._fork import ExitInChild
from .._definition import Definition
from .._failure import summarize
from .execution import Execution

_THREADS_MAX = 32


class Conclusions:
    """Has threads of its own, because slow code of the app must not hold up the dispatcher."""

    def __init__(self, tasks: Mapping[str, Definition], context: Context, report: Report) -> None:
        self._tasks = tasks
        self._context = context
        self._report = report
        self._kept: dict[int, tuple[Callable[[bool], None] | None, Callable[[Settlement], None] | None]] = {}
        """The `log_conclusion` and `on_stored` of each attempt, by its number."""
        self._threads = ThreadPoolExecutor(_THREADS_MAX, "mortarmq")

    def keep(self, execution: Execution) -> None:
        self._kept[execution.number] = execution.log_conclusion, execution.on_stored
        # Their contexts refer to the execution, so leaving them there would make a cycle.
        execution.log_conclusion = execution.on_stored = None

    def start(self, number: int, conclusion: Conclusion) -> None:
        # A job that was stuck can finish after `close`.
        with suppress(RuntimeError):
            self._threads.submit(self.run, number, conclusion)

    def run(self, number: int, conclusion: Conclusion) -> None:
        """The attempt may have run in another process, which has ended."""
        # This report comes first, or a crash in the app's code would have the dispatcher repeat the work.
        self._report(Concluding(number))
        log_conclusion, on_stored = self._kept.pop(number, (None, None))
        if log_conclusion:
            try:
                log_conclusion(conclusion.stored is not None)
            except BaseException:
                traceback.print_exc()

        topic, job_id, attempt, stored, may_have_ended = conclusion
        with announcing(topic, job_id, attempt):
            if on_stored and stored:
                on_stored(Settlement(*stored))
            elif may_have_ended and (task := self._tasks.get(topic)) and task.announce_end:
                self._context.copy().run(task.announce_end, job_id, attempt)
        self._report(Concluded(number))

    def close(self) -> None:
        """Waits for those that have been started."""
        self._threads.shutdown()


@contextmanager
def announcing(topic: str, job_id: str, attempt: int) -> Iterator[None]:
    """Surrounds an announcement, whose failure is only logged."""
    try:
        with ExitInChild():
            yield
    except BaseException as error:
        log = JobLog({"topic": topic, "id": job_id, "attempt": attempt})
        log.error("has ended, but announcing that has failed: %s", summarize(error), error=error)
