"""The overview, failover, stale data and problems."""

import re
import signal

import pytest
from playwright.sync_api import expect

from browser import consume, create, publish, settle


def figure(page, title):
    return page.locator(".chart", has=page.get_by_role("heading", name=title)).locator(".value b")


def test_the_page_works_through_a_failover_and_says_when_it_is_stale(page, cluster):
    leader, (node, other) = cluster.leader(), cluster.followers()
    create(node, "orders")
    page.goto(node.console)
    banner, states = page.locator(".banner"), page.get_by_role("group", name="Nodes").locator(".badge")
    expect(page.get_by_text("free", exact=False)).to_have_count(3)

    leader.kill()
    expect(states.nth(leader.config["node_id"])).to_have_text("silent")
    expect(page.get_by_role("list", name="Problems")).to_contain_text(
        f"Node {leader.config['node_id']} does not respond"
    )
    page.get_by_role("link", name="orders").click()
    page.get_by_role("button", name="Publish a message").click()
    page.get_by_role("button", name="Publish", exact=True).click()
    expect(page.get_by_text("Stored as message 0:1")).to_be_visible()
    page.go_back()
    expect(figure(page, "Backlog")).to_have_text("1")
    expect(banner).to_be_empty()

    other.kill()
    expect(banner).to_contain_text(re.compile("This data is stale. It was last current at .* knows no leader"))
    expect(page.get_by_text("cannot reach a majority")).to_be_visible()
    node.kill()
    expect(banner).to_contain_text("Cannot reach the node")
    expect(figure(page, "Backlog")).to_have_text("1")

    cluster.heal()
    expect(banner).to_be_empty()
    expect(page.get_by_role("list", name="Problems")).to_have_count(0)


def test_a_node_that_hangs_is_noticed(page, node):
    page.goto(node.console)
    expect(page.get_by_text("No topics yet")).to_be_visible()
    node.send_signal(signal.SIGSTOP)
    expect(page.locator(".banner")).to_contain_text("slow to respond")
    node.send_signal(signal.SIGCONT)
    expect(page.locator(".banner")).to_be_empty()


def test_hung_peers_are_marked(page, cluster):
    node = cluster.leader()
    first, second = cluster.followers()
    create(node, "orders")
    page.goto(f"{node.console}#/topics/orders")

    first.send_signal(signal.SIGSTOP)
    page.get_by_role("link", name="Degraded: node down").click()
    expect(page.get_by_role("list", name="Problems").get_by_role("link")).to_have_text(
        ["Runbook: node down or lagging"]
    )

    second.send_signal(signal.SIGSTOP)
    states = ["no leader" if member is node else "unreachable" for member in cluster.nodes]
    expect(page.get_by_role("group", name="Nodes").locator(".badge")).to_have_text(states)
    expect(page.get_by_role("link", name="Degraded: quorum lost")).to_be_visible()

    for peer in (first, second):
        peer.send_signal(signal.SIGCONT)


def test_each_chart_follows_its_counter_and_a_deletion_is_no_negative_rate(page, node):
    create(node, "orders")
    page.goto(node.console)
    titles = ["Published", "Acked", "Redelivered"]

    def peaks():
        charts = [page.get_by_role("img", name=f"{title} over") for title in titles]
        return [not chart.get_attribute("aria-label").endswith(" 0") for chart in charts]

    def rises(title):
        expect(page.get_by_role("img", name=re.compile(f"{title} .* the peak was [1-9]"))).to_be_visible()

    expect(figure(page, "Published")).to_have_text("0")
    publish(node, "orders", [{"payload": number} for number in range(100)])
    settle(node, "orders", consume(node, "orders", 100), settle="nack")
    rises("Published")
    assert peaks() == [True, False, False]
    handles = consume(node, "orders", 100)
    rises("Redelivered")
    assert peaks() == [True, False, True]
    settle(node, "orders", handles[:60])
    rises("Acked")
    expect(figure(page, "Backlog")).to_have_text("40")
    node.http("DELETE", "/v1/topics/orders")
    expect(figure(page, "Published")).to_have_text("–")


def rewrite(page, path, change):
    """Edits the real responses of a route, for states that take a broken disk or a bug to reach."""

    def handle(route):
        body = route.fetch().json()
        change(body)
        route.fulfill(json=body)

    page.route(f"**/v1/{path}*", handle)


@pytest.mark.parametrize(
    ("path", "change", "runbook"),
    [
        ("broker", lambda body: body["health"].update(disk_low=True), "RB-4"),
        ("broker", lambda body: body["health"].update(corrupt_ranges=2), "RB-2"),
        ("broker", lambda body: body.update(quorum_state=2), "RB-1"),
        ("summary", lambda body: body["totals"].update(unreadable=1), "RB-2"),
        ("summary", lambda body: body["totals"].update(link_due=7), "RB-6"),
        ("cluster/members", lambda body: body.update(asking=[{"id": 2}]), "RB-5"),
    ],
    ids=["disk", "scrub", "quorum", "unreadable", "link", "readmission"],
)
def test_a_problem_links_to_its_runbook(page, node, path, change, runbook):
    rewrite(page, path, change)
    page.clock.install()
    page.goto(node.console)
    expect(page.get_by_text("No topics yet")).to_be_visible()
    page.clock.fast_forward(21_000)
    link = page.get_by_role("list", name="Problems").get_by_role("link")
    expect(link).to_be_visible()
    url = link.evaluate("link => link.href")

    # The next refresh gets the real response, which removes the link.
    page.unroute_all(behavior="wait")
    page.goto(url)
    expect(page.get_by_role("heading", level=1)).to_contain_text(runbook)


def test_p9_counters_that_do_not_balance_are_reported(page, node):
    rewrite(page, "summary", lambda body: (body.update(unbalanced=["orders/billing"]), body["totals"].update(depth=1)))
    page.goto(node.console)
    expect(page.get_by_role("heading", name="Counters do not balance")).to_be_visible()
    expect(page.get_by_text("Affected: orders/billing")).to_be_visible()
    expect(page.locator(".equation")).to_contain_text("0 produced ≠")
    page.unroute_all(behavior="wait")


def test_a_hidden_tab_and_a_page_that_was_left_make_no_requests(page, node):
    page.clock.install()
    page.goto(node.console)
    expect(page.get_by_text("No topics yet")).to_be_visible()
    page.get_by_role("link", name="Dead letters").click()
    expect(page.get_by_text("No dead letters")).to_be_visible()
    page.evaluate("Object.defineProperty(document, 'hidden', { value: true, configurable: true })")
    page.evaluate("() => { const real = fetch; window.calls = []; fetch = (u, o) => (calls.push(u), real(u, o)) }")
    page.clock.run_for(10_000)
    assert page.evaluate("calls") == []
    page.evaluate("delete document.hidden; document.dispatchEvent(new Event('visibilitychange'))")
    assert {url.split("&")[0] for url in page.evaluate("calls")} == {
        "v1/tasks?limit=0",
        "v1/broker",
        "v1/cluster/members",
        "v1/summary?sort=dead_letters",
    }
