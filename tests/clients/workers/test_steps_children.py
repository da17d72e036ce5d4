"""Children belong to their parent: how they start, what ends a wait for them, and what a cancel reaches."""

import os
import subprocess
import threading
import time
from contextlib import closing

import pytest

from harness import until
from harness.nodes import Cluster, running
from harness.proxy import LOSE_RESPONSE

from .scripts import HOUR_MS, Scripts, fan_out, hold, op, run, seq, sleep, start, text, wait
from .sites import Site

YEAR_MS = 365 * 24 * HOUR_MS


def child_of(steps, job: str, step: str = "one") -> str:
    return until(lambda: steps.saved(job).get(step))["ids"][0]


@pytest.mark.parametrize("is_killed", [False, True], ids=["repeated", "killed"])
def test_a_lost_response_starts_no_second_set_of_children(steps, proxy, is_killed):
    worker = steps.serve(lease_s=2)
    starts = []

    def lose_first_response(data):
        if b"/parent/start" not in data:
            return None
        starts.append(data)
        if len(starts) == 1:
            return LOSE_RESPONSE
        return 0 if is_killed else None

    proxy.inspect = lose_first_response
    job = steps.enqueue(fan_out("all", [[text(1)]] * 3, delay_ms=500), start("one"), wait("all"))
    if is_killed:
        until(lambda: len(steps.site.messages("child")) == 3)
        worker.destroy()
        assert len(steps.saved(job)["all"]["ids"]) == 3
        proxy.inspect = lambda data: None
        steps.serve()

    ids, one, results = steps.result(job)
    assert results == [["x"]] * 3
    assert sorted(it["id"] for it in steps.site.messages("child")) == sorted([*ids, one])


def test_a_job_is_suspended_while_the_topic_of_its_children_moves(steps, proxy):
    steps.tasks["parent"] = {"max_attempts": 1}
    steps.serve()
    proxy.refusal = {"error": "moving", "code": "BACKPRESSURE", "subcode": "TOPICS_MOVING", "outcome": "refused"}
    proxy.inspect = lambda data: 503 if b"/parent/start" in data else None
    job = steps.enqueue(run("first"), op("try", script=[start("one", text(1)), wait("one")]))
    steps.wait_until_suspended(job, runs=2)

    proxy.inspect = lambda data: None
    assert steps.result(job)[1][1] == ["x"]
    assert (steps.steps_run(job), steps.lines("caught", job), len(steps.site.messages("child"))) == (["first"], [], 1)


def test_a_start_brings_the_topics_into_one_shard(style, tmp_path):
    with running(*(cluster := Cluster(tmp_path)).nodes):
        cluster.add_shard()
        node = cluster.leader()
        with closing(Site(style.removesuffix("-async"), tmp_path / "site", node, node.url)) as site:
            steps = Scripts(site, style)
            steps.tasks["parent"] = {"max_attempts": 1}
            steps.serve()

            def count_shards() -> int:
                topics = node.http("GET", "/v1/topics").json()["topics"]
                return len({it["shard"] for it in topics if it["name"] in steps.tasks})

            if count_shards() == 1:
                cluster.move("child")
            assert count_shards() == 2
            assert steps.result(steps.enqueue(start("one", text(1)), wait("one")))[1] == ["x"]
            assert (count_shards(), len(site.messages("child"))) == (1, 1)


def test_inputs_that_no_request_takes_end_the_job(steps):
    steps.serve()
    status = steps.death(steps.enqueue(op("start_large", name="large", size=15 << 20)))
    assert (status["attempts"], "large" in status["last_error"].partition("\n")[0]) == (1, True)


def test_a_waiting_job_is_not_due_and_outlives_a_restart(steps):
    steps.serve()
    job = steps.enqueue(start("one", text(1), delay_ms=HOUR_MS), wait("one"))
    assert steps.wait_until_suspended(job)["due_in_ms"] > YEAR_MS

    steps.site.node.kill()
    steps.site.node.start()
    until(steps.site.node.is_ready)
    steps.change(child_of(steps, job), "reschedule?delay_ms=0")
    assert (steps.result(job)[1], len(steps.lines("enter", job))) == (["x"], 2)


def test_the_result_of_a_child_outlasts_its_retention_while_a_sibling_is_slow(steps):
    later = ["unshare", "--map-root-user", "--time", f"--boottime={8 * 24 * 3600}"]
    if not os.environ.get("CI") and subprocess.run([*later, "true"]).returncode != 0:
        pytest.skip("time namespaces are not available")
    steps.serve()
    stranger = steps.enqueue(text(1), task="child")
    slow = steps.enqueue(text(2), task="child", delay_ms=YEAR_MS)
    job = steps.enqueue(start("one", text(1)), op("wait", name="slow", ids=[slow]), wait("one"))
    for it in (stranger, child_of(steps, job)):
        steps.result(it)
    steps.wait_until_suspended(job)

    node = steps.site.node
    node.stop()
    node.prefix = later
    node.start()
    until(node.is_ready)
    until(lambda: steps.site.status(stranger)["state_name"] == "ended")
    steps.change(slow, "reschedule?delay_ms=0")
    assert steps.result(job)[1:] == [[["xx"]], ["x"]]


def test_results_are_read_only_once_all_jobs_have_ended(steps, proxy):
    steps.serve()
    done = steps.enqueue(text(1), task="child")
    late = steps.enqueue(text(2), task="child", delay_ms=HOUR_MS)
    steps.result(done)
    sent = []
    proxy.inspect = sent.append

    job = steps.enqueue(op("wait", name="both", ids=[done, late]), sleep("nap", 100))
    steps.wait_until_suspended(job)
    steps.change(job, "reschedule?delay_ms=0")
    steps.wait_until_suspended(job, runs=2)
    (report,) = steps.result(steps.enqueue(op("report", id=job), task="child"))
    assert (report["ended"], report["total"]) == (1, 2)
    assert sum(b"/jobs/status" in it for it in sent) == 0

    steps.change(late, "reschedule?delay_ms=0")
    assert steps.result(job)[0] == [["x"], ["xx"]]
    assert sum(b"/jobs/status" in it for it in sent) == 1


@pytest.mark.parametrize(
    ("method", "route", "phrase"),
    [("POST", "/v1/topics/child/purge", "purge"), ("DELETE", "/v1/topics/child", "deleted")],
    ids=["purged", "deleted"],
)
def test_a_child_that_is_removed_ends_its_parent(steps, method, route, phrase):
    steps.serve()
    job = steps.enqueue(fan_out("all", [[], []], delay_ms=HOUR_MS), wait("all"))
    steps.wait_until_suspended(job)
    steps.site.node.http(method, route, {} if method == "POST" else None)

    status = steps.death(job)
    reason = status["last_error"].partition("\n")[0]
    assert (status["attempts"], "all ended" in reason, phrase in reason) == (1, True, True), reason


def test_the_waiters_of_a_superseded_job_pass_to_its_successors(steps):
    steps.tasks["child"] = {"unique": True}
    steps.tasks["other"] = {}
    steps.serve()
    unique = {"task": "child", "key": "key", "headers": {"mortarmq-unique": "child"}, "delay_ms": HOUR_MS}
    done, first = steps.enqueue(text(1), task="other"), steps.enqueue(text(2), **unique)
    job = steps.enqueue(op("wait", name="both", ids=[first, done]))
    steps.wait_until_suspended(job)

    for size in (3, 4):
        last = steps.enqueue(text(size), **unique)
        until(lambda last=last: steps.saved(job)["waiting_for"] == [last, done])
    steps.change(last, "reschedule?delay_ms=0")
    assert steps.result(job) == [[["xxxx"], ["x"]]]


def test_a_child_that_is_retried_during_the_wait_counts_with_its_last_outcome(steps):
    steps.serve()
    job = steps.enqueue(fan_out("all", [[op("fail", unless="gate"), hold("retried")], [hold("slow")]]), wait("all"))
    steps.death(child := child_of(steps, job, "all"))
    steps.open()
    steps.change(child, "retry")
    steps.open("slow")
    steps.result(steps.saved(job)["all"]["ids"][1])
    steps.open("retried")
    assert (steps.result(job)[1], steps.site.status(job)["attempts"]) == ([[None, None], [None]], 1)


def test_a_cancel_takes_the_children_unless_it_is_told_not_to(steps):
    steps.serve()
    job = steps.enqueue(fan_out("all", [[], [start("one", delay_ms=HOUR_MS), wait("one")]]), wait("all"))
    spared = steps.enqueue(start("one", delay_ms=HOUR_MS), wait("one"))
    steps.wait_until_suspended(job)
    done, waiting = steps.saved(job)["all"]["ids"]
    steps.result(done)
    for parent in (waiting, spared):
        steps.wait_until_suspended(parent)

    cancels = steps.enqueue(op("cancel", id=job), op("cancel", id=spared, children=False))
    assert steps.result(cancels) == [{"canceled": 2, "left": 0}, None]
    jobs = [job, done, waiting, child_of(steps, waiting), spared, child_of(steps, spared)]
    states = [steps.site.status(it)["state_name"] for it in jobs]
    assert states == ["canceled", "done", "canceled", "canceled", "canceled", "delayed"]


def test_a_running_child_of_a_canceled_job_starts_no_children(steps):
    steps.serve()
    job = steps.enqueue(start("one", hold(), start("late")), wait("one"))
    steps.wait_until_suspended(job)
    steps.wait_until_held(child := child_of(steps, job))
    steps.change(job, "cancel")
    steps.open()

    assert steps.site.wait_for_end(child)["state_name"] == "canceled"
    assert len(steps.site.messages("child")) == 1


def test_a_cancel_misses_no_children_that_are_being_started(steps, proxy):
    steps.serve()
    is_held, is_canceled = threading.Event(), threading.Event()

    def hold_start(data):
        if b"/parent/start" in data:
            is_held.set()
            is_canceled.wait()

    proxy.inspect = hold_start
    job = steps.enqueue(fan_out("all", [[]] * 10), wait("all"))
    until(is_held.is_set)
    steps.change(job, "cancel?running=true")
    is_canceled.set()

    until(lambda: steps.lines("middleware", job))
    assert (steps.site.status(job)["state_name"], steps.site.messages("child")) == ("canceled", [])


@pytest.mark.parametrize("keep", [False, True])
def test_a_start_that_lost_against_a_timer_loses_again(steps, proxy, keep):
    steps.serve()
    proxy.inspect = lambda data: time.sleep(0.5) if b"/parent/start" in data else None
    race = op("race", script=[start("one", delay_ms=HOUR_MS), seq(op("work", ms=200), text(1))], keep=keep)
    job = steps.enqueue(race, run("next", op("work", ms=700)), op("fail", unless="gate"))
    steps.death(job)
    steps.open()
    steps.change(job, "retry")

    assert steps.result(job)[0] == [None, "x"]
    assert len(steps.site.messages("child")) == 1
    assert steps.saved(job)["one"].keys() == {"$step", "ids"}


def test_a_start_that_won_a_race_wins_again_and_its_child_is_canceled(steps):
    steps.serve()
    race = op("race", script=[run("slow", op("work", ms=500)), start("one", delay_ms=HOUR_MS)], keep=True)
    job = steps.enqueue(race, run("next", op("work", ms=700)), op("fail", unless="gate"))
    sleeper = steps.enqueue(race, sleep("nap", HOUR_MS))
    steps.death(job)
    steps.open()
    steps.change(job, "retry")
    assert steps.result(job)[0] == child_of(steps, job)

    steps.wait_until_suspended(sleeper)
    assert steps.change(sleeper, "cancel")["children"] == {"canceled": 1, "left": 0}
