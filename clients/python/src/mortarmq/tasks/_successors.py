"""Follows a superseded job to the one that runs in its place."""

import time

from .. import views
from ._waiting import Steps, Wait

_KNOWN_MAX = 10_000
"""Keeps the ids within a few MiB."""
_FOLLOW_MIN = 1.0
"""The seconds that even a timeout of 0 has for reading the jobs that are already superseded."""


class Successors:
    """Remembers where chains lead. Otherwise the results of N jobs of one key would take N²/2 requests."""

    def __init__(self) -> None:
        self._known: dict[str, str] = {}
        """The id of a later job of the chain, by the id of a superseded one."""

    def wait_for_last(self, wait: Wait, job_id: str, timeout: float) -> Steps[views.Job]:
        """Returns the last job of the chain when it has ended, or its state after `timeout` seconds."""
        started_at = time.monotonic()
        left = timeout
        passed: list[str] = []
        try:
            while True:
                while later := self._known.get(job_id):
                    if len(passed) < _KNOWN_MAX:
                        passed.append(job_id)
                    job_id = later

                job = yield from wait.for_end(job_id, left)
                if not (successor := job.get("superseded_by")):
                    return job
                self._remember([job_id], successor["id"])

                elapsed = time.monotonic() - started_at
                if elapsed >= max(timeout, _FOLLOW_MIN):
                    raise TimeoutError(f"the job {job_id} of {job['topic']} has more successors than could be read")
                left = max(timeout - elapsed, 0)
        finally:
            self._remember(passed, job_id)

    def _remember(self, earlier: list[str], later: str) -> None:
        if len(self._known) > 2 * _KNOWN_MAX:
            self._known.clear()
        self._known.update(dict.fromkeys(earlier, later))
