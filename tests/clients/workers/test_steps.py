"""What each step does, and the guarantees of steps."""

import os
import signal
import time

import pytest

from harness import until

from .scripts import HOUR_MS, MIB, fan_out, hold, op, run, sleep, start, text, wait


def test_a_job_runs_sleeps_and_waits_in_one_attempt(steps):
    steps.serve()
    values = [None, {"$step": "sleep", "until_ms": 0}, ["é", 1.5]]
    job = steps.enqueue(
        *(run(f"value {index}", value=value) for index, value in enumerate(values)),
        op("try", script=[fan_out("all", [[text(1)], [text(2)]], delay_ms=300), wait("all"), sleep("nap", 300)]),
        start("one", text(3)),
        wait("one"),
        fan_out("none", []),
        wait("none"),
    )

    *saved, (ids, results, _), _, single, _, empty = steps.result(job)
    assert (saved, results, single, empty) == (values, [["x"], ["xx"]], ["xxx"], [])
    assert steps.saved(job)["all"]["ids"] == ids
    assert steps.steps_run(job) == ["value 0", "value 1", "value 2"]
    assert len(steps.lines("enter", job)) >= 2
    assert {line["attempt"] for line in steps.lines("enter", job)} == {1}
    assert not steps.lines("caught", job)
    assert not any(line["failed"] for line in steps.lines("middleware", job))


def test_a_confirmed_save_survives_the_broker_and_the_worker(steps):
    """Guarantees 1 and 2."""
    worker = steps.serve(lease_s=2)
    cursor = [op("load", name="cursor"), op("save", name="cursor", value=1), op("save", name="cursor", value=2)]
    job = steps.enqueue(run("first"), *cursor, run("second", hold()))
    steps.wait_until_held(job)

    worker.destroy()
    steps.site.node.kill()
    steps.site.node.start()
    until(steps.site.node.is_ready)
    steps.open()
    steps.serve()

    assert steps.result(job)[:2] == [steps.lines("saved", job)[0]["value"], 2]
    assert steps.steps_run(job) == ["first", "second", "second"]


def test_a_worker_without_its_lease_saves_nothing(steps):
    """Guarantees 1 and 3. Only the parent process is frozen, so the job does not hear that its lease has ended."""
    frozen = steps.serve("--concurrency=1", lease_s=2, VERSION="old")
    job = steps.enqueue(
        op("version", scripts={"old": [run("step", op("block", gate="old"))], "new": [run("step")]}),
        run("next", hold()),
    )
    steps.wait_until_held(job)
    frozen.process.send_signal(signal.SIGSTOP)

    steps.serve(lease_s=2, VERSION="new")
    steps.wait_until_held(job, times=2)
    steps.open("old")
    until(lambda: any(line["worker"] == frozen.number for line in steps.lines("middleware", job)))
    steps.open()

    (first,), _ = steps.result(job)
    assert [line["worker"] for line in steps.lines("saved", job)] == [frozen.number + 1] * 2
    assert steps.saved(job)["step"] == first
    assert len(steps.lines("leave", job)) == 1


def test_a_wait_says_how_each_child_has_died(steps):
    """Guarantee 4."""
    steps.tasks |= {"child": {"max_attempts": 1}, "timed": {"max_attempts": 1, "timeout": 0.5}}
    steps.serve()
    canceled = steps.enqueue(task="child", delay_ms=HOUR_MS)
    # A publish needs a TTL that outlasts its delay.
    dropped = steps.enqueue(task="child", delay_ms=4900, ttl_ms=5000)
    steps.change(dropped, f"reschedule?delay_ms={HOUR_MS}")
    timed_out = steps.enqueue(hold(), task="timed")
    job = steps.enqueue(
        fan_out("all", [[text(1)], [op("fail")], [op("crash")]]),
        wait("all", return_exceptions=True),
        op("wait", name="others", ids=[timed_out, canceled, dropped], return_exceptions=True),
        sleep("read them from the saved outcomes", 1),
    )
    until(lambda: canceled in steps.saved(job).get("waiting_for", ()), timeout_s=60)
    steps.change(canceled, "cancel")

    _, (done, *failures), others, _ = steps.result(job)
    errors = failures + others
    assert done == ["x"]
    assert {it["error"] for it in errors} == {"JobFailedError"}
    assert [it["state"] for it in errors[:4]] == ["dead", "dead", "dead", "canceled"]
    for error, part in zip(errors, ["planned failure", "WorkerLostError", "timeout", "canceled", "ttl"], strict=True):
        assert part in error["text"]


@pytest.mark.parametrize("status", [0, 404, 502], ids=["cut", "404", "502"])
def test_an_outage_during_a_step_costs_no_attempt(steps, proxy, status):
    refused = {b"settle=save": 0, b"/saved": 0, b"/start": 0, b"/progress": 0, b"/jobs/status": 0}

    def refuse_twice(data):
        for route, count in refused.items():
            if route in data.partition(b"\r\n")[0] and count < 2:
                refused[route] += 1
                return status
        return None

    steps.serve()
    proxy.inspect = refuse_twice
    job = steps.enqueue(run("first"), sleep("nap", 500), fan_out("all", [[text(1)]] * 2), wait("all"))

    assert steps.result(job)[-1] == [["x"]] * 2
    assert (steps.site.status(job)["attempts"], steps.steps_run(job)) == (1, ["first"])
    assert set(refused.values()) == {2}


def test_retrying_a_dead_child_repairs_its_parent(steps):
    steps.serve()
    job = steps.enqueue(run("first"), start("one", op("fail", unless="gate"), text(1)), wait("one"), run("last"))
    assert "planned failure" in steps.death(job)["last_error"]
    (child,) = steps.saved(job)["one"]["ids"]

    steps.open()
    steps.change(child, "retry")
    steps.change(job, "retry")
    assert steps.result(job)[1:3] == [child, [None, "x"]]
    assert steps.steps_run(job) == ["first", "last"]


def test_a_failure_stays_once_the_job_has_gone_past_it(steps):
    steps.serve()
    job = steps.enqueue(start("one", op("fail", unless="gate")), op("try", script=[wait("one")]), sleep("nap", HOUR_MS))
    until(lambda: "nap" in steps.saved(job))
    steps.wait_until_suspended(job)
    caught = len(steps.lines("caught", job))

    steps.open()
    steps.result(steps.change(steps.saved(job)["one"]["ids"][0], "retry")["id"])
    steps.change(job, "reschedule?delay_ms=0")
    until(lambda: len(steps.lines("caught", job)) > caught)


def test_a_wait_ends_at_its_timeout(steps):
    steps.serve()
    late = steps.enqueue(task="child", delay_ms=HOUR_MS)
    done = steps.enqueue(text(1), task="child")
    steps.result(done)
    started_at = time.monotonic()
    job = steps.enqueue(op("wait", name="both", ids=[late, done], timeout_ms=700, return_exceptions=True))

    ((error, result),) = steps.result(job)
    assert (error["error"], result) == ("TimeoutError", ["x"])
    assert 0.7 <= time.monotonic() - started_at < 25
    assert steps.site.status(late)["state_name"] == "delayed"


def test_large_results_reach_the_parent_in_every_run(steps):
    """They exceed a request of settlements, a response of statuses, and a saved value."""
    steps.tasks["sink"] = {}
    steps.serve("--concurrency=64")
    children = [[hold(), text(65_536 - len('[null,""]'))]] * 140
    job = steps.enqueue(
        fan_out("all", children), op("try", script=[wait("all"), sleep("nap", 1), op("fail")]), run("last")
    )
    steps.wait_until_suspended(job)
    steps.open()

    ids, error, _ = steps.result(job)
    assert error["text"] == "planned failure"
    assert steps.saved(job)["all ended"]["pages"] > 15
    assert {len(steps.result(child)[1]) for child in ids} == {65_527}

    too_large = steps.site.wait_for_end(steps.enqueue(text(MIB - 3), task="sink"))
    assert (too_large["state_name"], str(MIB) in too_large["result_error"]) == ("done", True)


def test_a_deploy_can_add_and_reorder_steps(steps):
    worker = steps.serve(lease_s=2, VERSION="1")
    children = [start("one", hold()), wait("one")]
    versions = {"1": [run("a"), run("b"), *children], "2": [run("b"), run("new"), run("a"), *children]}
    job = steps.enqueue(op("version", scripts=versions))
    changed = steps.enqueue(op("version", scripts={"1": [sleep("a", HOUR_MS)], "2": [run("a")]}))
    steps.wait_until_suspended(job)
    steps.wait_until_suspended(changed)
    a, b = (line["value"] for line in steps.lines("saved", job))
    worker.destroy()

    steps.open()
    steps.serve(VERSION="2")
    steps.change(changed, "reschedule?delay_ms=0")
    ((second_b, _, second_a, _, _),) = steps.result(job)
    assert (second_a, second_b, steps.steps_run(job)) == (a, b, ["a", "b", "new"])
    assert "another kind" in steps.death(changed)["last_error"]


def test_two_sleeps_at_once_are_an_error(steps, style):
    if style == "python":
        pytest.skip("two threads need not reach their sleeps at once")
    steps.serve()
    job = steps.enqueue(op("together", script=[sleep("a", HOUR_MS), sleep("b", HOUR_MS)]))
    assert "at once" in steps.death(job)["last_error"]


def test_a_sleep_lets_running_steps_finish(steps):
    steps.serve()
    late_sleep = op("try", script=[hold("sleep"), sleep("nap", HOUR_MS)])
    job = steps.enqueue(op("together", script=[late_sleep, op("try", script=[run("slow", hold()), run("later")])]))
    steps.wait_until_held(job, times=2)
    steps.open("sleep")
    time.sleep(0.5)
    assert steps.site.status(job)["state_name"] == "running"

    steps.open()
    steps.wait_until_suspended(job)
    assert steps.saved(job).keys() >= {"nap", "slow"}
    assert not steps.lines("caught", job)


def test_progress_is_throttled_and_counts_the_jobs_of_a_wait(steps, proxy):
    steps.serve()
    saves = []
    proxy.inspect = lambda data: saves.append(time.monotonic()) if b"settle=save" in data else None
    counting = [it for value in range(100) for it in (op("progress", value=value), op("work", ms=5))]
    job = steps.enqueue(*counting, hold("count"), fan_out("all", [[], [], [hold()]]), wait("all"), run("last"))

    def report():
        return steps.result(steps.enqueue(op("report", id=job), task="child"))[0]

    until(lambda: report() == {"value": 99, "ended": 0, "total": 0})
    assert len(saves) <= 1.5 + saves[-1] - saves[0]
    steps.open("count")
    until(lambda: report() == {"value": 99, "ended": 2, "total": 3})
    steps.open()
    steps.result(job)
    assert report() == {"value": 99, "ended": 3, "total": 3}

    job = steps.enqueue(op("progress", value=1), op("work", ms=50), op("progress", value="done"))
    steps.result(job)
    assert report()["value"] == "done"


def test_a_suspension_discards_follow_ups(steps):
    steps.serve()
    job = steps.enqueue(op("follow_up", task="child", script=[]), sleep("a", 200), sleep("b", 200))
    steps.result(job)
    assert len(steps.site.messages("child")) == 1


def test_enqueue_many_returns_its_jobs_in_order(steps):
    steps.serve()
    (ids,) = steps.result(steps.enqueue(op("enqueue_many", task="child", scripts=[[text(it)] for it in range(5)])))
    assert [steps.result(job) for job in ids] == [["x" * size] for size in range(5)]


def test_a_blocking_result_warns_once(steps):
    worker = steps.serve()
    child = steps.enqueue(hold(), task="child")
    jobs = [steps.enqueue(op("result", id=child)) for _ in range(2)]
    until(lambda: "step.wait" in worker.log() and all(steps.lines("enter", job) for job in jobs))
    steps.open()

    assert [steps.result(job) for job in jobs] == [[[None]]] * 2
    assert worker.log().count("step.wait") == 1


def test_a_crash_inside_a_step_repeats_only_that_step(steps):
    steps.serve()
    job = steps.enqueue(run("first"), run("second", hold()))
    os.kill(steps.wait_until_held(job)["pid"], signal.SIGKILL)
    steps.open()

    steps.result(job)
    assert steps.steps_run(job) == ["first", "second", "second"]


def test_a_worker_that_is_cut_off_stops_a_step_only_when_the_broker_says_so(steps, proxy):
    """Code outside steps is stopped after one lease length, since no finished work is lost with it."""
    steps.serve(lease_s=2)
    inside, outside = steps.enqueue(run("slow", hold())), steps.enqueue(run("quick"), hold())
    failed = steps.enqueue(op("try", script=[run("card", op("fail"))]), hold())
    for job in (inside, outside, failed):
        steps.wait_until_held(job)
    proxy.inspect = lambda data: 0

    until(lambda: steps.lines("middleware", outside) and steps.site.status(inside)["state_name"] != "running")
    time.sleep(0.3)
    assert not steps.lines("middleware", inside) + steps.lines("middleware", failed)
    proxy.inspect = lambda data: None
    assert until(lambda: steps.lines("middleware", inside))[0]["failed"]
