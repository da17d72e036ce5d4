"""Decides which jobs to ask for, where they run, when they must stop, and how they are settled. There is no I/O here.

# Invariants

- A job has a slot from its dispatch until its code has stopped, except while it waits for a result or the broker.
- A job that was leased ahead or prefetched is held by a runner until another job of its task passes its slot on.
  One that was leased ahead waits for `HOLD_TIME` at most, and is never a last attempt or a suspect.
- A lease counts from the start of its request, and no job starts after its lease may have ended.
- No outage expires a lease, so a job in a step has lost its lease only when the broker says so.
- A job is settled only after the broker has taken or refused its finished work.
- Its lease is renewed until the broker has confirmed its settlement.
- A free slot goes first to a job whose wait is over, then to a suspect, and only then to a new job.
- A task that has `on_dead` is asked for jobs only when the broker has responded to its declaration.
- Once a job has paused its task or key, no job of that task or key goes to a runner unless the broker leased it after
  the pause.
"""

import itertools
import math
from abc import ABC, abstractmethod
from collections import Counter, deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any

from .._durations import milliseconds
from ..message import log
from . import protocol
from .ahead import LeaseAhead
from .leases import Leases
from .logs import is_fatal
from .protocol import (
    BATCH_MAX,
    HOLD_TIME,
    LEASE_ENDS_AT,
    RELEASE,
    Event,
    Pause,
    Settlement,
    TaskInfo,
    Write,
    restart_attempts,
)
from .state import BLOCKED_AFTER, STOP_TIMEOUT, Attempt, RunnerState, StopCause

_START_TIMEOUT = 1.0
"""A job that its runner has not started in this time is released, for another process or worker."""
_WAITING_MAX = 1000
"""Per task. Each job that waits for a result holds a thread or an asyncio task."""
_SUSPECTS_MAX = 10_000
_SLOW_LEASES = 10
"""Without a timeout, a job is reported after this many lease lengths."""
_STOP_TEXTS: dict[StopCause, str] = {
    "cancel": "was canceled, and is stopped",
    "lost lease": "has lost its lease, and is stopped",
    "grace": "has outlasted the grace period, and is stopped",
}


@dataclass(slots=True, eq=False)
class Receive:
    """A request for jobs. Its slots are reserved until `Dispatcher.accept`."""

    topics: list[str]
    max: int
    running: dict[str, int]
    wait_ms: int
    began_at: float
    pauses: set[Pause] = field(default_factory=set)
    """The pauses that the broker had not confirmed when this request began. Its jobs may have come before them."""
    ahead: dict[str, int] = field(default_factory=dict)
    """For each task, how many jobs may come beyond `max`."""


class Dispatcher(ABC):
    """Its caller holds a lock, and passes the time. A subclass decides what only a process of its own can solve."""

    def __init__(self, slots: int, grace: float, prefetch: int = 0, *, leases_ahead: bool = False) -> None:
        """With `prefetch`, that many further jobs may wait for a slot."""
        self.leases = Leases()
        self.runners: list[RunnerState] = []
        self.tasks: dict[str, TaskInfo] = {}
        self.undeclared: set[str] = set()
        """The tasks whose `on_dead` the broker may not know yet. It would never report their deaths."""
        self.grace_ends_at = math.inf
        self.is_stopping = False
        self.failure: BaseException | None = None
        """The first error that has stopped it."""
        self.has_rejected = False
        """Whether the releases of a whole response are unsent, which must not linger."""
        self.dispatched_at = -math.inf
        """When it last sent jobs to a runner."""
        self.attempts_started = 0
        """Without those of `on_dead`."""
        self.grace = grace
        self._slots = slots
        self._free_slots = slots
        self._receives: set[Receive] = set()
        """Those in flight."""
        self._requested = 0
        """The slots that the receives in flight have reserved."""
        self._promised = 0
        """Those of them that no other job may take, because their receives do not wait."""
        self._numbers = itertools.count()
        self._running: Counter[str] = Counter()
        """The unfinished jobs of each task, without zeros."""
        self._waiting: Counter[str] = Counter()
        self._has_warned_of_waiting: set[str] = set()
        self._unanswered: set[Attempt] = set()
        """The unfinished jobs that wait for the broker."""
        self._resuming: dict[Attempt, None] = {}
        self._suspect_ids: dict[str, None] = {}
        self._suspects: deque[Attempt] = deque()
        """Those that wait to run alone."""
        self._ahead = LeaseAhead() if leases_ahead else None
        self._held: dict[Attempt, None] = {}
        """The jobs that were leased ahead and have not started, the oldest first."""
        self._prefetch = prefetch
        self._may_prefetch = False
        """Whether `prefetch` is set, and the last response with jobs has named no limit."""
        self._limit: str | None = None

    @property
    def slots(self) -> int:
        return self._slots

    @property
    def busy_slots(self) -> int:
        return self._slots - self._free_slots

    @property
    def unfinished(self) -> int:
        return self._running.total()

    @property
    def is_receiving(self) -> bool:
        return bool(self._receives)

    @property
    def is_holding(self) -> bool:
        return bool(self._held)

    def release_due_at(self) -> float:
        """When `tick` must be called, so that a held job is not kept from other workers for long."""
        return next(iter(self._held)).start_by + HOLD_TIME / 10 if self._held else math.inf

    def can_receive(self) -> bool:
        return self._wanted() > 0 and bool(self._topics())

    def begin_receive(self, now: float, poll_wait: float | None = None) -> Receive | None:
        """Without `poll_wait`, the receive is part of a settlement."""
        if (count := self._wanted()) <= 0 or not (topics := self._topics()):
            return None

        if poll_wait is not None and len(topics) > 1:
            # A response has the jobs of one task, which must not take every slot before the others have had a turn.
            count = math.ceil(count / 2)
        self._requested += count
        self._promised += 0 if poll_wait else count
        receive = Receive(topics, count, dict(self._running), milliseconds("wait", poll_wait or 0), now)
        receive.pauses.update(self.leases.pausing.values())
        if self._ahead and not self._held and not any(it.ahead for it in self._receives):
            jobs_max = min((runner.jobs_left for runner in self.runners if runner.capacity()), default=0)
            receive.ahead = self._ahead.counts(topics, count, jobs_max, now)
        self._receives.add(receive)
        return receive

    def record_limit(self, topic: str, limit: str | None) -> None:
        """Precedes the `accept` of a response with jobs.

        Under a limit, prefetched jobs would start in a burst, keep leases from idle workers, or overtake urgent jobs.
        """
        if self._prefetch and limit and not self._limit:
            log.warning("%s: prefetch is off, because it would defeat %s", topic, limit)
        self._limit = limit
        self._may_prefetch = self._prefetch > 0 and not limit

    def accept(self, receive: Receive, messages: Sequence[dict[str, Any]], now: float) -> None:
        """Ends a receive, also one that has failed."""
        self._receives.remove(receive)
        self._requested -= receive.max
        self._promised -= 0 if receive.wait_ms else receive.max
        if not self._requested:
            self.leases.release_deferred()

        # Another job of the response could end the worker, and so use up an attempt that must not be lost.
        is_rejected = any(it.get("last_attempt") or self._is_suspect(it) for it in messages[receive.max :])
        if is_rejected and self._ahead:
            self.has_rejected = True
            self._ahead.record_rejection(messages[0]["topic"], now)

        ordinary = []
        for index, message in enumerate(messages):
            attempt = self._add(message, receive.began_at)
            # The release of such a job causes no backoff.
            attempt.is_ahead = is_rejected or index >= receive.max
            may_be_paused = any(pause.covers(message) for pause in receive.pauses)
            if is_rejected or self.is_stopping or may_be_paused or now >= attempt.lease_ends_at:
                self._finish(attempt, RELEASE)
            elif self._is_suspect(message):
                self._queue_suspect(attempt)
            else:
                ordinary.append(attempt)

        self._distribute(ordinary, now)
        self._grant_slots(now)

    def handle(self, runner: RunnerState, event: Event, now: float) -> None:
        """An event may name an attempt that was released because it had not started in time."""
        if isinstance(event, protocol.AttemptEvent):
            if attempt := runner.attempts.get(event.number):
                self._handle_attempt(attempt, event, now)
                self._grant_slots(now)
            return

        match event:
            case protocol.Started():
                for started in filter(None, map(runner.attempts.get, event.numbers)):
                    self._record_start(started, runner, now)
            case protocol.Skipped():
                for skipped in filter(None, map(runner.attempts.get, event.numbers)):
                    self._release_unstarted(skipped)
            case protocol.Heartbeat():
                self._check_progress(runner, now)
                runner.heard_at = now
                runner.loop_blocked_for = event.loop_blocked_for
                runner.loop_holder = None if event.loop_holder is None else runner.attempts.get(event.loop_holder)
                self._check_progress(runner, now)
            case protocol.Interrupting():
                self._handle_damage(runner, "interrupting a thread can leave a lock held")
            case protocol.Killed():
                self._handle_damage(runner, "it has killed the programs of a job, which later jobs might use")
            case protocol.Concluding():
                runner.unconcluded.pop(event.number, None)
            case protocol.Concluded():
                runner.announcing.discard(event.number)

    def tick(self, now: float) -> None:
        """Applies the time limits. The runners' events from before `now` must have been handled."""
        for runner in self.runners:
            self._check_progress(runner, now)
        for attempt in list(self.leases.held):
            if attempt.settlement is None and not attempt.has_returned:
                self._check_limits(attempt, now)
        self._grant_slots(now)

    def stop_job(self, attempt: Attempt, cause: StopCause, now: float) -> None:
        """Interrupts it, unless it is too late. It keeps its lease until its code has stopped."""
        if attempt.settlement or attempt.has_returned or attempt.stop_cause:
            return

        timeout = attempt.task.timeout if cause == "timeout" else None
        attempt.log.warning(f"exceeded its timeout of {timeout:g} s" if timeout else _STOP_TEXTS[cause])
        if attempt.runner is None or attempt.runner.send is None:
            self._finish(attempt, RELEASE)
            return

        attempt.stop_cause = cause
        attempt.stop_by = now + STOP_TIMEOUT
        if not attempt.has_slot:
            # Its code runs again while it stops, even if no slot is free.
            self._end_wait(attempt)
            self._take_slot(attempt)
        attempt.runner.command(protocol.Interrupt(attempt.number, timeout))

    def stop(self, now: float, failure: BaseException | None = None) -> None:
        """Takes no more jobs, and begins the grace period."""
        self.failure = failure if self.failure is None else self.failure
        if self.is_stopping:
            return

        self.is_stopping = True
        self.grace_ends_at = now + self.grace
        self._release_unsent(self.leases.held)
        for runner in self.runners:
            if runner.send and runner.attempts:
                runner.command(protocol.Stopping(self.grace))

    @abstractmethod
    def _queue_suspect(self, attempt: Attempt) -> None:
        """Adds it to `_suspects`, or finishes it."""

    @abstractmethod
    def _start_suspects(self, now: float) -> None:
        """Starts those of `_suspects` that can run alone now."""

    @abstractmethod
    def _handle_stuck(self, attempt: Attempt, runner: RunnerState, now: float) -> None:
        """Deals with a job that was told to stop, and has not."""

    @abstractmethod
    def _handle_damage(self, runner: RunnerState, cause: str) -> None:
        """Deals with a runner whose state may be unfit for further jobs."""

    def _is_suspect(self, message: dict[str, Any]) -> bool:
        return bool(message.get("isolated")) or message["id"] in self._suspect_ids

    def _record_start(self, attempt: Attempt, runner: RunnerState, now: float) -> None:
        attempt.started_at = now
        runner.jobs_started += 1
        self.attempts_started += 0 if attempt.task.is_on_dead else 1
        if attempt.is_ahead:
            del self._held[attempt]
            self.dispatched_at = now
            if attempt.stop_cause:
                # The interrupt may have come while the job was neither held nor running.
                runner.command(protocol.Interrupt(attempt.number, None))

    def _handle_attempt(self, attempt: Attempt, event: protocol.AttemptEvent, now: float) -> None:
        match event:
            case protocol.Finished():
                if self._ahead:
                    self._ahead.record_run(attempt.task.name, event.seconds, now)
                self._record_end(attempt, Settlement(*event.settlement))
            case protocol.Returned():
                attempt.has_returned = True
            case protocol.Advanced():
                restart_attempts(attempt.message)
            case protocol.Stepping():
                attempt.is_in_step = event.is_in_step
            case protocol.Waiting():
                self._record_wait(attempt)
            case protocol.Unanswered():
                self._record_unanswered(attempt, event.key, event.began_at, event.writes)
            case protocol.Answered():
                self._record_answer(attempt, event.key, now)
            case protocol.Resuming() if not attempt.has_slot:
                self._resuming[attempt] = None

    def _waiting_max(self) -> int:
        """With this many waiting jobs, a task is not asked for more."""
        return _WAITING_MAX

    def _wanted(self) -> int:
        if self._may_prefetch and not self.is_stopping:
            # The responses to two receives could arrive out of order.
            held = sum(runner.surplus.total() for runner in self.runners)
            return 0 if self._receives else min(self._free_slots + self._prefetch - held, BATCH_MAX)
        if self.is_stopping or self._free_slots <= self._requested:
            return 0
        # Announcements have no slot, so slow ones would otherwise pile up without a limit.
        capacity = sum(runner.capacity() - len(runner.announcing) for runner in self.runners)
        return min(min(self._free_slots, capacity) - self._requested, BATCH_MAX)

    def _topics(self) -> list[str]:
        excluded = {name for name, count in self._waiting.items() if count >= self._waiting_max()}
        # The pause of a key must not delay the task's other keys.
        excluded.update(self.undeclared, (pause.task for pause in self.leases.pausing.values() if pause.key is None))
        if self._unanswered or self.leases.writing:
            excluded.update(self._tasks_behind_broker())
        if len(self.leases.retries) > BATCH_MAX:
            excluded.update(self.leases.failing_tasks)
        if all(runner.is_loop_blocked for runner in self.runners if self._may_prefetch or runner.capacity()):
            excluded |= {task.name for task in self.tasks.values() if task.is_async}
        return [name for name in self.tasks if name not in excluded] if excluded else list(self.tasks)

    def _tasks_behind_broker(self) -> set[str]:
        """The tasks whose further jobs would only wait for the broker too.

        One job that waits to enqueue others is no proof: its own task may be full, which only further jobs can change.
        """
        attempts = [*self._unanswered, *self.leases.writing]
        counts = Counter(attempt.task.name for attempt in attempts)
        return {it.task.name for it in attempts if it.has_unsaved_steps or counts[it.task.name] >= self._slots}

    def _add(self, message: dict[str, Any], asked_at: float) -> Attempt:
        lease = message["lease_ms"] / 1000
        task = self.tasks[message["topic"]]
        attempt = Attempt(next(self._numbers), task, message, max(lease, 1.0), asked_at + lease)
        self.leases.held[attempt] = None
        self._running[attempt.task.name] += 1
        return attempt

    def _distribute(self, attempts: list[Attempt], now: float) -> None:
        """Starts, holds or releases each job. There may be less capacity than at their receive."""
        batches: dict[RunnerState, list[Attempt]] = {}
        held = []
        for attempt in attempts:
            if not attempt.is_ahead and (runner := self._runner_for(attempt)):
                self._assign(attempt, runner)
                batches.setdefault(runner, []).append(attempt)
            elif attempt.is_ahead or self._may_prefetch:
                held.append(attempt)
            else:
                self._finish(attempt, RELEASE)

        if held and self._may_prefetch:
            self._hold(held, self.runners, math.inf)
        elif held:
            # Another runner may be busy with slow jobs.
            self._hold(held, list(batches), min(now + HOLD_TIME, held[0].lease_ends_at))
        for runner, batch in batches.items():
            self._send(runner, batch, now)

    def _hold(self, attempts: list[Attempt], runners: list[RunnerState], start_by: float) -> None:
        """Divides jobs without a slot among the runners."""
        for index, runner in enumerate(runners):
            share = attempts[index :: len(runners)][: int(min(runner.jobs_left, BATCH_MAX))]
            for attempt in share:
                attempt.runner = runner
                attempt.has_slot = True
                attempt.start_by = start_by
                runner.attempts[attempt.number] = attempt
                if attempt.is_ahead:
                    self._held[attempt] = None
            if share:
                runner.jobs_left -= len(share)
                runner.surplus[share[0].task.name] += len(share)
                runner.command(protocol.Hold(_jobs_of(share), start_by))

        for attempt in attempts:
            if attempt.runner is None:
                self._release_unstarted(attempt)

    def _release_unstarted(self, attempt: Attempt) -> None:
        if self._ahead and attempt.is_ahead:
            self._ahead.record_release(attempt.task.name)
        self._finish(attempt, RELEASE)

    def _runner_for(self, attempt: Attempt) -> RunnerState | None:
        """The runner with the most capacity, if any can start the job now."""
        best = None
        most = 0
        for runner in self.runners if self._free_slots > 0 else ():
            # A prefetched job may wait for the event loop. If it were held beside a free slot, none might pass to it.
            is_blocked = attempt.task.is_async and runner.is_loop_blocked and not self._may_prefetch
            if (capacity := runner.capacity()) > most and not is_blocked:
                best = runner
                most = capacity
        return best

    def _assign(self, attempt: Attempt, runner: RunnerState) -> None:
        attempt.runner = runner
        runner.attempts[attempt.number] = attempt
        runner.jobs_left -= 1
        self._take_slot(attempt)

    def _send(self, runner: RunnerState, batch: list[Attempt], now: float) -> None:
        self.dispatched_at = now
        start_by = min(now + _START_TIMEOUT, *(attempt.lease_ends_at for attempt in batch))
        for attempt in batch:
            attempt.start_by = start_by
        runner.command(protocol.Start(_jobs_of(batch), start_by))

    def _take_slot(self, attempt: Attempt) -> None:
        assert attempt.runner is not None
        attempt.has_slot = True
        attempt.runner.free_slots -= 1
        self._free_slots -= 1

    def _free_slot(self, attempt: Attempt) -> None:
        assert attempt.runner is not None
        attempt.has_slot = False
        attempt.runner.free_slots += 1
        self._free_slots += 1

    def _may_resume(self, attempt: Attempt, runner: RunnerState) -> bool:
        return runner.free_slots > 0 and self._free_slots > self._promised

    def _grant_slots(self, now: float) -> None:
        for attempt in list(self._resuming):
            runner = attempt.runner
            if runner and self._may_resume(attempt, runner):
                self._end_wait(attempt)
                self._take_slot(attempt)
                runner.command(protocol.Resume(attempt.number))

        if self._suspects:
            self._start_suspects(now)

    def _record_wait(self, attempt: Attempt) -> None:
        self._resuming.pop(attempt, None)
        if not attempt.has_slot or attempt.stop_cause:
            return

        self._free_slot(attempt)
        name = attempt.task.name
        self._waiting[name] += 1
        if self._waiting[name] >= _WAITING_MAX and name not in self._has_warned_of_waiting:
            self._has_warned_of_waiting.add(name)
            log.warning("%s: %d jobs wait for results, so the worker takes no more until one ends", name, _WAITING_MAX)

    def _end_wait(self, attempt: Attempt) -> None:
        self._resuming.pop(attempt, None)
        _decrement(self._waiting, attempt.task.name)

    def _record_unanswered(self, attempt: Attempt, key: int, began_at: float, writes: list[Write]) -> None:
        attempt.unanswered[key] = writes
        attempt.unanswered_since = min(attempt.unanswered_since, began_at)
        self._unanswered.add(attempt)

    def _record_answer(self, attempt: Attempt, key: int, now: float) -> None:
        del attempt.unanswered[key]
        if not attempt.unanswered and attempt.started_at is not None:
            attempt.started_at += now - attempt.unanswered_since
            attempt.unanswered_since = math.inf
            self._unanswered.remove(attempt)

    def _record_end(self, attempt: Attempt, settlement: Settlement) -> None:
        attempt.has_log_record = is_fatal(attempt.message, settlement)
        if attempt.runner and (attempt.has_log_record or attempt.task.announces):
            attempt.runner.unconcluded[attempt.number] = attempt
        if settlement.action == "stopped":
            settlement = attempt.timeout_nack() or RELEASE
            if settlement.reason:
                attempt.log.failure(settlement, settlement.reason)

        if attempt.stop_cause == "timeout" and settlement is RELEASE:
            attempt.log.warning("is released, and will run alone, because another job may have blocked it")
            self._suspect(attempt)
        elif self._suspect_ids and settlement.action != "release" and not attempt.is_stuck:
            self._suspect_ids.pop(attempt.id, None)
        self._finish(attempt, settlement)
        if pause := self.leases.pausing.get(attempt):
            self._hold_back(attempt, pause)

    def _hold_back(self, attempt: Attempt, pause: Pause) -> None:
        """Keeps the jobs that the broker has leased before their pause from starting."""
        for receive in self._receives:
            receive.pauses.add(pause)
        self._release_unsent(it for it in self.leases.held if pause.covers(it.message))
        for runner in self.runners:
            if runner.send:
                runner.command(protocol.Recall(attempt.number, tuple(pause)))

    def _release_unsent(self, attempts: Iterable[Attempt]) -> None:
        for attempt in list(attempts):
            if attempt.settlement is None and self._is_unsent(attempt):
                self._finish(attempt, RELEASE)

    def _is_unsent(self, attempt: Attempt) -> bool:
        """Whether the job can be released without its runner, and then never starts."""
        return attempt.runner is None or attempt.runner.send is None

    def _finish(self, attempt: Attempt, settlement: Settlement) -> None:
        """Settles a job whose code does not run."""
        if attempt.runner is None:
            if attempt in self._suspects:
                self._suspects.remove(attempt)
        else:
            del attempt.runner.attempts[attempt.number]
            self._held.pop(attempt, None)
            if not attempt.has_slot:
                self._end_wait(attempt)
            elif attempt.task.name in attempt.runner.surplus:
                attempt.has_slot = False
                _decrement(attempt.runner.surplus, attempt.task.name)
            else:
                self._free_slot(attempt)

        _decrement(self._running, attempt.task.name)
        if attempt.unanswered:
            self._unanswered.remove(attempt)
            if settlement.action not in ("ack", "committed") and attempt.stop_cause != "cancel":
                attempt.writes = [write for writes in attempt.unanswered.values() for write in writes]
            attempt.unanswered.clear()

        if settlement.action == "release" and self.is_stopping and self._requested:
            # The last poll would lease it again, and the broker delays a job that is released twice in a row.
            self.leases.defer_release(attempt)
        else:
            self.leases.settle(attempt, settlement)

    def _suspect(self, attempt: Attempt) -> None:
        """Makes the job run alone when it comes back."""
        self._suspect_ids[attempt.id] = None
        if len(self._suspect_ids) > _SUSPECTS_MAX:
            del self._suspect_ids[next(iter(self._suspect_ids))]

    def _check_progress(self, runner: RunnerState, now: float) -> None:
        """Notes the jobs that a block holds up. One that is alone can only have blocked itself."""
        runner.is_blocked = now - runner.heard_at >= BLOCKED_AFTER
        if not runner.is_blocked and not runner.is_loop_blocked:
            return

        blocked = runner.blocked()
        for attempt in blocked if len(blocked) > 1 else ():
            is_holder = attempt is runner.loop_holder and not runner.is_blocked
            if not is_holder and not _was_overdue_before_block(attempt, runner):
                attempt.is_delayed = True

    def _check_limits(self, attempt: Attempt, now: float) -> None:
        if attempt.started_at is None and now > attempt.start_by:
            self._release_unstarted(attempt)
        elif attempt.stop_cause:
            if now >= attempt.stop_by and attempt.runner and attempt.started_at is not None and not attempt.is_stuck:
                attempt.is_stuck = True
                self._handle_stuck(attempt, attempt.runner, now)
        elif now >= attempt.lease_ends_at and not attempt.is_in_step:
            self.stop_job(attempt, "lost lease", now)
        elif now >= self.grace_ends_at:
            self.stop_job(attempt, "grace", now)
        elif attempt.started_at is not None and not attempt.unanswered:
            self._check_duration(attempt, now - attempt.started_at, now)

    def _check_duration(self, attempt: Attempt, duration: float, now: float) -> None:
        if attempt.task.timeout is not None:
            if duration >= attempt.task.timeout:
                self.stop_job(attempt, "timeout", now)
        elif duration >= _SLOW_LEASES * attempt.lease and not attempt.is_reported_slow:
            attempt.is_reported_slow = True
            option = "handler_timeout" if attempt.task.group else "timeout"
            attempt.log.warning("has run for %.0f s; set `%s` to limit that", duration, option)


def _jobs_of(attempts: list[Attempt]) -> list[tuple[int, dict[str, Any]]]:
    return [(attempt.number, attempt.message | {LEASE_ENDS_AT: attempt.lease_ends_at}) for attempt in attempts]


def _was_overdue_before_block(attempt: Attempt, runner: RunnerState) -> bool:
    """Whether the runner still made progress after the job had been told to stop."""
    progress_at = runner.heard_at - (runner.loop_blocked_for if attempt.task.is_async else 0)
    return attempt.stop_by - STOP_TIMEOUT < progress_at


def _decrement(counter: Counter[str], name: str) -> None:
    if counter[name] > 1:
        counter[name] -= 1
    else:
        del counter[name]
