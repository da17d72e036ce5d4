"""How the worker command stops a job, and which job it blames for the end of a process."""

import os
import signal
from itertools import pairwise

import pytest

from harness import until
from mortarmq import Client, JobConflictError

from .sites import MAX_ATTEMPTS, MEMORY_LIMIT, is_alive


def assert_succeeds_at_first_attempt(site, jobs):
    site.open_gate()
    for job in jobs:
        status = site.wait_for_end(job)
        assert (status["state_name"], status["attempts"]) == ("done", 1), site.leases(job)


def start_neighbors(site):
    """Two jobs that run until the gate opens."""
    jobs = [site.enqueue(task, "hold") for task in ("plain", "plain_async")]
    for job in jobs:
        site.wait_for_start(job)
    return jobs


def test_timeout_stops_the_job_and_keeps_max_leases(site):
    site.start()
    jobs = [site.enqueue("limited", does, variant=1) for does in ("hang", "overrun")]

    for job in jobs:
        status = site.wait_for_end(job)
        assert (status["state_name"], status["attempts"]) == ("dead", 2)
        assert "timeout" in status["last_error"]

    runs = site.records.runs()
    assert all(first.last_seen < second.started for first, second in pairwise(runs)), runs
    assert not any(is_alive(run.pid) for run in site.records.runs(jobs[0])), "the job that ignores its timeout runs on"


def test_cancel_stops_a_running_job(site):
    site.start("--concurrency=3", lease_s=6)
    neighbor = site.enqueue("plain", "hold")
    jobs = [site.enqueue(task, "overrun") for task in ("plain", "plain_async")]
    runs = [site.wait_for_start(job) for job in [neighbor, *jobs]]

    with Client(site.node.url, token="") as client:
        with pytest.raises(JobConflictError):
            client.cancel(jobs[0])
        assert [client.cancel(job, running=True)["state_name"] for job in jobs] == ["canceled"] * 2

    until(lambda: all("end" in run.events for run in site.records.runs() if run.job in jobs))
    assert site.wait_for_start(site.enqueue("plain", "hold")).pid == runs[0].pid, "a job that stops costs no process"
    assert_succeeds_at_first_attempt(site, [neighbor])
    assert [(site.status(job)["state_name"], len(site.records.runs(job))) for job in jobs] == [("canceled", 1)] * 2


@pytest.mark.long
def test_cancel_kills_the_process_of_a_blocked_job(site):
    site.start("--concurrency=1", lease_s=3)
    run = site.wait_for_start(site.enqueue("plain", "freeze"))

    with Client(site.node.url, token="") as client:
        client.cancel(run.job, running=True)

    assert_succeeds_at_first_attempt(site, [site.enqueue("plain", "work")])
    assert not is_alive(run.pid)
    assert site.status(run.job)["state_name"] == "canceled"


@pytest.mark.parametrize(
    ("task", "does", "error"),
    [
        ("plain", "crash", "SIGKILL"),
        pytest.param("plain_async", "exit", "3", marks=pytest.mark.long),
        pytest.param("timed", "freeze", "timeout", marks=pytest.mark.long),
    ],
)
def test_only_the_job_at_fault_is_charged(site, task, does, error):
    worker = site.start(grace_s=1)
    neighbors = start_neighbors(site)
    culprit = site.enqueue(task, does)

    # Suspects take turns, so the culprit may have to wait for its neighbors.
    first = site.wait_for_start(culprit)
    until(lambda: not is_alive(first.pid))
    assert_succeeds_at_first_attempt(site, neighbors)

    status = site.wait_for_end(culprit)
    assert (status["state_name"], status["attempts"]) == ("dead", MAX_ATTEMPTS[task])
    assert error in status["last_error"]
    assert any(culprit in line and not any(job in line for job in neighbors) for line in worker.log().splitlines())


def test_suspect_runs_alone_while_other_jobs_continue(site):
    site.start("--concurrency=4")
    suspects = start_neighbors(site)
    os.kill(site.wait_for_start(suspects[0]).pid, signal.SIGKILL)
    until(lambda: len(site.records.runs()) > len(suspects))

    others = site.enqueue_many(5, "plain", "work")
    assert [site.wait_for_end(job)["state_name"] for job in others] == ["done"] * 5
    assert_succeeds_at_first_attempt(site, suspects)

    for job in suspects:
        _, again = site.records.runs(job)
        assert [run for run in site.records.runs() if run.pid == again.pid] == [again]
        until(lambda again=again: not is_alive(again.pid))


@pytest.mark.long
def test_blocked_job_keeps_its_lease(site):
    site.start(lease_s=6)
    job = site.enqueue("plain", "block", ms=9000)

    assert_succeeds_at_first_attempt(site, [job])
    assert len(site.records.runs(job)) == 1


def test_max_jobs_replaces_a_process_without_interrupting_it(site):
    site.start("--max-jobs=3", grace_s=0)
    slow = site.wait_for_start(site.enqueue("plain", "hold"))
    jobs = site.enqueue_many(7, "plain", "work")
    assert [site.wait_for_end(job)["state_name"] for job in jobs] == ["done"] * 7

    assert_succeeds_at_first_attempt(site, [slow.job, *jobs])
    pids = [run.pid for run in site.records.runs()]
    assert len(pids) == 8
    assert max(map(pids.count, pids)) == 3
    until(lambda: not is_alive(slow.pid))


def test_max_memory_replaces_a_process_after_its_jobs(site):
    worker = site.start(f"--max-memory={MEMORY_LIMIT}")
    neighbors = start_neighbors(site)
    leak = site.wait_for_start(site.enqueue("plain", "leak"))

    until(lambda: len(site.records.importers(worker.number)) == 2)
    assert site.wait_for_start(site.enqueue("plain", "work")).pid != leak.pid
    assert_succeeds_at_first_attempt(site, [leak.job, *neighbors])
    assert len(site.records.runs()) == 4, "a job was interrupted within the grace period"
    until(lambda: not is_alive(leak.pid))


@pytest.mark.long
def test_job_that_stays_above_max_memory_is_dead(site):
    site.start(f"--max-memory={MEMORY_LIMIT}", grace_s=1)
    status = site.wait_for_end(site.enqueue("plain", "leak", ms=600_000))

    assert (status["state_name"], status["attempts"]) == ("dead", 3)
    assert "memory" in status["last_error"]


@pytest.mark.long
def test_waiting_jobs_give_up_their_slots(site):
    site.start("--concurrency=2")
    children = site.enqueue_many(4, "plain", "work", delay_ms=3_600_000)
    parents = [site.enqueue(("plain", "plain_async")[n % 2], "wait", other=job) for n, job in enumerate(children)]
    for job in parents:
        site.wait_for_start(job)

    with Client(site.node.url, token="") as client:
        client.run_now_batch(children)
    assert_succeeds_at_first_attempt(site, parents)
