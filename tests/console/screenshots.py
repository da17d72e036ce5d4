"""Saves a screenshot of every page of the console: empty, under load, narrow, dark and degraded.

The docs use `timeline.png` and `tasks.png`. With `timeline` or `tasks` after the directory, only that one is saved.
`tasks.png` is saved only on request, because its charts need half an hour of real jobs.
"""

import itertools
import math
import random
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pika
from playwright.sync_api import Browser, Page

from browser import chromium, consume, create, enqueue, finish, publish, reject, settle, shop_worker
from harness.nodes import Cluster, Node, running, token, token_entry

PAGES = {
    "tasks": "tasks",
    "task": "tasks/invoices",
    "jobs": "jobs",
    "search": "jobs?search=order+999&tag=customer:7",
    "dead-task-jobs": "jobs?state=dead",
    "workers": "workers",
    "overview": "overview",
    "shards": "shards",
    "topics": "topics",
    "topic": "topics/orders",
    "group": "topics/orders/groups/default",
    "pending-jobs": "topics/orders/jobs",
    "delayed-jobs": "topics/reports/jobs?state=delayed",
    "dead-jobs": "topics/invoices/jobs?state=dead",
    "done-jobs": "topics/invoices/jobs?state=done",
    "messages": "topics/orders/messages",
    "message": "topics/orders/messages/0/1",
    "delayed-job": "topics/reports/jobs/0/0",
    "paused-job": "topics/reports/jobs/2/0",
    "finished-job": "topics/invoices/messages/0/1",
    "dead-job": "topics/invoices/messages/0/2",
    "priorities": "topics/reports/messages",
    "schedules": "schedules",
    "topic-schedules": "topics/reports/schedules",
    "exchanges": "exchanges",
    "exchange": "exchanges/events",
    "bindings": "topics/orders/bindings",
    "connections": "connections",
    "users": "users",
    "dead-letter-topics": "dead-letters",
    "dead-letters": "topics/orders/dead-letters",
    "cause": "topics/orders/dead-letters?error_group=card+declined",
    "dead-letter": "topics/orders/dead-letters/0/1",
    "settings": "topics/orders/settings",
    "snippets": "topics/orders/snippets",
}
# Messages per round, and the share of them that consumers keep up with.
TRAFFIC = {"orders": (60, 1.0), "emails": (40, 0.9), "thumbnails": (25, 0.6), "webhooks": (30, 1.0)}
NUMBERS = itertools.count(1000)
STACK_TRACE = """KeyError: 'currency'
Traceback (most recent call last):
  File "/app/shop/tasks.py", line 31, in invoice
    total = format_total(order)
  File "/app/shop/money.py", line 12, in format_total
    return format_amount(order["total"], order["currency"])
KeyError: 'currency'"""


def send(node: Node, topic: str, count: int) -> None:
    def order(number: int) -> dict[str, object]:
        payload = {"order": number, "items": [{"sku": "B-220", "count": 2}], "total": 49.9, "currency": "EUR"}
        return {"key": f"customer-{number % 97}", "payload": payload, "headers": {"source": "checkout"}}

    publish(node, topic, [order(next(NUMBERS)) for _ in range(count)])


def fail_some(node: Node) -> None:
    """Gives the first order an eventful history, and makes dead letters with several causes."""
    publish(node, "orders", [{"partition": 0, "key": "customer-7", "payload": {"order": 999, "total": 12.5}}])
    consume(node, "orders", lease_ms=1000)
    for error in ["payment service timed out after 5 s", "payment service returned 503"]:
        settle(node, "orders", consume(node, "orders"), settle="nack", reason=error)
    for count, error in [(41, "card declined"), (7, "KeyError: 'currency'")]:
        send(node, "orders", count)
        reject(node, "orders", count, error)


def hold_jobs(node: Node) -> None:
    """Creates a paused topic with priorities, a delayed job and two schedules."""
    create(node, "reports", partitions=3, max_priority=2, rate_limit=10)
    node.http("POST", "/v1/topics/reports/groups/default/pause")

    report = {"key": "sales", "payload": {"report": "sales"}}
    publish(node, "reports", [{**report, "delay_ms": 3_600_000}, {**report, "priority": 2}])
    schedule = {"cron": "0 9 * * MON-FRI", "time_zone": "Europe/Berlin", "message": report}
    node.http("PUT", "/v1/topics/reports/schedules/daily-sales", schedule)
    node.http("PUT", "/v1/topics/reports/schedules/weekly-sales", schedule | {"cron": "@weekly"})
    node.http("POST", "/v1/topics/reports/schedules/weekly-sales/pause")


def end_jobs(node: Node) -> None:
    """Creates a topic with a job that has a result, and a dead one with a stack trace."""
    create(node, "invoices", preset="jobs")
    headers = {"mortarmq-tags": '["customer:7", "region:eu"]'}
    publish(node, "invoices", [{"payload": {"order": order}, "headers": headers} for order in [998, 999]])
    finish(node, "invoices", result={"invoice": 9007199254740993, "url": "https://example.com/invoices/998.pdf"})
    reject(node, "invoices", 1, STACK_TRACE)


def route_some(node: Node) -> None:
    """Creates two exchanges with bindings, and publishes a routable and an unroutable message."""
    node.http("POST", "/v1/exchanges", {"name": "audit", "type": "fanout", "internal": True})
    node.http("POST", "/v1/exchanges", {"name": "events", "type": "topic", "alternate": "audit"})
    for binding in [{"topic": "orders", "key": "order.*"}, {"exchange": "audit", "key": "#.refunded"}]:
        node.http("POST", "/v1/exchanges/events/bind", binding)

    for key in ["order.paid", "user.created"]:
        node.http("POST", f"/v1/exchanges/events/produce?routing_key={key}&mandatory=false", {"event": key})


def cause_incidents(node: Node, worker: str) -> None:
    """Creates a backlog without a consumer, a hung job, a full group and dead letters."""
    for topic, count in {"newsletter": 1240, "exports": 1, "payments": 3}.items():
        create(node, topic)
        send(node, topic, count)
    node.http("GET", "/v1/topics/exports/consume?lease_ms=3600000", headers={"X-Narad-Client": worker})
    reject(node, "payments", 3, "card declined")

    # A length limit applies only to a group that has had a consumer.
    create(node, "audit", max_ready=10)
    send(node, "audit", 1)
    settle(node, "audit", consume(node, "audit"))
    send(node, "audit", 10)


@contextmanager
def amqp_worker(node: Node) -> Iterator[None]:
    """Runs an AMQP consumer that holds one message, in a vhost of its own."""
    grants = [{"action": action, "patterns": ["@shop:*"]} for action in ["produce", "consume", "create"]]
    node.http("POST", "/v1/users", {"username": "mailer", "password": token("mailer"), "grants": grants})

    parameters = pika.URLParameters(f"amqp://mailer:{token('mailer')}@{node.address('amqp')}/shop?heartbeat=0")
    parameters.client_properties = {"connection_name": "mailer on web-2"}
    with pika.BlockingConnection(parameters) as connection:
        channel = connection.channel()
        channel.queue_declare("e-mail für Kunden", durable=True)
        channel.basic_qos(prefetch_count=10)
        channel.basic_consume("e-mail für Kunden", print, consumer_tag="mailer-1")
        properties = pika.BasicProperties(type="welcome", app_id="shop", content_type="application/json")
        channel.basic_publish("", "e-mail für Kunden", b'{"customer": 7}', properties)
        yield


@contextmanager
def traffic(node: Node) -> Iterator[None]:
    stop = threading.Event()

    def run(topic: str, count: int, share: float) -> None:
        while not stop.wait(0.1):
            amount = int(count * (1 + 0.3 * math.sin(time.time() / 7) + random.uniform(-0.2, 0.2)))
            send(node, topic, amount)
            handles = consume(node, topic, int(amount * share) + 1, wait="0s")
            failed = random.choice([0, 0, 0, 1, 2])
            settle(node, topic, handles[:failed], settle="nack", reason="timed out")
            settle(node, topic, handles[failed:])

    threads = [threading.Thread(target=run, args=(topic, *load)) for topic, load in TRAFFIC.items()]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        stop.set()
        for thread in threads:
            thread.join()


def capture(page: Page, node: Node, folder: Path) -> None:
    def save(name: str) -> None:
        page.wait_for_function("() => !document.querySelector('main .loading, dialog .loading')")
        page.screenshot(path=folder / f"{name}.png", full_page=True)

    def tour(state: str) -> None:
        for name, path in PAGES.items():
            page.goto(f"{node.console}#/{path}")
            save(f"{state}-{name}")
        if state == "empty":
            return

        page.goto(f"{node.console}#/connections?search=amqp")
        page.locator("tbody a").first.click()
        save(f"{state}-connection")
        page.get_by_role("link", name="e-mail für Kunden").click()
        page.get_by_role("link", name="Messages").click()
        page.get_by_role("link", name="0:1").click()
        save(f"{state}-amqp-message")

    page.goto(node.console)
    page.get_by_label("Token", exact=True).fill(token("admin"))
    save("sign-in")
    page.keyboard.press("Enter")
    page.get_by_role("button", name="Create a topic").click()
    save("create-topic")
    page.keyboard.press("Escape")
    save("first-visit")
    create(node, "orders", partitions=4, max_attempts=3)
    tour("empty")
    for topic in list(TRAFFIC)[1:]:
        create(node, topic, partitions=2)
    create(node, "orders-audit", parent="orders", fanout_delay_ms=3_600_000)
    fail_some(node)
    hold_jobs(node)
    end_jobs(node)
    route_some(node)
    cause_incidents(node, worker="exporter on web-1")
    with traffic(node), amqp_worker(node), shop_worker(node):
        page.goto(f"{node.console}#/overview")
        page.reload()
        page.wait_for_timeout(57_000)
        tour("busy")
        page.emulate_media(color_scheme="dark")
        tour("dark")
        page.goto(f"{node.console}#/{PAGES['dead-letters']}")
        page.get_by_role("button", name="Redrive all").click()
        save("redrive")
        page.emulate_media(color_scheme="light")
        page.set_viewport_size({"width": 360, "height": 740})
        tour("narrow")


def degrade(page: Page, cluster: Cluster, node: Node, folder: Path) -> None:
    page.set_viewport_size({"width": 1280, "height": 720})
    page.goto(f"{node.console}#/overview")
    others = [other for other in cluster.nodes if other is not node]
    for name, victim in zip(["node-down", "no-quorum", "unreachable"], [*others, node], strict=True):
        if victim is node:
            runbook = page.context.new_page()
            runbook.goto(f"{node.console}console/runbooks/RB-1-quorum-lost")
            runbook.screenshot(path=folder / "runbook.png", full_page=True)
        victim.kill()
        page.wait_for_timeout(7000)
        page.screenshot(path=folder / f"degraded-{name}.png", full_page=True)


def timeline(browser: Browser, node: Node, folder: Path) -> None:
    """Saves the timeline of a message that fails, is retried after its backoff, and is acked."""
    with running(node), browser.new_context(viewport={"width": 640, "height": 900}, timezone_id="UTC") as context:
        create(node, "orders", preset="standard")
        send(node, "orders", 1)
        settle(node, "orders", consume(node, "orders"), settle="nack", reason="payment service returned 503")
        settle(node, "orders", consume(node, "orders"))

        page = context.new_page()
        page.goto(f"{node.console}#/{PAGES['message']}")
        page.locator(".timeline").wait_for()
        page.wait_for_function("() => !document.querySelector('.loading')")
        page.locator(".card:has(.timeline)").screenshot(path=folder / "timeline.png")


def shop_traffic(node: Node, seconds: float) -> None:
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        demand = 1 + 0.35 * math.sin(time.time() / 170)
        for task, argument, rate in [
            ("send_email", "customer", 4),
            ("charge_card", "order", 2),
            ("resize_photo", "photo", 2),
        ]:
            # An album of photos arrives now and then.
            burst = 120 if task == "resize_photo" and random.random() < 0.004 else 0
            enqueue(
                node, task, argument, itertools.islice(NUMBERS, round(rate * demand + random.uniform(-1, 1)) + burst)
            )
        if random.random() < 0.02:
            enqueue(node, "export_orders", "seconds", [random.uniform(5, 15)])
        time.sleep(1)


def tasks(browser: Browser, node: Node, folder: Path) -> None:
    """Saves the Tasks page of a shop, two minutes after a bad deploy."""
    with running(node):
        with shop_worker(node), shop_worker(node):
            shop_traffic(node, 26 * 60)
        with shop_worker(node, has_bug=True), shop_worker(node, has_bug=True):
            shop_traffic(node, 2 * 60)
            page = browser.new_context(viewport={"width": 1280, "height": 720}, timezone_id="UTC").new_page()
            page.goto(node.console)
            page.get_by_text("Failing task").wait_for()
            page.screenshot(path=folder / "tasks.png", full_page=True)


def main(folder: Path, only: str | None = None) -> None:
    with tempfile.TemporaryDirectory() as directory, chromium() as browser:
        {None: timeline, "timeline": timeline, "tasks": tasks}[only](browser, Node(Path(directory) / "single"), folder)
        if only:
            return

        cluster = Cluster(Path(directory), amqp=True, listen_sqs="off", tokens=[token_entry("admin", admin=[])])
        with running(*cluster.nodes):
            page = browser.new_context(viewport={"width": 1280, "height": 720}).new_page()
            node = cluster.followers()[0]
            capture(page, node, folder)
            degrade(page, cluster, node, folder)


if __name__ == "__main__":
    main(Path(sys.argv[1]), *sys.argv[2:])
