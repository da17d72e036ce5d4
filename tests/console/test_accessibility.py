"""axe-core on every page, the keyboard, themes and narrow screens."""

from pathlib import Path

import pytest
from playwright.sync_api import expect

from browser import create, publish, reject
from harness.nodes import Node, running, token, token_entry
from screenshots import PAGES, end_jobs, hold_jobs, route_some

AXE = Path(__file__).parents[2] / "crates/console/node_modules/axe-core/axe.min.js"
LONG_NAME = "n" * 200
LONG_TASK = "t" * 190


def findings(page):
    """The accessibility violations of any severity, and whether the page scrolls sideways."""
    expect(page.locator(".loading")).to_have_count(0)
    if not page.evaluate("'axe' in window"):
        page.evaluate(AXE.read_text())
    # Without `preload`, axe does not fetch the style sheets again.
    violations = page.evaluate("async () => (await axe.run({ preload: false })).violations")
    found = [f"{page.url}: {rule['id']}: {node['html']}" for rule in violations for node in rule["nodes"]]
    overflow = page.evaluate("document.documentElement.scrollWidth - document.documentElement.clientWidth")
    return found + [f"{page.url}: {overflow} px too wide"] * (overflow > 0)


@pytest.mark.parametrize(("theme", "width"), [pytest.param("light", 1280, marks=pytest.mark.long), ("dark", 320)])
def test_every_page_and_dialog_passes_axe_and_fits_the_screen(page, tmp_path, theme, width):
    node = Node(tmp_path, listen_sqs="off", tokens=[token_entry("admin", admin=[])])
    page.emulate_media(color_scheme=theme)
    page.set_viewport_size({"width": width, "height": 800})
    with running(node):
        create(node, "orders")
        create(node, LONG_NAME, parent="orders")
        publish(node, "orders", [{"key": "k" * 255, "payload": "p" * 999, "headers": {"h" * 99: "v" * 999}}] * 31)
        reject(node, "orders", 30, "card declined")
        reject(node, "orders", 1, "e" * 500)
        hold_jobs(node)
        end_jobs(node)
        route_some(node)
        create(node, LONG_TASK, preset="jobs")
        publish(node, LONG_TASK, [{"payload": "p" * 999}])
        page.goto(f"{node.console}console/runbooks/RB-6-link-lags")
        found = findings(page)
        page.goto(node.console)
        page.get_by_label("Token", exact=True).fill(token("admin"))
        found += findings(page)
        page.keyboard.press("Enter")
        expect(page.get_by_role("heading", name="Tasks", exact=True)).to_be_visible()
        dialogs = {
            "topics": ["Create a topic"],
            PAGES["task"]: ["Pause", "Retry 1 dead job", "Start a worker"],
            PAGES["dead-letters"]: ["Publish a", "Redrive all", "Purge all"],
            PAGES["topic"]: ["Find a job", "Pause", "Change limits", "Purge", "Delete"],
            PAGES["exchanges"]: ["Create an exchange"],
            PAGES["exchange"]: ["Publish a", "Add a binding", "Delete"],
            PAGES["users"]: ["Create a user"],
            PAGES["dead-job"]: ["Purge"],
            PAGES["message"]: ["Publish again"],
            PAGES["delayed-job"]: ["Reschedule", "Cancel"],
            PAGES["topic-schedules"]: ["Create a schedule", "Run now", "Delete"],
        }
        for path in [
            *PAGES.values(),
            f"topics/{LONG_NAME}",
            f"topics/{LONG_NAME}/messages/0/1",
            f"tasks/{LONG_TASK}",
            "topics/missing",
            "jobs/x",
        ]:
            page.goto(f"{node.console}#/{path}")
            found += findings(page)
            for name in dialogs.get(path, []):
                page.get_by_role("button", name=name).first.click()
                found += findings(page)
                page.keyboard.press("Escape")
        node.kill()
        expect(page.locator(".banner")).to_contain_text("stale")
        assert found + findings(page) == []


def test_the_keyboard_reaches_a_topic_and_keeps_its_place_through_a_refresh(page, node):
    create(node, "orders")
    page.goto(f"{node.console}#/topics")
    link = page.get_by_role("link", name="orders")
    expect(link).to_be_visible()
    page.keyboard.press("Tab")
    expect(page.get_by_role("button", name="Skip to content")).to_be_focused()
    # The search, the button, the table and its four sortable columns come before the link.
    for key in ["Enter", *["Tab"] * 8]:
        page.keyboard.press(key)
    publish(node, "orders", [{"payload": 1}] * 77)
    expect(page.locator("tbody")).to_contain_text("77")
    expect(link).to_be_focused()
    page.keyboard.press("Enter")
    expect(page.get_by_role("main")).to_be_focused()
    expect(page).to_have_title("orders · MortarMQ")


def test_the_theme_follows_the_system_until_it_is_switched(page, node):
    light, dark = "rgb(246, 245, 243)", "rgb(18, 19, 22)"
    page.goto(node.console)
    expect(page.locator("body")).to_have_css("background-color", light)
    page.emulate_media(color_scheme="dark")
    expect(page.locator("body")).to_have_css("background-color", dark)
    page.get_by_role("button", name="theme").click()
    page.reload()
    expect(page.locator("body")).to_have_css("background-color", light)
