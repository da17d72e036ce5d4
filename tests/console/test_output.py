"""A job's output, live on its page."""

import pytest
from playwright.sync_api import expect

from browser import MARKUP
from test_accessibility import findings
from test_steps import lease, start


def emitter(send):
    """Returns a function that saves a step's values or a mark under one lease."""
    first = 0

    def emit(step, *values, mark=None):
        nonlocal first
        part = {"step": step} | ({"mark": mark} if mark else {"values": values})
        send("save", {"output": {"first": first, "parts": [part]}})
        first += len(values) or 1

    return emit


def output(page):
    return page.get_by_role("group", name="Output")


def test_output_resumes_without_doubled_text_until_the_page_is_left(page, node):
    job, send = start(node)
    emit = emitter(send)
    page.set_viewport_size({"width": 320, "height": 800})
    page.goto(f"{node.console}#/jobs/{job}")
    texts = output(page).locator("pre")

    emit(MARKUP, MARKUP, "\u202e", {"tool": 1})
    send("save", {"values": {MARKUP: None}})
    emit("answer", "Once ", "upon")
    plan = f'{MARKUP}\\u202e{{"tool":1}}'
    expect(texts).to_have_text([plan, "Once upon"])
    expect(output(page).get_by_role("heading")).to_have_text([MARKUP, "answer"])
    expect(page.locator("main img")).to_have_count(0)

    page.route("**/events?*", lambda route: route.abort(), times=1)
    emit("answer", " a")
    expect(page.get_by_text("Further output cannot be read now")).to_be_visible()
    emit("answer", " time")
    expect(texts).to_have_text([plan, "Once upon a time"])

    # The job dies and is retried, which resets the step that was not saved.
    send("dead", b"", reason="the model has failed")
    expect(page.locator(".headline")).to_contain_text("Dead")
    node.http("POST", f"/v1/jobs/{job}/retry")
    emit = emitter(lease(node))
    emit("answer", "Long ago")
    emit("answer", mark="truncated")
    expect(texts).to_have_text([plan, "Long ago"])
    expect(page.get_by_text("The output was truncated in the step answer")).to_be_visible()
    assert findings(page) == []

    polls = []
    with page.expect_event("requestfailed", lambda request: "/events?" in request.url):
        page.get_by_role("link", name="Topics").click()
    page.on("request", lambda request: "/events?" in request.url and polls.append(request))
    emit("other", "unseen")
    page.wait_for_timeout(500)
    assert polls == []


@pytest.mark.long
def test_the_page_keeps_only_the_end_of_16_mib(page, node):
    job, send = start(node)
    emit = emitter(send)
    for number in range(150):
        emit(f"step-{number}", "short")
    page.goto(f"{node.console}#/jobs/{job}")
    expect(output(page).get_by_role("heading").last).to_have_text("step-149")
    expect(output(page).locator("pre")).to_have_count(100)

    for _ in range(15):
        emit("answer", *["word " * 20] * 10_000)
    emit("answer", "The end")
    expect(output(page)).to_contain_text("word The end", timeout=60_000)
    expect(page.get_by_text("Only the end is shown")).to_be_visible()
    assert len(output(page).text_content()) < 101_000
    assert output(page).evaluate("element => element.scrollTop") == 0, "it follows the end"

    for _ in range(3):
        emit("answer", "x" * 1_000_000)
    expect(page.get_by_text("The output was truncated")).to_be_visible()
