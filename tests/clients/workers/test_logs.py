"""What the app's own logger hears of deaths and crashes."""

import os
import signal
from functools import partial

import pytest

from harness import until

FAILURE = {"does": "raise", "variant": 8}


@pytest.fixture
def worker(site):
    worker = site.launch(program="logged")
    until(lambda: logged(site, "worker"), timeout_s=60)
    return worker


def logged(site, text):
    return [line for line in site.records.lines("log") if text in line["message"]]


def test_death_is_stored_before_it_is_logged(site, worker):
    site.wait_for_start(site.enqueue("plain", "hold"))
    (site.directory / "crash-at-death").touch()
    job = site.enqueue("once", **FAILURE)

    until(lambda: logged(site, "is dead"))
    assert site.status(job)["state_name"] == "dead"
    site.open_gate()
    until(lambda: site.group("plain")["depth"] == 0)
    assert worker.stop() == 0

    assert [(it["job"], it["is_error"], it["has_error"]) for it in logged(site, "is dead")] == [(job, True, True)]
    assert len(site.records.runs(job)) == 1


def test_death_is_logged_after_its_process_has_ended(site, proxy, worker):
    held = site.wait_for_start(site.enqueue("plain", "hold")).job
    job = site.enqueue("once", **FAILURE, ms=2000)
    run = site.wait_for_start(job)
    proxy.error_status = 503

    # The ticks of the other job show that the process has had the time to report the failure.
    ended_at = until(lambda: site.records.runs(job)[0].events.get("end"))
    until(lambda: site.records.runs(held)[0].last_seen > ended_at + 1)
    assert not logged(site, "is dead")
    os.kill(run.pid, signal.SIGKILL)
    until(lambda: logged(site, "is replaced"))

    proxy.error_status = None
    site.open_gate()
    until(lambda: logged(site, "is dead"))
    assert worker.stop() == 0
    (death,) = logged(site, "is dead")
    assert (death["job"], death["is_error"], death["message"].endswith("its own cause")) == (job, True, True)
    assert (site.status(job)["state_name"], len(site.records.runs(job))) == ("dead", 1)


def test_canceled_job_is_not_logged_as_dead(site, worker):
    job = site.wait_for_start(site.enqueue("once", **FAILURE, ms=2000)).job
    site.node.http("POST", f"/v1/jobs/{job}/cancel", {"running": True})

    (line,) = until(lambda: logged(site, "its own cause"))
    assert (line["job"], line["is_error"], "is dead" in line["message"]) == (job, False, False)
    assert site.wait_for_end(job)["state_name"] == "canceled"


def test_crash_of_the_only_process_reaches_the_logger(site, worker):
    held = site.wait_for_start(site.enqueue("plain", "hold")).job
    site.enqueue("once", "exit")

    until(lambda: logged(site, "ended with status 3, and is replaced") and logged(site, held))
    assert "ended with" not in worker.log()


def test_result_that_is_too_large_is_an_error(site, worker):
    job = site.enqueue("oversized", "work")
    (line,) = until(lambda: logged(site, "has run, but"))
    assert (line["job"], line["is_error"]) == (job, True)


def test_result_that_a_proxy_refuses_is_an_error(site, proxy, worker):
    proxy.inspect = lambda data: 413 if b'"result":' in data else None
    job = site.enqueue("plain", "work")
    (line,) = until(lambda: logged(site, "413"))
    assert (line["job"], line["is_error"]) == (job, True)


def test_crash_without_a_job_and_failed_start_are_errors(site, worker):
    run = site.wait_for_start(job := site.enqueue("plain", "work"))
    site.wait_for_end(job)
    (site.directory / "exit-at-import").touch()
    os.kill(run.pid, signal.SIGKILL)

    for text in ("and is replaced", "status 3 before it"):
        (line,) = until(partial(logged, site, text))
        assert line["is_error"], line
