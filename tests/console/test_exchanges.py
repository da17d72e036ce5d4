"""Listing, creating, binding and deleting exchanges, and the consumers of AMQP queues."""

from concurrent.futures import ThreadPoolExecutor

import pika
from playwright.sync_api import expect

from browser import MARKUP, create
from harness.nodes import Node, running
from test_topics import fact


def test_exchange_lifecycle(page, node):
    create(node, "@shop:orders")
    page.goto(f"{node.console}#/exchanges")
    page.get_by_role("button", name="Create an exchange").click()
    page.get_by_label("Type").select_option("topic")
    page.get_by_label("Name", exact=True).fill("@shop:events")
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


def test_bindings_and_exchanges_are_searched(page, node):
    create(node, "orders")
    create(node, "f~C3~BCr")
    for name in ["events", "Post~20Ausgang"]:
        node.http("POST", "/v1/exchanges", {"name": name, "type": "direct"})
    # The search has to read more than one response.
    bindings = [{"topic": "orders", "key": f"key-{number:04}"} for number in range(1030)]
    with ThreadPoolExecutor(32) as pool:
        list(pool.map(lambda body: node.http("POST", "/v1/exchanges/events/bind", body), bindings))
    node.http("POST", "/v1/exchanges/events/bind", {"topic": "f~C3~BCr", "key": MARKUP})

    page.goto(f"{node.console}#/exchanges/events")
    keys = page.locator("tbody .user")
    page.get_by_label("Search bindings").fill("KEY-10")
    expect(keys).to_have_text([f"key-{number}" for number in range(1000, 1025)])
    page.get_by_role("link", name="Next").click()
    expect(keys).to_have_text([f"key-{number}" for number in range(1025, 1030)])
    page.get_by_label("Search bindings").fill("für")
    expect(keys).to_have_text([MARKUP])
    page.get_by_label("Search bindings").fill("missing")
    expect(page.get_by_text("No binding matches")).to_be_visible()

    page.goto(f"{node.console}#/exchanges")
    page.get_by_label("Search exchanges").fill("t aus")
    expect(page.locator("tbody a")).to_have_text(["Post Ausgang"])


def test_publish_and_incoming_bindings(page, node):
    node.http("POST", "/v1/exchanges", {"name": "events", "type": "direct"})
    for topic in ["orders", "audit"]:
        create(node, topic)
        node.http("POST", "/v1/exchanges/events/bind", {"topic": topic, "key": MARKUP})

    page.goto(f"{node.console}#/exchanges/events")
    page.get_by_role("button", name="Publish a message").click()
    page.get_by_label("Routing key").fill("unbound")
    page.keyboard.press("Enter")
    expect(page.locator("dialog .notice.bad")).to_be_visible()
    page.get_by_label("Routing key").fill(MARKUP)
    page.keyboard.press("Enter")
    expect(page.get_by_text("Stored in 2 topics: orders, audit.")).to_be_visible()
    assert node.balance("audit") == {"produced": 1, "depth": 1}

    page.goto(f"{node.console}#/topics/orders")
    page.get_by_role("link", name="Bindings").click()
    expect(page.get_by_role("cell")).to_have_text(["events", MARKUP])
    page.get_by_role("link", name="events").click()
    expect(page).to_have_title("events · MortarMQ")


def test_amqp_consumer_is_listed(page, tmp_path):
    node = Node(tmp_path, amqp=True)
    with running(node), pika.BlockingConnection(pika.URLParameters(node.amqp_url)) as connection:
        channel = connection.channel()
        channel.queue_declare("jobs")
        tag = channel.basic_consume("jobs", print)

        page.goto(f"{node.console}#/topics/jobs/groups/default")
        expect(page.get_by_role("row").filter(has_text="AMQP")).to_contain_text("127.0.0.1")
        expect(
            page.locator(".card", has=page.get_by_role("heading", name="Consumers")).locator("tbody tr")
        ).to_have_count(1)
        channel.basic_cancel(tag)
        expect(page.get_by_text("No consumers")).to_be_visible()
