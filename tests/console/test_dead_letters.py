"""Grouping, redriving and purging dead letters."""

import re
import time

import pytest
from playwright.sync_api import expect

from browser import MARKUP, consume, create, publish, reject, settle
from harness import until


def fail(node, count, error):
    publish(node, "orders", [{"payload": number} for number in range(count)])
    reject(node, "orders", count, error)


def unsettled(node):
    return node.http("GET", "/v1/summary").json()["totals"]["dead_letters"]


def recreate(node, count, error):
    node.http("DELETE", "/v1/topics/orders")
    create(node, "orders")
    fail(node, count, error)


def test_a_purge_needs_confirmation_and_touches_only_its_cause(page, node):
    create(node, "orders", partitions=4)
    fail(node, 3, "timed out")
    fail(node, 40, "card declined")
    page.goto(f"{node.console}#/topics/orders/dead-letters")
    rows = page.locator("tbody tr")
    expect(rows).to_contain_text(["40card declined", "3timed out"])
    rows.first.get_by_role("button", name="Purge").click()
    expect(page.get_by_role("dialog")).to_contain_text("40 dead letters would be purged")
    page.keyboard.press("Enter")
    expect(page.get_by_role("dialog")).to_have_count(0)
    assert unsettled(node) == 43

    rows.first.get_by_role("button", name="Purge").click()
    confirm = page.get_by_role("button", name="Purge 40 dead letters")
    expect(confirm).to_be_visible()
    fail(node, 1, "card declined")
    confirm.click()
    expect(page.get_by_role("dialog")).to_contain_text("40 dead letters purged")
    expect(rows).to_contain_text(["1card declined", "3timed out"])


def test_a_redrive_shows_its_progress_and_can_be_stopped(page, node):
    create(node, "orders")
    fail(node, 500, "timed out")
    page.goto(f"{node.console}#/topics/orders/dead-letters")
    page.get_by_role("button", name="Redrive all").click()
    page.get_by_label("Messages per second").fill("10")
    page.keyboard.press("Enter")
    expect(page.get_by_role("dialog")).to_contain_text(re.compile(r"[1-9]\d* of 500 done"))
    page.get_by_role("button", name="Stop").click()
    until(lambda: not node.http("GET", "/v1/topics/orders/dlq/progress").json()["running"], timeout_s=10)
    assert 0 < unsettled(node) < 500
    expect(page.get_by_role("dialog")).to_contain_text("Stopped")
    expect(page.get_by_role("dialog")).to_contain_text(f"Stopped: {500 - unsettled(node)} dead letter")


def test_a_stopped_purge_says_how_many_were_done(page, node):
    create(node, "orders")
    fail(node, 5, "junk")
    node.http("POST", "/v1/topics/orders/dlq", {"action": "purge", "limit": 2})
    page.goto(f"{node.console}#/topics/orders/dead-letters")
    page.get_by_role("button", name="Purge all").click()
    confirm = page.get_by_role("button", name="Purge 3")
    expect(confirm).to_be_visible()
    # The node purges one, and the page gets no response.
    page.route("**/dlq", lambda route: route.fetch(post_data={"action": "purge", "limit": 1}), times=1)
    confirm.click()
    expect(page.get_by_role("heading", name="2 dead letters")).to_be_attached()
    page.get_by_role("button", name="Stop").click()
    expect(page.get_by_role("dialog")).to_contain_text("Stopped: 1 dead letter purged")


def test_a_redrive_of_one_error_takes_all_of_its_dead_letters(page, node):
    create(node, "orders")
    for _ in range(3):
        fail(node, 400, "timed out")
        fail(node, 600, "junk")
    page.goto(f"{node.console}#/topics/orders/dead-letters")
    expect(page.get_by_role("heading", name="3,000 dead letters")).to_be_visible()

    rows = page.locator("tbody tr")
    rows.filter(has_text="timed out").get_by_role("button", name="Redrive").click()
    page.get_by_role("button", name="Redrive 1,200 dead letters").click()
    expect(page.get_by_role("dialog")).to_contain_text("1,200 dead letters redriven")
    expect(rows).to_have_text([re.compile("^1,800junk")])
    assert (unsettled(node), node.balance("orders")["depth"]) == (1800, 1200)


def test_status_codes_and_tracebacks_are_told_apart(page, node):
    create(node, "orders")
    traceback = 'Traceback (most recent call last):\n  File "a.py", line 3\n'
    errors = ["webhook answered 503", "webhook answered 400", "KeyError: 'a'", "OSError: full"]
    for count, error in enumerate(reversed(errors), 1):
        fail(node, count, traceback + error if "Error" in error else error)
    page.goto(f"{node.console}#/topics/orders/dead-letters")
    expect(page.locator("tbody a")).to_have_text(errors)


def test_one_exact_text_of_a_group_is_purged(page, node):
    create(node, "orders")
    for count, shelf in [(3, 17), (2, 18)]:
        fail(node, count, f"{MARKUP} shelf {shelf} is empty")
    page.goto(f"{node.console}#/topics/orders/dead-letters")
    page.get_by_text("2 exact texts").click()
    texts = page.locator("tbody li")
    expect(texts).to_contain_text([f"3 × {MARKUP} shelf 17 is empty", f"2 × {MARKUP} shelf 18 is empty"])

    texts.last.get_by_role("button", name="Purge").click()
    expect(page.get_by_role("dialog")).to_contain_text("shelf 18 is empty")
    page.get_by_role("button", name="Purge 2 dead letters").click()
    expect(page.locator("tbody tr")).to_contain_text([f"3{MARKUP} shelf 17 is empty"])


def test_all_means_the_matches_of_the_filter(page, node):
    create(node, "orders", partitions=2)
    tagged = [{"payload": 1, "headers": {"mortarmq-tags": f'["shop:{number % 3}"]'}} for number in range(12)]
    publish(node, "orders", tagged)
    reject(node, "orders", 12, "junk")
    page.goto(f"{node.console}#/topics/orders/dead-letters?tag=shop:1")
    expect(page.get_by_role("group", name="Dead letters").get_by_role("link")).to_have_count(4)

    page.get_by_role("button", name="Purge all").click()
    page.get_by_role("button", name="Purge 4 dead letters").click()
    expect(page.get_by_text("No dead letter matches")).to_be_visible()
    assert unsettled(node) == 8


def test_a_dry_run_says_why_a_dead_letter_cannot_be_redriven(page, node):
    create(node, "orders")
    publish(node, "orders", [{"payload": 1}])
    reject(node, "orders", 1, "timed out", group="billing")
    node.http("DELETE", "/v1/topics/orders/groups/billing")
    page.goto(f"{node.console}#/topics/orders/dead-letters")
    page.get_by_role("button", name="Redrive all").click()
    expect(page.get_by_role("dialog")).to_contain_text("1 from a group that was deleted")
    expect(page.get_by_role("dialog").get_by_role("button")).to_have_text(["Close"])


def test_a_recreated_topic_shows_its_own_dead_letters(page, node):
    create(node, "orders")
    fail(node, 3, "junk")
    page.goto(f"{node.console}#/topics/orders/dead-letters")
    expect(page.locator("tbody tr")).to_contain_text(["junk"])
    page.get_by_role("link", name="Overview").click()
    recreate(node, 3, "precious")
    page.go_back()
    expect(page.locator("tbody tr")).to_contain_text(["precious"])


@pytest.mark.parametrize(("path", "name"), [("", "Purge…"), ("", "Purge all…"), ("/0/1", "Purge…")])
def test_an_open_dialog_does_not_act_on_a_later_topic_of_the_same_name(page, node, path, name):
    create(node, "orders")
    fail(node, 1, "junk")
    page.goto(f"{node.console}#/topics/orders/dead-letters{path}")
    page.get_by_role("button", name=name).click()
    confirm = page.get_by_role("button", name="Purge 1 dead letter")
    expect(confirm).to_be_visible()
    recreate(node, 1, "precious")
    confirm.click()
    expect(page.get_by_role("dialog")).to_contain_text("deleted and created again")
    assert unsettled(node) == 1


def test_a_dialog_names_its_cause(page, node):
    create(node, "orders")
    fail(node, 2, "card declined")
    for path, name in [("", "Purge…"), ("?error_group=card+declined", "Redrive…"), ("/0/1", "Purge…")]:
        page.goto(f"{node.console}#/topics/orders/dead-letters{path}")
        page.reload()
        page.get_by_role("button", name=name).click()
        expect(page.get_by_role("dialog")).to_contain_text("card declined")


def test_causes_keep_their_place_and_the_focus(page, node):
    create(node, "orders")
    fail(node, 5, "junk")
    fail(node, 4, "precious")
    page.goto(f"{node.console}#/topics/orders/dead-letters")
    rows = page.locator("tbody tr")
    purge = rows.filter(has_text="precious").get_by_role("button", name="Purge")
    purge.focus()
    fail(node, 2, "precious")
    expect(rows).to_contain_text(["5junk", "6precious"])
    node.http("POST", "/v1/topics/orders/dlq", {"action": "purge", "limit": 5})
    expect(rows).to_have_count(1)
    expect(purge).to_be_focused()
    top = purge.bounding_box()["y"]
    fail(node, 500, "flood")
    expect(rows).to_have_count(2)
    assert purge.bounding_box()["y"] == top


@pytest.mark.parametrize("verb", ["Purge", "Redrive"])
def test_dead_letters_that_arrive_after_the_dry_run_stay(page, node, verb):
    create(node, "orders", partitions=2)
    publish(node, "orders", [{"payload": 1, "partition": partition} for partition in range(2)])
    reject(node, "orders", 2, "junk")
    page.goto(f"{node.console}#/topics/orders/dead-letters")
    page.get_by_role("button", name=f"{verb} all").click()
    confirm = page.get_by_role("button", name=f"{verb} 2 dead letters")
    expect(confirm).to_be_visible()
    fail(node, 30, "precious")
    confirm.click()
    expect(page.get_by_role("dialog").locator(".notice.good")).to_have_text(re.compile("^2 dead letters"))
    expect(page.locator("tbody tr")).to_have_text([re.compile("^30precious")])


def test_the_button_counts_dead_letters_that_may_qualify_later(page, node):
    create(node, "orders")
    fail(node, 3, "junk")
    handles = consume(node, "$dlq.orders")
    page.goto(f"{node.console}#/topics/orders/dead-letters")
    page.get_by_role("button", name="Redrive all").click()
    expect(page.get_by_role("dialog")).to_contain_text("2 dead letters would be redriven")
    settle(node, "$dlq.orders", handles, extend=0)
    page.get_by_role("button", name="Redrive up to 3 dead letters").click()
    expect(page.get_by_role("dialog")).to_contain_text("3 dead letters redriven")


def test_a_redrive_keeps_its_rate_across_partitions(page, node):
    create(node, "orders", partitions=6)
    publish(node, "orders", [{"payload": 1, "partition": partition} for partition in range(6)])
    reject(node, "orders", 6, "timed out")
    page.goto(f"{node.console}#/topics/orders/dead-letters")
    page.get_by_role("button", name="Redrive…").click()
    page.get_by_label("Messages per second").fill("2")
    started = time.monotonic()
    page.keyboard.press("Enter")
    expect(page.get_by_role("dialog")).to_contain_text("6 dead letters redriven")
    assert time.monotonic() - started >= 2.5


def test_a_purged_cause_leaves_a_long_list(page, node):
    create(node, "orders")
    fail(node, 300, "junk")
    fail(node, 250, "timed out")
    page.goto(f"{node.console}#/topics/orders/dead-letters")
    rows = page.locator("tbody tr")
    rows.first.get_by_role("button", name="Purge").click()
    page.get_by_role("button", name="Purge 300").click()
    page.get_by_role("button", name="Close").click()
    expect(rows).to_have_text([re.compile("^250timed out")])


def test_a_settled_dead_letter_says_so_and_offers_no_actions(page, node):
    create(node, "orders")
    fail(node, 1, "junk")
    page.goto(f"{node.console}#/topics/orders/dead-letters/0/1")
    actions = page.get_by_role("button", name=re.compile("Redrive|Purge"))
    expect(actions).to_have_count(2)
    page.get_by_role("button", name="Hex").click()
    node.http("POST", "/v1/topics/orders/dlq", {"action": "purge"})
    expect(page.get_by_text("This dead letter is settled")).to_be_visible()
    expect(actions).to_have_count(0)
    expect(page.get_by_role("button", name="Hex")).to_have_attribute("aria-pressed", "true")
    recreate(node, 1, "precious")
    expect(page.get_by_text("deleted and created again")).to_be_visible()
    expect(actions).to_have_count(0)


def test_causes_ignore_numbers_and_ids(page, node):
    create(node, "orders")
    ids = ["7", "1234", "3.5", "abcdefab-9c1d-4e2f-beef-0a1b2c3d4e5f"]
    errors = [f"order {order} not found" for order in ids]
    for error in [*errors, "HTTP 503", "HTTP 404", "took 30s"]:
        fail(node, 1, error)

    page.goto(f"{node.console}#/topics/orders/dead-letters")
    expect(page.locator("td > .error-line a")).to_have_text(["order # not found", "HTTP 404", "HTTP 503", "took 30s"])
    expect(page.locator(".notice")).to_have_count(0)

    page.get_by_role("link", name="order # not found").click()
    expect(page.get_by_role("group", name="Dead letters").locator("tbody tr")).to_contain_text(errors[::-1])
