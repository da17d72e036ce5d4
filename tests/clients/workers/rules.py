"""The four rules of the search.

No rule limits how long something takes. An attempt may be lost only to these faults, during its lease:

- The parent is killed, so that nothing renews the lease.
- The broker is killed, which can lose the response that carried the lease.
- The proxy fails for over a third of a lease. Renewal starts after one third, and the last is left for retries.
- The machine or the broker stalls, which can also make a short job exceed its timeout.
- A child is killed that has run no other job. The worker cannot tell that from a crash of the job.

A stop, a short outage of the proxy and whatever another job does cost nothing.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from .history import Fate, Fault, History
from .plan import ENDLESS, FAILING, LEASE_S, WELL_BEHAVED
from .records import Lease, Run
from .sites import ENDED, MAX_ATTEMPTS, MAX_LEASES

_CLOCK_ERROR_S = 0.1
"""A trace has the wall time of a commit's start, in milliseconds."""


class Violation(NamedTuple):
    rule: str
    text: str
    jobs: tuple[str, ...] = ()


def check(history: History) -> list[Violation]:
    found = []
    for job_id, fate in history.fates.items():
        found += [Violation("right end", text, (job_id,)) for text in _wrong_ends(history, job_id, fate)]
        found += [Violation("innocent job", text, (job_id,)) for text in _lost_attempts(history, job_id, fate)]

    found += _exceeded_limits(history)
    found += [Violation("live worker", text) for text in history.worker_problems]
    return found


def _wrong_ends(history: History, job_id: str, fate: Fate) -> Iterator[str]:
    """Every job reaches the right end."""
    state = fate.status["state_name"]
    runs = [run for run in history.runs if run.job == job_id]

    if state not in ENDED:
        yield f"the job is still {state}"
    elif fate.is_canceled != (state == "canceled"):
        yield f"the job is {state}, and {'a' if fate.is_canceled else 'no'} cancel was confirmed"
    elif state == "done" and not (runs and runs[-1].name == fate.status["result"] and "return" in runs[-1].events):
        yield f"the result {fate.status['result']!r} is not what the job's last run returned"
    elif state == "dead" and len(_failed(fate)) != MAX_ATTEMPTS[fate.job.task]:
        yield f"the job is dead after {len(_failed(fate))} failed attempts"

    for run in runs:
        last = [lease for lease in fate.leases if lease.start - _CLOCK_ERROR_S <= run.started][-1:]
        if any(it.outcome == "released" and it.end + _CLOCK_ERROR_S < run.started for it in last):
            yield f"the run {run.name} has started after its job was released"

    if fate.job.does in WELL_BEHAVED:
        return
    for lease in _failed(fate):
        if _is_excused(history, job_id, lease):
            continue
        if lease.outcome == "lease_expired":
            yield f"attempt {lease.attempt} ended without an error, because no worker renewed or settled its lease"
        elif not any(run.attempt == lease.attempt for run in runs):
            yield f"attempt {lease.attempt} failed before it ran"
        elif fate.job.does in ENDLESS | FAILING and (fate.job.does in ENDLESS) != _is_timeout(lease):
            yield f"attempt {lease.attempt} has the wrong error"


def _lost_attempts(history: History, job_id: str, fate: Fate) -> Iterator[str]:
    """A well-behaved job never dies of another's fault. More strictly, it loses no attempt to one."""
    if fate.job.does in WELL_BEHAVED:
        for lease in _failed(fate):
            if not _is_excused(history, job_id, lease):
                yield f"attempt {lease.attempt} of a well-behaved job ended as {lease.outcome}"


def _exceeded_limits(history: History) -> Iterator[Violation]:
    """No limit is exceeded by code that still runs."""
    plan = history.plan
    spans = defaultdict(list)
    for run in history.runs:
        for start, end in run.spans_with_slot():
            spans[f"the concurrency of process {run.pid}", plan.concurrency].append((start, end, run))
            spans[f"the slots of worker {run.worker}", plan.slots].append((start, end, run))

        leased = (run.started, _end_of_duty(history, run), run)
        spans["one run of a job at a time", 1, run.job].append(leased)
        if (task := history.fates[run.job].job.task) in MAX_LEASES:
            spans[f"max_leases of {task}", MAX_LEASES[task]].append(leased)

    for (name, limit, *_), members in spans.items():
        for moment, _, _ in members:
            running = [run for start, end, run in members if start <= moment < end]
            if len(running) > limit:
                text = f"{len(running)} runs at {moment - history.start:.2f} exceed {name}"
                yield Violation("limits", text, tuple(run.job for run in running))
                break

    for pid, count in Counter(run.pid for run in history.runs).items():
        if plan.max_jobs and count > plan.max_jobs:
            yield Violation("limits", f"{count} runs in process {pid} exceed --max-jobs")


def _end_of_duty(history: History, run: Run) -> float:
    """When a run stops counting toward the broker's limits. A worker that is cut off cannot keep them."""
    for lease in history.fates[run.job].leases:
        is_expired = lease.attempt == run.attempt and lease.outcome == "lease_expired"
        if is_expired and any(_cuts_off(fault) for fault in _faults_during(history, lease)):
            return min(run.last_seen, lease.end - _CLOCK_ERROR_S)
    return run.last_seen


def _is_excused(history: History, job_id: str, lease: Lease) -> bool:
    faults = _faults_during(history, lease)
    if lease.outcome == "lease_expired":
        return any(fault.kind == "kill parent" or _cuts_off(fault) for fault in faults)
    if _is_timeout(lease) and any(fault.kind == "stall" for fault in faults):
        return True

    killed = [fault.pid for fault in faults if fault.kind == "kill child"]
    return any([run.job for run in history.runs if run.pid == pid] == [job_id] for pid in killed)


def _cuts_off(fault: Fault) -> bool:
    is_long = fault.end - fault.start > LEASE_S / 3
    return fault.kind in ("broker outage", "stall") or (fault.kind.startswith("proxy") and is_long)


def _faults_during(history: History, lease: Lease) -> list[Fault]:
    start = lease.start - _CLOCK_ERROR_S
    end = lease.end + _CLOCK_ERROR_S
    return [fault for fault in history.faults if fault.start <= end and start <= fault.end]


def _failed(fate: Fate) -> list[Lease]:
    """The leases that have cost an attempt."""
    return [lease for lease in fate.leases if lease.outcome in ("nacked", "lease_expired", "rejected")]


def _is_timeout(lease: Lease) -> bool:
    return "timeout" in lease.detail.partition("\n")[0].lower()
