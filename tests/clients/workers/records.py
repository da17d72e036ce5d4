"""Reads what the jobs and the broker have recorded. All times are seconds on the system's monotonic clock."""

import json
import time
from dataclasses import dataclass, field
from pathlib import Path


@dataclass
class Run:
    """One call of a job's function. Its code certainly ran from `started` to `last_seen`, and may have run longer."""

    name: str
    job: str
    attempt: int
    worker: int
    pid: int
    started: float
    last_seen: float
    events: dict[str, float] = field(default_factory=dict)
    """The time of the last `tick`, `wait`, `resume`, `return` and `end`. A killed run has no `end`."""

    def spans_with_slot(self) -> list[tuple[float, float]]:
        """The times in which it ran, and did not wait for another job."""
        spans = [(self.started, self.events.get("wait", self.last_seen))]
        if "resume" in self.events:
            spans.append((self.events["resume"], self.last_seen))
        return spans


@dataclass
class Lease:
    """From the broker's trace of a job."""

    attempt: int
    start: float
    end: float = float("inf")
    outcome: str = "live"
    """Such as `acked`, `released`, `nacked` or `lease_expired`."""
    detail: str = ""


def leases_of(trace: list[dict]) -> list[Lease]:
    clock_offset = time.time() - time.monotonic()

    leases: list[Lease] = []
    for event in trace:
        moment = event["time_ms"] / 1000 - clock_offset
        if event["stage"] == "leased":
            leases.append(Lease(event["attempt"], moment))
        elif leases and leases[-1].outcome == "live" and event["stage"] not in ("extended", "saved"):
            leases[-1].end = moment
            leases[-1].outcome = event["cause"] or event["stage"]
            leases[-1].detail = event["detail"]
    return leases


class Records:
    def __init__(self, path: Path) -> None:
        path.touch()
        self._path = path
        self._offset = 0
        self._runs: dict[str, Run] = {}
        self._lines: list[dict] = []

    def runs(self, job: str | None = None) -> list[Run]:
        """The runs of one job or of all, in the order of their starts."""
        self._read()
        return [run for run in self._runs.values() if job in (None, run.job)]

    def importers(self, worker: int) -> list[int]:
        """The processes of a worker that have imported the app."""
        return [line["pid"] for line in self.lines("import") if line["worker"] == worker]

    def lines(self, *events: str) -> list[dict]:
        """The records of these kinds, in the order in which they were written."""
        self._read()
        return [line for line in self._lines if line["event"] in events]

    def take(self, *events: str) -> list[dict]:
        """As `lines`, but forgets all records, so that each call returns only new ones."""
        lines = self.lines(*events)
        self._lines.clear()
        return lines

    def _read(self) -> None:
        with self._path.open("rb") as file:
            file.seek(self._offset)
            data = file.read()
        whole = data[: data.rfind(b"\n") + 1]
        self._offset += len(whole)

        for line in map(json.loads, whole.splitlines()):
            if "run" in line:
                self._apply(**line)
            else:
                self._lines.append(line)

    def _apply(self, event: str, time: float, pid: int, worker: int, run: str, job: str = "", attempt: int = 0):
        if event == "start":
            self._runs[run] = Run(run, job, attempt, worker, pid, time, time)
        # An interrupt can come between the start of a function and its first record.
        elif run in self._runs:
            self._runs[run].events[event] = self._runs[run].last_seen = time
