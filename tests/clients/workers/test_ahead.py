"""A worker leases very short jobs before they have a slot.

Whether a given job is held depends on the machine's load, so each assertion holds either way.
"""

import sys

import pytest

from harness import until

BATCH = 100
AHEAD = b'"ahead":'
BRIEF = {"BRIEF_TASKS": "1"}
SLEEP = 1
"""The variant of `freeze` that leaves Python's GIL free."""


def start_command(site, *flags):
    return site.start("--concurrency=1", *flags, **BRIEF)


def start_program(site):
    command = [sys.executable, "embedded.py"] if site.language == "python" else ["node", "embedded.mjs"]
    worker = site.run(command, BRIEF | {"LEASE_S": "30"})
    until(lambda: "brief" in site.node.http("GET", "/v1/topics").body.decode(), timeout_s=60)
    return worker


def run_batch(site, task):
    jobs = site.enqueue_many(BATCH, task, "work")
    until(lambda: site.group(task)["depth"] == 0, timeout_s=60)
    return jobs


def warm_up(site, proxy, task):
    """Runs jobs until the worker asks for some ahead."""
    requests = []
    proxy.inspect = requests.append
    until(lambda: run_batch(site, task) and any(AHEAD in it for it in requests), timeout_s=60)


def enqueue_around(site, task, job):
    """Returns the id of this job, and those of the short ones that are enqueued before and after it."""
    short = [{"does": "work"}] * 5
    ids = site.enqueue_each(task, [*short, job, *short])
    return ids.pop(len(short)), ids


@pytest.mark.parametrize("task", ["brief", "brief_async"])
def test_short_jobs_share_requests(site, proxy, task):
    start_command(site)
    warm_up(site, proxy, task)

    def count_requests():
        requests = []
        proxy.inspect = requests.append
        run_batch(site, task)
        return sum(it.startswith(b"POST /v1/work ") for it in requests)

    until(lambda: count_requests() < BATCH / 2, timeout_s=60)
    runs = site.records.runs()
    assert len({run.job for run in runs}) == len(runs)
    assert {run.attempt for run in runs} == {1}
    assert all(one.last_seen <= other.started for one, other in zip(runs, runs[1:], strict=False))


def test_the_flag_turns_it_off(site, proxy):
    requests = []
    proxy.inspect = requests.append
    start_command(site, "--no-lease-ahead")
    run_batch(site, "brief")
    assert not any(AHEAD in it for it in requests)


@pytest.mark.parametrize("start", [start_command, start_program])
def test_a_blocked_worker_keeps_no_other_job(site, proxy, start):
    start(site)
    warm_up(site, proxy, "brief")
    variant = SLEEP if start is start_program else 0
    frozen, others = enqueue_around(site, "brief", {"does": "freeze", "variant": variant})
    site.wait_for_start(frozen)
    until(lambda: site.group("brief")["in_flight"] == 1)

    start_command(site)
    for job in others:
        status = site.wait_for_end(job)
        assert (status["state_name"], status["attempts"]) == ("done", 1)
        assert [run.name for run in site.records.runs(job)] == [status["result"]]


def test_a_crash_costs_no_other_job_an_attempt(site, proxy):
    start_command(site)
    warm_up(site, proxy, "brief")
    _, others = enqueue_around(site, "brief", {"does": "crash"})

    for job in others:
        status = site.wait_for_end(job)
        assert (status["state_name"], status["attempts"]) == ("done", 1)
