"""Purging and deleting a topic."""

from playwright.sync_api import expect

from browser import create, publish
from test_jobs import press


def depths(node):
    return {row["group"]: row["depth"] for row in node.http("GET", "/v1/topics/orders/groups").json()["groups"]}


def test_purge_one_group_and_delete(page, node):
    create(node, "orders")
    node.http("PUT", "/v1/topics/orders/groups/audit", {})
    publish(node, "orders", [{"payload": 1}] * 3)
    page.goto(f"{node.console}#/topics/orders")

    for action in ["Purge…", "Delete…"]:
        press(page, action)
        page.keyboard.press("Enter")
        expect(page.get_by_role("dialog")).to_have_count(0)
    assert depths(node) == {"audit": 3, "default": 3}

    press(page, "Purge…")
    page.get_by_label("Group", exact=True).select_option("audit: 3 unsettled messages")
    press(page, "Purge")
    expect(page.get_by_text("3 messages dropped.")).to_be_visible()
    assert depths(node) == {"audit": 0, "default": 3}

    press(page, "Close", "Delete…", "Delete the topic")
    expect(page.get_by_text("No topics yet")).to_be_visible()


def test_a_recreated_topic_is_spared(page, node):
    create(node, "orders")
    page.goto(f"{node.console}#/topics/orders")

    for action, confirmation in [("Purge…", "Purge"), ("Delete…", "Delete the topic")]:
        press(page, action)
        node.http("DELETE", "/v1/topics/orders")
        create(node, "orders")
        publish(node, "orders", [{"payload": 1}])
        press(page, confirmation)
        expect(page.get_by_role("dialog")).to_contain_text("deleted and created again")
        assert depths(node) == {"default": 1}
        page.reload()
