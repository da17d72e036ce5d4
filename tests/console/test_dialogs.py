"""A dialog says what its action really does."""

import pytest
from playwright.sync_api import expect

from browser import MARKUP, consume, create, declare, publish
from harness import until
from test_dead_letters import fail
from test_jobs import HOUR_MS, open_job, press, status
from test_steps import start_parent, states


@pytest.fixture
def dialog(page):
    return page.get_by_role("dialog")


def test_deleting_a_topic_counts_its_dead_letters(page, node, dialog):
    create(node, "orders")
    fail(node, 300, "junk")
    page.goto(f"{node.console}#/topics/orders")
    press(page, "Delete…")
    expect(dialog).to_contain_text("It has 0 unsettled messages and 300 dead letters.")


def test_a_declared_schedule_belongs_to_the_code(page, node, dialog):
    create(node, "report", preset="jobs")
    declare(node, "host", ["report"], schedule={"cron": "@yearly", "message": {"payload": {}}})
    page.goto(f"{node.console}#/schedules")
    press(page, "Pause", "Change…")
    expect(dialog).to_contain_text("lasts until a deploy changes")

    press(page, "Close", "Delete…")
    expect(dialog).to_contain_text("the next worker that starts creates it again")
    press(page, "Delete")
    expect(dialog.locator(".notice.bad")).to_contain_text("a live worker declares this schedule")
    assert node.http("GET", "/v1/topics/report/schedules/task").json()["paused"]


def test_a_changed_limit_lasts_until_the_code_changes_it(page, node, dialog):
    def limit_after_start(declared):
        declare(node, "host", ["report"], settings={"rate_limit": declared})
        return node.http("GET", "/v1/topics/report/groups/default").json()["settings"]["rate_limit"]

    create(node, "report", preset="jobs")
    assert limit_after_start(100) == 100
    for path in ["topics/report/settings", "topics/report/groups/default", "tasks/report"]:
        page.goto(f"{node.console}#/{path}")
        if path == "tasks/report":
            press(page, "Change limits…")
        expect(page.get_by_text("lasts until a deploy changes").first).to_be_visible()

    page.get_by_label("rate_limit", exact=True).fill("2")
    press(page, "Save changes")
    expect(dialog).to_contain_text("Saved rate_limit.")
    assert [limit_after_start(100), limit_after_start(50)] == [2, 50]


def test_canceling_a_parent_in_a_list_reports_its_children(page, node, dialog):
    parent, children = start_parent(node, 3)
    consume(node, "resize")
    page.goto(f"{node.console}#/jobs?task=album")
    page.get_by_label(f"Select {parent}").check()
    press(page, "Cancel…")
    expect(dialog).to_contain_text("Any child jobs are canceled too, but a running one finishes its run.")

    press(page, "Cancel 1 job")
    expect(dialog).to_contain_text("1 descendant may still run.")
    assert states(node, children) == ["leased", "canceled", "canceled"]


def test_canceling_a_job_includes_children_that_the_page_has_not_seen(page, node, dialog):
    parent, children = start_parent(node, 2)
    page.route("**/saved?*", lambda route: route.abort())
    page.goto(f"{node.console}#/jobs/{parent}")
    press(page, "Cancel…")
    expect(dialog).to_contain_text("Any child jobs are canceled too")
    press(page, "Cancel the job")
    until(lambda: states(node, children) == ["canceled"] * 2)


@pytest.mark.parametrize("is_list", [False, True])
def test_a_cancel_offers_to_stop_a_job_that_has_started(page, node, dialog, is_list):
    create(node, "orders", lease_ms=HOUR_MS)
    publish(node, "orders", [{"payload": 1}] * 2)
    if is_list:
        page.goto(f"{node.console}#/topics/orders/jobs")
        page.get_by_label("Select all").check()
    else:
        open_job(page, node)
    press(page, "Cancel…")

    consume(node, "orders")
    press(page, "Cancel 2 jobs" if is_list else "Cancel the job")
    expect(dialog).to_contain_text("started in the meantime")
    expect(dialog).not_to_contain_text("option")
    assert status(node)["state_name"] == "running"

    press(page, "Cancel 1 running job…" if is_list else "Cancel the running job")
    if is_list:
        press(page, "Cancel 1 job")
    until(lambda: status(node)["state_name"] == "canceled")


def test_unbinding_names_the_headers(page, node, dialog):
    create(node, "orders")
    node.http("POST", "/v1/exchanges", {"name": "events", "type": "headers"})
    node.http("POST", "/v1/exchanges/events/bind", {"topic": "orders", "match": {"headers": {"region": MARKUP}}})
    page.goto(f"{node.console}#/exchanges/events")
    press(page, "Unbind…")
    expect(dialog).to_contain_text(f"region is {MARKUP}")
