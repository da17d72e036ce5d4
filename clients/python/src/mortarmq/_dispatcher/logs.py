"""The log records of a worker. One about a job has the fields `task`, `job_id` and `attempt`."""

import logging
from collections.abc import Mapping
from typing import Any, NamedTuple

from ..message import log
from .protocol import DEAD_LETTERS, Settlement

_NAMES_MAX = 5


class JobLog(NamedTuple):
    """Logs about one attempt. Each text continues the sentence "TASK: the job ID"."""

    message: Mapping[str, Any]
    """As the broker sent it."""
    group: str | None = None
    """That of a plain worker, whose sentences begin with "TOPIC/GROUP: the handler of PARTITION:SEQUENCE"."""

    def warning(self, text: str, *arguments: object, error: BaseException | None = None) -> None:
        self._log(logging.WARNING, text, arguments, error)

    def error(self, text: str, *arguments: object, error: BaseException | None = None) -> None:
        self._log(logging.ERROR, text, arguments, error)

    def failure(self, settlement: Settlement, cause: str, error: BaseException | None = None) -> None:
        """Only a death is an error, so that an error tracker gets one event for each dead job.

        A fatal attempt is not logged yet, because its job can still run again. It gets a `conclusion`.
        """
        if is_fatal(self.message, settlement):
            return
        if settlement.action == "dead" or self.message.get("last_attempt"):
            self.death(cause, error)
            return

        delay_ms = settlement.delay_ms or self.message.get("retry_delay_ms")
        when = "after its backoff" if delay_ms is None else f"in {delay_ms / 1000:.1f} s"
        self.warning("failed in attempt %d, and is retried %s: %s", self.message["attempt"], when, cause, error=error)

    def conclusion(self, is_dead: bool, cause: str, error: BaseException | None = None) -> None:
        """Logs a fatal attempt, once the broker has responded to its settlement or the worker has given up."""
        if is_dead:
            self.death(cause, error)
        else:
            text = "failed in attempt %d, but the broker has not confirmed its death: %s"
            self.warning(text, self.message["attempt"], cause, error=error)

    def death(self, cause: str, error: BaseException | None = None) -> None:
        attempt = self.message["attempt"]
        text = "gives up after %s: %s" if "dead_letter" in self.message else "is dead after %s: %s"
        self.error(text, "1 attempt" if attempt == 1 else f"{attempt} attempts", cause, error=error)

    def _log(self, level: int, text: str, arguments: tuple[object, ...], error: BaseException | None) -> None:
        if not log.isEnabledFor(level):
            return

        task, job_id = identify(self.message)
        subject = "on_dead for the job" if "dead_letter" in self.message else "the job"
        names = (task, job_id)
        if self.group:
            subject = "the handler of"
            names = (f"{task}/{self.group}", f"{self.message['partition']}:{self.message['sequence']}")

        exc_info = None if error is None else (type(error), error, error.__traceback__)
        file, line, function, _ = log.findCaller(stacklevel=3)
        template = f"%s: {subject} %s {text}"
        record = log.makeRecord(log.name, level, file, line, template, (*names, *arguments), exc_info, function)

        # `extra` would raise if the app's record factory sets one of these fields too.
        vars(record).update(task=task, job_id=job_id, attempt=self.message["attempt"])
        log.handle(record)


def is_fatal(message: Mapping[str, Any], settlement: Settlement) -> bool:
    """Whether the job dies if the broker stores the settlement. A dead letter cannot die again."""
    is_last_failure = settlement.action == "nack" and bool(message.get("last_attempt"))
    return (settlement.action == "dead" or is_last_failure) and "dead_letter" not in message


def identify(message: Mapping[str, Any]) -> tuple[str, str]:
    """The task and the id of a message's job. For a dead letter, that is the job that has died."""
    if dead_letter := message.get("dead_letter"):
        return message["topic"].removeprefix(DEAD_LETTERS), dead_letter["job_id"]
    return message["topic"], message["id"]


def warn_of_tasks(text: str, problems: Mapping[str, str]) -> None:
    """Logs one line for all tasks that have the same problem, as when their shard is down."""
    tasks_by_problem: dict[str, list[str]] = {}
    for task, problem in problems.items():
        tasks_by_problem.setdefault(problem, []).append(task)

    for problem, tasks in tasks_by_problem.items():
        more = f" and {len(tasks) - _NAMES_MAX} more" if len(tasks) > _NAMES_MAX else ""
        log.warning("%s%s: %s: %s", ", ".join(tasks[:_NAMES_MAX]), more, text, problem)
