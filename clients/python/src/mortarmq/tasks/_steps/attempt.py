"""The steps of a job that a worker runs. A job that sleeps or waits is postponed, and holds nothing meanwhile."""

import hashlib
import json
import time
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from ... import views
from ...errors import Reject
from .._runner.execution import Execution, Suspension
from .._runner.step_requests import perform
from .._status import WAITING_FOR, has_ended, read_jobs
from ..job import Job
from .base import Payload, Steps, inside_run
from .outcomes import Outcome, get_outcomes, hidden_name, outcome_of, put_outcomes, result_of
from .saved import MISSING, SavedValues

if TYPE_CHECKING:
    from ..task import Enqueuer

_CHECK_INTERVAL_MIN_MS = 30_000
_CHECK_INTERVAL_MAX_MS = 15 * 60_000


class AttemptSteps(Steps):
    values: SavedValues

    def __init__(self, execution: Execution) -> None:
        super().__init__(SavedValues(execution))
        self._execution = execution
        self._client = execution.host.client
        self._last_wait: tuple[str, list[Outcome]] | None = None
        """Is saved only once the next step begins. If its failure ends the attempt, a retry reads the jobs again."""
        self._failed_wait: str | None = None
        """The name of the last wait with an error that the function has gone past."""

    def find(self, name: str, kind: str) -> Any:
        """Every step starts here. None may act on an error that a later run, reading the jobs again, might not get."""
        if self._failed_wait and self.values.is_pending(self._failed_wait):
            self.values.flush()
            self.check_lease()
        return super().find(name, kind)

    def sleep(self, name: str, duration_ms: int) -> None:
        if (saved := self.find(name, "sleep")) is MISSING:
            until_ms = _now_ms() + duration_ms
        else:
            until_ms = min(saved["until_ms"], _now_ms()) if self._execution.host.skips_sleeps else saved["until_ms"]

        if saved is MISSING or until_ms != saved["until_ms"]:
            self.values.put(name, {"$step": "sleep", "until_ms": until_ms})
        if until_ms > _now_ms():
            raise self._suspend(until_ms)

    def start(self, name: str, task: "Enqueuer[..., Any]", payloads: Sequence[Payload]) -> list[Job[Any]]:
        if (saved := self.find(name, "children")) is not MISSING:
            return [Job(job_id, task._registry) for job_id in saved["ids"]]

        self._check_children(task, payloads)
        self.release_if_stopping()
        parent, group, replay = self._execution.fields["id"], self._execution.message.group, self.values.replay
        # A replay and another group run the job under the same id, and need children of their own.
        key = hashlib.sha256(f"{parent}\n{group}\n{replay}\n{name}".encode()).hexdigest()
        jobs = perform(self._execution, lambda: task._enqueue_many(payloads, key, parent), task._registry.client)

        # The save follows even if the job must stop, because the broker remembers the key only for a while.
        self.values.put(name, {"$step": "children", "ids": [job.id for job in jobs]})
        self.values.flush()
        return jobs

    def wait(self, name: str, jobs: Sequence[Job[Any]], timeout_ms: int | None) -> list[object]:
        if (saved := self.find(name, "wait")) is MISSING:
            outcomes = self._await_outcomes(name, [job.id for job in jobs], timeout_ms)
            # The function may change the results that it gets.
            self._last_wait = (name, json.loads(json.dumps(outcomes)))
        else:
            outcomes = get_outcomes(self.values, name, saved)

        # The jobs can come in another order in each run, as from a set.
        by_id = {outcome["id"]: outcome for outcome in outcomes}
        if other := next((job for job in jobs if job.id not in by_id), None):
            raise Reject(f"the wait {name!r} was saved for other jobs, and has no outcome of {other.id}")
        return [result_of(by_id[job.id], job.id, job._registry) for job in jobs]

    def check_lease(self) -> None:
        self._execution.message.check_lease()

    def release_if_stopping(self) -> None:
        if self._execution.host.is_stopping:
            raise self._suspend(None)

    def suspension(self) -> Suspension | None:
        return self._execution.suspension and Suspension(*self._execution.suspension.args)

    def close(self) -> None:
        """Follows the function. It waits for the requests of steps that were canceled, and saves the last progress."""
        if "_threads" in vars(self):
            self._threads.shutdown(cancel_futures=True)
        self.values.close()

    def _is_abandoned(self) -> bool:
        return self._execution.was_stopped or not self._execution.is_running()

    def _before_step(self) -> None:
        self.check_lease()
        if self._last_wait and inside_run.get() is not self:
            name, outcomes = self._last_wait
            put_outcomes(self.values, name, outcomes)
            self._last_wait = None
            if any("error" in outcome for outcome in outcomes):
                self._failed_wait = name
            if self.values.get(WAITING_FOR) not in (MISSING, []):
                self.values.put(WAITING_FOR, [])

    def _check_children(self, task: "Enqueuer[..., Any]", payloads: Sequence[Payload]) -> None:
        job, child = self._execution.message, task._definition
        if set(task._registry.client._nodes.urls).isdisjoint(self._client._nodes.urls):
            raise ValueError(f"{child.name}: its app has other nodes than this job's, so use `enqueue` in `step.run`")

        if child.name == job.topic and job.key and (child.is_unique or child.options.get("ordered")):
            keys = (task._options.get("key") or child.derived_key(payload) for payload in payloads)
            if job.key in keys:
                raise Reject(f"{child.name}: a child with the same key would wait for its parent, or supersede it")

    def _await_outcomes(self, name: str, given: list[str], timeout_ms: int | None) -> list[Outcome]:
        """Suspends the job, unless all jobs have ended or the timeout has passed."""
        ids, jobs = self._read_last_successors(given)
        unfinished = [job_id for job_id, job in zip(ids, jobs, strict=True) if not has_ended(job)]

        now = _now_ms()
        since_name = hidden_name(name, "since")
        is_new = (since := self.values.get(since_name)) is MISSING
        waited = 0 if is_new else now - since
        if not unfinished or (timeout_ms is not None and waited >= timeout_ms):
            return [{"id": job_id, **outcome_of(job)} for job_id, job in zip(given, jobs, strict=True)]

        if is_new:
            self.values.put(since_name, now)
        if self.values.get(WAITING_FOR) != ids:
            self.values.put(WAITING_FOR, ids)

        # The broker wakes the job when the others have ended. Only a restart of its node makes this delay matter.
        delay = min(max(waited // 4, _CHECK_INTERVAL_MIN_MS), _CHECK_INTERVAL_MAX_MS)
        if timeout_ms is not None:
            delay = min(delay, timeout_ms - waited)
        raise self._suspend(now + delay, tuple(dict.fromkeys(unfinished)))

    def _read_last_successors(self, ids: list[str]) -> tuple[list[str], list[views.Job | None]]:
        """Replaces each superseded job by the one that runs in its place."""
        found: dict[str, views.Job | None] = {}
        while unread := [job_id for job_id in dict.fromkeys(ids) if job_id not in found]:
            found |= perform(self._execution, partial(read_jobs, unread), self._client)
            ids = [_last_known(job_id, found) for job_id in ids]
        return ids, [found[job_id] for job_id in ids]

    def _suspend(self, wake_at_ms: int | None, until: tuple[str, ...] = ()) -> Suspension:
        self.values.flush()
        # The exception may be swallowed, as by `asyncio.gather(..., return_exceptions=True)`.
        self._execution.suspension = self._execution.suspension or Suspension(wake_at_ms, until)
        return Suspension(wake_at_ms, until)


def _last_known(job_id: str, found: dict[str, views.Job | None]) -> str:
    while (job := found.get(job_id)) and (successor := job.get("superseded_by")):
        job_id = successor["id"]
    return job_id


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
