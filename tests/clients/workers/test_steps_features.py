"""How a job that sleeps or waits behaves with the other features of tasks."""

import shutil
from itertools import pairwise

import pytest

from harness import until
from mortarmq import postgres

from .scripts import HOUR_MS, hold, op, run, sleep, start, text, wait


def test_a_suspended_job_holds_no_lease_and_is_no_demand(steps):
    steps.tasks["parent"] = {"max_leases": 1, "max_priority": 2}
    steps.serve("--concurrency=1")
    sleeper = steps.enqueue(sleep("nap", HOUR_MS), key="tenant")
    waiter = steps.enqueue(start("one", delay_ms=HOUR_MS), wait("one"), key="tenant", priority=2)
    for job in (sleeper, waiter):
        steps.wait_until_suspended(job)
    group = steps.site.group("parent")
    assert (group["in_flight"], group["demand"], group["scheduled"]) == (0, 0, 2)

    # The parent keeps its priority, so it passes a job that was due before it.
    blocker = steps.enqueue(hold(), key="tenant")
    steps.wait_until_held(blocker)
    earlier = steps.enqueue(key="tenant", priority=1)
    steps.change(steps.saved(waiter)["one"]["ids"][0], "cancel")
    until(lambda: steps.site.status(waiter)["state_name"] == "pending")
    steps.open()
    steps.result(earlier)
    assert steps.lines("enter", waiter)[1]["time"] < steps.lines("enter", earlier)[0]["time"]


def test_a_suspended_job_does_not_count_toward_the_limit_of_its_key(steps):
    steps.tasks["parent"] = {"max_leases_per_key": 1}
    steps.serve()
    steps.wait_until_suspended(steps.enqueue(sleep("nap", HOUR_MS), key="tenant"))
    steps.wait_until_held(steps.enqueue(hold(), key="tenant"))
    steps.open()


@pytest.mark.parametrize("limit", [{"rate_limit": 1}, {"key_interval": 1}], ids=["rate_limit", "key_interval"])
def test_each_resume_counts_toward_a_rate(steps, limit):
    steps.tasks["parent"] = limit
    steps.serve()
    job = steps.enqueue(sleep("a", 200), key="tenant")
    steps.result(job)

    starts = [lease.start for lease in steps.site.leases(job)]
    assert len(starts) == len(steps.lines("enter", job))
    assert all(later - earlier > 0.95 for earlier, later in pairwise(starts))


def test_a_step_that_succeeds_gives_the_job_its_attempts_back(steps):
    steps.tasks["parent"] = {"max_attempts": 2}
    worker = steps.serve()
    job = steps.enqueue(*(run(str(it), op("fail_once", mark=f"failed {it}")) for it in range(4)))
    steps.result(job)
    assert [it["attempt"] for it in steps.lines("enter", job)] == [1, 2, 2, 2, 2]
    assert [it["is_last"] for it in steps.lines("middleware", job)] == [False] * 5
    assert (worker.log().count("failed in attempt 1,"), "attempt 2" in worker.log()) == (4, False)
    assert "dead" not in worker.log()

    cursors = steps.enqueue(op("save", name="cursor", value=1), op("progress", value=1), op("fail"))
    assert (steps.death(cursors)["attempts"], len(steps.lines("enter", cursors))) == (2, 2)


def test_a_timeout_after_a_step_is_no_death_in_the_former_last_attempt(steps):
    steps.tasks["parent"] = {"max_attempts": 2, "timeout": 1}
    worker = steps.serve()
    job = steps.enqueue(run("first", op("fail_once", mark="failed")), hold())
    until(lambda: worker.log().count("failed in attempt") == 2)
    steps.open()
    steps.result(job)
    assert (worker.log().count("failed in attempt 1,"), "dead" in worker.log()) == (2, False)


def test_each_run_has_the_timeout(steps):
    steps.tasks["parent"] = {"max_attempts": 2, "timeout": 1}
    steps.serve()
    slow = steps.enqueue(sleep("nap", 1500), run("last"))
    stuck = steps.enqueue(run("first"), sleep("nap", 1), run("second", hold("never")))

    steps.result(slow)
    status = steps.death(stuck)
    assert (status["attempts"], "timeout" in status["last_error"]) == (2, True)
    assert steps.steps_run(stuck) == ["first", "second", "second"]


def test_an_ordered_job_blocks_its_key(steps):
    steps.tasks["parent"] = {"ordered": True}
    steps.serve()
    first = steps.enqueue(start("one", hold(), task="parent", key="other"), wait("one"), key="key")
    second = steps.enqueue(key="key")
    steps.wait_until_suspended(first)

    steps.open()
    steps.result(second)
    assert steps.lines("leave", first)[0]["time"] < steps.lines("enter", second)[0]["time"]


def test_a_unique_job_that_has_begun_finishes_before_its_successor(steps):
    steps.tasks["parent"] = {"unique": True}
    steps.serve()
    unique = {"key": "key", "headers": {"mortarmq-unique": "parent"}}
    first = steps.enqueue(start("one", hold()), wait("one"), **unique)
    steps.wait_until_suspended(first)
    second = steps.enqueue(**unique)
    steps.open()

    steps.result(first)
    steps.result(second)
    assert steps.lines("leave", first)[0]["time"] < steps.lines("enter", second)[0]["time"]


def test_a_wait_follows_a_superseded_child(steps):
    steps.tasks["child"] = {"debounce": 1}
    steps.serve()
    job = steps.enqueue(
        start("old", text(1), unique_key="key"),
        start("new", hold(), text(2), unique_key="key"),
        wait("old"),
        run("last"),
    )
    until(lambda: (saved := steps.saved(job)).get("waiting_for") == saved.get("new", {"ids": 0})["ids"])
    steps.open()
    assert steps.result(job)[2] == [None, "xx"]


def test_a_job_that_has_begun_neither_expires_nor_is_evicted(steps):
    steps.serve()
    late = steps.enqueue(sleep("nap", 2500), run("last"), ttl_ms=2000)
    steps.result(late)

    begun = steps.enqueue(sleep("nap", HOUR_MS))
    steps.wait_until_suspended(begun)
    steps.site.node.http("POST", "/v1/topics/parent/groups/default/pause", {})
    steps.site.node.http("PATCH", "/v1/topics/parent", {"max_ready": 2, "overflow": "evict"})
    steps.change(begun, "reschedule?delay_ms=0")
    evicted = steps.enqueue()
    steps.enqueue()
    assert steps.site.wait_for_end(evicted)["cause"] == "overflow"
    assert steps.site.status(begun)["state_name"] == "pending"


def test_a_job_whose_values_were_removed_is_dead(steps):
    """Its own saves push its first lease out of the history, while its small message stays."""
    node = steps.site.node
    node.http("PATCH", "/v1/defaults", {"segment_max_bytes": 1 << 20})
    node.http("POST", "/v1/topics", {"name": "parent", "preset": "jobs", "partitions": 1, "retention_bytes": 1 << 20})
    steps.serve()
    job = steps.enqueue(run("first"), sleep("nap", HOUR_MS))
    steps.wait_until_suspended(job)

    def fill():
        steps.result(steps.enqueue_all([[text(65_000)]] * 20)[-1])
        return not node.http("GET", f"/v1/jobs/{job}/saved").json()["complete"]

    until(fill, timeout_s=120, interval_s=0.5)
    steps.change(job, "reschedule?delay_ms=0")
    status = steps.death(job)
    assert (status["attempts"], steps.steps_run(job)) == (1, ["first"])
    assert "history" in status["last_error"]


def test_a_canceled_job_starts_no_further_step(steps):
    steps.serve()
    job = steps.enqueue(run("first", op("block", gate="gate")), run("second"))
    steps.wait_until_held(job)
    steps.change(job, "cancel?running=true")
    steps.open()

    until(lambda: not steps.site.group("parent")["in_flight"])
    steps.result(steps.enqueue(op("work", ms=300)))
    assert (steps.steps_run(job), steps.saved(job)) == (["first"], {})


def test_running_a_job_now_shortens_no_sleep(steps):
    steps.serve()
    job = steps.enqueue(sleep("nap", HOUR_MS))
    first = steps.wait_until_suspended(job)
    steps.change(job, "reschedule?delay_ms=0")
    assert steps.wait_until_suspended(job, runs=2)["due_at_ms"] == pytest.approx(first["due_at_ms"], abs=5000)


def test_a_redrive_resumes_and_a_forwarded_copy_starts_again(steps):
    node = steps.site.node
    steps.tasks |= {"parent": {"max_attempts": 1}, "forwarding": {"max_attempts": 1}}
    steps.serve()
    script = [run("first"), op("fail", unless="gate")]
    job = steps.enqueue(*script)
    steps.death(job)
    node.http("PATCH", "/v1/topics/forwarding", {"dead_letter_exchange": "", "dead_letter_routing_key": "child"})
    node.http("POST", "/v1/topics/child/groups/default/pause", {})
    steps.site.wait_for_end(steps.enqueue(*script, task="forwarding"))
    (copy,) = until(lambda: steps.site.messages("child"))

    steps.open()
    node.rows("dlq", "redrive", "parent")
    node.http("POST", "/v1/topics/child/groups/default/resume", {})
    until(lambda: steps.site.status(job)["state_name"] == "done")
    steps.result(copy["id"])
    assert steps.steps_run(job) == steps.steps_run(copy["id"]) == ["first"]


def test_on_dead_has_steps_of_its_own(steps):
    script = [run("first", value="handler"), start("one", op("work", ms=300), text(1)), wait("one"), sleep("nap", 200)]
    steps.tasks["parent"] = {"max_attempts": 1, "on_dead": script}
    steps.serve()
    job = steps.enqueue(run("first", value="job"), op("fail"))

    (line,) = until(lambda: steps.lines("on_dead", job), timeout_s=25)
    assert (line["outputs"][0], line["outputs"][2]) == ("handler", [None, "x"])
    assert len(steps.site.records.lines("step")) == 2


def test_a_job_resumes_from_a_backup_and_an_unknown_child_has_failed(steps, tmp_path):
    node = steps.site.node
    worker = steps.serve()
    job = steps.enqueue(run("first"), start("one", delay_ms=HOUR_MS), wait("one", return_exceptions=True), run("last"))
    steps.wait_until_suspended(job)
    node.rows("backup", str(tmp_path / "backup"))
    steps.change(steps.saved(job)["one"]["ids"][0], "reschedule?delay_ms=0")
    steps.result(job)
    worker.destroy()

    node.kill()
    shutil.rmtree(node.config["data_dir"])
    node.rows("restore", str(tmp_path / "backup"), "--data-dir", node.config["data_dir"])
    node.start()
    until(node.is_ready)
    node.http("DELETE", "/v1/topics/child")
    steps.serve()

    error = steps.result(job)[2]
    assert (error["error"], error["state"]) == ("JobFailedError", "unknown")
    assert steps.steps_run(job) == ["first", "last", "last"]


def test_a_job_of_a_schedule_has_steps(steps):
    script = [run("first"), sleep("nap", 100), start("one", text(1)), wait("one")]
    steps.tasks["parent"] = {"cron": "0 0 1 1 *", "cron_arguments": {"script": script}}
    steps.serve()
    (schedule,) = until(lambda: steps.site.node.http("GET", "/v1/topics/parent/schedules").json()["schedules"])
    steps.site.node.rows("schedules", "run", "parent", schedule["name"])

    (job,) = until(lambda: steps.site.messages("parent"))
    assert (steps.result(job["id"])[-1], steps.steps_run(job["id"])) == (["x"], ["first"])


def test_a_job_of_the_outbox_has_steps(steps, outbox):
    steps.serve()
    db = outbox.connect()
    postgres.enqueue(db, "parent", {"script": [run("first"), start("one", text(1)), wait("one")]})
    db.commit()
    outbox.relay([steps.site.node])

    (job,) = until(lambda: steps.site.messages("parent"))
    assert (steps.result(job["id"])[-1], steps.steps_run(job["id"])) == (["x"], ["first"])
