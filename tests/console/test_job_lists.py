"""A group's jobs by state, and the actions on many of them."""

import re

from playwright.sync_api import expect

from browser import MARKUP, consume, create, finish, publish, reject, settle
from test_accessibility import findings
from test_jobs import DELAYED, HOUR_MS, press
from test_topics import fact

TRACE = f"KeyError: {MARKUP}\n  File tasks.py, line 31"


def open_jobs(page, node, state):
    page.goto(f"{node.console}#/topics/orders/jobs?state={state}")


def tabs(page):
    return page.get_by_role("navigation", name="Jobs by state").get_by_role("link")


def listed(page):
    return page.locator("tbody td.job a")


def selection(page):
    return page.get_by_role("group", name="Selected jobs")


def test_each_state_has_a_counted_tab(page, node):
    create(node, "orders", lease_ms=600_000, retry_backoff_base_ms=HOUR_MS, retry_backoff_max_ms=HOUR_MS)
    ids = publish(node, "orders", [{"payload": f"job {number}"} for number in range(1, 8)] + [DELAYED] * 3)
    finish(node, "orders", result={"html": MARKUP, "id": 9007199254740993})
    reject(node, "orders", 1, TRACE)
    settle(node, "orders", consume(node, "orders"), settle="nack", reason="timed out")
    node.http("GET", "/v1/topics/orders/consume", headers={"X-Narad-Client": MARKUP})
    node.http("POST", f"/v1/jobs/{ids[4]}/cancel")

    page.goto(f"{node.console}#/topics/orders/groups/default")
    counts = ["Pending 2", "Delayed 3", "Retrying 1", "Running 1", "Done 1", "Dead 1", "Canceled 1", "Dropped 0"]
    expect(tabs(page)).to_have_text(counts)
    for state, jobs, text in [
        ("Pending", ["0:6", "0:7"], "job 7"),
        ("Running", ["0:4"], f"HTTP {MARKUP} 127.0.0.1"),
        ("Delayed", ["0:8", "0:9", "0:10"], "job"),
        ("Retrying", ["0:3"], "timed out"),
        ("Done", ["0:1"], "9007199254740993"),
        ("Canceled", ["0:5"], ids[4]),
        ("Dead", ["0:2"], "job 2"),
    ]:
        tabs(page).filter(has_text=state).click()
        expect(listed(page)).to_have_text(jobs)
        expect(page.locator("tbody").last).to_contain_text(text)
        expect(page.locator("main img")).to_have_count(0)

    page.locator("td summary").click()
    expect(page.locator("td pre")).to_have_text(TRACE)
    assert findings(page) == []

    page.goto(f"{node.console}#/topics/orders/messages/0/4")
    expect(fact(page, "Worker")).to_contain_text(MARKUP)


def test_pending_jobs_need_no_group(page, node):
    create(node, "orders", default_group=False)
    publish(node, "orders", [{"payload": MARKUP}])

    open_jobs(page, node, "pending")
    expect(listed(page)).to_have_text(["0:1"])
    expect(page.locator("tbody")).to_contain_text("<img")
    expect(page.locator("main img")).to_have_count(0)


def test_outcomes_are_told_apart(page, node):
    create(node, "orders")
    ids = publish(node, "orders", [{"payload": 1}] * 32)
    node.http("POST", f"/v1/jobs/{ids[0]}/cancel")
    settle(node, "orders", consume(node, "orders", 30))
    node.http("POST", "/v1/topics/orders/purge", {})

    open_jobs(page, node, "done")
    expect(tabs(page)).to_contain_text(["Done 30", "Canceled 1", "Dropped 1"])
    expect(listed(page)).to_have_text([f"0:{sequence}" for sequence in range(31, 6, -1)])

    for outcome, job in [("Canceled", "0:1"), ("Dropped", "0:32")]:
        tabs(page).filter(has_text=outcome).click()
        expect(listed(page)).to_have_text([job])


def test_finished_jobs_are_found_below_a_long_backlog(page, node):
    create(node, "orders")
    ids = publish(node, "orders", [{"payload": 1}] * 3000)
    finish(node, "orders", result=1)
    node.http("POST", f"/v1/jobs/{ids[-1]}/cancel")

    open_jobs(page, node, "done")
    expect(listed(page)).to_have_text(["0:1"])
    tabs(page).filter(has_text="Canceled").click()
    expect(listed(page)).to_have_text(["0:3000"])


def test_bulk_actions(page, node):
    create(node, "orders")
    publish(node, "orders", [{"payload": 1}] * 2 + [DELAYED] * 3)
    reject(node, "orders", 2, "declined")

    open_jobs(page, node, "delayed")
    expect(page.get_by_role("button", name="Run now")).to_be_disabled()
    for job in ["0:3", "0:5"]:
        page.get_by_label(f"Select {job}").check()
    press(page, "Run now…", "Run 2 jobs", "Close")
    expect(listed(page)).to_have_text(["0:4"])

    open_jobs(page, node, "dead")
    page.get_by_label("Select all").check()
    press(selection(page), "Retry…")
    press(page, "Retry 2 jobs", "Close")
    expect(page.get_by_text("No dead jobs")).to_be_visible()

    open_jobs(page, node, "pending")
    expect(listed(page)).to_have_count(4)
    page.get_by_label("Select all").check()
    page.get_by_label("Select 0:5").uncheck()
    expect(page.get_by_label("Select all")).not_to_be_checked()
    press(page, "Cancel…", "Cancel 3 jobs")
    expect(page.get_by_role("dialog")).to_contain_text("3 jobs canceled.")
    expect(listed(page)).to_have_text(["0:5"])


def test_a_selection_holds_the_list_and_reports_what_has_changed(page, node):
    create(node, "orders", lease_ms=600_000)
    publish(node, "orders", [{"payload": 1}] * 2)
    open_jobs(page, node, "pending")
    page.get_by_label("Select all").check()

    consume(node, "orders")
    publish(node, "orders", [{"payload": 1}] * 5)
    expect(tabs(page).first).to_have_text("Pending 6")
    expect(listed(page)).to_have_text(["0:1", "0:2"])

    press(page, "Cancel…", "Cancel 2 jobs")
    expect(page.get_by_role("dialog")).to_contain_text(re.compile("0:1 started in the meantime.*1 job canceled, of 2"))
    expect(listed(page)).to_have_count(5)


def test_actions_apply_to_the_chosen_group(page, node):
    create(node, "orders")
    node.http("PUT", "/v1/topics/orders/groups/audit", {})
    publish(node, "orders", [{"payload": 1}] * 2)
    for group in ["default", "audit"]:
        reject(node, "orders", 1, "declined", group=group)

    open_jobs(page, node, "dead")
    expect(tabs(page).nth(5)).to_have_text("Dead 1")
    page.get_by_label("Group", exact=True).select_option("audit")
    expect(page).to_have_url(re.compile("group=audit"))
    expect(listed(page)).to_have_attribute("href", re.compile("group=audit"))
    page.get_by_label("Select all").check()
    press(selection(page), "Retry…")
    press(page, "Retry 1 job", "Close")
    expect(page.get_by_text("No dead jobs")).to_be_visible()
    # The broker counts unsettled dead letters only for the whole topic.
    expect(tabs(page).nth(5)).to_have_text("Dead ≤ 1")
    assert node.balance("orders") == {"produced": 2, "dlq": 1, "depth": 1}
