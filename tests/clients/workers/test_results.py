"""Waiting for results: many at once, and through outages."""

import json
import time

import pytest

from harness import until
from harness.proxy import proxy_to

CONNECTIONS_MAX = 4


def assert_results_arrive(site, caller, jobs):
    output = caller.communicate(timeout=600)[0]
    assert caller.returncode == 0

    last_runs = {run.job: run.name for run in site.records.runs()}
    assert json.loads(output) == [last_runs[job] for job in jobs]


@pytest.mark.timeout(900)
@pytest.mark.parametrize("batches", [1, pytest.param(20, marks=pytest.mark.long)], ids=["1000", "20000"])
def test_many_results_share_a_few_connections(site, batches):
    site.create_topic("plain")
    site.create_topic("other")
    jobs = [job for _ in range(batches) for job in site.enqueue_many(1000, "plain", "work")]

    with proxy_to(site.node.ports["http"]) as proxy:
        # A request that times out is repeated on a new connection, which the proxy would count.
        caller = site.start_caller(jobs, proxy.endpoint, client_timeout_s=120)
        site.launch("--concurrency=32")

        # Each publish has a new connection and is not retried, so one refusal fails the test.
        until(lambda: site.enqueue("other", "work") and site.status(jobs[-1])["state_name"] == "done", timeout_s=600)
        assert_results_arrive(site, caller, jobs)
        assert proxy.connections_max <= CONNECTIONS_MAX


@pytest.mark.parametrize("outage", ["broker", pytest.param("proxy", marks=pytest.mark.long)])
def test_result_outlasts_an_outage(site, proxy, outage):
    site.create_topic("plain")
    job = site.enqueue("plain", "work")
    caller = site.start_caller([job], proxy.endpoint, client_timeout_s=2)

    # The restart also ends the request that is waiting, so that the proxy sees a new one.
    proxy.error_status = 404 if outage == "proxy" else None
    site.node.kill()
    time.sleep(3)
    site.node.start()
    until(site.node.is_ready)
    proxy.error_status = None

    site.launch()
    assert_results_arrive(site, caller, [job])
