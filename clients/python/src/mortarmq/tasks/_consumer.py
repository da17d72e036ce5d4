"""The requests for the jobs of one task. They store results, and take turns with those of other tasks."""

import functools
import time
from collections.abc import Callable
from typing import Any

from .._consumer import TRANSIENT, Consumer, Options
from .._consumer.leases import BATCH_MAX, Lease, Settlement
from .._consumer.runtime import Heartbeat, Threads
from .._retry import Request
from ..client import Client
from ..errors import NotFoundError
from ._definition import GROUP, Definition
from ._slots import Demand, Share, Slots
from ._topic import configure_schedule, configure_topic

_LEASE_ENDED = {"status": 410}


class TaskConsumer(Consumer):
    """Renews and settles the jobs that `take` leases. It has no threads before its first job."""

    _timeout_option = "timeout"

    def __init__(
        self,
        client: Client,
        task: Definition,
        concurrency: int,
        grace: float,
        on_ready: Callable[[Lease], None],
        heartbeat: Heartbeat | None = None,
    ) -> None:
        options = Options(task.name, GROUP, concurrency, 0, None, grace, client._nodes.timeout, task.timeout)
        super().__init__(Threads(client, heartbeat if task.is_async else None), options, on_ready)
        self.client = client
        self.task = task
        self.leases.may_wait = False
        self._has_had_job = False

    def configure(self) -> None:
        """Creates the topic, and applies the settings of the task."""
        self._order = self.client._run(configure_topic(self.task))["order"]

    async def take(self, wait: float = 0) -> bool:
        """Leases the next jobs, and returns whether there were any."""
        await self._accept(received := await self._receive(wait))
        return bool(received)

    async def wait_until_settled(self) -> None:
        """Waits for the running jobs, and then for their settlements up to the client's timeout."""
        await self._threads.wait(lambda: self._is_stopping or not self.leases.unfinished)
        await self._threads.wait(lambda: self._is_stopping or self.leases.is_empty(), self._options.timeout)

    def finish(self, lease: Lease, settlement: Settlement) -> bool:
        """As `Leases.finish`."""
        return self.leases.finish(lease, settlement)

    def _can_receive(self) -> bool:
        return False

    def _must_read_limits(self) -> bool:
        """Limits cannot matter to a consumer that never leases ahead."""
        return False

    def _batch_size(self) -> int:
        return 1

    async def _accept(self, received: list[Lease]) -> None:
        if received and not self._has_had_job:
            self._has_had_job = True
            self._start(self._settle, self._renew, self._expire)
        if received and received[0].message.id is None:
            self.stop(RuntimeError("tasks need MortarMQ 0.4.0 or later on every node"))
        await super()._accept(received)

    async def _ack(self, batch: list[Lease], action: dict[str, Any], timeout: float | None = None) -> Any:
        try:
            return await super()._ack(batch, action, timeout)
        except NotFoundError:
            # The leases have ended with their topic or group, which must not stop the other tasks.
            return {"results": [_LEASE_ENDED] * len(batch)}

    def _ack_request(self, batch: list[Lease], action: dict[str, Any], timeout: float | None) -> Request:
        # A stack trace is too long for a URL.
        request = super()._ack_request(batch, action | {"reason": None}, timeout)
        is_ack = action.get("settle") == "ack"

        if reason := action.get("reason"):
            request.body["result_error" if is_ack else "reason"] = reason
        elif is_ack and any(lease.result is not None for lease in batch):
            request.body["results"] = [lease.result for lease in batch]
        return request

    def _has_logged_outage(self) -> bool:
        return self.client._nodes.outage.is_down

    def _warn_of_handler(self, lease: Lease, text: str) -> None:
        self._warn(f"the job {lease.message.id} {text}")


class SharingConsumer(TaskConsumer):
    """Leases jobs when `Slots` lets it, with a poll or with the settlement of earlier jobs."""

    def __init__(
        self,
        client: Client,
        task: Definition,
        slots: Slots,
        start: Callable[["SharingConsumer", Lease], None],
        *,
        concurrency: int,
        grace: float,
        poll_wait: float,
        heartbeat: Heartbeat,
    ) -> None:
        super().__init__(client, task, concurrency, grace, lambda lease: slots.add(self.share, lease), heartbeat)
        self.share: Share = Share(functools.partial(start, self), self._threads.notify, self._is_blocked)
        self._slots = slots
        self._poll_wait = poll_wait
        self._requested = 0

    def configure(self) -> None:
        """Also sets or deletes the schedule."""
        super().configure()
        self.client._run(configure_schedule(self.task))

    def start(self) -> None:
        self._slots.report(self.share, has_backlog=False)
        self._start(self._poll)

    def finish(self, lease: Lease, settlement: Settlement) -> bool:
        # The slot comes first, so that the settlement can ask for the next job.
        self._slots.free(self.share, lease)
        return super().finish(lease, settlement)

    def free_slot(self, lease: Lease) -> None:
        """For a job that has not started, or that has not stopped after its timeout."""
        self._slots.free(self.share, lease)
        self._threads.notify()

    def release(self, lease: Lease) -> None:
        """Returns a job that has found no slot to the broker."""
        self.leases.lose([lease])
        self.leases.start(lease, time.monotonic())

    def release_if_loop_is_blocked(self) -> None:
        """Gives the jobs that wait for a blocked event loop to other workers, and their slots to other tasks."""
        if self._is_loop_blocked():
            self.leases.release_waiting()
            for lease in self.share.held.copy():
                if lease.settlement and not lease.is_started:
                    self.free_slot(lease)

    def _is_blocked(self) -> bool:
        return self.leases.is_blocked() or self._is_loop_blocked()

    async def _poll(self) -> None:
        is_configured = True
        while True:
            await self._threads.wait(lambda: self._is_stopping or self._must_poll())
            if self._is_stopping:
                return
            if not self._receiving.acquire(blocking=False):
                continue

            try:
                if not is_configured:
                    self.configure()
                    is_configured = True
                # A settlement may have used the granted slots in the meantime.
                if self.share.granted or self.share.demand is Demand.WATCHING:
                    await self.take(0 if self.share.granted else self._poll_wait)
            except NotFoundError:
                if not is_configured:
                    raise
                self._warn("the topic was deleted with its jobs, and is created again")
                is_configured = False
            except TRANSIENT as error:
                self._slots.report(self.share, has_backlog=False)
                if not self._is_stopping:
                    await self._back_off(self._threads, "receive jobs", error)
            finally:
                self._receiving.release()

    def _must_poll(self) -> bool:
        if self.share.demand is Demand.WATCHING:
            return not self._receiving.locked()
        return super()._must_poll()

    def _can_receive(self) -> bool:
        return self.share.granted > 0 and not self._receiving.locked()

    def _batch_size(self) -> int:
        # Under key order, a response can hold several jobs of one key, and only the first could start.
        is_ordered = self._order != "none" and self._has_keys is not False
        self._requested = 1 if is_ordered else min(max(self.share.granted, 1), BATCH_MAX)
        return self._requested

    async def _accept(self, received: list[Lease]) -> None:
        await super()._accept(received)
        is_full = len(received) == self._requested
        self._slots.report(self.share, has_backlog=is_full and not self._is_blocked())
