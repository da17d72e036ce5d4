"""Signing in, and grants."""

from contextlib import ExitStack

import pytest
from playwright.sync_api import expect

from browser import create, finish, publish, reject
from harness import until
from harness.nodes import Node, running, token, token_entry
from test_jobs import block

PASSWORD = "pässword: with a colon"


@pytest.fixture
def node(tmp_path):
    tokens = [token_entry("admin", admin=[]), token_entry("shop", produce=["orders*"])]
    node = Node(tmp_path, listen_sqs="off", tokens=tokens)
    with running(node):
        for topic in ["orders", "salaries"]:
            create(node, topic)
            publish(node, topic, [{"payload": "secret payload"}])
            reject(node, topic, 1, "secret error")
        grants = [{"action": "consume", "patterns": ["orders"]}]
        node.http("POST", "/v1/users", {"username": "anna", "password": PASSWORD, "grants": grants})
        yield node


def enter(page, label, secret):
    page.get_by_label(label, exact=True).fill(secret)
    page.keyboard.press("Enter")


def test_a_token_signs_in_to_the_shared_page_until_it_signs_out(page, node):
    page.goto(f"{node.console}#/topics/salaries/messages/0/1")
    for wrong, error in [("wrong", "does not know this token"), ("tök€n", "only ASCII")]:
        enter(page, "Token", wrong)
        expect(page.get_by_text(error)).to_be_visible()
    enter(page, "Token", token("admin"))
    expect(page.get_by_text("secret payload")).to_be_visible()
    page.reload()
    page.get_by_role("link", name="salaries").click()
    page.get_by_role("link", name="Snippets").click()
    expect(page.locator("pre").first).to_contain_text("$MORTARMQ_TOKEN")
    assert token("admin") not in page.content() + page.url + str(page.context.storage_state())
    page.get_by_role("button", name="Sign out").click()
    expect(page.get_by_role("heading", name="Sign in")).to_be_visible()
    assert page.evaluate("sessionStorage.length") == 0


def test_a_producer_sees_its_topics_but_no_payloads_and_changes_nothing(page, node):
    page.goto(f"{node.console}#/topics")
    enter(page, "Token", token("shop"))
    expect(page.locator("tbody tr > td:first-child")).to_have_text(["orders"])
    expect(page.get_by_role("button", name="Create a topic")).to_be_disabled()
    page.goto(f"{node.console}#/topics/orders/settings")
    expect(page.get_by_label("retention_ms", exact=True)).to_be_disabled()
    expect(page.get_by_role("button", name="Publish a message")).to_be_enabled()
    page.goto(f"{node.console}#/topics/orders/messages/0/1")
    expect(page.get_by_role("alert")).to_contain_text("consume not allowed")
    expect(page.get_by_text("Became a dead letter")).to_be_visible()
    for name in ["Retry", "Publish again"]:
        expect(page.get_by_role("button", name=name)).to_be_disabled()
    assert "secret" not in page.content()


def test_a_producer_reads_a_result(page, node):
    (job,) = publish(node, "orders", [{"payload": 1}])
    finish(node, "orders", result=17)
    page.goto(f"{node.console}#/jobs/{job}")
    enter(page, "Token", token("shop"))
    expect(block(page, "Result")).to_have_text("17")


def test_a_consumer_controls_no_schedules(page, node):
    node.http("PUT", "/v1/topics/orders/schedules/report", {"cron": "@yearly", "message": {"payload": 1}})
    page.goto(f"{node.console}#/topics/orders/schedules")
    page.get_by_role("button", name="Password").click()
    page.get_by_label("User name").fill("anna")
    enter(page, "Password", PASSWORD)
    for name in ["Run now", "Pause"]:
        expect(page.get_by_role("button", name=name)).to_be_disabled()


def test_a_producer_controls_no_jobs(page, node):
    publish(node, "orders", [{"payload": 1, "delay_ms": 600_000}])
    page.goto(f"{node.console}#/topics/orders/jobs/0/1")
    enter(page, "Token", token("shop"))
    for name in ["Run now", "Reschedule", "Cancel"]:
        expect(page.get_by_role("button", name=name)).to_be_disabled()

    page.get_by_role("link", name="default").click()
    for name in ["Pause", "Change limits"]:
        expect(page.get_by_role("button", name=name)).to_be_disabled()


def test_an_owner_manages_groups_and_dead_letters(page, node):
    node.http("PATCH", "/v1/topics/orders", {"owner": "anna"})
    page.goto(f"{node.console}#/topics/orders/groups/default")
    page.get_by_role("button", name="Password").click()
    page.get_by_label("User name").fill("anna")
    enter(page, "Password", PASSWORD)
    expect(page.get_by_label("lease_ms")).to_be_enabled()

    page.goto(f"{node.console}#/topics/orders/dead-letters")
    expect(page.get_by_role("button", name="Redrive all")).to_be_enabled()


def test_a_password_signs_in_until_the_user_is_deleted(page, node):
    page.goto(f"{node.console}#/topics/orders/dead-letters")
    page.get_by_role("button", name="Password").click()
    page.get_by_label("User name").fill("anna")
    enter(page, "Password", "wrong")
    expect(page.get_by_text("The name or password is wrong")).to_be_visible()
    enter(page, "Password", PASSWORD)
    expect(page.get_by_text("secret error")).to_be_visible()
    for name in ["Publish a message", "Redrive all", "Purge all"]:
        expect(page.get_by_role("button", name=name)).to_be_disabled()
    node.http("DELETE", "/v1/users/anna")
    expect(page.get_by_role("heading", name="Sign in")).to_be_visible()


@pytest.mark.long
def test_the_console_works_over_tls(browser, tmp_path):
    certificates = {"tls_cert": "mortarmq-cert.pem", "tls_key": "mortarmq-key.pem"}
    node = Node(tmp_path, listen_sqs="off", tokens=[token_entry("admin", admin=[])], **certificates)
    assert node.cli("init").returncode == 0
    with ExitStack() as stack:
        node.start()
        stack.callback(node.kill)
        until(lambda: f"https://{node.address('admin')}" in (tmp_path / "log").read_text())

        page = stack.enter_context(browser.new_context(ignore_https_errors=True)).new_page()
        page.goto(f"https://{node.address('admin')}/#/topics")
        enter(page, "Token", token("admin"))
        page.get_by_role("button", name="Create a topic").first.click()
        enter(page, "Name", "orders")
        page.get_by_role("link", name="Snippets").click()
        expect(page.locator("pre").first).to_contain_text("https://")
