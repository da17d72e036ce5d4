"""Runs the jobs that are due, for tests."""

import itertools
import threading
import time

from ..client import Client
from ..views import JobFilter
from ._definition import GROUP
from ._registry import Registry
from ._worker.local import TICK, LocalWorker

_SKIPS_MAX = 1000
"""The highest `max_attempts`. A job that is delayed more often probably postpones or enqueues itself forever."""
_BATCH_MAX = 1000
_WAITING: tuple[JobFilter, ...] = ("delayed", "retrying")


def drain(registry: Registry, *, skip_delays: bool) -> int:
    """Blocking functions run on this thread, where a test may have its transaction. Another thread asks for jobs."""
    tasks = list(registry.definitions.values())
    for task in tasks:
        task.check_annotations()

    worker = LocalWorker(registry.client, tasks, slots=1, grace=0)
    worker.runner.sets_schedules = False
    worker.runner.is_lent_thread_idle = True
    feeder = threading.Thread(target=_feed, args=(worker, registry, skip_delays), name="mortarmq", daemon=True)
    feeder.start()
    try:
        worker.runner.serve()
    except BaseException as error:
        worker.lanes.fail(error)
        raise
    feeder.join()

    if failure := worker.dispatcher.failure:
        raise failure
    return worker.dispatcher.runner.jobs_started


def _feed(worker: LocalWorker, registry: Registry, skip_delays: bool) -> None:
    try:
        for name in worker.dispatcher.tasks:
            worker.runner.configure(name)
        worker.lanes.start(polls=False)
        _receive_until_empty(worker, registry, skip_delays)
    except BaseException as error:
        worker.lanes.fail(error)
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

        if skip_delays and _skip_delays(registry):
            if (skips := skips + 1) > _SKIPS_MAX:
                raise RuntimeError(f"jobs are still delayed after {_SKIPS_MAX} skips; does one repeat forever?")
        elif is_last and not any(_has_due_jobs(registry.client, name) for name in worker.dispatcher.tasks):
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


def _has_due_jobs(client: Client, topic: str) -> bool:
    """Whether jobs wait only for a rate limit or key interval, or have become due since the last round."""
    waiting = client.get_group(topic, GROUP).get("waiting", [])
    return any(wait["reason"] in ("rate_limit", "key_interval", "no_consumer", "not_polling") for wait in waiting)
