"""AMQP names and properties, as their users wrote them."""

import re
from decimal import Decimal

import pika
import pytest
from playwright.sync_api import expect

from browser import MARKUP, amqp_channel, create, publish, reject
from harness.nodes import Node, running
from test_topics import fact

QUEUE = "e-mail für Kunden"
STORED = "@shop:e-mail~20f~C3~BCr~20Kunden"


@pytest.fixture
def node(tmp_path):
    node = Node(tmp_path, amqp=True)
    with running(node):
        yield node


def test_a_queue_has_its_name_on_every_page(page, node):
    with amqp_channel(node, "shop") as channel:
        channel.queue_declare(QUEUE, durable=True)
        channel.exchange_declare("Post Ausgang", "direct", durable=True)
        channel.queue_bind(QUEUE, "Post Ausgang", "mail")
        channel.basic_publish("Post Ausgang", "mail", b"hello")
    reject(node, STORED, 1, "bounced")

    topic = f"topics/{STORED}"
    below = [f"{topic}/{path}" for path in ["groups/default", "messages/0/1", "dead-letters/0/1"]]
    for path in ["topics", "dead-letters", "exchanges/@shop:Post~20Ausgang", *below]:
        page.goto(f"{node.console}#/{path}")
        expect(page.get_by_role("link", name=f"{QUEUE} vhost shop").first).to_be_visible()
        expect(page.locator(".loading")).to_have_count(0)
        assert "~C3" not in page.get_by_role("main").inner_text()

    page.goto(f"{node.console}#/{topic}")
    expect(page).to_have_title(f"{QUEUE} vhost shop · MortarMQ")
    expect(fact(page, "Stored name")).to_have_text(STORED)
    page.get_by_role("link", name="Snippets").click()
    expect(page.locator("pre").first).to_contain_text(STORED)


def test_unusual_names_stay_on_one_line_of_text(page, node):
    with amqp_channel(node, "a:b") as channel:
        for name in [MARKUP, "right\u202eleft\n\x07", "ü" * 100, "~20"]:
            channel.queue_declare(name, durable=True)
    create(node, "bytes~FF")

    page.goto(f"{node.console}#/topics")
    shown = [f"{MARKUP} vhost a:b", "~20 vhost a:b", re.compile("^ü+…[0-9a-f]{8} vhost a:b$")]
    for name in [*shown, r"right\u202eleft\u000a\u0007 vhost a:b", "bytes~FF"]:
        expect(page.get_by_role("link", name=name, exact=True)).to_be_visible()
    expect(page.locator("main img")).to_have_count(0)


def test_a_binding_takes_the_written_name(page, node):
    create(node, STORED)
    node.http("POST", "/v1/exchanges", {"name": "@shop:events", "type": "fanout"})
    page.goto(f"{node.console}#/exchanges/@shop:events")
    page.get_by_role("button", name="Add a binding").click()
    page.get_by_label("Name").fill(QUEUE)
    page.keyboard.press("Enter")

    expect(page.get_by_role("link", name=QUEUE)).to_be_visible()
    assert node.http("GET", "/v1/exchanges/@shop:events/bindings").json()["bindings"][0]["topic"] == STORED


def test_properties_are_shown_and_searched(page, node):
    headers = {"tags": ["a", 2**40, None], "price": {"net": Decimal("1.25"), "paid": True}, "plain": "text"}
    written = {"type": MARKUP, "app_id": "shop\u202e", "content_type": "text/plain", "correlation_id": "c-7"}
    with amqp_channel(node) as channel:
        channel.queue_declare("mail", durable=True)
        full = pika.BasicProperties(**written, headers=headers, delivery_mode=2, timestamp=1_700_000_000)
        channel.basic_publish("", "mail", b"first", full)
        # These properties happen to be valid UTF-8, so the API returns them as text.
        channel.basic_publish("", "mail", b"second", pika.BasicProperties(type="welcome"))

    page.goto(f"{node.console}#/topics/mail/messages")
    expect(page.get_by_role("cell", name="welcome")).to_be_visible()
    page.get_by_label("Header or property").fill("APP_ID: shop")
    page.keyboard.press("Enter")
    expect(page.locator("td.grow")).to_have_text(["first"])

    page.get_by_role("link", name="0:1").click()
    for name, value in (written | {"app_id": r"shop\u202e", "delivery_mode": "2 (persistent)"}).items():
        expect(fact(page, name)).to_have_text(value)
    expect(fact(page, "timestamp")).to_contain_text("2023-11-1")
    for row in ['tags ["a", 1099511627776, null]', 'price {"net": 1.25, "paid": true}', "plain text"]:
        expect(page.get_by_role("row", name=row, exact=True)).to_have_count(1)
    expect(page.get_by_role("group", name="Headers")).not_to_contain_text(re.compile("content-type|mortarmq-amqp"))
    expect(page.locator("main img")).to_have_count(0)


def test_malformed_properties_stay_a_header(page, node):
    create(node, "mail")
    publish(node, "mail", [{"payload": 1, "headers": {"mortarmq-amqp": "  truncated"}}])
    page.goto(f"{node.console}#/topics/mail/messages/0/1")
    expect(page.get_by_text("Details")).to_be_visible()
    expect(page.get_by_text("AMQP properties")).to_have_count(0)


def test_help_has_no_markdown(page, node):
    create(node, "mail", preset="amqp")
    for path in ["settings", "groups/default"]:
        page.goto(f"{node.console}#/topics/mail/{path}")
        expect(page.get_by_label("rate_limit")).to_have_accessible_description(re.compile("^Limit on"))
        assert not re.search(r"`|\]\(|\*\*|\.md\b", page.get_by_role("main").inner_text())
