"""The worker command's processes, signals, health port and resources."""

import os
import re
import signal
import socket
import time
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from harness import until
from harness.nodes import Node, free_port, request, running

from .network import Network
from .sites import Site


def status_of(port, path):
    try:
        return request(port, "GET", path).status
    except OSError:
        return None


def test_health_port(site, proxy):
    port = free_port()
    worker = site.launch(f"--health-port={port}", HOLD_IMPORT="1")
    until(lambda: site.records.importers(worker.number))
    assert (until(lambda: status_of(port, "/healthz")), status_of(port, "/readyz")) == (200, 503), "during the import"

    site.open_gate()
    with socket.create_connection(("127.0.0.1", port)) as slow_client:
        slow_client.sendall(b"GET /rea")
        until(lambda: status_of(port, "/readyz") == 200)

    proxy.error_status = 404
    until(lambda: status_of(port, "/readyz") == 503)
    assert status_of(port, "/healthz") == 200, "a restart would not end an outage"
    proxy.error_status = None
    until(lambda: status_of(port, "/readyz") == 200)

    site.wait_for_start(site.enqueue("plain", "overrun"))
    worker.process.terminate()
    until(lambda: status_of(port, "/readyz") == 503)
    assert status_of(port, "/healthz") == 200, "during the grace period"


@pytest.mark.parametrize("size", ["1TB", "1.5tib", "9000000000B"])
def test_any_unit_of_memory_and_a_free_health_port(language, tmp_path, size):
    with (
        closing(Network()) as network,
        closing(Site(language, tmp_path / "site", network, "", prefix=network.prefix)) as site,
    ):
        worker = site.launch(f"--max-memory={size}", "--health-port=0", HOLD_IMPORT="1")
        until(lambda: site.records.importers(worker.number) or worker.process.poll())
        (port,) = re.findall(r"answers health checks on port (\d+)", worker.log())
        assert network.http("GET", "/healthz", port=int(port)).status == 200


def test_blocked_child_ends_with_its_killed_parent(site):
    worker = site.start()
    run = site.wait_for_start(site.enqueue("plain", "freeze"))
    assert run.pid in set(worker.pids()) - {worker.process.pid}

    worker.process.kill()
    until(lambda: not worker.pids())


def test_stop_during_the_import_takes_no_job(site):
    site.create_topic("plain")
    job = site.enqueue("plain", "work")
    worker = site.launch(HOLD_IMPORT="1")
    until(lambda: site.records.importers(worker.number))

    worker.process.terminate()
    site.open_gate()
    assert worker.process.wait(60) == 0
    until(lambda: not worker.pids())
    assert site.leases(job) == []


def test_idle_worker_exits_only_after_its_last_job(site, proxy):
    site.create_topic("plain")
    held = site.enqueue("plain", "hold")
    polls = []
    proxy.inspect = lambda data: polls.append(data) if re.search(rb'"wait_ms":[1-9]', data) else None
    worker = site.launch("--exit-when-idle=1.5", "--processes=2", "--task=plain", grace_s=0)

    # The other process is idle for these polls, each of which waits for a second.
    site.wait_for_start(held)
    polls.clear()
    until(lambda: len(polls) > 3 or worker.process.poll() is not None)
    assert worker.process.poll() is None

    opened_at = time.monotonic()
    site.open_gate()
    assert worker.process.wait(60) == 0
    assert time.monotonic() - opened_at >= 1.5
    assert [lease.outcome for lease in site.leases(held)] == ["acked"]
    assert worker.log().count("has had no job for 1.5 s") == 1
    until(lambda: not worker.pids())


@pytest.mark.long
@pytest.mark.parametrize("failing", ["broker", "shard"])
def test_outage_is_not_idleness(site, proxy, failing):
    refusals = []

    def refuse_polls(data):
        if b'"receive"' not in data:
            return None
        refusals.append(time.monotonic())
        return 503 if failing == "broker" else 200

    if failing == "shard":
        proxy.refusal = {"results": [], "messages": [], "errors": [{"topic": "plain", "status": 503, "error": "down"}]}
    proxy.inspect = refuse_polls
    worker = site.launch("--exit-when-idle=0.1", "--task=plain")
    until(lambda: (len(refusals) > 2 and refusals[-2] > refusals[0] + 1) or worker.process.poll() is not None)

    job = site.enqueue("plain", "work")
    proxy.inspect = lambda _: None
    assert worker.process.wait(60) == 0
    assert site.status(job)["state_name"] == "done"


def test_bad_idle_time_is_refused(site):
    problems = {(f"--exit-when-idle={it}",): "a number of seconds above 0" for it in ("0", "nan", "5m")}
    problems["--exit-when-idle=5", "--dev"] = "cannot be combined with --dev"
    for flags, problem in problems.items():
        worker = site.launch(*flags)
        assert (worker.process.wait(60), problem in worker.log()) == (2, True), flags


@pytest.mark.long
def test_stop_releases_a_blocked_job_after_the_grace_period(site):
    worker = site.start(grace_s=0)
    run = site.wait_for_start(site.enqueue("plain", "freeze"))

    os.killpg(worker.process.pid, signal.SIGTERM)
    assert worker.process.wait(60) == 0
    until(lambda: not worker.pids())
    assert [lease.outcome for lease in site.leases(run.job)] == ["released"]


@pytest.mark.long
@pytest.mark.timeout(900)
def test_idle_worker_needs_no_more_for_500_tasks_than_for_one(site):
    def count_threads_and_sockets(worker):
        threads = sum(len(os.listdir(f"/proc/{pid}/task")) for pid in worker.pids())
        files = [file for pid in worker.pids() for file in Path(f"/proc/{pid}/fd").iterdir()]
        return threads, sum(file.resolve().name.startswith("socket:") for file in files)

    # All are of one kind, because Python starts an event loop only for `async` tasks.
    workers = [site.start(*(f"--task=idle{n}" for n in range(count)), IDLE_TASKS=str(count)) for count in (1, 500)]

    # The connections of the start close after their idle timeout.
    try:
        until(lambda: len(set(map(count_threads_and_sockets, workers))) == 1, interval_s=0.2)
    finally:
        print("threads and sockets:", *map(count_threads_and_sockets, workers))
    assert site.wait_for_end(site.enqueue("idle499", "work"))["state_name"] == "done"


@pytest.mark.long
def test_shard_that_is_down_stops_only_its_tasks(language, tmp_path):
    first, second = nodes = [Node(tmp_path / f"node{index}", node_id=index) for index in range(2)]
    peers = [{"id": n, "peer": it.address("peer"), "client": it.address("client")} for n, it in enumerate(nodes)]

    with running(first), closing(Site(language, tmp_path / "site", first, first.url)) as site, ExitStack() as stack:
        # The second node holds only shard 1, so shard 0 outlives it.
        first.kill()
        stack.callback(second.kill)
        for node in nodes:
            node.config |= {"join": True, "peers": peers, "peer_secret": "a secret only for tests"}
            node.start()
        until(first.is_ready)
        first.rows("members", "add", "1", "--no-replica")
        first.rows("shards", "add", "--nodes", "1")

        worker = site.start(lease_s=6)
        for task, shard in [("plain", "0"), ("plain_async", "1")]:
            first.rows("topics", "move", task, "--shard", shard)
        kept, cut_off = (site.wait_for_start(site.enqueue(task, "hold")).job for task in ("plain", "plain_async"))

        second.kill()
        # One job outlasts two leases, whose renewals must not wait for the other shard.
        jobs = [site.enqueue("plain", "work", ms=13_000), *site.enqueue_many(20, "plain", "work"), kept]
        site.open_gate()
        assert [site.wait_for_end(job)["state_name"] for job in jobs] == ["done"] * len(jobs)
        assert [len(site.leases(job)) for job in jobs] == [1] * len(jobs)

        second.start()
        until(lambda: status_of(first.ports["http"], f"/v1/jobs/{cut_off}") == 200)
        assert site.wait_for_end(cut_off)["state_name"] == "done"
        assert site.wait_for_end(site.enqueue("plain_async", "work"))["state_name"] == "done"
        assert worker.stop() == 0
