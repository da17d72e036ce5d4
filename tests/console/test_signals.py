"""Sending the signal that a job waits for, and seeing those that it has."""

from urllib.parse import quote

from playwright.sync_api import expect

from browser import MARKUP
from harness.nodes import Node, running, token, token_entry
from test_access import enter
from test_accessibility import findings
from test_jobs import HOUR_MS, press
from test_steps import headline, lease, rows, start
from test_topics import fact


def wait_for(send, signal, until=None):
    send("save", {"values": {"review": {"$step": "signal", "signal": signal, "until": until}}})
    send("postpone", {"on_signal": True}, delay_ms=HOUR_MS)


def signal(node, job, name, value):
    node.http("POST", f"/v1/jobs/{job}/signals/{quote(name, safe='')}", value)


def send_value(page, text):
    page.get_by_role("dialog").get_by_label("Value").fill(text)
    press(page, "Send")


def test_a_signal_is_checked_sent_once_and_shown_in_its_step(page, node):
    name = f"{MARKUP}/?"
    job, send = start(node)
    wait_for(send, name, until=page.evaluate("Date.now()") + HOUR_MS)
    posts = []
    page.on("request", lambda request: request.method == "POST" and posts.append(request.post_data))

    page.set_viewport_size({"width": 320, "height": 800})
    page.goto(f"{node.console}#/jobs/{job}")
    expect(headline(page)).to_have_text(f"Waiting for the signal {name}")
    expect(fact(page, "Times out")).to_be_visible()
    expect(rows(page, "Steps")).to_contain_text(f"Waits for the signal {name} until")
    expect(page.get_by_role("button", name="Run now")).to_have_count(0)

    press(page, "Send the signal…")
    send_value(page, "approved")
    expect(page.get_by_text("The value is not JSON")).to_be_visible()
    page.get_by_role("dialog").get_by_label("Value").fill('{"$stored": 9007199254740993}')
    page.get_by_role("button", name="Send", exact=True).dblclick()
    expect(page.get_by_text("The signal is stored")).to_be_visible()
    assert posts == ['{"$stored":null,"value":{"$stored": 9007199254740993}}']

    press(page, "Close")
    expect(fact(page, "State")).to_have_text("pending")
    expect(page.get_by_role("button", name="Send the signal")).to_have_count(0)
    expect(page.locator(".timeline li").last).to_contain_text(f"{name}, {len(posts[0])} bytes")
    assert findings(page) == []
    rows(page, "Unused signals").get_by_role("button").click()
    expect(page.get_by_role("dialog").locator("pre")).to_have_text('{ "$stored": 9007199254740993 }')
    press(page, "Close")

    values = {
        "review": {"$step": "signal", "signal": name, "until": None, "value": [1]},
        "late": {"$step": "signal", "signal": "veto", "until": 1, "timed_out": True},
    }
    lease(node)("save", {"values": values, "used_signals": {name: "review"}})
    outcomes = [f"reviewReceived the signal {name}[1]", "lateTimed out waiting for the signal veto"]
    expect(rows(page, "Steps")).to_have_text(outcomes)
    expect(rows(page, "Unused signals")).to_have_count(0)
    expect(page.locator("main img")).to_have_count(0)


def test_the_dialog_shows_the_value_that_has_won(page, node):
    job, send = start(node)
    wait_for(send, "decision")
    page.goto(f"{node.console}#/jobs/{job}")
    press(page, "Send the signal…")
    signal(node, job, "decision", b"9007199254740993")
    send_value(page, "2")
    expect(page.get_by_text("Another value arrived first, and the job keeps it: 9007199254740993")).to_be_visible()


def test_signals_and_output_follow_the_grants(page, tmp_path):
    grants = {"admin": {"admin": []}, "shop": {"produce": ["album"]}, "worker": {"consume": ["album"]}}
    node = Node(tmp_path, listen_sqs="off", tokens=[token_entry(name, **grant) for name, grant in grants.items()])
    with running(node):
        job, send = start(node)
        signal(node, job, "secret name", 1)
        send("save", {"output": {"first": 0, "parts": [{"step": "draft", "values": ["Dear Anna"]}]}})
        wait_for(send, "decision")

        page.goto(f"{node.console}#/jobs/{job}")
        enter(page, "Token", token("worker"))
        expect(rows(page, "Unused signals")).to_contain_text("secret name")
        expect(page.get_by_role("button", name="Send the signal")).to_be_disabled()

        press(page, "Sign out")
        enter(page, "Token", token("shop"))
        expect(page.get_by_role("group", name="Output")).to_contain_text("Dear Anna")
        expect(fact(page, "State")).to_be_visible()
        expect(page.get_by_role("heading", name="Unused signals")).to_have_count(0)
