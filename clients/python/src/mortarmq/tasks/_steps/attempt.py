"""The steps of a job that a worker runs. A job that sleeps or waits is postponed, and holds nothing meanwhile."""

import json
import math
import time
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from ..._dispatcher.protocol import WAITING_FOR
from ...errors import Reject
from .._failure import summarize
from .._runner.execution import FOREVER_MS, Execution, Suspension
from .._runner.step_requests import confirm_lease, may_lack_lease, perform
from .._signals import read_signal
from .._status import has_ended, read_jobs, read_progress
from .._storage import is_packed
from ..job import Job, JobFailedError, ResultUnavailableError
from .base import Payload, Steps, now_ms, signal_timeout, used_signal
from .cancels import saving_cancel, wait_for_cancel
from .children import JOBS_MAX
from .errors import cannot_restore, explicit_causes
from .lineage import child_options
from .open_step import Ending, OpenStep, Round
from .outcomes import (
    Outcome,
    get_outcomes,
    hidden_name,
    outcome_of,
    put_outcomes,
    read_results,
    result_of,
    without_result,
)
from .saved import MISSING, UNAWAITED, SavedValues, received_signal

if TYPE_CHECKING:
    from ..task import Enqueuer

_MOVE_DELAY_MS = 500
"""The time after which a start is repeated, if the topic of its children is moving to that of their parent."""
_RACE_CHECK_INTERVAL_MS = 1000
"""How often a wait reads its jobs or its signal while other steps keep its own job running."""
_GRACE_USED = 0.8
"""The part of the grace period in which steps still begin. A suspension may roll back a transaction that is unseen."""


class AttemptSteps(Steps):
    values: SavedValues

    def __init__(self, execution: Execution) -> None:
        super().__init__(SavedValues(execution), execution.routine.functions)
        self._execution = execution
        self._client = execution.host.client
        self._pauses: set[OpenStep] = set()
        """The sleeps and waits that would suspend the job if no other step were open."""
        self._final_errors: dict[int, tuple[str, Exception]] = {}
        """The errors of waits that no retry can change, by `id`, each with the name of its wait."""

    async def sleep(self, step: OpenStep, until_ms: int) -> None:
        if (saved := await step.find("sleep")) is not MISSING:
            if saved["$step"] == "canceled":
                await wait_for_cancel(step, saved["ms"])
            if "order" in saved:
                return await step.replay(saved)
            until_ms = min(saved["until_ms"], now_ms()) if self._execution.host.skips_sleeps else saved["until_ms"]

        record = {"$step": "sleep", "until_ms": until_ms}
        earlier = None if saved is MISSING else saved.pop("overtaken", None)
        if saved != record:
            self.put(step.name, record | ({"overtaken": earlier} if earlier else {}))
        await self.order.await_result(step, record, earlier)
        with saving_cancel(step):
            await self._pause(step, Suspension(until_ms), until_ms)
            return await step.place(record)

    def start(
        self, name: str, task: Enqueuer[..., Any], payloads: Sequence[Payload], digest: str | None
    ) -> list[Job[Any]]:
        if set(task._registry.client._nodes.urls).isdisjoint(self._client._nodes.urls):
            raise Reject(f"{task.name}: its app has other nodes than this job's, so use `enqueue` in `step.run`")

        if task._definition.is_remote:
            perform(self._execution, task._read_terms, task._registry.client)
        task = task._with_options(child_options(self._execution, name, task, payloads))
        if (ids := self.values.start(name, task, payloads, digest)) is None:
            raise self._suspend(Suspension(now_ms() + _MOVE_DELAY_MS))
        return [Job(job_id, task._registry) for job_id in ids]

    async def wait(self, step: OpenStep, jobs: Sequence[Job[Any]], timeout_ms: int | None) -> list[object]:
        name = step.name
        ids = [job._broker_id or await step.offload(job._id, math.inf) for job in jobs]
        if step.is_hidden:
            # The end of a round needs no results, which may be large.
            jobs = []
        if (saved := await step.find("wait")) is MISSING:
            with saving_cancel(step):
                outcomes = await self._await_outcomes(step, ids, timeout_ms)
                stored = await self._read_results(step, jobs, outcomes)
                lost = {job_id: it for job_id, it in stored.items() if isinstance(it, Reject)}
                outcomes = [without_result(it, lost[it["id"]]) if it["id"] in lost else it for it in outcomes]
                await self.order.place(step, None, has_failed=True)
                await self.order.take_turn(step)
        elif saved["$step"] == "canceled":
            await wait_for_cancel(step, saved["ms"])
        else:
            with self.order.reading():
                outcomes = await step.offload(get_outcomes, self.values, step, saved)
                stored = await self._read_results(step, jobs, outcomes)
            # An earlier run has gone on with this result, so an error in its place could change the job's path.
            if missing := next((it for it in stored.values() if isinstance(it, Reject)), None):
                raise missing
            await step.replay(saved)

        # The function may change the results that it gets, and the jobs can come in another order in each run.
        by_id = {outcome["id"]: outcome for outcome in json.loads(json.dumps(outcomes))}
        for job_id, value in stored.items():
            if "value" in by_id[job_id]:
                by_id[job_id]["value"] = value
        if other := next((job for job in jobs if job._id() not in by_id), None):
            raise Reject(f"the wait {name!r} was saved for other jobs, and has no outcome of {other.id}")
        results = [result_of(by_id[job._id()], job.id, job._registry) for job in jobs]
        errors = {id(it): (name, it) for it in results if isinstance(it, Exception)}

        def put() -> None:
            put_outcomes(self.values, step, outcomes)
            self.saved_errors |= errors

        if saved is MISSING:
            self._final_errors |= {key: it for key, it in errors.items() if _is_final(it[1])}
            self.save_later(name, put, next((error for _, error in errors.values()), None))
        else:
            self.saved_errors |= errors
        return results

    async def wait_for_signal(self, step: OpenStep, signal: str, timeout_ms: int | None) -> Ending:
        name = step.name
        earlier = self.tagged(name, await step.read(name), "signal")
        if earlier is not MISSING and earlier.get("signal", signal) != signal:
            problem = f"the wait {name!r} was saved for the signal {earlier['signal']!r}, not {signal!r}"
            raise Reject(f"{problem}; give the new step a new name")

        until_ms = None if timeout_ms is None else now_ms() + timeout_ms
        if earlier is not MISSING and (until_ms := earlier.get("until")) and self._execution.host.skips_sleeps:
            until_ms = min(until_ms, now_ms())
        waiting = {"$step": "signal", "signal": signal, "until": until_ms}
        if (saved := await step.find("signal", open_record=waiting)) is MISSING:
            if earlier is MISSING and not step.overtaken:
                self.put(name, waiting)
            return await self._await_signal(step, waiting)

        if saved["$step"] == "canceled":
            await wait_for_cancel(step, saved["ms"])
        await step.replay(saved)
        if "value" in saved:
            return Ending(saved["value"])
        error = signal_timeout(signal)
        self.saved_errors[id(error)] = (name, error)
        return Ending(error=error)

    def conclude(self, error: BaseException | None) -> None:
        super().conclude(error)
        if error is None and not self._execution.suspension:
            self.skips.check()
        if error is None or isinstance(error, Reject):
            return

        for cause in explicit_causes(error):
            if isinstance(cause, AttributeError) and (found := self.saved_errors.get(id(cause.obj))):
                raise cannot_restore(found[0], f"its attribute {cause.name} was not saved") from error
            if found := self._final_errors.get(id(cause)):
                raise Reject(f"the wait {found[0]!r} can never succeed: {cause}") from error
            if found := self.saved_errors.get(id(cause)):
                problem = f"the job went past the error of the step {found[0]!r}, so a retry would get it again"
                remedy = "retry from it, or from the first step that its handler has undone"
                raise Reject(f"{problem}; {remedy}: {summarize(cause)}") from error

    def forget(self, ended: Round) -> None:
        super().forget(ended)
        self._final_errors = {key: it for key, it in self._final_errors.items() if not it[0].startswith(ended.prefix)}

    def check_lease(self) -> None:
        self._execution.message.check_lease()

    async def confirm_lease(self, step: OpenStep) -> None:
        self._execution.begin_step()
        if may_lack_lease(self._execution):
            await step.offload(confirm_lease, self._execution)

    def check_no_follow_ups(self, name: str) -> None:
        if self._execution.follow_ups.count:
            problem = f"the step {name!r} cannot be saved while follow-ups are pending, which a failure would drop"
            raise Reject(f"{problem}; start the jobs with step.start")

    async def release_if_stopping(self, step: OpenStep, *, at_once: bool = False) -> None:
        if grace := self._execution.host.grace:
            left = grace.ends_at - time.monotonic()
            if at_once or left <= max(grace.length * (1 - _GRACE_USED), self.longest_call):
                await step.offload(self.values.flush)
                raise self._suspend(Suspension(None))

    def suspension(self) -> Suspension | None:
        return self._execution.suspension and Suspension(*self._execution.suspension.args)

    def close(self) -> None:
        """Follows the function. It waits for the requests of steps that were canceled, and saves the last progress."""
        if "threads" in vars(self):
            self.threads.shutdown(cancel_futures=True)
        self.values.close()

    def _is_abandoned(self) -> bool:
        return self._execution.was_stopped or not self._execution.is_running()

    async def _pause(self, step: OpenStep, suspension: Suspension, until_ms: int) -> None:
        """Suspends the job as soon as nothing else in it can go on. Returns if `until_ms` comes first."""
        if not step.is_own:
            # The steps that were gathered with this one have yet to begin.
            await step.let_others_begin()
        self.order.stop_replaying(step)
        self._pauses.add(step)
        try:
            while until_ms > now_ms():
                step.check_wanted()
                if await self._is_idle(step):
                    changes = self.changes
                    self.put_unsaved(lambda it: it.is_canceled)
                    await step.offload(self.values.flush)
                    timeout = await step.seconds_to_timeout()
                    if self.changes == changes and not step.has_lost_race():
                        step.check_wanted()
                        if now_ms() + timeout * 1000 < suspension.args[0]:
                            problem = f"the step {step.name!r} suspends the job, which would discard its asyncio timer"
                            raise Reject(f"{problem}; give a wait its own `timeout`, and a sleep a shorter duration")
                        raise self._suspend(suspension)
                await step.doze()
        finally:
            self._pauses.remove(step)

    async def _is_idle(self, step: OpenStep) -> bool:
        """Whether the function only waits for this pause."""
        if step.has_lost_race() or len(self.open) > len(self._pauses):
            return False
        if not step.is_own:
            # The step that has just ended may have won a race against this one.
            changes = self.changes
            await step.let_others_act()
            step.check_wanted()
            if self.changes != changes or step.has_lost_race():
                return False

        if others := [it for it in self._pauses.copy() if it is not step and not it.has_lost_race()]:
            remedy = "wait for all jobs in one, and limit a wait with its own `timeout`"
            if sum("signal" in (it.open_record or ()) for it in (step, *others)) > 1:
                remedy = "wait for one signal whose value says which case it is"
            raise Reject(f"{step.name!r}: a job cannot have two sleeps or waits at once; {remedy}")
        return True

    async def _await_signal(self, step: OpenStep, waiting: dict[str, Any]) -> Ending:
        signal, until_ms = waiting["signal"], waiting["until"] or now_ms() + FOREVER_MS
        ends = self.ends
        with saving_cancel(step):
            while True:
                # The clock is read first, so that a signal from before the deadline is always found.
                is_over = now_ms() >= until_ms
                value, was_left = await step.offload(self._read_signal, step, signal)
                if value is not MISSING or is_over:
                    break
                look_at = min(until_ms, now_ms() + _RACE_CHECK_INTERVAL_MS)
                await self._pause(step, Suspension(until_ms, on_signal=True), look_at)
            await self.order.place(step, None, has_failed=True)
            await self.order.take_turn(step)

        if value is not MISSING:
            # Nothing is awaited from here on, so a wait that is canceled leaves its signal unused.
            record = waiting | {"value": value}
            # A wait that finds a left signal before any other step has ended cannot have lost a race.
            if not step.is_awaited_by_round() and not (was_left and self.ends == ends):
                record["unawaited"] = True
            self.put_before_next_step(step.name, step.ordered(record))
            return Ending(value)

        error = signal_timeout(signal)

        def put() -> None:
            self.put(step.name, step.ordered(waiting | {"timed_out": True}))
            self.saved_errors[id(error)] = (step.name, error)

        self.save_later(step.name, put, error)
        return Ending(error=error)

    def _read_signal(self, step: OpenStep, signal: str) -> tuple[Any, bool]:
        """Returns its value or `MISSING`, and whether an earlier wait has left it."""
        job_id, group = self._execution.fields["id"], self._execution.message.group
        if not (found := perform(self._execution, partial(read_signal, job_id, group, signal), self._client)):
            return MISSING, False

        if (user := found["used_by"]) not in (None, UNAWAITED) and received_signal(self.values.get(user)) != signal:
            raise used_signal(step, signal)
        return self.values.stored.unpack_value(found["value"]), user == UNAWAITED

    async def _await_outcomes(self, step: OpenStep, ids: list[str], timeout_ms: int | None) -> list[Outcome]:
        while isinstance(outcomes := await step.offload(self._read_outcomes, step, ids, timeout_ms), Suspension):
            await self._pause(step, outcomes, min(outcomes.args[0], now_ms() + _RACE_CHECK_INTERVAL_MS))
        return outcomes

    async def _read_results(
        self, step: OpenStep, jobs: Sequence[Job[Any]], outcomes: list[Outcome]
    ) -> dict[str, object]:
        if not jobs or not any(is_packed(it.get("value")) for it in outcomes):
            return {}
        return await step.offload(read_results, self._execution, {job._id(): job for job in jobs}, outcomes)

    def _read_outcomes(self, step: OpenStep, given: list[str], timeout_ms: int | None) -> list[Outcome] | Suspension:
        """Returns a suspension, unless all jobs have ended or the timeout has passed."""
        values, now, since_name = self.values, now_ms(), hidden_name(step, "since")
        since, listed = values.get(since_name), values.get(WAITING_FOR)
        if since is MISSING:
            # A retry from a step hides the later saves, so this order never leaves `since` without a list.
            values.put(WAITING_FOR, listed := given)
            values.put(since_name, since := now)
        suspension = partial(Suspension, now + FOREVER_MS if timeout_ms is None else since + timeout_ms)
        is_over = timeout_ms is not None and now >= since + timeout_ms

        # A status has the job's result, so those of many jobs are read only once all have ended.
        if not is_over and len(given) > 1 and sorted(listed) == sorted(given) and not self._have_all_ended():
            return suspension(tuple(dict.fromkeys(given)))

        found = perform(self._execution, partial(read_jobs, list(dict.fromkeys(given)), follow=True), self._client)
        ids = [job["id"] if (job := found[it]) else it for it in given]
        if listed != ids:
            values.put(WAITING_FOR, ids)
        if is_over or all(map(has_ended, found.values())):
            return [{"id": it, **outcome_of(found[it])} for it in given]
        # The broker keeps the results of the jobs that a wait names, and where each superseded one leads.
        return suspension(tuple(dict.fromkeys([*ids, *given]))[:JOBS_MAX])

    def _have_all_ended(self) -> bool:
        """Lets the broker count the jobs in `waiting_for`."""
        self.values.flush()
        job_id, group = self._execution.fields["id"], self._execution.message.group
        progress = perform(self._execution, partial(read_progress, job_id, group), self._client)
        return bool(progress["ended"] == progress["total"])

    def _suspend(self, suspension: Suspension) -> Suspension:
        # The exception may be swallowed, as by `asyncio.gather(..., return_exceptions=True)`.
        self._execution.suspension = self._execution.suspension or Suspension(*suspension.args)
        return Suspension(*suspension.args)


def _is_final(error: Exception) -> bool:
    """A dead job can be retried, and one that has outlasted the timeout can still end."""
    is_failed = isinstance(error, JobFailedError) and error.job["state_name"] != "dead"
    return is_failed or isinstance(error, ResultUnavailableError)
