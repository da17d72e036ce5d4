"""Signals and output while requests fail, the disk is full, or a process is lost."""

import time
from contextlib import closing
from pathlib import Path

import pytest

from harness import until
from harness.nodes import Node, request, running
from harness.proxy import LOSE_RESPONSE

from .scripts import HOUR_MS, JSON, MIB, Scripts, emit, hold, op, quick_styles, receive, run, shown, sleep
from .sites import Site
from .small_disk import SmallDisk


@pytest.mark.long
def test_a_signal_and_its_wait_survive_the_broker_and_the_worker(steps):
    worker = steps.serve(lease_s=6)
    early, waiting = steps.enqueue(receive("a"), delay_ms=HOUR_MS), steps.enqueue(receive("a"))
    speaker = steps.enqueue(run("a", emit(1)), run("b", emit(2), hold(), emit(3)))
    steps.signal(early, "a", 1)
    steps.wait_until_suspended(waiting)
    before = until(lambda: shown(events := steps.site.events(speaker)) == {"a": [1], "b": [2]} and events)

    worker.destroy()
    steps.site.node.kill()
    steps.site.node.start()
    until(steps.site.node.is_ready)
    steps.open()
    steps.serve()
    steps.result(speaker)

    events = steps.site.events(speaker)
    assert (events[: len(before)], shown(events)) == (before, {"a": [1], "b": [2, 3]})
    assert len(steps.site.leases(waiting)) == 1
    steps.signal(waiting, "a", 2)
    steps.change(early, "reschedule?delay_ms=0")
    assert (steps.result(early), steps.result(waiting)) == ([1], [2])


@quick_styles
def test_lost_requests_and_responses_double_nothing(steps, proxy):
    steps.serve()
    faults = {
        part: [LOSE_RESPONSE, None, 503, 0] for part in (b'"output"', b"/events", b"POST /v1/jobs/", b"/signals?")
    }
    proxy.inspect = lambda data: next((left.pop(0) for part, left in faults.items() if part in data and left), None)

    job = steps.enqueue(run("a", emit(*range(60), ms=10)), receive("a"), receive("b"), receive("c"))
    signals = [op("signal", id=job, name=name, value=name) for name in "abc"]
    *sent, events = steps.perform(*signals, op("events", id=job))

    assert sent == [{"accepted": True, "value": name} for name in "abc"]
    assert [it[3] for it in events if it[1] not in ("state", "end")] == [*range(60)]
    assert (steps.result(job)[1:], steps.site.status(job)["attempts"]) == (["a", "b", "c"], 1)
    assert not faults[b'"output"']


@pytest.mark.long
def test_a_waiting_job_makes_no_request(steps, proxy):
    steps.serve()
    jobs = [steps.enqueue(receive("a")), steps.enqueue(receive("a", timeout_ms=72 * HOUR_MS))]
    for job in jobs:
        steps.wait_until_suspended(job)

    requests = []
    proxy.inspect = requests.append
    time.sleep(35)
    assert not [it for it in requests if b"/jobs/" in it or b"receipt_handle" in it]
    assert [len(steps.site.leases(job)) for job in jobs] == [1, 1]
    assert steps.site.group("parent")["demand"] == 0


@pytest.mark.long
def test_a_deploy_cannot_change_the_signal_of_a_wait(steps):
    worker = steps.serve(VERSION="1")
    versions = {"1": [receive("a", "wait"), sleep("nap", HOUR_MS)], "2": [receive("b", "wait")]}
    job = steps.enqueue(op("version", scripts=versions))
    steps.signal(job, "a")
    until(lambda: "nap" in steps.saved(job))
    assert worker.stop() == 0

    steps.serve(VERSION="2")
    steps.change(job, "reschedule?delay_ms=0")
    assert "signal" in steps.refusal(job)


def peak_mib(pid: int) -> int:
    return int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]) >> 10


@pytest.mark.long
def test_a_flood_of_output_in_an_outage_fills_no_memory(steps, proxy):
    """Eight jobs emit ten times what a process may keep."""
    steps.serve("--concurrency=8")
    jobs = steps.enqueue_all([[run("a", hold(), op("emit", size=MIB // 4, times=320, ms=1), hold("end"))]] * 8)
    (pid,) = {steps.wait_until_held(job)["pid"] for job in jobs}
    before = peak_mib(pid)
    proxy.inspect = lambda data: 0
    steps.open()
    for job in jobs:
        steps.wait_until_held(job, times=2)
    assert peak_mib(pid) - before < 320

    proxy.inspect = lambda data: None
    steps.open("end")
    for job in jobs:
        steps.result(job)
        kinds = [it["type"] for it in steps.site.events(job) if it["type"] not in ("state", "end")]
        assert kinds == ["output"] * (len(kinds) - 1) + ["truncated"]


@pytest.mark.long
def test_a_full_disk_refuses_signals_and_holds_output_back(style, tmp_path):
    node = Node(tmp_path / "node", disk_reserve_bytes=32 << 20, journal_file_bytes=8 << 20)
    with closing(SmallDisk(tmp_path / "node/data")) as disk:
        node.prefix = disk.prefix
        with running(node), closing(Site(style.removesuffix("-async"), tmp_path / "site", node, node.url)) as site:
            (steps := Scripts(site, style)).serve()
            job = steps.enqueue(run("a", hold(), emit(1, 2)))
            steps.wait_until_held(job)
            idle = steps.enqueue(delay_ms=HOUR_MS)
            names = iter(range(100))

            def is_refused() -> bool:
                response = request(node.ports["http"], "POST", f"/v1/jobs/{idle}/signals/{next(names)}", b"1", JSON)
                return response.json().get("code") == "STORAGE_HIGH_WATERMARK"

            disk.fill()
            until(is_refused, interval_s=0.5)
            steps.open()
            time.sleep(2)
            assert not shown(site.events(job))

            disk.free()
            steps.result(job)
            assert (shown(site.events(job)), steps.steps_run(job)) == ({"a": [1, 2]}, ["a"])
