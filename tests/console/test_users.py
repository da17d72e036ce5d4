"""Creating, changing and deleting users."""

import pytest
from playwright.sync_api import expect

from browser import create
from harness.nodes import Node, running, token, token_entry
from test_access import enter
from test_jobs import press


@pytest.fixture
def node(tmp_path):
    tokens = [token_entry("admin", admin=[]), token_entry("shop", produce=["orders"])]
    node = Node(tmp_path, listen_sqs="off", tokens=tokens)
    with running(node):
        yield node


def test_user_lifecycle(page, node):
    page.goto(node.console)
    enter(page, "Token", token("admin"))
    page.get_by_role("link", name="Users").click()
    press(page, "Create a user")
    dialog = page.get_by_role("dialog")
    for label, text in {"Name": "anna", "Password": "the first password", "Produce": "or*ders"}.items():
        dialog.get_by_label(label, exact=True).fill(text)
    page.keyboard.press("Enter")
    expect(dialog.locator(".notice.bad")).to_be_visible()
    enter(page, "Produce", "orders* @shop:e-mail~20f~C3~BCr*")
    anna = page.get_by_role("row").filter(has_text="anna")
    expect(anna).to_contain_text("produce orders*, e-mail für* vhost shop")

    anna.get_by_role("button", name="Grants").click()
    enter(page, "Consume", "orders")
    expect(anna).to_contain_text("consume orders")
    assert node.http("GET", "/v1/users/anna").json()["grants"] == [
        {"action": "produce", "patterns": ["orders*", "@shop:e-mail~20f~C3~BCr*"]},
        {"action": "consume", "patterns": ["orders"]},
    ]

    anna.get_by_role("button", name="Password").click()
    enter(page, "New password", "the second password")
    expect(dialog).to_contain_text("The password is changed.")
    press(page, "Close")
    other = page.context.new_page()
    other.goto(node.console)
    press(other, "Password")
    other.get_by_label("User name").fill("anna")
    enter(other, "Password", "the second password")
    expect(other.get_by_role("heading", name="Overview")).to_be_visible()

    page.get_by_label("Search users").fill("für")
    expect(page.locator("tbody tr")).to_have_count(1)
    press(page, "Delete…", "Delete the user")
    expect(page.get_by_text("No user matches")).to_be_visible()


def test_only_admins_and_owners_get_the_controls(page, node):
    create(node, "orders")
    page.goto(f"{node.console}#/topics/orders")
    enter(page, "Token", token("shop"))
    for name in ["Purge…", "Delete…"]:
        expect(page.get_by_role("button", name=name)).to_be_disabled()

    for section in ["Users", "Connections"]:
        expect(page.get_by_role("link", name=section)).to_have_count(0)
    page.goto(f"{node.console}#/users")
    expect(page.get_by_role("alert")).to_contain_text("admin")
