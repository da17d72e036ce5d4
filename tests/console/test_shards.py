"""Shards, and nodes without a replica."""

import re
from contextlib import ExitStack

import pytest
from playwright.sync_api import expect

from browser import create, publish
from harness import until
from harness.nodes import Node
from test_accessibility import findings
from test_cluster import figure, rewrite


@pytest.fixture
def nodes(cluster, tmp_path):
    """The cluster's nodes, and nodes 3 and 4 without a replica."""
    first = cluster.nodes[0]
    joining = {"join": True, "peer_secret": first.config["peer_secret"]}
    added = {index: Node(tmp_path / f"node{index}", node_id=index, **joining) for index in (3, 4)}
    with ExitStack() as stack:
        for index, node in added.items():
            peer, client = node.address("peer"), node.address("client")
            node.config["peers"] = [*first.config["peers"], {"id": index, "peer": peer, "client": client}]
            node.start()
            stack.callback(node.kill)
            first.rows("members", "add", str(index), "--no-replica", "--peer", peer, "--client", client)
            until(node.is_ready)
        yield [*cluster.nodes, *added.values()]


def add_shard(node, holders):
    """Creates the topic `old` in shard 0, and `new` in a shard 1 on these nodes. They have 1 and 20 messages."""
    create(node, "old")
    ids = [holder.config["node_id"] for holder in holders]
    node.http("POST", "/v1/cluster/shards", {"nodes": ids})
    until(lambda: node.http("GET", "/v1/cluster/shards").json()["shards"][1]["open"])
    create(node, "new")
    publish(node, "old", [{"payload": 0}])
    publish(node, "new", [{"payload": 0}] * 20)


def badges(page, table):
    return page.get_by_role("group", name=table).locator(".badge")


@pytest.mark.parametrize("status", [200, 404, 503])
def test_one_shard_goes_unmentioned_and_is_rarely_polled(page, node, status):
    create(node, "orders")
    urls = []
    page.on("request", lambda request: urls.append(request.url))
    if status != 200:
        page.route("**/v1/cluster/shards", lambda route: route.fulfill(status=status, json={"error": "no shards"}))
    page.goto(node.console)
    expect(badges(page, "Nodes")).to_have_text(["leader"])
    expect(page.locator("body")).not_to_contain_text("shard", ignore_case=True)

    page.get_by_role("link", name="orders").click()
    expect(page.get_by_text("Retained")).to_be_visible()
    with page.expect_response("**/v1/cluster/members"):
        pass
    expect(page.locator("body")).not_to_contain_text("shard", ignore_case=True)
    expect(page.locator(".banner")).to_be_empty()
    assert sum(url.endswith("v1/cluster/shards") for url in urls) == 1


def test_the_table_shows_each_state_and_the_leaving_replicas(page, node):
    shard = {"leader_id": 2, "replicas": [0, 1, 2], "leaving": [], "open": True, "topics": 7, "bytes": 2048}
    leaderless = {"leader_id": None, "bytes": None, "quorum_state": 2}
    lacking = {"wanted_replicas": 3, "missing_replicas": 1}
    shards = [
        shard | {"id": 0, "quorum_state": 0},
        shard | {"id": 1, "quorum_state": 1, "leaving": [1, 5], "down": [0]} | lacking,
        shard | {"id": 2} | leaderless,
        shard | {"id": 3, "open": False, "topics": 0} | leaderless,
    ]
    rewrite(page, "cluster/shards", lambda body: body.update(shards=shards, stale=True))
    finding = {"kind": "missing_replicas", "shard": 1, "detail": "it lacks one", "remedy": "start it"}
    rewrite(page, "findings", lambda body: body.update(findings=[finding], counts={"missing_replicas": 1}))
    page.goto(node.console)
    rows = [
        ["0", "healthy", "2", "0, 1, 2", "7", "2 KiB"],
        ["1", "degraded", "2", "0 (down), 1 (leaving), 2, 5 (leaving)", "7", "2 KiB"],
        ["2", "no leader", "–", "0, 1, 2", "7", "–"],
        ["3", "opening", "–", "0, 1, 2", "0", "–"],
    ]
    expect(page.get_by_role("group", name="Shards").get_by_role("cell")).to_have_text([c for row in rows for c in row])
    problems = page.get_by_role("list", name="Problems").get_by_role("listitem")
    expect(problems).to_have_text([re.compile("^Shard 2 ")])
    expect(page.get_by_role("list", name="Findings")).to_contain_text("Missing replicas Shard 1")
    expect(page.get_by_role("link", name="Open the shards")).to_have_attribute("href", "#/shards")
    expect(page.locator(".banner")).to_be_empty()
    assert not findings(page)

    page.route("**/v1/findings*", lambda route: route.fulfill(status=503, json={"error": "no leader"}))
    expect(problems).to_have_text([re.compile("^Shard 2 "), re.compile("^Shard 1 lacks 1 of its 3 replicas")])
    page.unroute_all(behavior="wait")


def test_the_page_follows_a_move(page, node):
    add_shard(node, [])
    page.goto(node.console)
    page.get_by_role("link", name="Nodes and moves").click()
    expect(page.get_by_text("No recent moves")).to_be_visible()
    expect(page.get_by_role("group", name="Nodes").get_by_role("cell").nth(3)).to_have_text("0, 1")

    node.rows("topics", "move", "new", "--shard", "0")
    expect(page.get_by_role("group", name="Moves").get_by_role("cell")).to_contain_text(["new", "1 to 0", "done"])


def test_the_page_shows_progress_zones_and_reasons_as_text(page, node):
    move = {"topics": list("abcd"), "from": 0, "to": 1, "copied_bytes": 1024, "total_bytes": 4096}
    moves = [move | {"id": 1, "phase": "aborted", "reason": "<b>full</b>"}, move | {"id": 2, "phase": "copying"}]
    plan = {"removes": 1, "running": True, "done": 2, "total": 5, "failure": None}
    rewrite(page, "cluster/shards", lambda body: body.update(moves=moves, plan=plan))
    rewrite(page, "broker", lambda body: body.update(zone="rack-7"))
    page.goto(f"{node.console}#/shards")

    cells = page.get_by_role("group", name="Moves").get_by_role("cell")
    expect(cells).to_contain_text(["a, b, c and more", "1 KiB of 4 KiB copied", "aborted", "<b>full</b>"])
    expect(page.get_by_text("The removal of shard 1 has taken 2 of 5 steps.")).to_be_visible()
    expect(page.get_by_role("group", name="Nodes")).to_contain_text("rack-7")
    assert not findings(page)
    page.unroute_all(behavior="wait")


def test_a_node_without_a_replica_is_a_problem_only_while_it_is_down(page, nodes):
    page.goto(nodes[3].console)
    expect(badges(page, "Nodes").nth(3)).to_have_text("no replica")
    expect(badges(page, "Nodes").nth(4)).to_have_text("no replica")
    problems = page.get_by_role("list", name="Problems").get_by_role("listitem")
    expect(problems).to_have_count(0)
    expect(page.locator("body")).not_to_contain_text("shard", ignore_case=True)

    nodes[4].kill()
    expect(badges(page, "Nodes").nth(4)).to_have_text("unreachable")
    expect(problems).to_have_text([re.compile("^Node 4 does not respond")])


def test_p12_the_pages_leave_out_a_shard_without_a_leader_and_say_so(page, nodes):
    add_shard(nodes[0], nodes[2:])
    page.goto(f"{nodes[0].console}#/topics/new")
    expect(page.locator(".facts div", has_text="Shard").locator("dd")).to_have_text("1")
    page.get_by_role("link", name="Overview").click()
    expect(badges(page, "Shards")).to_have_text(["healthy", "healthy"])
    expect(badges(page, "Nodes").nth(3)).to_have_text("not in shard 0")
    expect(figure(page, "Backlog")).to_have_text("21")

    for node in nodes[3:]:
        node.kill()
    notice = page.get_by_text("These figures leave out shard 1, which has no leader.")
    expect(page.get_by_text("Shard 1 has no leader. Only its topics are stopped")).to_be_visible()
    expect(figure(page, "Backlog")).to_have_text("1")
    for section in ("Topics", "Dead letters", "Overview"):
        page.get_by_role("navigation", name="Main").get_by_role("link", name=section).click()
        expect(page.get_by_role("heading", level=1)).to_have_text(section)
        expect(notice).to_be_visible()
        expect(page.locator(".banner")).to_be_empty()

    search = page.context.new_page()
    search.goto(f"{nodes[0].console}#/jobs?search=0")
    expect(search.get_by_role("alert")).to_contain_text("Not everything was searched")
    expect(search.get_by_text("No job matches")).to_have_count(0)
    search.close()

    for node in nodes[3:]:
        node.start()
    expect(figure(page, "Backlog")).to_have_text("21")
    expect(notice).to_have_count(0)
    # The returning shard's messages were not published just now.
    expect(page.get_by_role("img", name=re.compile("Published .* the peak was 0"))).to_be_visible()


def test_p12_the_loss_of_shard_0_is_not_reported_as_the_loss_of_all(page, nodes):
    add_shard(nodes[0], nodes[2:])
    for node in nodes[:2]:
        node.kill()
    problems = page.get_by_role("list", name="Problems")
    for node, listing in [(nodes[3], "only its replicas can list the nodes"), (nodes[2], "Node 0 does not respond")]:
        page.goto(node.console)
        expect(problems).to_contain_text("Shard 0 has no leader. Only its topics are stopped")
        expect(problems).not_to_contain_text("cannot reach a majority")
        expect(page.get_by_text("These figures leave out shard 0")).to_be_visible()
        expect(figure(page, "Backlog")).to_have_text("20")
        expect(page.get_by_text(listing)).to_be_visible()
        expect(page.locator(".banner")).to_be_empty()

    for node in nodes[3:]:
        node.kill()
    expect(page.locator(".banner")).to_contain_text("This data is stale")
    expect(page.get_by_role("link", name="Degraded")).to_have_attribute("title", re.compile("cannot reach a majority"))
