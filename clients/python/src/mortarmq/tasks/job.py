"""The handle of an enqueued job, and the errors of its result."""

import math
import time
from collections.abc import AsyncIterator, Iterator
from typing import Any, NamedTuple, cast

from .. import views
from .._dispatcher.protocol import GROUP
from .._durations import Duration, seconds
from .._operations import Operation, blocking, jobs
from .._operations.jobs import ENDED
from .._retry import encode_json
from ..errors import ForbiddenError, InvalidRequestError, Reject
from . import _django
from ._key import canonical
from ._registry import Registry
from ._signals import encode_signal, read_recipient, send_signal
from ._status import read_progress
from ._storage import Blobs, NoStoreError, is_packed, wrap
from ._waiting import Steps, Wait, on_thread, run, run_async
from .events import EventReader, JobEvent


class _ResultError(Exception):
    def __init__(self, text: str, job: views.Job) -> None:
        super().__init__(text, job)
        self.job = job

    def __str__(self) -> str:
        return str(self.args[0])


class JobFailedError(_ResultError):
    """The job is dead, canceled or dropped. `job` is its status, with `state_name` and `last_error`."""


class ResultUnavailableError(_ResultError):
    """The job has ended without a readable result. `job` is its status.

    If it is `done`, it has succeeded. If it is `ended`, that was too long ago to say how, and it may not have run.
    """


class Progress(NamedTuple):
    """How far a job has come."""

    value: Any
    """The last value of `step.progress`, or `None`."""
    ended: int
    """How many jobs of its `step.wait` have ended."""
    total: int
    """How many jobs its latest wait has."""


class SignalResult(NamedTuple):
    """The outcome of `Job.signal`."""

    accepted: bool
    """Whether the job has this value. That does not mean that it will use it."""
    value: Any
    """The first value that was sent under the name, as JSON."""


class Job[R]:
    """One call of a task, with all its attempts. The methods whose names start with `a` are for asyncio."""

    def __init__(self, job_id: str, registry: Registry) -> None:
        self.id = job_id
        """Store this, and pass it to `App.job` in any process."""
        self._registry = registry
        self._broker_id = None if _django.is_row_id(job_id) else job_id
        """A job from a transaction of Django has an id of its own, because the broker chooses one only later."""

    def __repr__(self) -> str:
        return f"Job({self.id!r})"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Job) and other.id == self.id

    def __hash__(self) -> int:
        return hash(self.id)

    def status(self) -> views.Job:
        """Its state, due time, attempts and last error."""
        return self._registry.client._run(self._status(self._id()))

    def result(self, timeout: Duration | None = None) -> R:
        """Waits until the job has ended, through retries and outages, and returns what its function returned.

        A superseded job has the outcome of the job that runs in its place. All waits of a client share four
        connections. Inside a job, this gives up the job's slot, and needs a free one again before it returns. A thread
        that the job starts does so only with the job's context: run its function with `contextvars.copy_context().run`.

        Raises:
            TimeoutError: The job has not ended after `timeout` seconds. It continues. If its state is unknown because
                of an outage, the error is also an `UnreachableError` or an `UnavailableError`.
            JobFailedError: The job is dead, canceled or dropped.
            ResultUnavailableError: The result could not be stored, is no longer retained, or is missing from the store.
        """
        deadline = time.monotonic() + (limit := _limit(timeout))
        if self._broker_id is None:
            self._id(limit)
            limit = max(deadline - time.monotonic(), 0)
        return run(self._result(limit))

    def progress(self) -> Progress:
        """The job's `step.progress`, and the state of its `step.wait`. Counting needs a grant on the jobs' topics."""
        return self._registry.client._run(self._progress(self._id()))

    def events(self, after: str | None = None) -> Iterator[JobEvent]:
        """The job's output, progress and states, each once and in order, until its end. It outlasts any outage.

        Inside a job, this gives up the job's slot while it waits, as `result` does.

        Args:
            after: The id of the last event that the caller has. Without one, the events start at the beginning.

        Raises:
            NotFoundError: The job is unknown, or its events are no longer retained.
        """
        client = self._registry.client
        reader = EventReader(self._id(), after, client._nodes.timeout)
        while not reader.has_ended:
            (wait := Wait(client)).give_up_slot()
            try:
                events = client._run(reader.read())
            finally:
                run(wait.reclaim_slot())
            yield from events

    def signal(self, name: str, value: object = None) -> SignalResult:
        """Stores a value for the job's `step.wait_for_signal`, even if the job has not got there yet.

        The first value of a name wins, so a repeat is safe. It can be JSON or any type that an argument can have.

        Raises:
            JobConflictError: The job is done, canceled or dropped. A dead one keeps the signal for its retry.
            InvalidRequestError: The value exceeds its limit, or the job has 100 signals that it has not used.
        """
        return self._registry.client._run(self._signal(self._id(), name, value))

    def cancel(self, *, running: bool = False, children: bool | None = None) -> views.Job:
        """Keeps a waiting job from running.

        Args:
            running: Also cancel it if it is running. It is canceled at once and for good, and its worker interrupts it
                at the next renewal of its lease.
            children: Unless this is false, the jobs that its steps have started are canceled too, and theirs. The
                returned `children` counts those that were `canceled` and those that are `left`.

        Raises:
            JobConflictError: It has ended otherwise, or it is running and `running` is false.
        """
        return self._registry.client.cancel(self._id(), group=GROUP, running=running, children=children)

    def run_now(self) -> views.Job:
        """Ends its delay or backoff. Raises `JobConflictError` if it is running or has ended."""
        return self._registry.client.run_now(self._id(), group=GROUP)

    def retry(self, *, from_step: str | None = None) -> views.Job:
        """Runs a dead job again, under the same id. Raises `JobConflictError` if it is not dead.

        Args:
            from_step: Discards this step and all that were saved after it, so that they run again.
        """
        return self._registry.client.retry(self._id(), group=GROUP, from_step=from_step)

    def purge(self) -> views.Job:
        """Gives up a dead job, so that it cannot be retried. Raises `JobConflictError` if it is not dead."""
        return self._registry.client.purge_job(self._id(), group=GROUP)

    async def astatus(self) -> views.Job:
        return await self._registry.async_client._run(self._status(await self._aid()))

    async def aresult(self, timeout: Duration | None = None) -> R:
        deadline = time.monotonic() + (limit := _limit(timeout))
        if self._broker_id is None:
            await self._aid(limit)
            limit = max(deadline - time.monotonic(), 0)
        return await run_async(self._result(limit))

    async def aprogress(self) -> Progress:
        return await self._registry.async_client._run(self._progress(await self._aid()))

    async def aevents(self, after: str | None = None) -> AsyncIterator[JobEvent]:
        client = self._registry.client
        reader = EventReader(await self._aid(), after, client._nodes.timeout)
        while not reader.has_ended:
            (wait := Wait(client)).give_up_slot()
            try:
                events = await self._registry.async_client._run(reader.read())
            finally:
                await run_async(wait.reclaim_slot())
            for event in events:
                yield event

    async def asignal(self, name: str, value: object = None) -> SignalResult:
        return await self._registry.async_client._run(self._signal(await self._aid(), name, value))

    async def acancel(self, *, running: bool = False, children: bool | None = None) -> views.Job:
        return await self._registry.async_client.cancel(
            await self._aid(), group=GROUP, running=running, children=children
        )

    async def arun_now(self) -> views.Job:
        return await self._registry.async_client.run_now(await self._aid(), group=GROUP)

    async def aretry(self, *, from_step: str | None = None) -> views.Job:
        return await self._registry.async_client.retry(await self._aid(), group=GROUP, from_step=from_step)

    async def apurge(self) -> views.Job:
        return await self._registry.async_client.purge_job(await self._aid(), group=GROUP)

    def _id(self, timeout: float | None = None) -> str:
        if self._broker_id is None:
            self._broker_id = _django.resolve(self.id, timeout)
        return self._broker_id

    async def _aid(self, timeout: float | None = None) -> str:
        if self._broker_id is None:
            self._broker_id = await _django.aresolve(self.id, timeout)
        return self._broker_id

    def _progress(self, broker_id: str) -> Operation[Progress]:
        body = yield from read_progress(broker_id, GROUP)
        return Progress(body.get("value"), body["ended"], body["total"])

    def _signal(self, broker_id: str, name: str, value: object) -> Operation[SignalResult]:
        storage, value = self._registry.storage, encode_signal(name, value)
        body = yield from self._send_signal(broker_id, name, value)
        if body["accepted"]:
            return SignalResult(True, value)
        if is_packed(winner := body["value"]):
            try:
                winner = yield from blocking(storage.unpack, winner)
            except (Reject, NoStoreError) as error:
                text = f"the job {self.id} already has the signal {name!r}, which cannot be read: {error}"
                raise ResultUnavailableError(text, (yield from jobs.job(broker_id, group=GROUP))) from None
        # The broker cannot compare a value with a reference.
        return SignalResult(canonical(winner) == canonical(value), winner)

    def _send_signal(self, broker_id: str, name: str, value: object) -> Operation[dict[str, Any]]:
        storage, data = self._registry.storage, encode_json(value).encode()
        if value is None or storage.is_inline(len(data)):
            try:
                return (yield from send_signal(broker_id, name, wrap(value)))
            except InvalidRequestError as error:
                # The job's task has a lower `inline_bytes` than this app.
                if "inline_bytes" not in error.args[0]:
                    raise
                if storage.store is None:
                    error.remedy = "Send it from an App with the name and the `store` of the job's workers."
                    raise

        blobs: Blobs = {}
        key, is_open = yield from read_recipient(broker_id, self._registry)
        reference = storage.refer_to(data, key, blobs)
        # The key of an ended job may have been erased. The reference alone lets the broker recognize a repeat.
        if is_open:
            yield from blocking(storage.put, blobs)
        return (yield from send_signal(broker_id, name, reference))

    def _status(self, broker_id: str) -> Operation[views.Job]:
        job = yield from jobs.job(broker_id, group=GROUP)
        if is_packed(job.get("result")):
            try:
                job["result"] = yield from blocking(self._registry.storage.unpack, job["result"])
            except (Reject, NoStoreError) as error:
                job["result"], job["result_error"] = None, str(error)
        return job

    def _result(self, limit: float) -> Steps[R]:
        wait = Wait(self._registry.client)
        try:
            job = yield from wait.for_end(self._id(), limit)
        finally:
            yield from wait.reclaim_slot()

        if is_packed(packed := (result := stored_result(job))):
            try:
                result = yield from on_thread(lambda: self._registry.storage.unpack(packed))
            except (Reject, NoStoreError) as error:
                text = f"the job {job['id']} of {job['topic']} has succeeded, but its result cannot be read: {error}"
                raise ResultUnavailableError(text, job) from None
        task = self._registry.find(job["topic"])
        return cast(R, task.codec.decode_result(result) if task else result)


def _limit(timeout: Duration | None) -> float:
    limit = math.inf if timeout is None else seconds("timeout", timeout)
    if not limit >= 0:
        raise ValueError(f"timeout must be at least 0, not {timeout}")
    return limit


def stored_result(job: views.Job) -> object:
    """The JSON value of a job's result. Raises as `Job.result` does."""
    state, subject = job["state_name"], f"the job {job['id']} of {job['topic']}"
    if state not in ENDED:
        reason = f" ({job['reason']})" if job["reason"] else ""
        is_unserved = job["reason"] == "no_consumer"
        remedy = ": no worker runs this task, so start one" if is_unserved else ""
        raise TimeoutError(f"{subject} is still {state}{reason}{remedy}")
    if state == "ended":
        raise ResultUnavailableError(f"{subject} has ended, and may have failed: retention removed its outcome", job)
    if state != "done":
        cause = f" ({job['cause']})" if job["cause"] not in (None, state, "nacked") else ""
        last_error = f": {job['last_error']}" if job["last_error"] else ""
        raise JobFailedError(f"{subject} is {state}{cause}{last_error}", job)

    if "result" not in job:
        error = ForbiddenError(f"{subject} has succeeded, but these credentials may not read its result")
        error.remedy = "Use credentials with the `produce` or `consume` grant."
        raise error
    if problem := job.get("result_error"):
        raise ResultUnavailableError(f"{subject} has succeeded, but its result was not stored: {problem}", job)
    return job["result"]
