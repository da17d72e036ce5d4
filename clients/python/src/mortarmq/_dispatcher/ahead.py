"""Decides how many jobs of each task to lease beyond the free slots. There is no I/O here."""

from dataclasses import dataclass

from .protocol import BATCH_MAX, HOLD_TIME

_BATCH_TIME = 0.003
"""The work of one response. It is not per slot, because the slots of a process share one core."""
_OVERHEAD = 0.00004
"""The runner's own work for a job, which its measurement leaves out."""
_MEAN_MAX = 0.001
"""Beside longer jobs, a request costs too little to be worth it."""
_WEIGHT = 1 / 8
_REST_FACTOR = 10
_REST_MAX = 1.0


@dataclass(slots=True)
class _Pace:
    mean: float = _MEAN_MAX
    """Of the seconds that a job takes. It starts high, so the batches grow with the evidence."""
    rests_until: float = 0


class LeaseAhead:
    def __init__(self) -> None:
        self._paces: dict[str, _Pace] = {}

    def counts(self, topics: list[str], slots: int, jobs_max: float, now: float) -> dict[str, int]:
        """The `ahead` of a receive for this many slots, which must bring no more than `jobs_max` in all."""
        counts = {}
        for topic in topics:
            if (pace := self._paces.get(topic)) and pace.mean < _MEAN_MAX and now >= pace.rests_until:
                total = int(min(_BATCH_TIME / (pace.mean + _OVERHEAD), jobs_max, BATCH_MAX))
                if total > slots:
                    counts[topic] = total - slots
        return counts

    def record_run(self, task: str, seconds: float, now: float) -> None:
        pace = self._paces.get(task) or self._paces.setdefault(task, _Pace())
        pace.mean += (seconds - pace.mean) * _WEIGHT
        # The mean soon forgets a rare slow job, but each would cost the release of all jobs behind it.
        if seconds > HOLD_TIME:
            pace.rests_until = max(pace.rests_until, now + min(_REST_FACTOR * seconds, _REST_MAX))

    def record_release(self, task: str) -> None:
        """The batches must grow again. Unlike a rest, that limits the share of releases however slow the machine is."""
        if pace := self._paces.get(task):
            pace.mean = max(pace.mean, HOLD_TIME)

    def record_rejection(self, task: str, now: float) -> None:
        """A busy worker would regrow its batches before the jobs are back, and release them again and again."""
        self.record_release(task)
        self._paces[task].rests_until = now + _REST_MAX
