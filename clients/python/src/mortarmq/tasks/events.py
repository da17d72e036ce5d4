"""The events of a job, and how a reader follows them."""

import math
import time
from dataclasses import dataclass
from typing import Any, Literal

from .. import views
from .._dispatcher.protocol import GROUP
from .._operations import Operation, segment
from .._retry import Request
from ..errors import MortarMQError, NotFoundError, StaleLeaseError
from ..message import check_str, log
from ._results import is_outage

_WAIT = 10
_PAUSE = 0.25
"""Keeps a reader from spinning in an outage, or if the broker does not let its requests wait."""


@dataclass(frozen=True, slots=True)
class JobEvent:
    """An item of `Job.events`."""

    id: str
    """Pass it as `after` to continue from here."""
    type: Literal["output", "reset", "truncated", "progress", "state", "end"]
    """After `reset`, discard the output of its step so far. After `truncated`, some of that is missing."""
    step: str | None = None
    """For `output`, `reset` and `truncated`, unless the job has no steps."""
    value: Any = None
    """For `output` and `progress`, as JSON."""
    state: views.JobStateName | None = None
    """For `state` and `end`."""


class EventReader:
    """Keeps the position of one iteration."""

    def __init__(self, job_id: str, after: str | None, warn_after: float) -> None:
        if after is not None:
            check_str("after", after)
        self.has_ended = False
        self._job_id = job_id
        self._after = after or None
        self._warn_after = warn_after

    def read(self) -> Operation[list[JobEvent]]:
        """Waits for the next events, or for the end, through any outage."""
        route = f"/jobs/{segment('job', self._job_id)}/events"
        query = {"group": GROUP, "after": self._after, "wait": f"{_WAIT}s"}
        delay, warn_at = 0.0, None
        while True:
            sent_at = time.monotonic() + delay
            request = Request("GET", route, query, wait=_WAIT, delay=delay, expected_field="events")
            # It gets one attempt, after whose failure the client moves on to the next node.
            request.is_abandoned, request.outlasts_proxy = lambda: True, True
            try:
                body = yield request
            except MortarMQError as error:
                if isinstance(error, StaleLeaseError) and not is_outage(error):
                    raise _not_retained(error) from None
                if not is_outage(error):
                    raise
                if warn_at is None:
                    warn_at = time.monotonic() + self._warn_after
                elif time.monotonic() > warn_at:
                    warn_at = math.inf
                    log.warning("cannot read the events of %s, and will keep trying: %s", self._job_id, error.args[0])
            else:
                if body["events"] or body["ended"]:
                    return self._accept(body)
                warn_at = None
            delay = max(sent_at + _PAUSE - time.monotonic(), 0)

    def _accept(self, body: dict[str, Any]) -> list[JobEvent]:
        events = [
            JobEvent(it["id"], it["type"], it.get("step"), it.get("value"), it.get("state_name"))
            for it in body["events"]
        ]
        self._after = events[-1].id if events else self._after
        self.has_ended = body["ended"]
        return events


def _not_retained(error: StaleLeaseError) -> NotFoundError:
    """Here the status 410 is not about a lease."""
    gone = NotFoundError(*error.args)
    gone.code, gone.subcode, gone.status = error.code, error.subcode, error.status
    gone.remedy = "Retention has removed these events. Read the job's status or result instead."
    return gone
