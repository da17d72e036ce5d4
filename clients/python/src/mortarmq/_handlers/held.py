"""The jobs that a runner has got without a slot."""

import math
from collections import defaultdict, deque
from contextlib import suppress
from typing import Any, NamedTuple

from .._dispatcher.protocol import HOLD_TIME, Command, Hold, Interrupt, Pause, Recall, Settlement, Stopping


class HeldJob(NamedTuple):
    number: int
    message: dict[str, Any]
    start_by: float


class HeldJobs:
    """Each takes over the slot of a job of its task that ends, so the runner needs no count of its slots.

    One that is late or paused is dropped without a report, because the dispatcher releases it at its deadline anyway.
    Any thread may call the methods, but only one at a time `handle`.
    """

    def __init__(self) -> None:
        self._jobs: dict[int, HeldJob] = {}
        self._queues: defaultdict[str, deque[int]] = defaultdict(deque)
        """The numbers for each task, the oldest first. A number stays when its job is withdrawn."""
        self._pauses: dict[int, tuple[Pause, float]] = {}
        """By the number of the attempt that has asked for each, with the time after which it covers no held job."""
        self._is_stopping = False

    def handle(self, command: Command, now: float) -> list[int]:
        """Returns the numbers of the jobs that the command has withdrawn, for a `Skipped`."""
        match command:
            case Hold():
                for number, message in command.jobs:
                    self._jobs[number] = HeldJob(number, message, command.start_by)
                    self._queues[message["topic"]].append(number)
            case Recall():
                for number, (_, ends_at) in self._pauses.copy().items():
                    if now > ends_at:
                        del self._pauses[number]
                self._pauses[command.number] = (Pause(*command.pause), now + HOLD_TIME)
            case Stopping():
                self._is_stopping = True
                return [number for number in self._jobs.copy() if self._jobs.pop(number, None)]
            case Interrupt() if self._jobs.pop(command.number, None):
                return [command.number]
        return []

    def record_end(self, number: int, message: dict[str, Any], settlement: Settlement) -> None:
        """Precedes the report. Until the dispatcher answers a pause with `Recall`, it may send jobs that it covers."""
        if pause := settlement.pause_of(message):
            self._pauses[number] = (pause, math.inf)

    def take(self, task: str, now: float) -> HeldJob | None:
        """The job that gets the slot of one that has ended."""
        with suppress(IndexError):
            while queue := self._queues.get(task):
                job = self._jobs.pop(queue.popleft(), None)
                if job and now <= job.start_by and self.allows(job.message, now):
                    return job
        return None

    def allows(self, message: dict[str, Any], now: float) -> bool:
        """Whether neither a stop nor a pause keeps a held job from starting."""
        if self._pauses and any(now <= end and it.covers(message) for it, end in self._pauses.copy().values()):
            return False
        return not self._is_stopping
