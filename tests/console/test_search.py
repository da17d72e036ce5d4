"""Finding jobs by their tags, keys, arguments and errors, and changing all matches."""

import json
import re

import pytest
from playwright.sync_api import expect

from browser import MARKUP, consume, create, finish, publish, reject
from harness.nodes import Node, running, token, token_entry
from test_access import enter
from test_accessibility import findings
from test_figures import restart
from test_job_ids import find
from test_job_lists import listed, tabs
from test_jobs import DELAYED, HOUR_MS, press
from test_steps import rows, states
from test_tasks import counts, fill_states
from test_topics import fact


def tagged(*tags, **message):
    return {"payload": 1, "headers": {"mortarmq-tags": json.dumps(tags)}} | message


def ids(page):
    return page.locator("td.job code")


def test_one_box_finds_a_job_by_its_id_tag_key_or_argument(page, node):
    create(node, "charge", preset="jobs")
    wanted = tagged("region:eu", key="anna", payload={"customer": 108638})
    job, *_ = publish(node, "charge", [wanted] + [{"payload": {"customer": 1086380}}] * 30)
    finish(node, "charge", result=1)

    page.goto(node.console)
    for text in ["108638", "customer 108638", "region:eu", "anna"]:
        find(page, text)
        expect(page.get_by_role("searchbox", name="Find by id")).to_have_value(text)
        expect(ids(page)).to_have_text([job])

    page.goto(f"{node.console}#/tasks/charge")
    enter(page, "Find by id, tag, key or argument", "108638")
    expect(page).to_have_url(f"{node.console}#/jobs?task=charge&search=108638")
    enter(page, "Find by id, tag, key or argument", job)
    expect(page).to_have_url(f"{node.console}#/jobs/{job}")


def test_a_search_covers_every_state(page, node):
    jobs = fill_states(node, "mail")
    del jobs["delayed"]
    page.goto(f"{node.console}#/jobs?search=secret")
    expect(ids(page)).to_have_text([*reversed(jobs.values())])
    expect(page.locator("td.tight .badge")).to_have_text([*reversed(jobs)])

    tabs(page).filter(has_text="Canceled").click()
    expect(ids(page)).to_have_text([jobs["canceled"]])
    page.get_by_role("link", name="Show all matches").click()
    page.get_by_text("More filters").click()
    enter(page, "Text in the error", "secret")
    expect(ids(page)).to_have_text([jobs["retrying"], jobs["dead"]])


def test_tags_are_links_and_stay_text_through_the_pages(page, node):
    create(node, "mail", preset="jobs")
    both = publish(node, "mail", [tagged(MARKUP, "a b")] * 26)
    (one,) = publish(node, "mail", [tagged(MARKUP, key="k")])

    page.goto(f"{node.console}#/jobs/{both[0]}")
    expect(fact(page, "Tags").get_by_role("link")).to_have_text([MARKUP, "a b"])
    page.get_by_role("link", name=MARKUP).click()
    expect(ids(page).first).to_have_text(one)
    enter(page, "Tag 2", "a b")
    expect(ids(page).first).to_have_text(both[-1])
    page.get_by_role("link", name="Next").click()
    page.reload()
    expect(ids(page)).to_have_text([both[0]])

    press(page, "Cancel all…")
    expect(page.get_by_role("dialog")).to_contain_text(f"Tag{MARKUP}Taga b")
    expect(page.locator("main img, dialog img")).to_have_count(0)
    assert findings(page) == []


def test_a_long_search_shows_its_progress_stops_and_is_not_repeated(page, node):
    create(node, "mail", preset="jobs")
    waiting = []
    page.route("**/v1/jobs?*", lambda route: waiting.append(route))

    def respond(next_page_token):
        while not waiting:
            page.wait_for_timeout(20)
        waiting.pop().fulfill(json={"jobs": [], "searched": 9000, "skipped": [], "next_page_token": next_page_token})

    page.clock.install()
    page.goto(f"{node.console}#/jobs?search=42")
    respond("a")
    expect(page.get_by_text("Searched 9,000 messages so far")).to_be_visible()
    press(page, "Stop searching")
    respond("b")
    expect(page.get_by_text("Searched 18,000 messages, and stopped")).to_be_visible()
    expect(page.get_by_text("No job matches")).to_have_count(0)

    press(page, "Continue")
    respond("")
    expect(page.get_by_text("No job matches")).to_be_visible()
    page.clock.fast_forward(60_000)
    page.wait_for_event("requestfinished")
    assert not waiting
    press(page, "Search again")
    respond("")
    expect(page.get_by_text("Searched 9,000 messages.")).to_be_visible()


def test_a_search_shows_nothing_that_the_grants_hide_and_says_what_it_skipped(page, tmp_path):
    tokens = [token_entry("admin", admin=[]), token_entry("support", read=["mail"], produce=["payroll"])]
    node = Node(tmp_path, listen_sqs="off", tokens=tokens)
    with running(node):
        jobs = {}
        for task in ["mail", "payroll", "secret-task"]:
            create(node, task, preset="jobs")
            (jobs[task],) = publish(node, task, [{"payload": {"customer": 42, "note": f"private-{task}"}}])
            reject(node, task, 1, f"failure-{task}")
        page.goto(f"{node.console}#/jobs?search=42&state=dead")
        enter(page, "Token", token("support"))

        expect(ids(page)).to_have_text([jobs["mail"]])
        expect(rows(page, "Errors")).to_contain_text(["failure-mail"])
        expect(page.get_by_role("alert").last).to_contain_text(re.compile("Not everything was searched.*payroll"))
        expect(page.get_by_role("button", name="Purge all")).to_be_disabled()
        assert not re.search("secret|-payroll", page.content())

        enter(page, "Find by id, tag, key or argument", "private-payroll")
        expect(page.get_by_text("Nothing found in the part that was searched")).to_be_visible()
        expect(page.get_by_text("job matches")).to_have_count(0)


def test_one_group_of_dead_jobs_is_retried_the_rest_purged_and_the_counts_add_up(page, node):
    create(node, "hook", preset="jobs")
    jobs = publish(node, "hook", [{"payload": number} for number in range(3000)])
    for order in range(2):
        for code in [503, 400, 410]:
            reject(node, "hook", 500, f"webhook answered {code} for order {order}")

    page.goto(f"{node.console}#/jobs?task=hook&state=dead")
    groups = rows(page, "Errors")
    expect(groups).to_contain_text([f"1,000webhook answered {code} for order #" for code in [400, 410, 503]])
    batches = []
    page.on("request", lambda request: request.method == "POST" and batches.append(len(request.post_data_json["ids"])))

    press(groups.last, "Retry…")
    press(page, "Retry 1,000 jobs")
    expect(page.get_by_role("dialog")).to_contain_text("1,000 jobs retried.", timeout=90_000)
    press(page, "Close")
    expect(groups).to_have_count(2)
    press(page, "Purge all…", "Purge 2,000 jobs")
    expect(page.get_by_role("dialog")).to_contain_text("2,000 jobs purged.", timeout=90_000)
    assert max(batches) <= 200
    assert states(node, jobs[::500]) == ["pending", "dead", "dead"] * 2

    expected = ["Pending 1,000", "Delayed 0", "Retrying 0", "Running 0", "Done 0", "Dead 0", "Canceled 0"]
    for is_restarted in [False, True]:
        if is_restarted:
            restart(node)
        for path in ["tasks/hook", "jobs", "topics/hook/jobs"]:
            page.goto(f"{node.console}#/{path}")
            expect(tabs(page)).to_have_text([*expected, "Dropped 2,000"])
        page.goto(f"{node.console}#/topics/hook/dead-letters")
        expect(page.get_by_text("No dead letters")).to_be_visible()


def test_a_cancel_of_all_matches_takes_what_it_has_counted(page, node):
    create(node, "mail", preset="jobs", lease_ms=HOUR_MS)
    matches = publish(node, "mail", [tagged("a"), tagged("a"), tagged("a"), tagged("a", **DELAYED)])
    others = publish(node, "mail", [tagged("b")])
    finish(node, "mail", result=1)
    consume(node, "mail")

    page.goto(f"{node.console}#/jobs?tag=a")
    press(page, "Cancel all…")
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("3 jobs would be canceled (1 pending, 1 delayed, 1 running)")
    others += publish(node, "mail", [tagged("a")])
    press(page, "Cancel 3 jobs")
    expect(dialog).to_contain_text("3 jobs canceled.")
    assert states(node, matches + others) == ["acked"] + ["canceled"] * 3 + ["pending"] * 2


@pytest.mark.parametrize("is_stopped", [False, True])
def test_jobs_that_ran_out_of_time_are_sent_again_until_a_stop(page, node, is_stopped):
    create(node, "mail", preset="jobs")
    publish(node, "mail", [DELAYED] * 250)

    def time_out(route):
        if is_stopped:
            press(page, "Stop")
        route.fulfill(json={"results": [{"id": job, "status": 503} for job in route.request.post_data_json["ids"]]})

    page.goto(f"{node.console}#/jobs?state=delayed")
    page.route("**/reschedule", time_out, times=1)
    press(page, "Run all…", "Run 250 jobs")
    expect(page.get_by_role("dialog")).to_contain_text(
        "Stopped: 200 jobs made pending, of 250." if is_stopped else "250 jobs made pending."
    )
    assert counts(node, "mail")["pending"] == (200 if is_stopped else 250)


def test_a_search_and_a_retry_work_through_a_failover(page, cluster):
    leader, node = cluster.leader(), cluster.followers()[0]
    create(node, "mail", preset="jobs")
    publish(node, "mail", [tagged("a"), tagged("b")] * 10)
    reject(node, "mail", 20, "bug")
    page.goto(f"{node.console}#/tasks/mail")
    expect(tabs(page)).to_contain_text(["Dead 20"])

    leader.kill()
    page.goto(f"{node.console}#/jobs?tag=a")
    expect(listed(page)).to_have_count(10)
    press(page, "Retry all…", "Retry 10 jobs")
    expect(page.get_by_role("dialog")).to_contain_text("10 jobs retried.")
    expect(page.locator("td.tight .badge")).to_have_text(["pending"] * 10)
