"""A form changes only what the user has changed, and acts once."""

import pytest
from playwright.sync_api import expect

from browser import create
from harness.nodes import Node, running, token, token_entry
from test_access import enter
from test_jobs import press

SCHEDULE = "/v1/topics/orders/schedules/report"


@pytest.fixture
def node(tmp_path, page):
    node = Node(tmp_path, listen_sqs="off", tokens=[token_entry("admin", admin=[])])
    with running(node):
        create(node, "orders")
        page.goto(node.console)
        enter(page, "Token", token("admin"))
        expect(page.get_by_role("heading", name="Overview")).to_be_visible()
        yield node


def grants(**patterns):
    return [{"action": action, "patterns": names.split()} for action, names in patterns.items()]


def test_saving_grants_keeps_the_changes_of_others(page, node):
    before = grants(produce="orders salaries old", create="*")
    node.http("POST", "/v1/users", {"username": "anna", "password": "a long password", "grants": before})
    page.goto(f"{node.console}#/users")
    press(page, "Grants…")

    node.http("PUT", "/v1/users/anna/grants", {"grants": grants(produce="orders old", read="audit")})
    enter(page, "Produce", "orders salaries new")
    expect(page.get_by_role("dialog")).to_have_count(0)
    assert node.http("GET", "/v1/users/anna").json()["grants"] == grants(produce="orders new", read="audit")


def test_a_revocation_during_the_save_of_grants_is_a_conflict(page, node):
    before = grants(produce="orders salaries")
    node.http("POST", "/v1/users", {"username": "anna", "password": "a long password", "grants": before})

    def revoke_first(route):
        node.http("PUT", "/v1/users/anna/grants", {"grants": grants(produce="orders")})
        route.continue_()

    page.goto(f"{node.console}#/users")
    page.route("**/grants", revoke_first, times=1)
    press(page, "Grants…")
    enter(page, "Read", "audit")
    expect(page.locator("dialog .notice.bad")).to_be_visible()
    press(page, "Save")
    expect(page.get_by_role("dialog")).to_have_count(0)
    assert node.http("GET", "/v1/users/anna").json()["grants"] == grants(produce="orders", read="audit")


def test_a_double_click_or_a_held_key_publishes_once(page, node):
    page.goto(f"{node.console}#/topics/orders")
    press(page, "Publish a message")
    publish = page.get_by_role("button", name="Publish", exact=True)
    outcome = page.get_by_role("dialog").get_by_role("status")

    # Each second half comes after the response to the first.
    publish.click()
    expect(outcome).to_contain_text("Stored as message 0:1")
    publish.hover()
    page.mouse.down(click_count=2)
    page.mouse.up(click_count=2)
    expect(page.locator("form[aria-busy]")).to_have_count(0)
    assert node.balance("orders")["produced"] == 1

    page.get_by_label("Key").focus()
    for _ in range(2):
        page.keyboard.down("Enter")
        expect(page.locator("form[aria-busy]")).to_have_count(0)
    assert node.balance("orders")["produced"] == 2


@pytest.mark.long
def test_saving_a_schedule_keeps_the_changes_of_others(page, node):
    node.http("PUT", SCHEDULE, {"cron": "@yearly", "message": {"payload": "old"}})
    page.goto(f"{node.console}#/schedules")
    press(page, "Change…")
    page.get_by_label("Key").fill("mine")

    node.http("PUT", SCHEDULE, {"cron": "@monthly", "message": {"payload": "theirs"}})
    press(page, "Save")
    expect(page.get_by_role("dialog")).to_have_count(0)
    saved = node.http("GET", SCHEDULE).json()
    assert (saved["cron"], saved["message"]["payload"], saved["message"]["key"]) == ("@monthly", "theirs", "mine")

    press(page, "Change…")
    page.get_by_label("Key").fill("late")
    node.http("DELETE", SCHEDULE)
    press(page, "Save")
    expect(page.get_by_role("dialog")).to_contain_text("deleted in the meantime")
    assert node.http("GET", "/v1/schedules").json()["schedules"] == []


@pytest.mark.long
@pytest.mark.parametrize(("key", "text"), [("partitions", "two"), ("lease_ms", "soon"), ("max_attempts", "99999999")])
def test_a_refused_setting_is_marked_at_its_field(page, node, key, text):
    page.goto(f"{node.console}#/topics/orders/settings")
    control = page.get_by_label(key, exact=True)
    page.get_by_label("rate_limit", exact=True).fill("5")
    control.fill(text)
    page.locator("form", has=control).get_by_role("button", name="Save changes").click()

    expect(control).to_have_attribute("aria-invalid", "true")
    expect(control).to_be_focused()
    expect(page.locator(".field", has=control).get_by_role("alert")).to_be_in_viewport()
    control.fill("1")
    expect(page.locator("[aria-invalid], .notice.bad")).to_have_count(0)


@pytest.mark.long
def test_saved_disappears_with_the_next_edit(page, node):
    page.goto(f"{node.console}#/topics/orders/settings")
    saved = page.get_by_text("Saved rate_limit.")
    for limit, edit in [
        ("5", lambda: page.get_by_label("max_leases", exact=True).press_sequentially("0")),
        ("6", page.get_by_title("Unset rate_limit", exact=True).click),
    ]:
        page.reload()
        enter(page, "rate_limit", limit)
        expect(saved).to_be_visible()
        edit()
        expect(saved).to_have_count(0)
