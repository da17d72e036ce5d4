"""A figure or a state is true, or absent."""

import random
import re
import time

import pytest
from playwright.sync_api import expect

from browser import consume, create, enqueue, publish, reject, settle, shop_worker
from harness import until
from harness.nodes import Node, running, token, token_entry
from test_access import PASSWORD, enter
from test_job_lists import listed, tabs
from test_jobs import HOUR_MS, block, press
from test_steps import headline, lease, rows, start, states
from test_topics import fact


@pytest.fixture
def secured(tmp_path):
    tokens = [token_entry("admin", admin=[]), token_entry("shop", produce=["album"])]
    node = Node(tmp_path, listen_sqs="off", tokens=tokens)
    with running(node):
        yield node


def restart(node):
    node.stop()
    node.start()
    until(node.is_ready)


def test_a_purged_job_offers_no_retry(page, node):
    job, send = start(node)
    send("save", {"values": {"first": 1}})
    send("dead", {"reason": "bug"})
    page.goto(f"{node.console}#/jobs/{job}")
    remedies = page.get_by_role("button", name=re.compile("Retry|Purge"))
    expect(remedies).to_have_count(3)

    press(page, "Purge…", "Purge the job")
    expect(fact(page, "State")).to_have_text("purged")
    expect(page.locator(".timeline strong").last).to_have_text("Purged")
    expect(page.get_by_text("can no longer be retried")).to_be_visible()
    expect(remedies).to_have_count(0)
    expect(page.get_by_role("button", name="Enqueue again")).to_be_enabled()


def test_purged_jobs_count_as_dropped(page, node):
    create(node, "album", preset="jobs")
    publish(node, "album", [{"payload": 1}] * 30)
    reject(node, "album", 30, "bug")
    node.http("POST", "/v1/topics/album/dlq", {"action": "redrive", "limit": 10})
    settle(node, "album", consume(node, "album", 10))
    node.http("POST", "/v1/topics/album/dlq", {"action": "purge"})

    for path in ["jobs?task=album&state=dropped", "topics/album/jobs?state=dropped"]:
        page.goto(f"{node.console}#/{path}")
        expect(tabs(page)).to_contain_text(["Done 10", "Dead 0", "Dropped 20"])
        expect(page.get_by_role("cell", name="purged")).to_have_count(20)


def test_the_commonest_error_is_the_commonest_and_leads_to_its_jobs(page, node):
    create(node, "album", preset="jobs")
    publish(node, "album", [{"payload": 1}] * 21)
    reject(node, "album", 20, "HTTP 401 from gateway")
    reject(node, "album", 1, "HTTP 500 from gateway")
    page.goto(f"{node.console}#/tasks/album")
    expect(block(page, "Commonest error")).to_have_text("HTTP 401 from gateway")
    expect(page.get_by_text("20 of the last 21 failures")).to_be_visible()

    page.get_by_role("link", name="See the jobs with this error").click()
    expect(listed(page)).to_have_count(20)


@pytest.mark.long
def test_a_task_that_fails_most_jobs_is_flagged_and_stays_so(page, node):
    create(node, "album", preset="jobs", max_attempts=1)
    page.goto(f"{node.console}#/tasks")
    finding = page.get_by_text("Failing task")
    rng = random.Random(1)

    def work():
        publish(node, "album", [{"payload": 1}] * 20)
        for handle in consume(node, "album", 20):
            settle(node, "album", [handle], **({"settle": "nack", "reason": "bug"} if rng.random() < 0.6 else {}))
        return finding.is_visible()

    until(work, timeout_s=60)
    end = time.monotonic() + 15
    while time.monotonic() < end:
        assert work()


def test_a_canceled_job_says_that_it_still_runs(page, node):
    job, send = start(node)
    node.http("POST", f"/v1/jobs/{job}/cancel?running=true")
    page.goto(f"{node.console}#/jobs/{job}")
    expect(page.get_by_text("its worker has yet to stop it")).to_be_visible()
    topic = node.http("GET", f"/v1/jobs/{job}").json()["topic"]
    for jobs in (f"topics/{topic}/jobs", "jobs"):
        page.goto(f"{node.console}#/{jobs}?state=canceled")
        expect(tabs(page)).to_contain_text(["Running 0", "Canceled 1"])
    listed(page).click()
    send("release", {})
    expect(page.get_by_text("was canceled, and will not run")).to_be_visible()


def test_an_unknown_worker_is_not_shown_as_an_id(page, node):
    job, _ = start(node)
    restart(node)
    page.goto(f"{node.console}#/jobs/{job}")
    expect(fact(page, "State")).to_have_text("running")
    expect(fact(page, "Worker")).to_have_count(0)


def test_a_worker_keeps_its_running_job_through_a_restart(page, node):
    with shop_worker(node):
        (job,) = enqueue(node, "export_orders", "seconds", [600])
        until(lambda: states(node, [job]) == ["leased"])
        restart(node)
        page.goto(f"{node.console}#/workers")
        expect(rows(page, "Workers")).to_contain_text(re.compile(r"7 of 8.*shop.export_orders"), timeout=40_000)


def test_a_short_history_does_not_pass_for_an_hour(page, node):
    create(node, "album", preset="jobs")
    publish(node, "album", [{"payload": 1}] * 3)
    reject(node, "album", 3, "bug")
    restart(node)
    page.goto(f"{node.console}#/tasks/album")
    expect(page.get_by_role("heading", name=re.compile(r"^Since \d\d:\d\d"))).to_be_visible()
    expect(page.get_by_text("The last hour")).to_have_count(0)
    expect(page.get_by_text("No recent failure")).to_have_count(0)


def test_a_schedule_says_that_its_figures_omit_manual_runs(page, node):
    create(node, "orders")
    node.http("PUT", "/v1/topics/orders/schedules/report", {"cron": "@yearly", "message": {"payload": 1}})
    page.goto(f"{node.console}#/schedules")
    press(page, "Run now…", "Run now")
    expect(page.get_by_role("dialog")).to_contain_text("Stored as message")
    expect(fact(page, "Last scheduled run")).to_have_text("never")
    expect(fact(page, "Scheduled runs")).to_have_text("0")


@pytest.mark.long
def test_a_finding_counts_the_hung_jobs(page, node):
    create(node, "album", preset="jobs", lease_ms=HOUR_MS)
    publish(node, "album", [{"payload": 1}] * 3)
    consume(node, "album", 3)
    page.goto(f"{node.console}#/overview")
    expect(page.locator(".findings p", has_text="Hung job")).to_be_visible(timeout=90_000)
    expect(page.locator(".findings p", has_text="Hung job")).to_contain_text("album 3 jobs, for")


def test_a_producer_is_not_shown_the_last_run_as_the_whole(page, secured):
    job, send = start(secured)
    send("save", {"values": {"first": 1}})
    send("postpone", {}, delay_ms=1)
    lease(secured)("ack", {"result": 1})
    page.goto(f"{secured.console}#/jobs/{job}")
    enter(page, "Token", token("shop"))
    expect(headline(page)).to_have_text("Done")


def test_progress_is_complete_only_at_its_end(page, node):
    job, send = start(node)
    page.goto(f"{node.console}#/jobs/{job}")
    for value, text in [(0.996, "99 %"), (0.29, "29 %"), ({"done": 9.6, "total": 10}, "9 of 10"), (1, "100 %")]:
        send("save", {"values": {"progress": value}})
        expect(page.locator(".progress b")).to_have_text(text)


def test_buttons_follow_the_grants(page, secured):
    def grant(*actions):
        grants = [{"action": action, "patterns": ["orders"]} for action in actions]
        secured.http("PUT", "/v1/users/anna/grants", {"grants": grants})

    create(secured, "orders")
    secured.http("POST", "/v1/users", {"username": "anna", "password": PASSWORD, "grants": []})
    grant("read")
    page.goto(f"{secured.console}#/topics/orders")
    press(page, "Password")
    page.get_by_label("User name").fill("anna")
    enter(page, "Password", PASSWORD)
    button = page.get_by_role("button", name="Publish a message")
    expect(button).to_be_disabled()

    grant("read", "produce")
    button.click()
    page.get_by_label("Payload").fill("a draft")
    grant("read")
    for _ in range(2):
        page.wait_for_event("requestfinished", lambda request: request.url.endswith("whoami"))
    expect(page.get_by_label("Payload")).to_have_value("a draft")
    press(page, "Close")
    expect(button).to_be_disabled()


def test_a_revoked_token_is_the_reason_for_signing_in(page, secured):
    page.goto(secured.console)
    enter(page, "Token", token("shop"))
    expect(page.get_by_role("button", name="Sign out")).to_be_visible()
    secured.config["tokens"].pop()
    restart(secured)
    expect(page.get_by_role("alert")).to_contain_text("no longer accepts your token or password")

    enter(page, "Token", token("admin"))
    press(page, "Sign out")
    expect(page.get_by_role("heading", name="Sign in")).to_be_visible()
    expect(page.get_by_role("alert")).to_have_count(0)


def test_a_timed_pause_shows_its_end(page, node):
    create(node, "album", preset="jobs")
    (job,) = publish(node, "album", [{"payload": 1}])
    node.http("POST", "/v1/topics/album/groups/default/pause", {"duration_ms": 12 * HOUR_MS})
    for path in ["topics/album", "topics/album/groups/default", "tasks/album", f"jobs/{job}"]:
        page.goto(f"{node.console}#/{path}")
        page.reload()
        expect(page.get_by_text(re.compile(r"paused for another 12 h\.?$")).first).to_be_visible()
