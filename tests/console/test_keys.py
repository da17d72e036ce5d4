"""Fair groups, limits per key, superseded jobs and demand."""

import pytest
from playwright.sync_api import expect

from browser import consume, create, publish, settle
from harness import until
from harness.nodes import Node, running, token, token_entry
from test_access import enter
from test_accessibility import findings
from test_jobs import open_job, press
from test_topics import fact

GROUP = "/v1/topics/orders/groups/default"


def jobs(key, count=1):
    return [{"key": key, "payload": "job"}] * count


def open_group(page, node):
    page.goto(f"{node.console}#/topics/orders/groups/default")


def key_rows(page):
    return page.get_by_role("group", name="Backlog by key").locator("tbody tr")


def test_keys_appear_with_fairness(page, node):
    markup = "<img src=x>\u202e"
    create(node, "orders", lease_ms=600_000)
    publish(node, "orders", [*jobs("acme", 40), *jobs(markup, 3), *jobs("k" * 255, 2), {"payload": "job"}])
    open_group(page, node)
    expect(fact(page, "Demand")).to_have_text("46")
    expect(page.get_by_text("Backlog by key")).to_have_count(0)

    page.get_by_label("fair", exact=True).select_option("true")
    press(page, "Save changes")
    expect(fact(page, "Keys")).to_have_text("take turns")
    consume(node, "orders")
    expect(key_rows(page).locator("td:first-child")).to_have_text(["acme", r"<img src=x>\u202e", "k" * 255, "no key"])
    expect(key_rows(page).first.locator("td")).to_have_text(["acme", "0", "40", "1"])

    page.set_viewport_size({"width": 320, "height": 800})
    assert findings(page) == []
    node.http("PATCH", GROUP, {"fair": False})
    expect(page.get_by_text("Backlog by key")).to_have_count(0)


def test_keys_need_consume(page, tmp_path):
    tokens = [token_entry("admin", admin=[]), token_entry("shop", produce=["orders"])]
    node = Node(tmp_path, listen_sqs="off", tokens=tokens)
    with running(node):
        create(node, "orders", preset="jobs")
        publish(node, "orders", jobs("acme"))
        open_group(page, node)
        enter(page, "Token", token("shop"))

        expect(page.get_by_text("Reading keys needs the read grant")).to_be_visible()
        expect(page.get_by_text("acme")).to_have_count(0)


@pytest.mark.parametrize(
    ("setting", "value", "reason", "name", "shown"),
    [
        ("max_leases_per_key", 1, "max_leases_per_key", "Lease limit per key", "1"),
        ("key_interval_ms", 3_600_000, "key_interval", "Interval per key", "1 h"),
    ],
)
def test_lifting_a_limit_per_key(page, node, setting, value, reason, name, shown):
    create(node, "orders", lease_ms=600_000, **{setting: value})
    publish(node, "orders", jobs("acme", 2))
    assert len(consume(node, "orders", 2)) == 1
    open_group(page, node)
    expect(fact(page, name)).to_have_text(shown)

    open_job(page, node, 1, reason)
    press(page, "Change limits…")
    page.get_by_role("dialog").get_by_label(setting, exact=True).fill("0")
    page.keyboard.press("Enter")
    assert len(consume(node, "orders", wait="20s")) == 1


def test_resuming_a_paused_key(page, node):
    create(node, "orders", fair=True)
    publish(node, "orders", jobs("acme", 2))
    (handle,) = consume(node, "orders", 1)
    pause = {"topic": "orders", "receipt_handle": handle, "action": "postpone", "delay_ms": 3_600_000}
    node.http("POST", "/v1/work", {"settle": [pause | {"pause_key": True}]}, headers={"X-Narad-Client": "tests"})
    assert not consume(node, "orders", wait="0s")

    open_job(page, node, 1, "key_paused")
    press(page, "Resume all keys")
    assert len(consume(node, "orders", wait="20s")) == 1


def test_keep_latest_asks_first(page, node):
    create(node, "orders")
    publish(node, "orders", jobs("acme", 5))
    page.goto(f"{node.console}#/topics/orders/settings")
    expect(page.get_by_label("fair", exact=True)).to_be_visible()
    expect(page.get_by_label("keep_latest")).to_have_count(0)
    expect(page.get_by_role("main")).not_to_contain_text("](")

    open_group(page, node)
    page.get_by_label("keep_latest", exact=True).select_option("true")
    press(page, "Save changes")
    expect(page.get_by_role("dialog")).to_contain_text("backlog of 5 messages")
    press(page, "Cancel")
    assert not node.http("GET", GROUP).json()["settings"]["keep_latest"]

    press(page, "Save changes", "Save anyway")
    expect(fact(page, "Dropped by reason")).to_have_text("4 superseded")
    expect(fact(page, "Keys")).to_have_text("take turns, latest only")


@pytest.mark.parametrize("has_run", [False, True])
def test_superseded_job_links_to_its_successor(page, node, has_run):
    create(node, "orders")
    node.http("PUT", "/v1/topics/orders/groups/search", {"keep_latest": True})
    publish(node, "orders", jobs("acme"))
    handles = consume(node, "orders", group="search") if has_run else []
    publish(node, "orders", jobs("acme"))
    settle(node, "orders", handles, settle="nack", group="search")
    until(lambda: node.http("GET", "/v1/topics/orders/groups/search").json()["dropped"])
    page.goto(f"{node.console}#/topics/orders/messages/0/1?group=search")

    successor = "#/topics/orders/messages/0/2?group=search"
    expect(page.locator(".timeline").get_by_role("link")).to_have_attribute("href", successor)
    assert findings(page) == []
    fact(page, "Superseded by").get_by_role("link").click()
    expect(page).to_have_url(node.console + successor)
    expect(fact(page, "State")).to_have_text("pending")
