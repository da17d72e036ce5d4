"""Each rule of the search catches a history that breaks it, and accepts a near miss."""

import pytest

from .history import Fate, Fault, History
from .plan import Job, Plan
from .records import Lease, Run
from .rules import check


def history_of(*faults, processes=1, concurrency=8, max_jobs=None):
    return History(Plan(processes, concurrency, max_jobs, None, [], []), 0, faults=list(faults))


def add_job(history, *leases, task="plain", does="work", pid=1):
    """Adds a job that has run for the whole of each lease, and has returned in the last."""
    job_id = f"job{len(history.fates)}"
    for lease in leases:
        name = f"run{len(history.runs)}"
        history.runs.append(Run(name, job_id, lease.attempt, 0, pid, lease.start, lease.end, {"return": lease.end}))

    state = "done" if leases[-1].outcome == "acked" else "dead"
    history.fates[job_id] = Fate(Job(0, task, does), {"state_name": state, "result": name}, list(leases))
    return history.fates[job_id]


def broken_rules(history):
    return {violation.rule for violation in check(history)}


@pytest.mark.parametrize(
    "change", [{}, {"state_name": "running"}, {"state_name": "dead"}, {"state_name": "canceled"}, {"result": "x"}]
)
def test_right_end(change):
    history = history_of()
    add_job(history, Lease(1, 0, 1, "acked")).status |= change
    assert broken_rules(history) == ({"right end"} if change else set())


@pytest.mark.parametrize(("started", "is_right"), [(0.5, True), (1.5, False)])
def test_a_released_job_never_starts(started, is_right):
    history = history_of()
    add_job(history, Lease(1, 0, 1, "released"), Lease(1, 2, 3, "acked"))
    history.runs[0].started = history.runs[0].last_seen = started
    assert broken_rules(history) == (set() if is_right else {"right end"})


@pytest.mark.parametrize(("error", "is_right"), [("exceeded its timeout", True), ("killed by SIGSEGV", False)])
def test_error_names_the_fault_of_the_job(error, is_right):
    history = history_of()
    add_job(history, Lease(1, 0, 1, "nacked", error), Lease(2, 2, 3, "nacked", error), task="timed", does="hang")
    assert broken_rules(history) == (set() if is_right else {"right end"})


@pytest.mark.parametrize(
    ("outcome", "fault", "is_excused"),
    [
        ("released", Fault("sigterm", 1, 1), True),
        ("lease_expired", Fault("sigterm", 1, 1), False),
        ("lease_expired", Fault("kill parent", 1, 1), True),
        ("lease_expired", Fault("kill parent", 5, 5), False),
        ("lease_expired", Fault("proxy 404", 1, 4), True),
        ("lease_expired", Fault("proxy 404", 1, 1.3), False),
        ("lease_expired", Fault("kill child", 1, 1, pid=1), False),
        ("nacked", Fault("broker outage", 1, 4), False),
        ("nacked", Fault("kill child", 1, 1, pid=1), True),
        ("nacked", Fault("kill child", 1, 1, pid=2), False),
    ],
)
def test_only_some_faults_may_cost_an_attempt(outcome, fault, is_excused):
    history = history_of(fault)
    add_job(history, Lease(1, 0, 4, outcome), Lease(2, 5, 6, "acked"))
    history.runs[-1].pid = 3
    assert broken_rules(history) == (set() if is_excused else {"innocent job"})


@pytest.mark.parametrize("overlap", [0.5, -0.5])
@pytest.mark.parametrize(
    ("flags", "task", "other_pid"),
    [({"concurrency": 1, "processes": 2}, "plain", 1), ({"concurrency": 1}, "plain", 2), ({}, "limited", 2)],
    ids=["process", "worker", "max_leases"],
)
def test_limits(flags, task, other_pid, overlap):
    history = history_of(**flags)
    add_job(history, Lease(1, 0, 2, "acked"), task=task)
    add_job(history, Lease(1, 2 - overlap, 3, "acked"), task=task, pid=other_pid)
    assert broken_rules(history) == ({"limits"} if overlap > 0 else set())


@pytest.mark.parametrize(("fault", "is_excused"), [("proxy 502", True), ("kill parent", False)])
def test_only_an_outage_lets_a_job_run_beyond_its_lease(fault, is_excused):
    history = history_of(Fault(fault, 0.5, 4))
    add_job(history, Lease(1, 0, 3, "lease_expired"), Lease(2, 4, 5, "acked"))
    history.runs[0].last_seen = 4.5
    assert broken_rules(history) == (set() if is_excused else {"limits"})


def test_waiting_job_has_no_slot():
    history = history_of(concurrency=1)
    add_job(history, Lease(1, 0, 5, "acked"), does="wait")
    add_job(history, Lease(1, 2, 3, "acked"))

    history.runs[0].events |= {"wait": 1, "resume": 3.5}
    assert not broken_rules(history)
    history.runs[0].events["resume"] = 2.5
    assert broken_rules(history) == {"limits"}
