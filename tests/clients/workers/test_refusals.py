"""A worker repeats no request that the broker, or a proxy's limit on sizes, has refused for good."""

import pytest

from harness import until

from .scripts import HOUR_MS, op, run, sleep, text

pytestmark = pytest.mark.parametrize("style", ["python", "typescript"])

REFUSALS = {
    "proxy": (413, None),
    "broker": (400, {"error": "an invalid item", "code": "INVALID", "outcome": "refused"}),
}
either_refusal = pytest.mark.parametrize("refuser", REFUSALS)
LARGE = b"x" * 100


def refuse(proxy, refuser, mark):
    """Refuses each request that contains `mark`."""
    status, proxy.refusal = REFUSALS[refuser]
    proxy.inspect = lambda data: status if mark in data else None


@either_refusal
def test_a_refused_result_is_dropped_alone(steps, proxy, refuser):
    refuse(proxy, refuser, LARGE)
    steps.serve()
    large, *others = steps.enqueue_all([[text(len(LARGE))], *[[text(1)]] * 5])

    status = steps.site.wait_for_end(large)
    assert (status["state_name"], status["result_error"]) == ("done", "the broker or a proxy has refused it")
    assert [steps.result(job) for job in others] == [["x"]] * 5
    assert len(steps.lines("middleware", large)) == 1


def test_a_result_survives_the_refusal_of_the_receive_beside_it(steps, proxy):
    refused = []

    def refuse_both(data):
        if b'"action":"ack"' in data and b'"receive"' in data:
            refused.append(data)
            return 413
        return None

    proxy.inspect = refuse_both
    steps.site.create_topic("parent")
    # With one slot and a backlog, the first ack asks for the next job.
    jobs = steps.enqueue_all([[text(1)]] * 2)
    steps.serve("--concurrency=1")
    assert [steps.result(job) for job in jobs] == [["x"]] * 2
    assert refused


@either_refusal
def test_a_refused_postponement_costs_no_attempt(steps, proxy, refuser):
    refuse(proxy, refuser, b'"action":"postpone"')
    steps.serve()
    job = steps.enqueue(sleep("nap", HOUR_MS))

    until(lambda: len(steps.lines("middleware", job)) > 1)
    first, *later = steps.site.leases(job)
    assert (first.outcome, {lease.attempt for lease in later}) == ("released", {1})


def test_a_refused_error_text_still_fails_the_attempt(steps, proxy):
    refuse(proxy, "proxy", b"planned failure")
    steps.tasks["parent"] = {"max_attempts": 1}
    steps.serve()
    job = steps.enqueue(op("fail"))

    steps.death(job)
    assert steps.site.leases(job)[-1].outcome == "nacked"


def test_a_step_that_is_too_large_for_a_proxy_fails(steps, proxy):
    refuse(proxy, "proxy", LARGE)
    steps.tasks["parent"] = {"max_attempts": 1}
    steps.serve()
    assert "413" in steps.death(steps.enqueue(run("large", value=LARGE.decode())))["last_error"]


def test_a_declaration_that_is_too_large_for_a_proxy_fails_the_start(steps, proxy):
    refuse(proxy, "proxy", b"POST /v1/declarations")
    worker = steps.launch()
    assert until(worker.process.poll) == 1
    assert "client_max_body_size" in worker.log()
