"""The list of topics, a topic's groups and children, settings and snippets."""

import os
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest
from playwright.sync_api import expect

from browser import consume, create, publish, settle
from test_accessibility import findings


def fact(page, name):
    return page.locator("dt", has_text=re.compile(f"^{name}$")).locator("+ dd")


def test_with_5000_topics_a_page_fetches_only_what_it_shows(page, node):
    with ThreadPoolExecutor(32) as pool:
        list(pool.map(lambda number: create(node, f"topic-{number:04}"), range(5000)))
    publish(node, "topic-4321", [{"payload": 1}])
    requests = []
    page.on("requestfinished", lambda request: requests.append(request))
    page.goto(node.console)
    names = page.locator("tbody tr > td:first-child a")
    expect(names.first).to_have_text("topic-4321")
    page.get_by_role("link", name="Topics", exact=True).click()
    page.get_by_role("link", name="Next").click()
    expect(page.get_by_text("26–50 of 5,000")).to_be_visible()
    expect(names).to_have_text([f"topic-{number:04}" for number in range(25, 50)])
    page.get_by_label("Search topics").fill("C-432")
    expect(names).to_have_count(10)
    page.get_by_role("link", name="Backlog").click()
    page.reload()
    expect(names).to_have_text(["topic-4321", "topic-4320", *(f"topic-{number}" for number in range(4322, 4330))])
    names.first.click()
    expect(page.get_by_role("heading", name="Group default")).to_be_visible()
    assert all(request.url.startswith(node.console) for request in requests)
    calls = [request for request in requests if "/console/" not in request.url]
    assert len(calls) < 100
    assert max(request.sizes()["responseBodySize"] for request in calls) < 8000


def test_a_topic_shows_its_groups_consumers_and_children(page, node):
    create(node, "orders")
    create(node, "audit", parent="orders", fanout_delay_ms=3_600_000)
    publish(node, "orders", [{"payload": number} for number in range(5)])
    settle(node, "orders", consume(node, "orders", 2), settle="nack")
    settle(node, "orders", consume(node, "orders", 3))
    page.goto(f"{node.console}#/topics/orders")
    expect(page.get_by_role("img", name="3 acked, 0 dropped, 0 dead-lettered, 2 in backlog")).to_be_visible()
    expect(fact(page, "Redeliveries by cause")).to_have_text("2 nacked")
    expect(fact(page, "Oldest pending")).to_have_text(re.compile(r"\d s"))
    expect(page.get_by_role("row", name="audit 1 h 5")).to_be_visible()
    page.get_by_role("link", name="default").click()
    expect(page.get_by_role("row", name="0 2 0:4")).to_be_visible()
    command = [os.environ["MORTARMQ_BINARY"], "sub", "orders", "--group", "default", "--server", node.address("client")]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as consumer:
        try:
            expect(page.get_by_role("group", name="Consumers").locator("tbody tr")).to_have_count(1)
        finally:
            consumer.kill()


@contextmanager
def exclusive_consumer(node, topic, group):
    command = [os.environ["MORTARMQ_BINARY"], "sub", topic, "--ack", "--group", group, "--exclusive"]
    with subprocess.Popen([*command, "--server", node.address("client")], stdout=subprocess.DEVNULL) as consumer:
        try:
            yield
        finally:
            consumer.terminate()


def test_an_exclusive_group_shows_the_owner_of_each_partition(page, node):
    create(node, "orders", partitions=4)
    path = "topics/orders/groups/billing"
    node.rows("groups", "create", "orders/billing", "--set", "type=exclusive")
    page.goto(f"{node.console}#/{path}")
    consumers = page.get_by_role("group", name="Consumers").locator("tbody tr")
    owners = page.get_by_role("group", name="Partition owners").locator("td:nth-child(2)")
    expect(page.get_by_text("exclusive", exact=True)).to_be_visible()
    expect(owners).to_have_text(["none"] * 4)
    expect(page.locator("pre")).to_have_text("mortarmq sub orders --group billing --exclusive")
    expect(page.get_by_label("lease_ms")).to_be_visible()
    expect(page.get_by_label("type", exact=True)).to_have_count(0)

    with exclusive_consumer(node, "orders", "billing"):
        expect(consumers).to_have_count(1)
        first = consumers.locator("code").inner_text()
        with exclusive_consumer(node, "orders", "billing"):
            expect(consumers).to_have_count(2)
            for member in consumers.locator("code").all_inner_texts():
                expect(owners.filter(has_text=re.compile(f"^{member}$"))).to_have_count(2)
            assignment = node.http("GET", f"/v1/{path}").json()["assignment"]
            expect(owners).to_have_text([partition["member"] for partition in assignment["partitions"]])
            assert findings(page) == []
        expect(owners).to_have_text([first] * 4)
        expect(consumers.locator("td:nth-child(2)")).to_have_text(["0\N{EN DASH}3"])

    publish(node, "orders", [{"key": "k", "payload": 1}] * 7)
    expect(page.get_by_role("row", name="none 7")).to_be_visible()
    page.set_viewport_size({"width": 320, "height": 800})
    assert findings(page) == []


def test_settings_send_only_edits_and_show_the_nodes_refusal(page, node):
    create(node, "orders", partitions=2)
    page.goto(f"{node.console}#/topics/orders/settings")
    form = page.locator("form").first
    for text, error in [("1", "partitions"), ("two", "whole number"), ("9007199254740993", "15 digits")]:
        form.get_by_label("partitions").fill(text)
        page.keyboard.press("Enter")
        expect(form.locator(".notice.bad")).to_contain_text(error)
    node.http("PATCH", "/v1/topics/orders", {"ttl_ms": 5000})
    form.get_by_label("partitions").fill("3")
    form.get_by_label("keep_settled").select_option("false")
    form.get_by_role("button", name="Save").click()
    page.get_by_role("button", name="Save anyway").click()
    expect(form).to_contain_text("Saved partitions, keep_settled.")
    settings = node.http("GET", "/v1/topics/orders").json()["settings"]
    assert (settings["partitions"], settings["keep_settled"], settings["ttl_ms"]) == (3, False, 5000)

    page.goto(f"{node.console}#/topics/orders/groups/default")
    page.get_by_label("order", exact=True).select_option("key")
    page.get_by_label("lease_ms").fill("120000")
    expect(page.get_by_text("2 min.")).to_be_visible()
    page.keyboard.press("Enter")
    expect(page.get_by_text("Saved lease_ms, order.")).to_be_visible()
    settings = node.http("GET", "/v1/topics/orders/groups/default").json()["settings"]
    assert (settings["order"], settings["lease_ms"]) == ("key", 120000)


@pytest.mark.parametrize(("address", "path"), [("/settings", ""), ("/groups/default", "/groups/default")])
def test_settings_follow_another_clients_changes_and_keep_edits(page, node, address, path):
    create(node, "orders")
    page.goto(f"{node.console}#/topics/orders{address}")
    lease = page.get_by_label("lease_ms")
    lease.fill("30000")
    node.http("PATCH", f"/v1/topics/orders{path}", {"lease_ms": 5000, "credit_count": 7})
    expect(page.get_by_label("credit_count")).to_have_value("7")
    expect(lease).to_have_value("30000")
    lease.press("Enter")
    expect(page.get_by_text("Saved lease_ms.")).to_be_visible()
    assert node.http("GET", f"/v1/topics/orders{path}").json()["settings"]["lease_ms"] == 30000
    node.http("PATCH", f"/v1/topics/orders{path}", {"lease_ms": 6000})
    expect(lease).to_have_value("6000")


def test_a_setting_that_deletes_data_or_is_permanent_needs_confirmation(page, node):
    create(node, "orders")
    dialog = page.get_by_role("dialog")
    for path, key, value, warning in [
        ("", "retention_ms", 864_000_000, "older than 10 d will be deleted"),
        ("", "retention_ms", 3_600_000, "older than 1 h will be deleted"),
        ("", "retention_bytes", 2048, "beyond 2 KiB per partition will be deleted"),
        ("", "retention_bytes", 1024, "beyond 1 KiB"),
        ("", "retention_bytes", 4096, None),
        ("", "retention_ms", 0, None),
        ("", "ttl_ms", 5000, "not consumed within 5 s"),
        ("", "partitions", 2, "from 1 to 2, and can never be lowered"),
        ("/groups/default", "expire_idle_ms", 600_000, "deleted after 10 min without a consumer"),
    ]:
        page.goto(f"{node.console}#/topics/orders{path or '/settings'}")
        page.reload()
        control = page.get_by_label(key, exact=True)
        control.fill(str(value))
        control.press("Enter")
        if warning:
            expect(dialog).to_contain_text(warning)
            page.keyboard.press("Enter")
            expect(dialog).to_have_count(0)
            assert node.http("GET", f"/v1/topics/orders{path}").json()["settings"][key] != value
            control.press("Enter")
            dialog.get_by_role("button", name="Save anyway").click()
        expect(page.get_by_text(f"Saved {key}.")).to_be_visible()
        assert node.http("GET", f"/v1/topics/orders{path}").json()["settings"][key] == value


def test_the_copied_snippets_run(page, node):
    create(node, "orders")
    page.goto(f"{node.console}#/topics/orders/snippets")
    clients = Path(__file__).parents[2] / "clients"

    def run(title, *command, **options):
        card = page.locator("section", has=page.get_by_role("heading", name=title))
        card.get_by_role("button").click()
        expect(card.get_by_role("button")).to_have_text("Copied")
        text = page.evaluate("navigator.clipboard.readText()")
        return subprocess.run([*command, text], capture_output=True, text=True, check=True, **options).stdout

    assert run("Python", sys.executable, "-c", cwd=clients / "python/src") == '{"id":1}\n'
    assert run("TypeScript", "node", "--input-type=module", "-e", cwd=clients / "typescript") == '{"id":1}\n'
    assert '"payload":{"id":1}' in run("curl", "sh", "-c")

    groups = node.http("GET", "/v1/topics/orders/groups").json()["groups"]
    counts = {it["group"]: (it["delivered"], it["in_flight"], it["depth"]) for it in groups}
    assert counts == {"default": (0, 0, 3), "console-trial": (2, 1, 1)}
    expect(page.get_by_text("ack?group=console-trial&")).to_be_visible()


@pytest.mark.parametrize("preset", ["standard", "simple"])
def test_create_sends_only_choices(page, node, preset):
    page.goto(node.console)
    page.get_by_role("button", name="Create a topic").click()
    page.get_by_label("Name").fill("orders")
    if preset != "standard":
        page.get_by_label("Preset").select_option(preset)

    with page.expect_request("**/v1/topics") as sent:
        page.get_by_role("button", name="Create", exact=True).click()
    assert sent.value.post_data_json == {"name": "orders", "preset": preset}
    expect(fact(page, "Preset")).to_have_text(preset)
    attempts = {"standard": "40, with up to 1.2 d of backoff", "simple": "no limit"}[preset]
    expect(fact(page, "Attempts")).to_have_text([attempts] * 2)


def test_the_preset_jobs_is_explained_and_applied(page, node):
    page.goto(node.console)
    page.get_by_role("button", name="Create a topic").click()
    page.get_by_label("Name").fill("orders")
    page.get_by_label("Preset").select_option("jobs")
    expect(page.get_by_label("Preset")).to_have_accessible_description(re.compile("retries for about a day"))
    page.get_by_role("button", name="Create", exact=True).click()

    expect(fact(page, "Preset")).to_have_text("jobs")
    expect(fact(page, "Attempts").first).to_have_text(re.compile("^40, with up to .* [hd] of backoff"))


def test_only_a_named_group(page, node):
    page.goto(node.console)
    page.get_by_role("button", name="Create a topic").click()
    page.get_by_label("Default group").select_option("Omit it")
    page.get_by_label("Name").fill("orders")
    page.keyboard.press("Enter")
    expect(page.get_by_text("No group reads this topic")).to_be_visible()
    publish(node, "orders", [{"payload": 1}])

    page.get_by_role("button", name="Create a group").click()
    assert findings(page) == []
    page.get_by_label("Start at").select_option("latest")
    page.get_by_label("Name").fill("audit")
    page.keyboard.press("Enter")

    expect(page.get_by_role("heading", name="Group audit")).to_be_visible()
    groups = node.http("GET", "/v1/topics/orders/groups").json()["groups"]
    assert [(it["group"], it["depth"]) for it in groups] == [("audit", 0)]


def test_sources_units_and_unsetting(page, node):
    node.http("PATCH", "/v1/defaults", {"credit_count": 9})
    create(node, "orders", preset="standard", lease_ms=5000)
    page.goto(f"{node.console}#/topics/orders/groups/default")
    lease = page.get_by_label("lease_ms")

    def source(key):
        return page.locator(".field", has=page.get_by_label(key, exact=True)).locator(".badge")

    expect(source("credit_count")).to_have_text("cluster default")
    expect(source("order")).to_have_text("from the preset")
    expect(source("lease_ms")).to_have_text("set on the topic")
    expect(page.get_by_role("button", name="Unset")).to_have_count(0)

    for text, stored in [("5000", "5000"), ("2m", "120000")]:
        lease.fill(text)
        lease.press("Enter")
        expect(source("lease_ms")).to_have_text("set on the group")
        expect(lease).to_have_value(stored)

        page.get_by_role("button", name="Unset").click()
        page.keyboard.press("Enter")
        expect(source("lease_ms")).to_have_text("set on the topic")
        expect(lease).to_have_value("5000")


def test_units_and_unsetting_need_confirmation(page, node):
    create(node, "orders")
    page.goto(f"{node.console}#/topics/orders/settings")
    control = page.get_by_label("retention_ms", exact=True)

    for text, warning, stored in [("2h", "older than 2h", "7200000"), ("", "inherited value", "604800000")]:
        control.fill(text)
        control.press("Enter")
        expect(page.get_by_role("dialog")).to_contain_text(warning)
        page.get_by_role("button", name="Save anyway").click()
        expect(control).to_have_value(stored)


def test_empty_and_zero_differ_from_unset(page, node):
    create(node, "orders")
    page.goto(f"{node.console}#/topics/orders/settings")
    form = page.locator("form").first

    for key, text, value in [("max_ready", "0", 0), ("dead_letter_exchange", '""', ""), ("max_ready", "", None)]:
        form.get_by_label(key, exact=True).fill(text)
        page.keyboard.press("Enter")
        expect(form).to_contain_text(f"Saved {key}.")
        assert node.http("GET", "/v1/topics/orders").json()["settings"].get(key) == value


def test_the_list_tells_the_backlog_apart(page, node):
    create(node, "orders", lease_ms=600_000)
    publish(node, "orders", [{"payload": 1}] * 7 + [{"payload": 1, "delay_ms": 600_000}] * 3)
    consume(node, "orders", 2)
    node.http("POST", "/v1/topics/orders/groups/default/pause")
    create(node, "@shop:e-mail~20f~C3~BCr~20Kunden")
    publish(node, "@shop:e-mail~20f~C3~BCr~20Kunden", [{"payload": 1}])

    page.goto(f"{node.console}#/topics")
    cells = page.locator("tbody tr", has_text="orders").locator("td:nth-child(-n+8):not(.bar-cell)")
    expect(cells).to_have_text(["orders paused", "10", "5", "2", "3", re.compile(r"\d s"), "1"])

    page.get_by_label("Search topics").fill("für kunden")
    expect(page.locator("tbody a")).to_have_text(["e-mail für Kunden vhost shop"])
    expect(page.locator("tbody .badge")).to_have_text("none")


def test_rates_per_topic(page, node):
    create(node, "orders")
    page.clock.install(time=0)
    page.clock.pause_at(3600)
    page.goto(f"{node.console}#/topics")
    rates = page.locator("td:nth-child(10), td:nth-child(11)")
    expect(rates).to_have_text(["\N{EN DASH}"] * 2)

    publish(node, "orders", [{"payload": 1}] * 100)
    settle(node, "orders", consume(node, "orders", 30))
    page.clock.fast_forward(10_000)
    expect(rates).to_have_text(["10", "3"])

    page.get_by_role("link", name="orders").click()
    expect(fact(page, "Published/s")).to_have_text("10")


def test_time_zone_and_singular(browser, node):
    create(node, "orders")
    publish(node, "orders", [{"payload": 1}])

    with browser.new_context(timezone_id="Asia/Kolkata") as context:
        page = context.new_page()
        page.goto(node.console)
        expect(page.locator(".chart.depth .value")).to_have_text("1 message")

        page.goto(f"{node.console}#/topics/orders/messages/0/1")
        expect(fact(page, "Stored")).to_contain_text("GMT+5:30")
        expect(page.locator(".timeline time")).to_contain_text("GMT+5:30")


def test_priorities(page, node):
    page.goto(node.console)
    page.get_by_role("button", name="Create a topic").click()
    page.get_by_label("Name").fill("orders")
    page.get_by_label("Highest priority").fill("3")
    page.keyboard.press("Enter")
    expect(fact(page, "Priorities")).to_have_text("0 to 3")
    publish(node, "orders", [{"payload": 1}] * 5)

    page.get_by_role("button", name="Publish a message").click()
    page.get_by_label("Priority").fill("2")
    page.keyboard.press("Enter")
    page.get_by_role("link", name="Follow this message").click()
    expect(fact(page, "Priority")).to_have_text("2")

    page.goto(f"{node.console}#/topics/orders/groups/default")
    expect(page.get_by_role("group", name="Backlog by priority").get_by_role("link")).to_have_text(["2:1", "0:1"])
