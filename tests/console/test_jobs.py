"""Reading why a job has not run, and making it run from its page."""

import os
import subprocess
import sys
import time
from pathlib import Path

import pytest
from playwright.sync_api import expect

from browser import consume, create, publish, reject, settle
from harness import until
from test_messages import raw
from test_topics import fact

HOUR_MS = 3_600_000
TOPIC = "/v1/topics/orders"
DELAYED = {"payload": "job", "delay_ms": HOUR_MS}


def open_job(page, node, offset=0, reason=None):
    page.goto(f"{node.console}#/topics/orders/jobs/0/{offset}")
    if reason:
        expect(page.get_by_role("list", name="Why messages wait").locator("code")).to_have_text(reason)


def press(page, *names):
    for name in names:
        page.get_by_role("button", name=name, exact=True).click()


def block(page, title):
    """The text block of the card with this title."""
    return page.locator(".card", has=page.get_by_role("heading", name=title, exact=True)).locator("pre")


def run_next(node):
    message = node.http("GET", f"{TOPIC}/consume?wait=20s").json()
    settle(node, "orders", [message["receipt_handle"]])
    return message


def status(node):
    return node.http("GET", f"{TOPIC}/jobs/0/0?group=default").json()


def test_delayed(page, node):
    create(node, "orders")
    publish(node, "orders", [DELAYED])
    open_job(page, node, reason="delayed")

    press(page, "Reschedule…")
    page.get_by_label("Unit").select_option("hours")
    press(page, "Reschedule")
    expect(page.locator(".timeline strong").last).to_have_text("Rescheduled")
    job = status(node)
    assert 9 * HOUR_MS < job["due_in_ms"] <= 10 * HOUR_MS

    def shown():
        return time.mktime(time.strptime(fact(page, "Due").inner_text()[:19], "%Y-%m-%d %H:%M:%S"))

    until(lambda: abs(shown() - job["due_at_ms"] / 1000) < 60, timeout_s=20)

    press(page, "Run now")
    assert run_next(node)["payload"] == "job"


def test_backoff_and_key_order(page, node):
    create(node, "orders", order="key")
    publish(node, "orders", [{"key": "anna", "payload": payload} for payload in ["first", "second"]])
    settle(node, "orders", consume(node, "orders"), settle="nack", delay_ms=HOUR_MS, reason="timed out")

    open_job(page, node, reason="backoff")
    expect(fact(page, "Attempts")).to_have_text("1")
    expect(block(page, "Last error")).to_have_text("timed out")
    expect(fact(page, "Due")).to_be_visible()
    press(page, "Run now")
    handles = consume(node, "orders", wait="20s")
    assert handles
    settle(node, "orders", handles, settle="nack", delay_ms=HOUR_MS)

    open_job(page, node, 1, "key_order")
    press(page, "Run 0:1 now")
    assert [run_next(node)["payload"] for _ in range(2)] == ["first", "second"]


def test_paused(page, node):
    create(node, "orders")
    publish(node, "orders", [DELAYED])
    node.http("POST", f"{TOPIC}/groups/default/pause")

    open_job(page, node)
    press(page, "Run now", "Resume the group")
    assert run_next(node)["payload"] == "job"


@pytest.mark.parametrize("limit", ["rate_limit", "max_leases", "max_in_flight"])
def test_limited(page, node, limit):
    create(node, "orders", rate_interval_ms=HOUR_MS, **{limit: 1})
    publish(node, "orders", [{"payload": "other"}, {"payload": "job"}])
    consume(node, "orders", lease_ms=600_000)

    open_job(page, node, 1, limit)
    press(page, "Change limits…")
    page.get_by_label(limit, exact=True).fill("0")
    press(page, "Save changes")
    assert run_next(node)["payload"] == "job"


def test_behind_higher_priorities(page, node):
    create(node, "orders", partitions=3, max_priority=2)
    publish(node, "orders", [{"payload": "job"}] + [{"payload": "other", "priority": 1}] * 3)
    consume(node, "orders", lease_ms=600_000)

    open_job(page, node, reason="priority")
    page.route("**/produce/batch", lambda route: (route.fetch(), route.abort()), times=1)
    press(page, "Raise its priority…", "Replace the job")
    expect(page.get_by_role("dialog")).to_contain_text("canceled, but its copy is not confirmed")
    press(page, "Replace the job")
    expect(page.get_by_role("dialog")).to_contain_text("Stored as message 2:1")

    assert [run_next(node)["payload"] for _ in range(2)] == ["job", "other"]
    assert status(node)["state"] == "canceled"


@pytest.mark.parametrize("has_group", [True, False])
def test_no_worker(page, node, tmp_path, has_group):
    create(node, "orders", default_group=has_group)
    publish(node, "orders", [{"payload": "job"}])
    open_job(page, node, reason="no_consumer")
    press(page, "Start a worker…")

    (tmp_path / "your_app.py").write_text("handle = print")
    command = [sys.executable, "-c", page.locator("dialog pre").inner_text()]
    variables = os.environ | {"PYTHONPATH": str(Path(__file__).parents[2] / "clients/python/src")}
    with subprocess.Popen(command, cwd=tmp_path, env=variables) as worker:
        try:
            until(lambda: status(node)["state"] == "acked", timeout_s=60)
        finally:
            worker.kill()


def test_retry_runs_exactly_that_job_once(page, node):
    create(node, "orders")
    ids = publish(node, "orders", [{"payload": payload} for payload in ["acked", "job", "other"]])
    run_next(node)
    reject(node, "orders", 2, "card declined")
    sent = []
    page.on("request", lambda request: request.method == "POST" and sent.append(request.url))

    open_job(page, node, 1)
    expect(block(page, "Last error")).to_have_text("card declined")
    page.get_by_role("button", name="Retry").dblclick()
    expect(fact(page, "State")).to_have_text("pending")
    expect(page.get_by_role("button", name="Retry")).to_have_count(0)
    expect(page.get_by_role("dialog")).to_have_count(0)

    assert sent == [f"{node.console}v1/jobs/{ids[1]}/retry"]
    assert run_next(node)["id"] == ids[1]
    assert node.http("GET", f"/v1/jobs/{ids[2]}").json()["state"] == "dead"


def test_retry_applies_to_the_shown_group_and_reports_a_lost_response(page, node):
    create(node, "orders")
    node.http("PUT", f"{TOPIC}/groups/audit", {})
    (job,) = publish(node, "orders", [{"payload": "job"}])
    for group in ["default", "audit"]:
        reject(node, "orders", 1, "card declined", group=group)

    page.goto(f"{node.console}#/jobs/{job}?group=audit")
    page.route("**/retry", lambda route: (route.fetch(), route.abort()), times=1)
    press(page, "Retry")
    expect(page.get_by_role("dialog")).to_contain_text("The change may have been applied")
    expect(fact(page, "State")).to_have_text("pending")
    assert status(node)["state"] == "dead"


def test_canceled(page, node):
    create(node, "orders")
    message = raw(b"\xff" * 300_000, key="anna", headers={"source": "shop"}, delay_ms=HOUR_MS)
    publish(node, "orders", [message])

    open_job(page, node)
    press(page, "Cancel…", "Cancel the job")
    expect(fact(page, "State")).to_have_text("canceled")
    expect(page.locator(".timeline strong").last).to_have_text("Dropped: canceled")

    press(page, "Publish again…", "Publish the copy")
    copy = run_next(node)
    assert (copy["offset"], copy["key"], copy["payload"]) == (1, "anna", message["payload"])
    assert copy["headers"] == [{"name": "source", "value": "shop"}]


def test_cancel_in_one_group(page, node):
    create(node, "orders")
    node.http("PUT", f"{TOPIC}/groups/audit", {})
    publish(node, "orders", [DELAYED])

    open_job(page, node)
    page.get_by_role("link", name="Status and actions").click()
    expect(fact(page, "Group")).to_have_text("audit")
    press(page, "Cancel…")
    expect(page.get_by_role("dialog")).to_contain_text("does not affect orders/default")
    press(page, "Cancel the job")

    expect(fact(page, "State")).to_have_text("canceled")
    assert status(node)["state"] == "scheduled"


def test_outdated_dialog_cancels_nothing(page, node):
    create(node, "orders")
    publish(node, "orders", [{"payload": "job"}])
    open_job(page, node)
    press(page, "Cancel…")

    consume(node, "orders", lease_ms=600_000)
    press(page, "Cancel the job")
    expect(page.get_by_role("dialog")).to_contain_text("started in the meantime")

    node.http("DELETE", TOPIC)
    create(node, "orders")
    publish(node, "orders", [DELAYED])
    press(page, "Cancel the running job")
    expect(page.get_by_role("dialog")).to_contain_text("deleted and created again")
    assert status(node)["state"] == "scheduled"
