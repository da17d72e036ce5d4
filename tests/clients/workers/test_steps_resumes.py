"""What a later run of a job must find: the outcomes of its waits, the steps beside a failure, and its own children."""

import os
import re
import signal

from harness import until

from .scripts import HOUR_MS, fan_out, hold, op, run, start, text, wait


def test_a_wait_matches_its_saved_outcomes_by_id(steps):
    steps.tasks["parent"] = {"max_attempts": 1}
    steps.serve()
    a, b, c = steps.enqueue_all([[text(1)], [text(2)], [text(3)]], "child")

    def enqueue(later_ids):
        """Once the gate is open, the later wait runs in place of the first."""
        closed = op("fail", unless="gate")
        first = [op("wait", name="all", ids=[a, b]), run("past"), closed]
        return steps.enqueue(op("try", script=[closed, op("wait", name="all", ids=later_ids)], catch=first))

    reordered, replaced = jobs = [enqueue([b, a]), enqueue([a, c])]
    for job in jobs:
        steps.death(job)
    steps.open()
    for job in jobs:
        steps.change(job, "retry")

    assert steps.result(reordered)[0] == [None, [["xx"], ["x"]]]
    assert f"has no outcome of {c}" in steps.death(replaced)["last_error"]


def test_a_replay_starts_children_of_its_own(steps):
    steps.serve()
    job = steps.enqueue(start("one"), wait("one"))
    for count in (1, 2, 3):
        until(lambda count=count: len(steps.lines("leave", job)) == count)
        steps.result(job)
        assert len(steps.site.messages("child")) == count
        steps.site.node.http("POST", "/v1/topics/parent/groups/default/seek", {"to": "earliest"})


def test_a_job_takes_only_one_branch_of_a_wait(steps):
    steps.serve()
    late = steps.enqueue(task="child", delay_ms=HOUR_MS)
    job = steps.enqueue(op("wait", name="late", ids=[late], timeout_ms=0, return_exceptions=True), run("undo", hold()))
    pid = steps.wait_until_held(job)["pid"]
    steps.result(steps.change(late, "reschedule?delay_ms=0")["id"])
    os.kill(pid, signal.SIGKILL)
    steps.open()

    (outcome,), _ = steps.result(job)
    assert outcome, "the job has run the steps of the timeout, and then got the result"
    assert outcome["error"] == "TimeoutError"


def test_a_wait_is_saved_before_the_next_start(steps):
    steps.serve()
    late = steps.enqueue(task="child", delay_ms=HOUR_MS)
    done = steps.enqueue(task="child")
    steps.result(done)

    for child in (late, done):
        job = steps.enqueue(op("wait", name="w", ids=[child], timeout_ms=0, return_exceptions=True), start("a"))
        steps.result(job)
        assert list(steps.saved(job))[-2:] == ["w", "a"]


def test_a_failure_lets_running_steps_finish(steps, style):
    steps.tasks["parent"] = {"max_attempts": 1}
    steps.serve()
    # The test's blocking form of `together` joins its threads, so there the function has not failed yet.
    later = [] if style == "python" else [run("later")]
    sibling = op("try", script=[run("good", hold(), op("work", ms=500)), *later])
    job = steps.enqueue(op("together", script=[run("bad", hold(), op("fail")), sibling]))
    steps.wait_until_held(job, times=2)
    steps.open()

    assert "planned failure" in steps.death(job)["last_error"]
    saved = steps.saved(job)
    # If the branches have begun some time apart, the first is saved as overtaken, with one hidden value for its order.
    assert saved.pop("bad", {"$step": "open"})["$step"] == "open"
    others = sorted(re.sub(r"^\$[0-9a-f]{32}\.order$", "$order", name) for name in saved)
    assert others in (["good"], ["$order", "good"])
    assert sorted(steps.steps_run(job)) == ["bad", "good"]
    assert steps.lines("saved", job)[0]["time"] <= steps.lines("middleware", job)[0]["time"]


def test_only_children_name_their_parent(steps):
    steps.tasks |= {"unique": {"unique": True}, "other": {}}
    steps.serve()
    others = [op("follow_up", task="other", script=[]), op("enqueue_many", task="other", scripts=[[]])]
    job = steps.enqueue(start("one", *others, start("own")), fan_out("all", [[], [text(1)]], "unique"), wait("one"))
    one, _, (_, _, grandchild) = steps.result(job)

    def headers(task):
        messages = steps.site.messages(task)
        return {message["id"]: {it["name"]: it["value"] for it in message.get("headers", ())} for message in messages}

    assert headers("child") == {one: {"mortarmq-parent": job}, grandchild: {"mortarmq-parent": one}}
    assert list(headers("other").values()) == [{}, {}]
    assert list(headers("unique").values()) == [{"mortarmq-unique": "unique", "mortarmq-parent": job}] * 2
