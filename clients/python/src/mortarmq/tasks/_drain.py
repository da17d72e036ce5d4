"""Runs the jobs that are due, for tests."""

import itertools
import time
from collections import deque
from contextlib import ExitStack, closing
from contextvars import copy_context

from .._consumer.leases import RELEASE, Lease
from .._consumer.runtime import Threads
from ..client import Client
from ..views import JobFilter
from ._consumer import TaskConsumer
from ._definition import GROUP
from ._registry import Registry
from ._runner import EventLoop, run_blocking

_SKIPS_MAX = 1000
"""The highest `max_attempts`. A job that is delayed more often probably postpones or enqueues itself forever."""
_BATCH_MAX = 1000
_WAITING: tuple[JobFilter, ...] = ("delayed", "retrying")
_RATE_LIMIT_PAUSE = 0.05


def drain(registry: Registry, *, skip_delays: bool) -> int:
    with ExitStack() as stack:
        loop = stack.enter_context(closing(EventLoop(copy_context())))
        runners = [stack.enter_context(closing(_Runner(registry, name, loop))) for name in list(registry.definitions)]

        attempts = skips = 0
        while True:
            # A job may enqueue others, so only a round without any job is the last.
            if count := sum(runner.run_next() for runner in runners):
                attempts += count
            elif skip_delays and _skip_delays(registry):
                if (skips := skips + 1) > _SKIPS_MAX:
                    raise RuntimeError(f"jobs are still delayed after {_SKIPS_MAX} skips; does one repeat forever?")
            elif any(_has_due_jobs(registry.client, name) for name in registry.definitions):
                time.sleep(_RATE_LIMIT_PAUSE)
            else:
                return attempts


class _Runner:
    """Runs the jobs of one task, each to the end of its settlement."""

    def __init__(self, registry: Registry, name: str, loop: EventLoop) -> None:
        self._ready: deque[Lease] = deque()
        self._consumer = TaskConsumer(registry.client, registry.definitions[name], 1, 0, self._ready.append)
        self._consumer.task.check_annotations()
        self._consumer.configure()
        self._loop = loop

    def run_next(self) -> bool:
        """Returns false if no job is due."""
        has_job = Threads.run(self._consumer.take())
        if self._ready:
            self._run(self._ready.popleft())

        Threads.run(self._consumer.wait_until_settled())
        if self._consumer.failure:
            raise self._consumer.failure
        return has_job

    def close(self) -> None:
        Threads.run(self._consumer.close())

    def _run(self, lease: Lease) -> None:
        consumer = self._consumer
        # There is no other slot for the next job, so a blocking function that outlasts its timeout is waited for.
        lease.replace = lambda: None
        if consumer.task.is_async:
            self._loop.start(consumer, lease, lambda: None)
        elif consumer.leases.start(lease, time.monotonic()):
            settlement = RELEASE
            try:
                settlement = copy_context().run(run_blocking, consumer, lease)
            finally:
                consumer.finish(lease, settlement)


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
