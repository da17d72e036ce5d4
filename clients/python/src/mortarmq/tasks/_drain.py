"""Runs the jobs that are due, for tests."""

import asyncio
import itertools
import threading
import time
from collections import Counter
from collections.abc import Collection
from contextlib import closing, suppress

from .._dispatcher.clock import monotonic
from .._dispatcher.local import TICK, LocalDispatcher
from .._dispatcher.logs import identify
from .._dispatcher.protocol import GROUP, Settlement
from .._dispatcher.state import Attempt
from ..client import Client
from ..errors import JobConflictError, NotFoundError
from ..views import Group, Job, JobFilter
from ._declaration import declaration_of
from ._local import LocalWorker
from ._registry import Registry
from ._runner.event_loop import EventLoop
from ._runner.execution import FOREVER_MS
from ._runner.routines import DeadRoutine, check_tasks
from ._status import has_ended, read_jobs

_REPEATS_MAX = 1000
"""The highest `max_attempts`. A job that runs more often without success probably never ends."""
_PAUSE_REPEATS = 10
"""The repeats that a pause counts as, so that a mock that always throttles fails its test in seconds."""
_SKIPS_MAX = 1000
"""Ends a chain of delayed jobs, in which each enqueues the next."""
_BATCH_MAX = 1000
_WAITING: tuple[JobFilter, ...] = ("delayed", "retrying")


class _Dispatcher(LocalDispatcher):
    """Notes the jobs that wait for others or a signal, and fails when a job does not end."""

    def __init__(self, registry: Registry) -> None:
        super().__init__(slots=1, grace=0)
        self._waiting_parents = registry.waiting_parents
        self._waiting_for_signals = registry.waiting_for_signals
        self._runs: Counter[str] = Counter()
        self._repeats: Counter[str] = Counter()

    @property
    def is_concluded(self) -> bool:
        """Announcements run on the caller's thread too, and may enqueue jobs."""
        # In an outage, the next receive raises the error.
        return not self.runner.announcing and (not self.runner.unconcluded or bool(self.leases.failing_tasks))

    def _wanted(self) -> int:
        return super()._wanted() if self.is_concluded else 0

    def _record_end(self, attempt: Attempt, settlement: Settlement) -> None:
        super()._record_end(attempt, settlement)
        parent = (attempt.id, DeadRoutine.group if attempt.task.is_on_dead else GROUP)
        self._waiting_parents.pop(parent, None)
        if settlement.until:
            self._waiting_parents[parent] = settlement.until
        self._waiting_for_signals.discard(attempt.id)
        if settlement.on_signal and (settlement.delay_ms or 0) > FOREVER_MS / 2:
            self._waiting_for_signals.add(attempt.id)
        if settlement.action in ("ack", "committed"):
            return

        self._runs[attempt.id] += 1
        self._repeats[attempt.id] += _PAUSE_REPEATS if settlement.pauses else 1
        if self._repeats[attempt.id] > _REPEATS_MAX:
            task, job_id = identify(attempt.message)
            subject = f"{task}: {'on_dead for ' if attempt.task.is_on_dead else ''}the job {job_id}"
            runs = self._runs[attempt.id]
            problem = f"has run {runs} times without success; does it postpone itself or fail forever?"
            self.stop(monotonic(), RuntimeError(f"{subject} {problem}"))


def drain(registry: Registry, *, skip_delays: bool, raise_errors: bool) -> int:
    if not registry.definitions:
        return 0

    worker = _create_worker(registry, None, raise_errors=raise_errors)
    _run(worker, registry, skip_delays)
    return _outcome(worker)


async def drain_async(registry: Registry, *, skip_delays: bool, raise_errors: bool) -> int:
    if not registry.definitions:
        return 0

    with closing(EventLoop(asyncio.get_running_loop())) as loop:
        worker = _create_worker(registry, loop, raise_errors=raise_errors)
        run = asyncio.ensure_future(asyncio.to_thread(_run, worker, registry, skip_delays))
        try:
            await asyncio.shield(run)
        except asyncio.CancelledError as error:
            # The jobs and the stop hooks need this event loop until the worker has ended.
            worker.fail(error)
            await asyncio.gather(run, return_exceptions=True)
            raise
    return _outcome(worker)


def _create_worker(registry: Registry, loop: EventLoop | None, *, raise_errors: bool) -> LocalWorker:
    tasks = list(registry.definitions.values())
    check_tasks(registry, tasks)

    declaration = declaration_of(registry, tasks, sets_schedules=False)
    worker = LocalWorker(registry, tasks, _Dispatcher(registry), declaration, loop)
    worker.runner.outcomes.stops_at_failure = raise_errors
    worker.runner.is_lent_thread_idle = worker.runner.is_draining = True
    worker.runner.inherit_context()
    return worker


def _run(worker: LocalWorker, registry: Registry, skip_delays: bool) -> None:
    """Blocking code runs on this thread, where a test may have its transaction. Another thread asks for jobs."""
    worker.runner.host.skips_sleeps = skip_delays
    with closing(worker.runner):
        worker.start(lambda: worker.dispatcher.is_stopping)
        feeder = threading.Thread(target=_feed, args=(worker, registry, skip_delays), name="mortarmq", daemon=True)
        feeder.start()
        try:
            worker.runner.serve()
        except BaseException as error:
            worker.fail(error)
            raise
        feeder.join()


def _outcome(worker: LocalWorker) -> int:
    if (failure := worker.dispatcher.failure) is not None:
        raise failure
    return worker.dispatcher.attempts_started


def _feed(worker: LocalWorker, registry: Registry, skip_delays: bool) -> None:
    try:
        worker.lanes.start(polls=False)
        _receive_until_empty(worker, registry, skip_delays)
    except BaseException as error:
        worker.fail(error)
    finally:
        worker.stop()


def _receive_until_empty(worker: LocalWorker, registry: Registry, skip_delays: bool) -> None:
    # A job may import further tasks, which this drain does not serve.
    tasks = registry.runners[worker.runner]
    skips = 0
    while _wait_for_slot(worker):
        # A job may enqueue others, so only a receive that follows the end of every job can be the last.
        with worker.monitor:
            is_last = not worker.dispatcher.leases.held
        if worker.lanes.receive() or (is_last and _wake_parents(registry)):
            continue

        if skip_delays and (job := _skip_delays(registry, tasks)):
            if (skips := skips + 1) > _SKIPS_MAX:
                subject = f"{job['topic']}: the job {job['id']}"
                raise RuntimeError(f"{subject} is still delayed after {_SKIPS_MAX} skips; does it repeat forever?")
        elif skip_delays and _skip_pauses(registry.client, tasks):
            continue
        elif is_last and not any(_has_due_jobs(registry.client, name) for name in tasks):
            return
        else:
            time.sleep(TICK)


def _wait_for_slot(worker: LocalWorker) -> bool:
    """Waits until no job runs or is being settled. Returns false if the worker has failed."""
    dispatcher = worker.dispatcher
    assert isinstance(dispatcher, _Dispatcher)

    def is_idle() -> bool:
        # In an outage, the next receive raises the error.
        is_settled = dispatcher.leases.failing_tasks or not any(it.settlement for it in dispatcher.leases.held)
        return bool(is_settled) and dispatcher.is_concluded and not dispatcher.busy_slots

    while not dispatcher.is_stopping:
        worker.tick()
        with worker.monitor:
            if worker.monitor.wait(is_idle, TICK):
                return not dispatcher.is_stopping
    return False


def _wake_parents(registry: Registry) -> bool:
    """Returns whether the wait of any job is over. The broker wakes it too, but maybe only after the drain's end."""
    client, parents = registry.client, registry.waiting_parents
    over = [it for it, ids in list(parents.items()) if all(map(has_ended, client._run(read_jobs(ids)).values()))]
    for job_id, group in over:
        parents.pop((job_id, group), None)
        # It may have been canceled or deleted.
        with suppress(JobConflictError, NotFoundError):
            client.run_now(job_id, group=group)
    return bool(over)


def _skip_delays(registry: Registry, tasks: Collection[str]) -> Job | None:
    """Makes up to one batch of waiting jobs due, and returns the first."""
    client, blocked = registry.client, _blocked_by_signals(registry)
    lists = (client.list_jobs(name, state, group=GROUP) for name in tasks for state in _WAITING)
    jobs = list(itertools.islice((job for it in lists for job in it if job["id"] not in blocked), _BATCH_MAX))
    client.run_now_batch([job["id"] for job in jobs], group=GROUP)
    return jobs[0] if jobs else None


def _blocked_by_signals(registry: Registry) -> set[str]:
    """The jobs that only a signal lets go on, with the parents that wait for them."""
    blocked, parents = set(registry.waiting_for_signals), list(registry.waiting_parents.items())
    while more := {job_id for (job_id, _), ids in parents if job_id not in blocked and not blocked.isdisjoint(ids)}:
        blocked |= more
    return blocked


def _skip_pauses(client: Client, tasks: Collection[str]) -> bool:
    """Ends the pauses of tasks and keys that have a duration, and returns whether there were any."""
    paused = [name for name in tasks if _has_timed_pause(client.get_group(name, GROUP))]
    for name in paused:
        client.resume(name, GROUP)
    return bool(paused)


def _has_timed_pause(group: Group) -> bool:
    # A resume for the sake of a key would also end a pause without a duration.
    if group.get("paused"):
        return "resumes_in_ms" in group
    return any(wait["reason"] == "key_paused" for wait in group.get("waiting", []))


def _has_due_jobs(client: Client, topic: str) -> bool:
    """Whether jobs wait only for a rate limit or key interval, or have become due since the last round."""
    waiting = client.get_group(topic, GROUP).get("waiting", [])
    return any(wait["reason"] in ("rate_limit", "key_interval", "no_consumer", "not_polling") for wait in waiting)
