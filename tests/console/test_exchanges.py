"""Listing, creating, binding and deleting exchanges, and the consumers of AMQP queues."""

import pika
from playwright.sync_api import expect

from browser import create
from harness.nodes import Node, running
from test_topics import fact


def test_exchange_lifecycle(page, node):
    create(node, "@shop:orders")
    page.goto(f"{node.console}#/exchanges")
    page.get_by_role("button", name="Create an exchange").click()
    page.get_by_label("Type").select_option("topic")
    page.get_by_label("Name").fill("@shop:events")
    page.keyboard.press("Enter")

    page.get_by_role("button", name="Add a binding").click()
    page.get_by_label("Name").fill("missing")
    page.get_by_label("Pattern").fill("order.*")
    page.keyboard.press("Enter")
    expect(page.locator("dialog .notice.bad")).to_contain_text("does not exist")
    page.get_by_label("Name").fill("orders")
    page.keyboard.press("Enter")
    expect(page.locator("tbody")).to_contain_text("order.*")

    for key in ["order.paid", "order", "refund"]:
        node.http("POST", f"/v1/exchanges/@shop:events/produce?routing_key={key}&mandatory=false", {"n": 1})
    expect(fact(page, "Routed")).to_have_text("1")
    expect(fact(page, "Unroutable")).to_have_text("2")
    page.get_by_role("link", name="orders vhost shop").click()
    expect(page).to_have_title("orders vhost shop · MortarMQ")

    page.go_back()
    for action, result in [("Unbind", "No bindings"), ("Delete", "No exchanges")]:
        page.get_by_role("button", name=action).click()
        page.get_by_role("button", name=action, exact=True).click()
        expect(page.get_by_text(result)).to_be_visible()


def test_header_bindings_are_paged_as_text(page, node):
    create(node, "orders")
    node.http("POST", "/v1/exchanges", {"name": "events", "type": "headers"})
    for number in range(25):
        match = {"headers": {"<b>": f"<i>&{number}", "urgent": None}}
        node.http("POST", "/v1/exchanges/events/bind", {"topic": "orders", "match": match})

    page.goto(f"{node.console}#/exchanges/events")
    expect(page.locator("tbody")).to_contain_text("<b> is <i>&0urgent is present")
    page.get_by_role("button", name="Add a binding").click()
    page.get_by_label("Name").fill("orders")
    page.get_by_label("Headers").fill("region: eu")
    page.get_by_label("Match").select_option("any")
    page.get_by_role("button", name="Bind", exact=True).click()

    page.get_by_role("link", name="Next").click()
    expect(page.locator("tbody tr")).to_have_text(["orderstopicany of 1 headerregion is euUnbind…"])


def test_amqp_consumer_is_listed(page, tmp_path):
    node = Node(tmp_path, amqp=True)
    with running(node), pika.BlockingConnection(pika.URLParameters(node.amqp_url)) as connection:
        channel = connection.channel()
        channel.queue_declare("jobs")
        tag = channel.basic_consume("jobs", print)

        page.goto(f"{node.console}#/topics/jobs/groups/default")
        expect(page.get_by_role("row").filter(has_text="AMQP")).to_contain_text("127.0.0.1")
        channel.basic_cancel(tag)
        expect(page.get_by_text("No consumers")).to_be_visible()
