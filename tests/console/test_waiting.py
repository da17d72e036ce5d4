"""Messages that do not move: why they wait, and where they are."""

from playwright.sync_api import expect

from browser import consume, create, publish, reject, settle
from test_accessibility import findings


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
    expect(page.get_by_text("no_consumer")).to_be_visible()
    expect(blocked).to_have_count(0)


def test_unread_messages_are_backlog(page, node):
    node.rows("topics", "create", "orders", "--no-default-group")
    publish(node, "orders", [{"payload": 1}] * 3)

    page.goto(node.console)
    expect(page.get_by_role("row", name="orders 3 0")).to_be_visible()
    page.goto(f"{node.console}#/topics")
    expect(page.get_by_role("row", name="orders no group 3 3")).to_be_visible()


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
