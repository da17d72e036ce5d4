"""The overview's answer to "is anything wrong?"."""

import re
import time

from playwright.sync_api import expect

from browser import MARKUP, consume, create, publish, settle
from screenshots import cause_incidents
from test_accessibility import findings as violations
from test_cluster import rewrite
from test_jobs import press
from test_topics import fact

ALL_CLEAR = "Nothing needs attention"


def rows(page):
    return page.get_by_role("list", name="Findings").get_by_role("listitem")


def test_five_incidents_are_named_and_lead_to_their_remedies(page, cluster):
    node = cluster.leader()
    page.goto(node.console)
    expect(page.get_by_text(ALL_CLEAR)).to_be_visible()

    cause_incidents(node, worker=MARKUP)
    cluster.followers()[0].kill()
    deadline = time.monotonic() + 60
    titles = ["Missing replicas", "Full audit", "Old lease exports", "No consumer newsletter", "Dead letters payments"]
    for title in titles:
        expect(rows(page).filter(has_text=title)).to_have_count(1, timeout=max(deadline - time.monotonic(), 1) * 1000)
    expect(rows(page).filter(has_text="Old lease")).to_contain_text(f"Worker: HTTP {MARKUP} 127.0.0.1")
    expect(page.locator(".verdict.good, main img")).to_have_count(0)
    assert violations(page) == []

    def follow(title, link):
        page.goto(f"{node.console}#/")
        rows(page).filter(has_text=title).get_by_role("link", name=link).click()

    follow("Missing replicas", "Open the runbook")
    expect(page.get_by_role("heading", level=1)).to_contain_text("RB-1")

    follow("Old lease", "Open the job")
    expect(fact(page, "State")).to_have_text("running")
    expect(fact(page, "Worker")).to_contain_text(MARKUP)
    fact(page, "Worker").get_by_role("link").click()
    expect(page.get_by_label("Search connections")).to_have_value(MARKUP)

    follow("No consumer newsletter", "Open the group")
    press(page, "Start a worker…")
    expect(page.get_by_role("dialog")).to_contain_text('"newsletter"')

    follow("Full audit", "Open the settings")
    page.get_by_label("max_ready", exact=True).fill("1000")
    page.keyboard.press("Enter")
    expect(page.get_by_text("Saved max_ready.")).to_be_visible()

    follow("Dead letters", "Open the dead letters")
    press(page, "Purge all…", "Purge 3 dead letters")
    expect(page.get_by_text("3 dead letters purged.")).to_be_visible()

    cluster.heal()
    page.goto(f"{node.console}#/")
    expect(rows(page).locator("p:first-child .badge")).to_have_text(["Old lease", "No consumer", "No consumer"])


def test_a_busy_cluster_with_working_limits_has_no_findings(page, cluster):
    node = cluster.followers()[0]
    limits = {"limited": {"rate_limit": 5}, "narrow": {"max_leases": 1}, "free": {}}
    for topic, settings in limits.items():
        create(node, topic, **settings)
        publish(node, topic, [{"payload": 1}] * 2000)
    page.goto(node.console)

    # Longer than any finding takes to appear.
    deadline = time.monotonic() + 60
    held = {topic: [] for topic in limits}
    while time.monotonic() < deadline:
        for topic in limits:
            publish(node, topic, [{"payload": 1}] * 5)
            settle(node, topic, held[topic])
            held[topic] = consume(node, topic, 10, wait="0s")
        page.wait_for_timeout(200)
        assert rows(page).all_inner_texts() == []

    expect(page.get_by_text(ALL_CLEAR)).to_be_visible()
    assert node.balance("limited")["depth"] > 2000


def test_a_pause_is_a_finding_until_it_ends(page, node):
    create(node, "@shop:f~C3~BCr")
    publish(node, "@shop:f~C3~BCr", [{"payload": 1}])
    node.http("POST", "/v1/topics/@shop:f~C3~BCr/groups/default/pause")

    page.goto(node.console)
    expect(rows(page)).to_have_text([re.compile("^Paused für vhost shop / default 1 message")])
    expect(page.get_by_role("heading", name="All counters balance")).to_be_visible()
    expect(page.locator(".verdict.good")).to_have_count(0)

    page.get_by_role("link", name="Open the group").click()
    press(page, "Resume the group")
    settle(node, "@shop:f~C3~BCr", consume(node, "@shop:f~C3~BCr"))
    page.get_by_role("link", name="Overview").click()
    expect(page.get_by_text(ALL_CLEAR)).to_be_visible()


def test_many_findings_are_folded_and_stay_text(page, node):
    worker = {"protocol": "amqp", "address": "127.0.0.1", "user": MARKUP, "client": MARKUP}
    lease = {"kind": "old_lease", "group": "default", "partition": 0, "sequence": 1, "member": "00ff", "worker": worker}
    text = {"detail": MARKUP, "remedy": MARKUP, "messages": 1, "age_s": 60}
    listed = [lease | text | {"topic": f"topic-{number}"} for number in range(20)]
    rewrite(page, "findings", lambda body: body.update(findings=listed, counts={"old_lease": 33}))
    page.set_viewport_size({"width": 320, "height": 800})
    page.goto(node.console)

    expect(page.get_by_role("link", name="Open the job")).to_have_count(3)
    page.get_by_text("30 more of this kind").click()
    expect(page.get_by_role("link", name="Open the job")).to_have_count(20)
    expect(page.get_by_text("These are the first 20 of 33.")).to_be_visible()
    expect(page.locator(".worker a").first).to_have_attribute("href", "#/connections?search=00ff")
    expect(page.locator("main img")).to_have_count(0)
    assert violations(page) == []
    page.unroute_all(behavior="wait")


def test_a_refusal_makes_findings_unavailable(page, node):
    refusal = {"error": "the node is busy", "code": "BACKPRESSURE", "outcome": "refused"}
    page.route("**/v1/findings*", lambda route: route.fulfill(status=429, json=refusal))
    page.goto(node.console)

    expect(page.get_by_text("Findings are unavailable. The node is busy")).to_be_visible()
    expect(page.locator(".verdict.good")).to_have_count(0)
    expect(page.locator(".banner")).to_be_empty()
