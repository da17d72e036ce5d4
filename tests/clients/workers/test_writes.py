"""Concurrent enqueues, saves and commits share requests, and each still has its own outcome."""

import signal
import sys
from contextlib import ExitStack, closing

import pytest

from harness import until
from harness.nodes import Node, running
from harness.proxy import LOSE_RESPONSE, proxy_to

from .scripts import hold, op, quick_styles, run
from .sites import Site

JOBS = 16


@quick_styles
def test_shared_saves_and_commits_outlast_lost_requests_and_responses(steps, proxy):
    faults = {kind: [LOSE_RESPONSE, 503, 0, None] for kind in (b'"save":{', b'"transaction":{')}
    proxy.inspect = lambda data: next((left.pop(0) for kind, left in faults.items() if kind in data and left), None)
    steps.serve(f"--concurrency={JOBS}")
    jobs = []

    def have_met_all_faults():
        """Only writes that happen to be concurrent share a request."""
        gate = f"gate{len(jobs)}"
        script = [hold(gate), run("a"), run("b"), op("follow_up", task="child", script=[])]
        jobs.extend(latest := steps.enqueue_all([script] * JOBS))
        for job in latest:
            steps.wait_until_held(job)
        steps.open(gate)
        for job in latest:
            steps.result(job)
        return not any(faults.values())

    until(have_met_all_faults, timeout_s=300)
    for job in jobs:
        assert (steps.steps_run(job), steps.site.status(job)["attempts"]) == (["a", "b"], 1)
    assert steps.site.group("child")["produced"] == len(jobs)


@pytest.mark.long
def test_a_shard_that_hangs_delays_no_later_write_to_another(style, tmp_path):
    first, second = nodes = [Node(tmp_path / f"node{index}", node_id=index) for index in range(2)]
    peers = [{"id": n, "peer": it.address("peer"), "client": it.address("client")} for n, it in enumerate(nodes)]

    with running(first), proxy_to(first.ports["http"]) as proxy, ExitStack() as stack:
        site = Site(style.removesuffix("-async"), tmp_path / "site", first, proxy.endpoint)
        stack.enter_context(closing(site))
        # The second node holds only shard 1, so shard 0 outlives it.
        first.kill()
        stack.callback(second.kill)
        for node in nodes:
            node.config |= {"join": True, "peers": peers, "peer_secret": "a secret only for tests"}
            node.start()
        until(first.is_ready)
        first.rows("members", "add", "1", "--no-replica")
        first.rows("shards", "add", "--nodes", "1")
        for topic, shard in [("up", "0"), ("down", "1")]:
            site.create_topic(topic)
            first.rows("topics", "move", topic, "--shard", shard)

        sent = []
        proxy.inspect = sent.append
        second.send_signal(signal.SIGSTOP)
        command = [sys.executable, "spreader.py"] if site.language == "python" else ["node", "spreader.mjs"]
        program = site.run(command, {"ASYNC": "1" if style == "python-async" else ""})
        until(lambda: site.group("up")["produced"] == 10)
        assert sum(b'"topic":"up"' in it and b'"topic":"down"' in it for it in sent) <= 1

        second.send_signal(signal.SIGCONT)
        assert program.process.wait(120) == 0, program.log()
        assert [site.group(topic)["produced"] for topic in ("up", "down")] == [10, 10]
