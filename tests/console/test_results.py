"""A job's result, and errors that have many lines."""

import re

from playwright.sync_api import expect

from browser import consume, create, finish, publish, reject, settle
from test_accessibility import findings
from test_jobs import HOUR_MS, block, press
from test_messages import MARKUP
from test_topics import fact


def trace(summary, function="charge"):
    frames = [f'  File "/app/shop/tasks.py", line {line}, in {function}\n    step({line})' for line in range(50)]
    return "\n".join([summary, "Traceback (most recent call last):", *frames])


def open_new_job(page, node):
    (job,) = publish(node, "orders", [{"payload": "job"}])
    page.goto(f"{node.console}#/jobs/{job}")
    expect(fact(page, "Job id").locator("code")).to_have_text(job)
    return job


def test_a_result_appears_formatted_and_exact(page, node):
    create(node, "orders")
    cases = {
        '{"n":9007199254740993,"result":[1.10,{}],"s":"a,}\\":"}': (
            '{\n  "n": 9007199254740993,\n  "result": [\n    1.10,\n    {}\n  ],\n  "s": "a,}\\":"\n}'
        ),
        "123456789012345678901234567890": "123456789012345678901234567890",
        "false": "false",
        '""': '""',
    }
    for result, shown in cases.items():
        open_new_job(page, node)
        expect(page.get_by_role("heading", name="Result")).to_have_count(0)
        (handle,) = consume(node, "orders")
        body = f'{{"result":{result}}}'.encode()
        node.http("POST", f"/v1/topics/orders/ack?receipt_handle={handle}", body, {"Content-Type": "application/json"})
        page.evaluate("document.dispatchEvent(new Event('visibilitychange'))")

        assert block(page, "Result").text_content() == shown
        block(page, "Result").locator("..").get_by_role("button", name="Copy").click()
        assert page.evaluate("navigator.clipboard.readText()") == shown


def test_a_missing_result_says_why(page, node):
    create(node, "orders")
    open_new_job(page, node)
    settle(node, "orders", consume(node, "orders"))
    expect(page.get_by_text("The worker returned no result")).to_be_visible()

    job_id = open_new_job(page, node)
    finish(node, "orders", result_error="the result has 5000 bytes")
    expect(page.get_by_text("could not store the result")).to_be_visible()
    expect(block(page, "Result")).to_have_text("the result has 5000 bytes")

    def withhold(route):
        job = route.fetch().json()
        route.fulfill(json={name: value for name, value in job.items() if not name.startswith("result")})

    page.route(f"**/v1/jobs/{job_id}?*", withhold)
    expect(page.get_by_text("needs the read grant")).to_be_visible()
    page.unroute_all(behavior="wait")


def test_hostile_results_and_errors_stay_text(page, node):
    create(node, "orders")
    hostile = f"{MARKUP}\n</pre><script>alert(1)</script>\u202e\x1b[2J"
    shown = f"{MARKUP}\n</pre><script>alert(1)</script>\\u202e\\u001b[2J"
    elements = page.locator("#injected, main img, main script")

    open_new_job(page, node)
    finish(node, "orders", result={"<b id=injected>": "</pre><img src=x onerror=alert(1)>\u202e"})
    expect(block(page, "Result")).to_have_text('{ "<b id=injected>": "</pre><img src=x onerror=alert(1)>\\u202e" }')
    expect(elements).to_have_count(0)

    open_new_job(page, node)
    finish(node, "orders", result_error=hostile)
    assert block(page, "Result").text_content() == shown
    expect(elements).to_have_count(0)

    open_new_job(page, node)
    reject(node, "orders", 1, hostile)
    assert block(page, "Last error").text_content() == shown
    expect(page.locator(".timeline pre")).to_contain_text(shown)
    expect(elements).to_have_count(0)

    page.goto(f"{node.console}#/topics/orders/dead-letters/0/1")
    assert block(page, "Failure").text_content() == shown
    expect(elements).to_have_count(0)


def test_a_stack_trace_is_whole_on_its_page_and_one_line_in_the_timeline(page, node):
    create(node, "orders")
    error = trace("KeyError: 'user_id'")
    open_new_job(page, node)
    settle(node, "orders", consume(node, "orders"), settle="nack", delay_ms=HOUR_MS, reason=error)

    assert block(page, "Last error").inner_text() == error
    expect(page.locator(".timeline summary")).to_have_text("KeyError: 'user_id'")
    assert page.locator(".timeline").bounding_box()["height"] < 300

    page.locator(".timeline summary").click()
    press(page, "Run now")
    expect(page.locator(".timeline strong").last).to_have_text("Rescheduled")
    expect(page.locator(".timeline pre")).to_be_visible()
    assert page.locator(".timeline pre").inner_text() == error

    page.set_viewport_size({"width": 320, "height": 800})
    assert findings(page) == []


def test_dead_letters_are_grouped_by_the_first_line(page, node):
    create(node, "orders")
    errors = [trace("KeyError: 'user_id'", function) for function in ["charge", "refund", "ship"]]
    errors += [trace(f"order {order} not found") for order in [7, 1234]]
    errors += [f"after 12345 s: {'x' * 3000}"]
    for error in errors:
        publish(node, "orders", [{"payload": 1}])
        reject(node, "orders", 1, error)

    page.goto(f"{node.console}#/topics/orders/dead-letters")
    causes = page.locator("td > .error-line a")
    expect(causes).to_have_text(["KeyError: 'user_id'", "order # not found", re.compile("^after 12345 s: x{100,256}$")])
    for index, count in [(2, 1), (1, 2), (0, 3)]:
        page.goto(f"{node.console}#/topics/orders/dead-letters")
        causes.nth(index).click()
        expect(page.get_by_role("group", name="Dead letters").get_by_role("link")).to_have_count(count)
        expect(page.get_by_role("main")).not_to_contain_text("Traceback")

    page.get_by_role("link", name="0:2").click()
    page.get_by_role("link", name="See the whole error").click()
    assert block(page, "Last error").inner_text() == errors[1]
