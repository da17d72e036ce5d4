"""Listing, creating, changing, pausing, running and deleting schedules."""

from urllib.parse import quote

import pytest
from playwright.sync_api import expect

from browser import create
from test_jobs import press, run_next
from test_messages import raw
from test_topics import fact

PATH = "/v1/topics/orders/schedules/report"


def test_schedule_lifecycle(page, node):
    create(node, "orders")
    page.goto(f"{node.console}#/topics/orders/schedules")
    page.get_by_role("button", name="Create a schedule").click()
    page.get_by_label("Name").fill("report")
    page.get_by_label("Cron expression").fill("0 9 29 2 *")
    page.get_by_label("Time zone").fill("Mars/Olympus")
    page.keyboard.press("Enter")
    expect(page.locator("dialog .notice.bad")).to_contain_text("Mars/Olympus")
    page.get_by_label("Time zone").fill("Europe/Berlin")
    page.keyboard.press("Enter")
    expect(fact(page, "Repeats")).to_have_text("0 9 29 2 * in Europe/Berlin")

    page.goto(f"{node.console}#/schedules")
    page.get_by_role("button", name="Change").click()
    page.get_by_label("Repeat").select_option("interval")
    page.get_by_label("Unit").select_option("seconds")
    page.get_by_label("Payload").fill("tick")
    page.get_by_role("button", name="Save").click()
    expect(fact(page, "Repeats")).to_have_text("every 1 s")
    expect(fact(page, "Last scheduled run").get_by_role("link")).to_be_visible()
    press(page, "Pause")
    expect(fact(page, "State")).to_have_text("paused")
    expect(page.locator(".job-id code")).to_have_text(node.http("GET", PATH).json()["last_id"])
    fact(page, "Last scheduled run").get_by_role("link").click()
    expect(page.locator("pre")).to_have_text("tick")

    page.go_back()
    page.get_by_role("button", name="Delete").click()
    page.get_by_role("button", name="Delete", exact=True).click()
    expect(page.get_by_text("No schedules")).to_be_visible()
    expect(page.get_by_role("dialog")).to_have_count(0)


@pytest.mark.parametrize("path", ["schedules", "topics/orders/schedules"])
def test_pause_and_resume(page, node, path):
    create(node, "orders")
    node.http("PUT", PATH, {"cron": "@yearly", "message": {"payload": 1}})
    page.goto(f"{node.console}#/{path}")

    press(page, "Pause")
    expect(fact(page, "State")).to_have_text("paused")
    expect(fact(page, "Next")).to_have_count(0)
    assert node.http("GET", PATH).json()["paused"]

    press(page, "Resume")
    expect(fact(page, "Next")).to_be_visible()
    expect(fact(page, "State")).to_have_count(0)
    assert not node.http("GET", PATH).json()["paused"]


def test_run_now_publishes_once_despite_a_lost_response(page, node):
    create(node, "orders")
    node.http("PUT", PATH, {"cron": "@yearly", "message": {"payload": "tick"}})
    node.http("POST", f"{PATH}/pause")
    page.goto(f"{node.console}#/schedules")

    page.route("**/run", lambda route: (route.fetch(), route.abort()), times=1)
    press(page, "Run now…")
    for outcome in ["The change may have been applied", "Stored as message 0:1"]:
        press(page, "Run now")
        expect(page.get_by_role("dialog")).to_contain_text(outcome)

    message = run_next(node)
    expect(page.locator("dialog .job-id code")).to_have_text(message["id"])
    assert (message["payload"], node.balance("orders")["produced"]) == ("tick", 1)
    expect(fact(page, "State")).to_have_text("paused")


def test_ambiguous_cron_is_refused(page, node):
    create(node, "orders")
    page.goto(f"{node.console}#/topics/orders/schedules")
    page.get_by_role("button", name="Create a schedule").click()
    page.get_by_label("Name").fill("report")
    page.get_by_label("Cron expression").fill("0 0 */2 * SAT")
    page.keyboard.press("Enter")
    expect(page.get_by_role("dialog")).to_contain_text("Vixie cron")


@pytest.mark.parametrize("data", [b"\xff\x00", b'{"n":\r\n9007199254740993}'], ids=["binary", "JSON"])
def test_new_timing_keeps_the_message(page, node, data):
    create(node, "orders", partitions=4, max_priority=3)
    message = raw(data, key="a\nb", headers={"a:b": " c "}, ttl_ms=5000, priority=2)
    before = node.http("PUT", f"{PATH}?payload_encoding=base64", {"interval_ms": 3_600_000, "message": message}).json()

    page.goto(f"{node.console}#/schedules")
    page.get_by_role("button", name="Change").click()
    page.get_by_label("Every").fill("2")
    page.keyboard.press("Enter")

    expect(fact(page, "Repeats")).to_have_text("every 2 h")
    assert node.http("GET", f"{PATH}?payload_encoding=base64").json()["message"] == before["message"]


def test_paging_and_a_taken_name(page, node):
    create(node, "orders")
    for number in range(21):
        node.http("PUT", f"{PATH}{number:02}", {"cron": "@yearly", "message": {"payload": 1}})

    for path, title in [("schedules", "orders / report20"), ("topics/orders/schedules", "report20")]:
        page.goto(f"{node.console}#/{path}")
        page.get_by_role("link", name="Next").click()
        expect(page.get_by_role("heading", level=2)).to_have_text([title])

    page.get_by_role("button", name="Create a schedule").click()
    page.get_by_label("Name").fill("report00")
    page.get_by_label("Cron expression").fill("@daily")
    page.keyboard.press("Enter")
    expect(page.get_by_role("dialog")).to_contain_text("A schedule of this name exists")


def test_search_by_the_start_of_a_name_keeps_its_pages(page, node):
    create(node, "orders")
    for name in ["ann", *(f"bob+{number:02}" for number in range(21)), "cy bob+"]:
        node.http("PUT", path_of(name), {"cron": "@yearly", "message": {"payload": 1}})
    lists = []
    page.on("request", lambda it: "/v1/topics/orders/schedules" in it.url and lists.append(it.url))
    page.goto(f"{node.console}#/topics/orders/schedules")
    titles = page.get_by_role("heading", level=2)

    page.get_by_label("Search by prefix").fill("bob+")
    expect(titles).to_have_text([f"bob+{number:02}" for number in range(20)])
    page.get_by_role("link", name="Next").click()
    expect(titles).to_have_text(["bob+20"])

    page.get_by_label("Search by prefix").fill("a")
    expect(titles).to_have_text(["ann"])
    page.get_by_label("Search by prefix").fill("nn")
    expect(page.get_by_text("No name starts with nn")).to_be_visible()
    assert all("limit=20" in url for url in lists), "a topic can have 100,000 schedules"


def test_any_text_is_a_name(page, node):
    name, shown = "<b>a/../b?c#d%2F é|+\u202e", r"<b>a/../b?c#d%2F é|+\u202e"
    create(node, "orders")
    page.goto(f"{node.console}#/topics/orders/schedules")
    press(page, "Create a schedule")
    page.get_by_label("Name").fill(name)
    page.get_by_label("Cron expression").fill("@yearly")
    page.keyboard.press("Enter")
    expect(page.get_by_role("heading", level=2)).to_have_text([shown])

    page.goto(f"{node.console}#/schedules")
    expect(page.get_by_role("heading", level=2)).to_have_text([f"orders / {shown}"])
    press(page, "Change…")
    page.get_by_label("Cron expression").fill("@monthly")
    page.keyboard.press("Enter")
    expect(fact(page, "Repeats")).to_contain_text("@monthly")
    press(page, "Pause")
    expect(fact(page, "State")).to_have_text("paused")
    assert node.http("GET", path_of(name)).json()["paused"]

    press(page, "Run now…", "Run now")
    expect(page.get_by_role("dialog")).to_contain_text("Stored as message 0:1")
    page.keyboard.press("Escape")
    press(page, "Delete…")
    expect(page.get_by_role("dialog")).to_contain_text(f"Delete schedule {shown}")
    press(page, "Delete")
    expect(page.get_by_text("No schedules")).to_be_visible()


def path_of(name):
    return f"/v1/topics/orders/schedules/{quote(name, safe='')}"
