"""Loops that drop their rounds, what a resume reads, and a retry from a step."""

import re

import pytest

from harness import until

from .scripts import HOUR_MS, fan_out, hold, loop, op, run, sleep, start, text, wait


def test_each_round_runs_its_steps_once_and_then_drops_them(steps):
    steps.serve()
    inner = loop("inner", 2, run("b"), sleep("nap", 30))
    caught = op("try", script=[run("c", op("fail"))])
    job = steps.enqueue(
        loop("outer", 3, run("a"), caught, inner, start("one"), wait("one")), sleep("nap", 30), run("a")
    )

    assert steps.result(job)[0] == 3
    assert steps.steps_run(job) == ["a", "c", "b", "b"] * 3 + ["a"]
    assert len(steps.site.messages("child")) == 3
    assert steps.saved(job).keys() == {"outer", "nap", "a", "waiting_for"}


def test_a_round_waits_for_its_children_and_the_losers_of_its_races(steps):
    steps.serve()
    race = op("race", script=[run("slow", op("work", ms=200)), run("fast")], keep=True)
    racing = steps.enqueue(loop("rounds", 3, race))
    job = steps.enqueue(loop("rounds", 2, start("one", hold())))
    steps.wait_until_suspended(job)
    assert {it["state"] for it in steps.lines("round", job)} == {0}

    steps.open()
    assert (steps.result(job), steps.result(racing)) == ([2], [3])
    assert (sorted(steps.steps_run(racing)), list(steps.saved(racing))) == (["fast"] * 3 + ["slow"] * 3, ["rounds"])


def test_a_loop_refuses_what_a_resume_would_lose(steps):
    steps.serve()
    follow_up = op("follow_up", task="child", script=[])
    for script, phrase in [
        (loop("a", 2, follow_up), "follow-ups are pending"),
        (loop("a/b", 1), "cannot name a loop"),
        (loop("a", 2, op("save", name="count", value=1)), "cannot be saved in a round"),
    ]:
        status = steps.death(steps.enqueue(script))
        assert (status["attempts"], phrase in status["last_error"]) == (1, True)


def test_a_round_that_changes_a_variable_outside_it_is_refused(steps):
    steps.serve()
    cases = [{"change": it} for it in ("results", "total", "seen", "by_id", "groups", "agent", "stats", "pages")]
    cases += [{"change": "agent", "size": 1}, {"change": "output"}]
    cases += [{"change": it} for it in ("file", "cursor", "compact", "digest")]
    cases += [{"change": it, "size": 5000} for it in ("results", "by_id", "counts", "rows")]
    # The resume skips this step, so only the run that is suspended sees the change.
    cases.append({"change": "results", "in_step": True, "script": [sleep("nap", 30)]})
    jobs = steps.enqueue_all([[op("try", script=[op("collect", **case)])] for case in cases])

    for case, job in zip(cases, jobs, strict=True):
        status = steps.death(job)
        assert re.search(f"loop .rounds. has changed .{case['change']}.,.* in the loop's state", status["last_error"])
        assert (status["attempts"], "rounds" in steps.saved(job)) == (1, False)


def test_a_round_may_change_its_own_variables_those_of_a_module_and_a_logger(steps):
    steps.serve()
    jobs = steps.enqueue_all([[op("collect", change="harmless", script=it)] for it in ([], [sleep("nap", 30)])])
    assert [steps.result(job) for job in jobs] == [["collected"]] * 2


def test_a_step_that_was_saved_for_another_cursor_is_refused(steps):
    steps.serve()
    cases = [{}, *({it: True} for it in ("passes", "fails", "in_object", "in_list", "starts"))]
    for job in steps.enqueue_all([[op("pages", name="fetch", **case)] for case in cases]):
        status = steps.death(job)
        assert re.search("step .fetch. .* cursor .page.* in its name, or move .* before `load`", status["last_error"])
        assert (status["attempts"], steps.saved(job)["page"]) == (1, 1)


def test_a_step_may_ignore_a_cursor_have_it_in_its_name_or_move_it(steps):
    steps.serve()
    named = steps.enqueue(op("pages", name="fetch-{page}"))
    moving = steps.enqueue(op("checkpoint"), sleep("nap", 30), run("plain", value=1))

    assert (steps.result(named), steps.steps_run(named)) == ([3], ["page 0", "page 1", "page 2"])
    assert steps.result(moving) == [0, None, 1]


@pytest.mark.parametrize("page", [0, 2], ids=["first page", "last page"])
def test_a_resume_whose_cursor_skips_a_step_is_refused_once(steps, page):
    steps.serve()
    job = steps.enqueue(op("tail", fails_at=page))
    assert re.search(f"cursor .page.* skips the step .notify-{page}.* after the steps", steps.death(job)["last_error"])

    steps.change(job, "retry")
    steps.result(job)


def test_a_step_may_follow_the_save_of_a_cursor_if_no_resume_skips_it(steps):
    steps.serve()
    scripts = [op("tail"), op("tail", fails_at=1, saves_first=True, script=[sleep("nap", 30), run("last")])]
    for job in steps.enqueue_all([[it] for it in scripts]):
        steps.result(job)
        assert steps.steps_run(job)[:3] == ["notify 0", "notify 1", "notify 2"]


def test_only_a_step_between_the_load_and_the_save_of_a_cursor_saves_its_inputs(steps):
    steps.serve()
    cursor = [op("load", name="page"), run("between", value=2), op("save", name="page", value=0)]
    job = steps.enqueue(run("before", value=1), *cursor, op("load", name="page"), run("after", value=3))
    steps.result(job)
    saved = steps.saved(job)
    assert (saved["before"], "digests" in saved["between"], saved["after"]) == (1, True, 3)


def test_a_round_loads_what_the_job_has_saved(steps):
    steps.serve()
    job = steps.enqueue(op("save", name="limit", value=5), op("load_in_round", name="limit"))
    assert steps.result(job) == [None, 5]


def test_a_stopping_worker_hands_a_loop_over_between_rounds(steps):
    worker = steps.serve()
    job = steps.enqueue(loop("rounds", 50, run("a", op("work", ms=50)), run("b")))
    until(lambda: steps.steps_run(job))
    assert worker.stop() == 0
    assert list(steps.saved(job)) == ["rounds"]

    steps.serve()
    assert (steps.result(job), steps.steps_run(job)) == ([50], ["a", "b"] * 50)


def test_a_resume_reads_only_what_it_needs(steps, proxy):
    steps.serve()
    unused = [op("save", name=str(it), value="x" * 60_000) for it in range(10)]
    first_run = op("try", script=[op("fail", unless="gate")], catch=unused)
    job = steps.enqueue(run("first", value=1), first_run, start("one", delay_ms=HOUR_MS), wait("one"), run("last"))
    steps.wait_until_suspended(job)
    sent = []
    proxy.inspect = sent.append
    steps.open()
    steps.change(steps.saved(job)["one"]["ids"][0], "reschedule?delay_ms=0")

    assert (steps.result(job)[0], steps.steps_run(job)) == (1, ["first", "last"])
    reads = [it.partition(b"\r\n")[0] for it in sent if b"/saved?" in it]
    assert [it for it in reads if b"max_bytes=" not in it and b"name=" not in it] == []


def test_a_resume_that_needs_everything_reads_it_in_few_requests(steps, proxy):
    steps.serve()
    sent = []
    proxy.inspect = sent.append
    job = steps.enqueue(*(run(str(it), value="x" * 100) for it in range(200)), sleep("nap", 100))
    steps.result(job)
    assert len(steps.steps_run(job)) == 200
    assert sum(b"/saved?" in it for it in sent) <= 10


def test_results_count_toward_no_limit_of_the_parent(steps):
    steps.serve("--concurrency=32")
    results = op("try", script=[fan_out("all", [[text(65_000)]] * 300), wait("all"), sleep("nap", 100), op("fail")])
    job = steps.enqueue(results, run("last"))
    assert steps.result(job)[0]["text"] == "planned failure"


def test_a_retry_from_a_step_runs_it_and_the_later_ones_again(steps):
    steps.serve()
    card = op("try", script=[run("card", op("fail", unless="gate"))], catch=[run("refund")], rethrow=True)
    job = steps.enqueue(run("first"), card, run("last"))
    steps.death(job)
    steps.open()

    steps.result(steps.enqueue(op("retry", id=job, from_step="card"), task="child"))
    steps.result(job)
    assert steps.steps_run(job) == ["first", "card", "refund", "card", "last"]
    assert steps.saved(job).keys() == {"first", "card", "last"}


def test_a_retry_from_a_step_of_a_round_keeps_the_earlier_rounds(steps):
    steps.serve()
    card = op("try", script=[run("card", op("fail", unless="gate"))], catch=[run("refund")], rethrow=True)
    steps.open()
    job = steps.enqueue(loop("rounds", 2, run("first"), card, run("last", hold("last"))))
    steps.wait_until_held(job)
    (steps.site.directory / "gate").unlink()
    steps.open("last")
    assert "$rounds/card" in steps.death(job)["last_error"]

    steps.open()
    steps.result(steps.enqueue(op("retry", id=job, from_step="$rounds/card"), task="child"))
    assert steps.result(job) == [2]
    assert steps.steps_run(job) == ["first", "card", "last", "first", "card", "refund", "card", "last"]
