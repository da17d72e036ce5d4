"""Listing, searching and closing connections."""

import http.client
from contextlib import ExitStack, closing

import pika
import pytest
from playwright.sync_api import expect

from browser import MARKUP, create, publish
from harness import until
from harness.consumers import WireConsumer
from harness.nodes import Node, running
from test_accessibility import findings
from test_cluster import rewrite
from test_jobs import press
from test_topics import fact


def addresses(page):
    return page.locator("tbody td:first-child a")


def test_a_hung_amqp_consumer_is_found_from_its_job_and_closed(page, tmp_path):
    node = Node(tmp_path, amqp=True)
    parameters = pika.URLParameters(f"{node.amqp_url}/shop")
    parameters.client_properties = {"connection_name": MARKUP}
    with running(node):
        connection = pika.BlockingConnection(parameters)
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("für", durable=True)
        channel.basic_qos(prefetch_count=7)
        channel.basic_consume("für", print, consumer_tag=f"{MARKUP}\u202e")
        publish(node, "@shop:f~C3~BCr", [{"payload": 1}])

        page.goto(f"{node.console}#/topics/@shop:f~C3~BCr/messages/0/1")
        fact(page, "Worker").get_by_role("link").click()
        expect(addresses(page)).to_have_count(1)
        addresses(page).click()
        expect(fact(page, "Client")).to_contain_text(MARKUP)
        expect(fact(page, "Vhost")).to_have_text("shop")
        expect(page.get_by_role("group", name="Channels").get_by_role("cell")).to_have_text(["1", "confirms", "1"])
        consumer = page.get_by_role("group", name="Consumers").get_by_role("cell")
        expect(consumer).to_contain_text(["für vhost shop", "default", rf"{MARKUP}\u202e", "7"])
        expect(page.locator("main img")).to_have_count(0)

        page.set_viewport_size({"width": 320, "height": 800})
        press(page, "Close the connection…")
        assert findings(page) == []
        press(page, "Close the connection")
        expect(page.get_by_text("This connection has ended")).to_be_visible()
        with pytest.raises(pika.exceptions.AMQPConnectionError):
            until(lambda: connection.process_data_events(0.1))
        until(lambda: node.http("GET", "/v1/topics/@shop:f~C3~BCr/jobs/0/0").json()["state"] != "leased")


def test_all_nodes_are_listed_paged_and_searched(page, cluster):
    node, other = cluster.leader(), cluster.followers()[0]
    for topic in ["idle", "quiet"]:
        create(node, topic)
    with ExitStack() as stack:
        stack.enter_context(WireConsumer(node, is_exclusive=False, pulls=False).socket)
        for number in range(30):
            client = stack.enter_context(closing(http.client.HTTPConnection(cluster.nodes[number % 3].address("http"))))
            client.request("GET", "/v1/topics/quiet/consume", headers={"User-Agent": f"<img/src=x>{number}"})
            client.getresponse().read()

        page.goto(other.console)
        page.get_by_role("link", name="Connections").click()
        page.get_by_label("Search connections").fill("<img/src=x>")
        expect(page.get_by_role("heading", name="30 connections")).to_be_visible()
        expect(addresses(page)).to_have_count(25)
        expect(page.locator("main img")).to_have_count(0)
        page.get_by_role("link", name="Next").click()
        expect(addresses(page)).to_have_count(5)

        page.get_by_label("Search connections").fill("idle")
        expect(page.locator("tbody .badge")).to_have_text(["WIRE"])
        page.get_by_label("Search connections").fill("missing")
        expect(page.get_by_text("No connection matches")).to_be_visible()


def test_a_wire_consumer_is_found_from_its_job(page, node):
    create(node, "idle")
    with WireConsumer(node, is_exclusive=False, pulls=False).socket:
        publish(node, "idle", [{"payload": 1}])
        page.goto(f"{node.console}#/topics/idle/jobs?group=g&state=running")
        page.locator("td.text").get_by_role("link").click()
        expect(page.locator("tbody .badge")).to_have_text(["WIRE"])


def test_a_silent_node_is_named(page, node):
    rewrite(page, "connections", lambda body: body.update(missing_nodes=[1, 2]))
    page.goto(f"{node.console}#/connections")
    expect(page.get_by_text("This list leaves out nodes 1, 2, which did not respond.")).to_be_visible()
    page.unroute_all(behavior="wait")
