"""Runs the jobs that are due, for tests."""

import asyncio
import itertools
import threading
import time
from contextlib import closing

from ..client import Client
from ..views import JobFilter
from ._declaration import declaration_of
from ._definition import GROUP
from ._registry import Registry
from ._runner.event_loop import EventLoop
from ._runner.routines import check_tasks
from ._worker.local import TICK, LocalDispatcher, LocalWorker

_SKIPS_MAX = 1000
"""The highest `max_attempts`. A job that is delayed more often probably postpones or enqueues itself forever."""
_BATCH_MAX = 1000
_WAITING: tuple[JobFilter, ...] = ("delayed", "retrying")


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
    worker = LocalWorker(registry, tasks, LocalDispatcher(slots=1, grace=0), declaration, loop)
    worker.runner.outcomes.stops_at_failure = raise_errors
    worker.runner.is_lent_thread_idle = True
    return worker


def _run(worker: LocalWorker, registry: Registry, skip_delays: bool) -> None:
    """Blocking code runs on this thread, where a test may have its transaction. Another thread asks for jobs."""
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
    skips = 0
    while _wait_for_slot(worker):
        # A job may enqueue others, so only a receive that follows the end of every job can be the last.
        with worker.monitor:
            is_last = not worker.dispatcher.leases.held
        if worker.lanes.receive():
            continue

        if skip_delays and (_skip_delays(registry) or _skip_pauses(registry)):
            if (skips := skips + 1) > _SKIPS_MAX:
                raise RuntimeError(f"jobs are still delayed after {_SKIPS_MAX} skips; does one repeat forever?")
        elif is_last and not any(_has_due_jobs(registry.client, name) for name in registry.definitions):
            return
        else:
            time.sleep(TICK)


def _wait_for_slot(worker: LocalWorker) -> bool:
    """Waits until no job runs or is being settled. Returns false if the worker has failed."""
    dispatcher = worker.dispatcher

    def is_idle() -> bool:
        # In an outage, the next receive raises the error.
        is_settled = dispatcher.leases.failing_tasks or not any(it.settlement for it in dispatcher.leases.held)
        return bool(is_settled) and not dispatcher.busy_slots

    while not dispatcher.is_stopping:
        worker.tick()
        with worker.monitor:
            if worker.monitor.wait(is_idle, TICK):
                return not dispatcher.is_stopping
    return False


def _skip_delays(registry: Registry) -> bool:
    """Makes up to one batch of waiting jobs due, and returns whether there were any."""
    client = registry.client
    lists = (client.list_jobs(name, state, group=GROUP) for name in registry.definitions for state in _WAITING)
    jobs = itertools.islice(itertools.chain.from_iterable(lists), _BATCH_MAX)
    return bool(client.run_now_batch([job["id"] for job in jobs], group=GROUP))


def _skip_pauses(registry: Registry) -> bool:
    """Ends the pauses that have a duration, and returns whether there were any."""
    client = registry.client
    paused = [name for name in registry.definitions if "resumes_in_ms" in client.get_group(name, GROUP)]
    for name in paused:
        client.resume(name, GROUP)
    return bool(paused)


def _has_due_jobs(client: Client, topic: str) -> bool:
    """Whether jobs wait only for a rate limit or key interval, or have become due since the last round."""
    waiting = client.get_group(topic, GROUP).get("waiting", [])
    return any(wait["reason"] in ("rate_limit", "key_interval", "no_consumer", "not_polling") for wait in waiting)
