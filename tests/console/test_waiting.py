"""Messages that do not move: why they wait, and where they are."""

import json

from playwright.sync_api import expect

from browser import consume, create, publish, reject, settle
from harness.nodes import request
from test_accessibility import findings
from test_topics import fact


def test_blocked_group_names_its_message(page, node):
    create(node, "orders", max_acked_ahead=2)
    publish(node, "orders", [{"payload": 1}] * 9)
    first = consume(node, "orders", lease_ms=600_000)
    settle(node, "orders", consume(node, "orders", 2))
    blocked = page.get_by_role("listitem").filter(has_text="Blocked")

    for path in ["", "/groups/default", "/messages/0/9"]:
        page.goto(f"{node.console}#/topics/orders{path}")
        expect(blocked).to_contain_text("max_acked_ahead")
        expect(blocked.get_by_role("link")).to_have_attribute("href", "#/topics/orders/messages/0/1")
        assert findings(page) == []

    settle(node, "orders", first)
    # A timeline that was slow to read can take 30 s to refresh.
    page.reload()
    expect(page.get_by_role("button", name="Start a worker")).to_be_visible()
    expect(blocked).to_have_count(0)


def test_unread_messages_are_backlog(page, node):
    node.rows("topics", "create", "orders", "--no-default-group")
    publish(node, "orders", [{"payload": 1}] * 3)

    page.goto(node.console)
    expect(page.get_by_role("row", name="orders 3 0")).to_be_visible()
    page.goto(f"{node.console}#/topics")
    expect(page.get_by_role("row", name="orders no group 3")).to_be_visible()


def test_redrive_policy_names_its_target(page, node):
    create(node, "orders")
    create(node, "failed")
    node.http("PATCH", "/v1/topics/orders/sqs", {"dead_letter_queue": "failed"})
    publish(node, "orders", [{"payload": "lost order"}])
    reject(node, "orders", 1, "declined")

    page.goto(f"{node.console}#/topics/orders/dead-letters")
    page.get_by_role("link", name="failed").click()
    expect(page.get_by_text("lost order")).to_be_visible()


def test_retention_hold_names_its_group(page, node):
    create(node, "orders")
    publish(node, "orders", [{"payload": 1}] * 2)
    reject(node, "orders", 1, "declined")

    # A real hold takes seven days.
    def add_hold(route):
        stats = node.http("GET", "/" + route.request.url.removeprefix(node.console)).json()
        for topic in stats["topics"]:
            topic["retention_holds"] = [
                {"reason": "unsettled", "group": "default", "partition": 0, "seq": 2, "bytes": 2048}
            ]
        route.fulfill(json=stats)

    page.route("**/stats?*", add_hold)
    for path, holder in [
        ("", "default holds"),
        ("/dead-letters", "letters hold"),
        ("/groups/default", "default holds"),
    ]:
        page.goto(f"{node.console}#/topics/orders{path}")
        expect(page.get_by_text(f"{holder} 2 KiB past the retention")).to_be_visible()
    page.unroute_all(behavior="wait")


def test_pause_limit_and_resume(page, node):
    create(node, "orders")
    publish(node, "orders", [{"payload": 1}] * 5)
    page.goto(f"{node.console}#/topics/orders")
    page.get_by_role("button", name="Pause…").click()
    page.get_by_role("button", name="Pause", exact=True).click()
    expect(page.locator(".card-head .badge")).to_have_text("paused")
    assert consume(node, "orders", wait="0s") == []

    page.get_by_role("link", name="Overview").click()
    page.get_by_role("link", name="Open the group").click()
    page.get_by_role("button", name="Change limits").click()
    dialog = page.get_by_role("dialog")
    for key, text in {"rate_limit": "100", "rate_interval_ms": "1m", "max_leases": "1"}.items():
        dialog.get_by_label(key, exact=True).fill(text)
    page.keyboard.press("Enter")
    expect(fact(page, "Rate limit")).to_have_text("100 per 1 min")

    dialog.get_by_role("button", name="Close").click()
    page.get_by_role("button", name="Resume").click()
    assert len(consume(node, "orders", 5, wait="20s", lease_ms=600_000)) == 1
    page.get_by_role("link", name="Overview").click()
    expect(page.get_by_text("Nothing needs attention")).to_be_visible()


def test_http_and_sqs_workers(page, node):
    create(node, "orders", lease_ms=600_000)
    publish(node, "orders", [{"payload": 1}] * 3)
    page.set_viewport_size({"width": 320, "height": 800})
    page.goto(f"{node.console}#/topics/orders/groups/default")
    expect(page.locator(".card-head .badge")).to_have_text("idle")

    node.http("GET", "/v1/topics/orders/consume?max=2", headers={"X-Narad-Client": "<b>mailer</b> web:7"})
    headers = {"Content-Type": "application/x-amz-json-1.0", "X-Amz-Target": "AmazonSQS.ReceiveMessage"}
    body = json.dumps({"QueueUrl": f"{node.endpoint}/000000000000/orders"}).encode()
    assert request(node.ports["sqs"], "POST", "/", body, headers).status == 200

    expect(page.get_by_role("row", name="HTTP <b>mailer</b> web:7 127.0.0.1 2")).to_be_visible()
    expect(page.get_by_role("row", name="SQS 127.0.0.1 1")).to_be_visible()
    expect(fact(page, "Consumers")).to_have_text("2")
    expect(page.locator(".card-head .badge")).to_have_text("active")
    assert findings(page) == []
