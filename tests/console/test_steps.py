"""The page of a task's job: its steps, its progress and its children."""

from urllib.parse import urlencode

import pytest
from playwright.sync_api import expect

from browser import MARKUP, consume, create, finish, publish, reject, settle
from harness.nodes import Node, running, token, token_entry
from test_access import enter
from test_accessibility import findings
from test_jobs import HOUR_MS, block, press
from test_topics import fact


def start(node, payload=None):
    """Starts a job, and returns its id and a function that settles it."""
    create(node, "album", preset="jobs", lease_ms=HOUR_MS)
    (job,) = publish(node, "album", [{"payload": payload or {"album": 7}}])
    return job, lease(node)


def lease(node):
    """Starts the job's next run, and returns a function that settles it."""
    (handle,) = consume(node, "album")

    def send(action, body, **query):
        query |= {"receipt_handle": handle} | ({} if action == "ack" else {"settle": action})
        node.http("POST", f"/v1/topics/album/ack?{urlencode(query)}", body, {"Content-Type": "application/json"})

    return send


def start_parent(node, count):
    """Leaves a job waiting for children, and returns its id and theirs."""
    job, send = start(node)
    create(node, "resize", preset="jobs", lease_ms=HOUR_MS)
    headers = {"mortarmq-parent": job}
    children = publish(node, "resize", [{"payload": {"photo": number}, "headers": headers} for number in range(count)])
    send("save", {"values": {"resize": {"$step": "children", "ids": children}, "waiting_for": children}})
    send("postpone", {"until": children}, delay_ms=HOUR_MS)
    return job, children


def headline(page):
    return page.locator(".headline")


def rows(page, name):
    return page.get_by_role("group", name=name, exact=True).locator("tbody tr")


def states(node, jobs):
    return [node.http("GET", f"/v1/jobs/{job}").json()["state"] for job in jobs]


def test_steps_are_shown_exactly_in_order_and_as_text(page, node):
    job, send = start(node)
    send("save", b'{"values":{"total":9007199254740993}}')
    values = {
        "7": None,
        MARKUP: f"{MARKUP}\u202e",
        "wrapped": {"$step": "value", "value": {"$step": 1}},
        "review": {"$step": "sleep", "until_ms": 86_400_000},
        "resized": {"$step": "wait", "outcomes": [{"value": 1}, {"error": {"state": "dead"}}]},
        "malformed": {"$step": "sleep", "until_ms": 10**30},
        "$deadline": 1,
        "$chat/$order": 1,
    }
    for name, value in values.items():
        send("save", {"values": {name: value}})

    page.goto(f"{node.console}#/jobs/{job}")
    expect(page).to_have_title("album · MortarMQ")
    expect(block(page, "Arguments")).to_have_text('{ "album": 7 }')
    expect(rows(page, "Steps")).to_contain_text(
        [
            "total9007199254740993",
            "7null",
            MARKUP,
            'wrapped{"$step": 1}',
            "reviewSlept until 1970-01-0",
            "resizedWaited for 2 jobs, of which 1 failed",
            'malformed{"$step": "sleep"',
        ]
    )
    expect(rows(page, "Steps")).to_have_count(7)
    expect(page.locator("main img")).to_have_count(0)
    expect(page.locator(".timeline strong")).to_have_text(["Enqueued", "Started", "Saved 9 times"])

    send("save", {"values": {f"page-{number}": "x" * 500 for number in range(1000)}})
    expect(page.get_by_text("The last 100 of 1,007")).to_be_visible()
    page.set_viewport_size({"width": 320, "height": 800})
    assert findings(page) == []

    press(page, "Older")
    expect(page.get_by_text("808\u2013907 of 1,007")).to_be_visible()
    expect(rows(page, "Steps").last).to_contain_text("page-899")
    press(page, "Newer")
    expect(rows(page, "Steps").last).to_contain_text("page-999")


def test_a_dead_job_is_retried_from_a_step(page, node):
    job, send = start(node)
    for name in ["download", MARKUP, "$chat/answer", *(f"tool-{number}" for number in range(10))]:
        send("save", {"values": {name: 1}})
    page.goto(f"{node.console}#/jobs/{job}")
    expect(rows(page, "Steps")).to_have_count(13)
    expect(page.get_by_role("button", name="Retry from here")).to_have_count(0)

    send("dead", b"", reason="wrong value")
    page.set_viewport_size({"width": 320, "height": 800})
    button = rows(page, "Steps").nth(1).get_by_role("button", name="Retry from here")
    expect(button).to_be_visible()
    assert findings(page) == []
    button.click()
    repeated = page.get_by_role("dialog").get_by_role("listitem")
    expect(repeated).to_have_text([MARKUP, "$chat/answer", *(f"tool-{n}" for n in range(8)), "and 2 later steps"])
    assert findings(page) == []

    # The second half of a double click confirms nothing.
    page.get_by_role("button", name="Discard and retry").dispatch_event("click", {"detail": 2})
    assert states(node, [job]) == ["dead"]
    press(page, "Discard and retry")
    expect(fact(page, "State")).to_have_text("pending")
    expect(rows(page, "Steps")).to_have_text(["download1"])


def test_progress_follows_the_job_until_it_sleeps(page, node):
    job, send = start(node)
    page.goto(f"{node.console}#/jobs/{job}")
    progress = page.get_by_role("group", name="Progress")
    for value, text, bars in [(0.4, "40 %", 1), ({"done": 3, "total": 1200}, "3 of 1,200", 1), ("<b>", '"<b>"', 0)]:
        send("save", {"values": {"progress": value}})
        expect(progress).to_contain_text(text)
        expect(progress.get_by_role("img")).to_have_count(bars)

    until_ms = page.evaluate("Date.now()") + 30 * 24 * HOUR_MS
    send("save", {"values": {"review": {"$step": "sleep", "until_ms": until_ms}}})
    send("postpone", b"", delay_ms=HOUR_MS)
    expect(headline(page)).to_have_text("Sleeping for another 30 d")
    expect(page.get_by_role("button", name="Run now")).to_have_count(0)


def test_a_running_job_is_canceled_even_if_its_steps_are_unreadable(page, node):
    job, send = start(node)
    send("save", {"values": {"waiting_for": ["../topics", 7], "started": {"$step": "children", "ids": [MARKUP]}}})
    page.goto(f"{node.console}#/jobs/{job}")
    expect(page.get_by_text("The state of 2 jobs is not shown")).to_be_visible()

    page.route("**/saved?*", lambda route: route.fulfill(status=503, json={"error": "the ledger is corrupt"}))
    page.reload()
    expect(page.get_by_text("cannot be read now: the ledger is corrupt")).to_be_visible()
    expect(headline(page)).to_contain_text("Running")
    press(page, "Cancel…", "Cancel the job")
    expect(fact(page, "State")).to_have_text("canceled")
    assert states(node, [job]) == ["canceled"]


def test_a_parent_names_what_holds_it_up_and_offers_the_remedies(page, node):
    job, children = start_parent(node, 30)
    finish(node, "resize", result=1)
    reject(node, "resize", 1, f"corrupt {MARKUP}")
    settle(node, "resize", consume(node, "resize"), settle="nack", delay_ms=HOUR_MS, reason="timed out")
    node.http("POST", "/v1/topics/resize/groups/default/pause")

    page.goto(f"{node.console}#/jobs/{job}")
    expect(headline(page)).to_have_text("Waiting for 28 of 30 jobs")
    expect(page.locator(".equation")).to_have_text("1 done 27 pending 1 retrying 1 dead")
    cells = rows(page, "Children").first.get_by_role("cell")
    expect(cells).to_contain_text([children[1], "dead", "ended", f"corrupt {MARKUP}"])
    obstacles = page.get_by_role("list", name="What holds up the children").get_by_role("listitem")
    expect(obstacles).to_contain_text(
        ["1 child is dead", "1 child is retrying", "27 children wait because resize is paused"]
    )
    page.set_viewport_size({"width": 320, "height": 800})
    assert findings(page) == []

    press(page, "Retry…", "Retry 1 job", "Close", "Run now…", "Run 1 job", "Close")
    assert states(node, children[:3]) == ["acked", "pending", "pending"]
    expect(headline(page)).to_have_text("Waiting for 29 of 30 jobs")


@pytest.mark.parametrize("at_once", [True, False])
def test_a_parent_is_canceled_with_its_children(page, node, at_once):
    job, children = start_parent(node, 3)
    finish(node, "resize", result=1)
    consume(node, "resize")

    page.goto(f"{node.console}#/jobs/{job}")
    press(page, "Cancel…")
    page.get_by_label("Also cancel its children").set_checked(at_once)
    press(page, "Cancel the job")
    expect(fact(page, "State")).to_have_text("canceled")
    if not at_once:
        assert states(node, children) == ["acked", "leased", "pending"]
        press(page, "Cancel its children…", "Cancel the children")

    expect(page.locator(".equation")).to_have_text("1 done 2 canceled")
    assert states(node, children) == ["acked", "canceled", "canceled"]


def test_a_producer_sees_the_progress_but_no_steps_and_no_foreign_children(page, tmp_path):
    tokens = [token_entry("admin", admin=[]), token_entry("shop", produce=["album"])]
    node = Node(tmp_path, listen_sqs="off", tokens=tokens)
    with running(node):
        job, send = start(node)
        create(node, "salaries", preset="jobs")
        children = publish(node, "salaries", [{"payload": 1}])
        send("save", {"values": {"card": "secret value", "progress": 0.5, "waiting_for": children}})

        page.goto(f"{node.console}#/jobs/{job}")
        enter(page, "Token", token("shop"))
        expect(page.get_by_role("group", name="Progress")).to_contain_text("50 %")
        expect(page.get_by_text("The state of 1 job is not shown")).to_be_visible()
        expect(page.get_by_role("button", name="Cancel")).to_be_disabled()
        assert "secret" not in page.content()
        assert "salaries" not in page.content()
