"""However a job is interrupted, it takes the path of one uninterrupted run, or is dead at once with the reason."""

import os
import signal
import time

import pytest

from harness import until

from .scripts import (
    HOUR_MS,
    MIB,
    STYLES,
    fan_out,
    hold,
    loop,
    op,
    python_only,
    receive,
    run,
    seq,
    sleep,
    start,
    text,
    wait,
)

CARD = run("card", op("fail", unless="gate", kind="coded"))
"""Fails until the gate is open."""


def resume(steps, job: str) -> list:
    """Opens the gate while the job waits for its child `pause`, and returns the job's result."""
    until(lambda: "pause" in steps.saved(job))
    steps.wait_until_suspended(job)
    steps.open()
    steps.change(steps.saved(job)["pause"]["ids"][0], "reschedule?delay_ms=0")
    return steps.result(job)


def pause() -> dict:
    return seq(start("pause", delay_ms=HOUR_MS), wait("pause"))


def winner_after_a_kill(steps, race: dict, others: list[dict]) -> object:
    """Kills the job's process in the step that follows the race, and opens the gate."""
    job = steps.enqueue(op("together", script=[*others, seq(race, run("fallback", hold()))]))
    until(lambda: "fallback" in steps.steps_run(job))
    os.kill(steps.wait_until_held(job)["pid"], signal.SIGKILL)
    steps.open()
    return steps.result(job)[0][-1][0]


def check_refused(steps, job: str, *phrases: str) -> None:
    status = steps.death(job)
    reason = status["last_error"].partition("\n")[0]
    assert (status["attempts"], [it for it in phrases if it not in reason]) == (1, []), reason


@pytest.mark.parametrize(
    "branch",
    [
        op("try", script=[CARD], catch=[run("invoice")]),
        op("try", script=[op("together", script=[CARD, run("other")])], catch=[run("invoice")]),
        op("try", script=[op("settle", script=[CARD, run("other")])], catch=[op("together", script=[run("invoice")])]),
        op("together", script=[op("try", script=[CARD], catch=[run("invoice")]), run("other")]),
    ],
    ids=["plain", "together", "settled", "in a branch"],
)
def test_an_error_that_the_job_went_past_stays(steps, branch):
    steps.serve()
    job = steps.enqueue(branch, pause())
    resume(steps, job)

    assert [it for it in steps.steps_run(job) if it != "other"] == ["card", "invoice"]
    errors = [(it["error"], it["text"], it["code"]) for it in steps.lines("caught", job)]
    assert errors == [("CodedError", "planned failure", 402)] * len(steps.lines("enter", job))


def test_an_error_is_saved_before_the_next_step_acts(steps):
    steps.serve()
    job = steps.enqueue(op("try", script=[CARD], catch=[run("invoice", hold())]))
    steps.wait_until_held(job)
    assert steps.saved(job)["card"]["$step"] == "error"


def test_a_saved_error_that_leaves_the_function_ends_the_job(steps):
    steps.serve()
    job = steps.enqueue(op("try", script=[CARD], catch=[run("refund")], rethrow=True))
    check_refused(steps, job, "went past the error of the step", "card", "retry from", "planned failure")
    assert steps.steps_run(job) == ["card", "refund"]


def test_a_failure_in_a_handler_is_retried(steps):
    steps.serve()
    job = steps.enqueue(op("try", script=[CARD], catch=[run("invoice", op("fail"))]))
    assert steps.death(job)["attempts"] == 3
    assert steps.steps_run(job) == ["card", "invoice", "invoice", "invoice"]


@pytest.mark.parametrize("is_nested", [False, True], ids=["flat", "nested"])
@pytest.mark.parametrize("combinator", ["together", "settle"])
def test_a_sibling_does_not_go_past_an_error(steps, combinator, is_nested):
    steps.serve()
    second = op("together", script=[run("second")]) if is_nested else run("second")
    sibling = seq(run("first", op("work", ms=200)), second)
    bad = run("bad", op("work", ms=50), op("fail"))
    job = steps.enqueue(op(combinator, script=[op("together", script=[bad]) if is_nested else bad, sibling]))

    assert steps.death(job)["attempts"] == 3
    # If `second` succeeds only in the second run, the attempts start again there.
    assert steps.steps_run(job).count("bad") == len(steps.lines("enter", job))


def test_an_error_that_a_sibling_may_have_seen_outlasts_the_failure_of_another_step(steps):
    steps.serve()
    sibling = seq(run("first", op("work", ms=200)), run("mail", op("fail")))
    job = steps.enqueue(op("together", script=[op("try", script=[CARD]), sibling]))

    assert steps.death(job)["attempts"] == 3
    assert sorted(steps.steps_run(job)) == ["card", "first", "mail", "mail", "mail"]


def test_an_error_is_saved_before_the_step_of_a_sibling_acts(steps):
    steps.serve()
    sibling = seq(run("first", op("work", ms=200)), run("second", hold()))
    job = steps.enqueue(op("together", script=[op("try", script=[CARD]), sibling]))
    steps.wait_until_held(job)
    assert steps.saved(job)["card"]["$step"] == "error"


ERROR_BESIDE_PAUSE = op("together", script=[op("try", script=[CARD]), seq(op("work", ms=200), pause())])


def test_a_suspension_by_a_sibling_does_not_repeat_a_failed_step(steps):
    steps.serve()
    job = steps.enqueue(ERROR_BESIDE_PAUSE)
    assert resume(steps, job)[0][0]["error"] == "CodedError"
    assert steps.steps_run(job) == ["card"]


def test_a_stop_does_not_repeat_a_step_whose_error_was_kept_for_a_resume(steps):
    worker = steps.serve(grace_s=1)
    nap = seq(op("work", ms=200), sleep("nap", 1000))
    job = steps.enqueue(op("together", script=[op("try", script=[CARD]), nap]), hold())
    steps.wait_until_held(job)
    assert worker.stop() == 0

    steps.open()
    steps.serve()
    assert steps.result(job)[0][0]["error"] == "CodedError"
    assert steps.steps_run(job) == ["card"]


def test_an_error_that_was_kept_for_a_resume_is_still_retried(steps):
    steps.serve()
    job = steps.enqueue(ERROR_BESIDE_PAUSE, op("fail_once", mark="failed"))
    resume(steps, job)
    assert steps.steps_run(job) == ["card", "card"]


def test_the_winner_of_a_race_stays(steps):
    steps.serve()
    for order in (1, -1):
        racers = [run("slow", hold(f"won {order}"), value="slow"), run("fast", value="fast")]
        linger = run("linger", op("open", gate=f"won {order}"), op("work", ms=200))
        job = steps.enqueue(op("race", script=racers[::order], keep=True), linger, pause())
        assert resume(steps, job)[0] == "fast"
        assert sorted(steps.steps_run(job)) == ["fast", "linger", "slow"]


def after(seen: str, name: str) -> dict:
    """A step that ends a while after the function has got the result of another. Its value is its name."""
    return seq(run(name, hold(f"{seen} ended"), op("work", ms=100), value=name), op("open", gate=f"{name} ended"))


def winner_in_a_resume(steps, *script: dict) -> object:
    """Returns the output of the last operation in a run that follows the end of the step `slow`."""
    steps.serve()
    steps.open("nothing ended")
    return resume(steps, steps.enqueue(*script, hold("slow ended"), pause()))[len(script) - 1]


def test_the_winner_of_a_race_stays_if_a_resume_skips_the_steps_that_ended_around_it(steps):
    losers = [run("won"), after("nothing", "before"), after("fast", "between")]
    skipped = op("once", name="cursor", script=[op("race", script=losers, keep=True)])
    race = op("race", script=[after("between", "slow"), after("before", "fast")], keep=True)
    assert winner_in_a_resume(steps, skipped, race)[0] == "fast"


def test_the_winner_of_a_race_stays_beside_a_loop(steps):
    race = op("race", script=[after("between", "slow"), seq(op("work", ms=300), after("nothing", "fast"))], keep=True)
    rounds = seq(loop("rounds", 1, after("fast", "between")), run("last", hold("slow ended")))
    assert winner_in_a_resume(steps, op("together", script=[race, rounds]))[0][1][0] == "fast"


@pytest.mark.parametrize("rival", [after("nothing", "fast"), seq(op("work", ms=300), text(1))], ids=["step", "timer"])
def test_a_loop_that_lost_a_race_loses_again(steps, rival):
    slow = seq(loop("rounds", 2, run("poll", hold("won"))), op("open", gate="slow ended"))
    race = op("race", script=[slow, rival], keep=True)
    assert winner_in_a_resume(steps, seq(race, run("next", op("open", gate="won"))))[0] in (["fast", None], [None, "x"])


@pytest.mark.parametrize("last", ["loop", "rival"], ids="the {} begins last".format)
def test_a_loop_that_won_a_race_wins_again(steps, last):
    delays = {name: op("work", ms=300 if name == last else 0) for name in ("loop", "rival")}
    rounds = loop("rounds", 1, run("poll"), op("work", ms=600))
    racers = [
        seq(delays["rival"], after("rounds", "slow")),
        seq(delays["loop"], rounds, op("open", gate="rounds ended")),
    ]
    assert winner_in_a_resume(steps, op("race", script=racers, keep=True)) == [None, 1, None]


def test_a_loop_that_lost_against_a_timer_and_has_not_ended_loses_after_a_kill(steps):
    steps.serve()
    race = op("race", script=[loop("rounds", 1, hold()), seq(op("work", ms=400), text(1))], keep=True)
    assert winner_after_a_kill(steps, race, []) == [None, "x"]


def test_a_loop_that_lost_against_a_step_and_has_not_ended_loses_after_a_kill(steps):
    steps.serve()
    steps.open("nothing ended")
    race = op("race", script=[loop("rounds", 1, after("nothing", "poll"), hold()), after("poll", "fast")], keep=True)
    assert winner_after_a_kill(steps, race, []) == ["fast", None]


def test_a_step_that_lost_against_a_timer_loses_again_after_a_resume_has_missed_a_step(steps):
    skipped = op("once", name="cursor", script=[op("work", ms=200), after("nothing", "first")])
    race = op("race", script=[after("next", "slow"), seq(op("work", ms=300), text(1))], keep=True)
    together = op("together", script=[after("first", "second"), skipped])
    assert winner_in_a_resume(steps, together, seq(race, after("nothing", "next")))[0] == [None, "x"]


def test_a_step_that_has_won_in_a_retry_against_a_failed_one_stays_the_winner(steps):
    steps.serve()
    flaky = run("flaky", op("work", ms=50), op("fail_once", mark="failed"))
    race = op("race", script=[flaky, run("slow", hold("failed"), op("work", ms=600), value="slow")], keep=True)
    job = steps.enqueue(race, run("linger", op("work", ms=200)), pause())
    assert resume(steps, job)[0] == "slow"


@pytest.mark.parametrize("keep", [False, True])
def test_a_step_that_lost_against_a_timer_loses_again(steps, style, keep):
    steps.serve()
    timer = seq(op("work", ms=200), text(1))
    race = op("race", script=[run("slow", hold("lost")), timer], keep=keep)
    job = steps.enqueue(race, run("fallback", op("open", gate="lost"), op("work", ms=600)), pause())

    assert resume(steps, job)[0] == [None, "x"]
    assert steps.steps_run(job) == ["slow", "fallback"]


@pytest.mark.parametrize(("timer_ms", "is_in_time"), [(500, False), (HOUR_MS, True)])
def test_a_step_that_ends_before_the_next_begins_is_as_late_in_a_resume(steps, timer_ms, is_in_time):
    steps.serve()
    job = steps.enqueue(op("in_time", script=[run("slow", op("work", ms=1500))], timer_ms=timer_ms), pause())
    assert resume(steps, job)[0] is is_in_time


@python_only
def test_no_step_goes_past_an_error_that_lies_unread_in_its_future(steps):
    steps.serve()
    fetches = [run("fetch 0"), run("fetch 1", op("fail_once", mark="mark"))]
    job = steps.enqueue(op("each", script=fetches, then=[run("store 0"), run("store 1")]))

    steps.result(job)
    assert sorted(steps.steps_run(job)) == ["fetch 0", "fetch 1", "fetch 1", "store 0", "store 1"]


@pytest.mark.parametrize("kind", ["run", "sleep", "wait"])
def test_a_step_that_lost_against_a_timer_and_has_not_ended_loses_after_a_kill(steps, kind):
    steps.serve()
    child = steps.enqueue(hold(), task="child")
    slow = {"run": run("slow", hold()), "sleep": sleep("slow", 700), "wait": op("wait", name="slow", ids=[child])}
    race = op("race", script=[slow[kind], seq(op("work", ms=400), text(1))], keep=True)
    # The running step keeps a pause from suspending the job. The timer of the race is not the first to overtake.
    others = [run("busy", hold()), seq(op("work", ms=100), run("early"))]
    assert winner_after_a_kill(steps, race, others) == [None, "x"]


def test_a_start_that_lost_against_a_timer_and_has_no_response_loses_after_a_kill(steps, proxy):
    def hold_start(data):
        if b"/parent/start" in data:
            until((steps.site.directory / "gate").exists)

    steps.serve()
    proxy.inspect = hold_start
    race = op("race", script=[start("one"), seq(op("work", ms=400), text(1))], keep=True)
    assert winner_after_a_kill(steps, race, []) == [None, "x"]
    assert len(steps.site.messages("child")) == 1


@python_only
def test_a_timer_that_fires_as_another_step_ends_overtakes_every_open_step(steps):
    """Only the clock tells Python what has caused a step. Here the timer seems to fire at the end of `other`."""
    steps.serve()
    timer = op("together", script=[run("other", op("work", ms=500), value="x"), op("work", ms=300)])
    race = seq(op("work", ms=50), op("race", script=[run("slow", hold()), timer], keep=True))
    assert winner_after_a_kill(steps, race, [run(f"busy {it}", hold()) for it in range(6)]) == [None, ["x", None]]


@pytest.mark.parametrize("keep", [False, True])
def test_a_sleep_that_loses_a_race_does_not_delay_the_job(steps, style, keep):
    if style == "python":
        pytest.skip("nothing shows that a function has stopped waiting for a thread")
    steps.serve()
    race = op("race", script=[sleep("limit", HOUR_MS), run("work", op("work", ms=200), value="won")], keep=keep)
    assert steps.result(steps.enqueue(race, run("next")))[0] == "won"


@pytest.mark.parametrize("style", STYLES[1:])
def test_a_suspension_that_would_discard_a_timer_is_refused(steps):
    steps.serve()
    long, short = (steps.enqueue(op("timed_sleep", name="nap", ms=ms, timer_ms=60_000)) for ms in (HOUR_MS, 100))
    assert steps.result(short) == [None]
    check_refused(steps, long, "nap", "would discard", "shorter duration")


def test_a_sleep_that_is_due_at_a_resume_still_loses(steps):
    steps.serve()
    race = op("race", script=[sleep("limit", 4000), run("work", op("work", ms=100), value="won")])
    job = steps.enqueue(race, op("fail", unless="gate"))
    steps.death(job)
    time.sleep(4)
    steps.open()
    steps.change(job, "retry")
    assert steps.result(job)[0] == "won"


def test_a_sleep_can_win_a_race(steps):
    steps.serve()
    race = op("race", script=[run("work", hold("lost"), value="won"), sleep("limit", 200)], keep=True)
    job = steps.enqueue(race, run("next", op("open", gate="lost")), pause())
    assert resume(steps, job)[0] is None


def test_a_start_that_won_before_its_rival_began_wins_after_a_slow_read(steps, proxy):
    """The steps overlap only in the retry, where the start waits for its saved value."""
    steps.serve()
    proxy.inspect = lambda data: time.sleep(1.2) if b"/saved" in data else None
    race = op("race", script=[start("one"), seq(op("work", ms=800), run("late"))], keep=True)
    job = steps.enqueue(race, run("next", hold("late")), op("fail_once", mark="failed"))
    until(lambda: steps.lines("saved", job))
    steps.open("late")
    assert steps.result(job)[0] == steps.saved(job)["one"]["ids"][0]


WRITES = ("results", "by_id", "stats", "total", "rows", "pages")


@pytest.mark.parametrize("fails", [False, True])
def test_a_resume_that_would_lack_what_a_step_has_written_to_a_variable_is_refused(steps, fails):
    steps.serve()
    # All steps of the interpreter have the same code, so what is known of this one must not apply to the others.
    steps.result(steps.enqueue(op("write", change="nothing", script=[])))
    jobs = steps.enqueue_all([[op("write", change=it, fails=fails, script=[receive("go")])] for it in WRITES])
    for variable, job in zip(WRITES, jobs, strict=True):
        steps.wait_until_suspended(job)
        steps.signal(job, "go")
        check_refused(steps, job, "write", variable, "this resume", "outside")


def test_a_step_may_change_what_no_resume_lacks(steps):
    steps.serve()
    uninterrupted = [op("write", change=it, script=[run("next")]) for it in WRITES]
    resumed = [op("write", change=it, script=[sleep("nap", 300)]) for it in ("stored", "returned", "harmless")]
    jobs = steps.enqueue_all([[it] for it in uninterrupted + resumed])
    assert [steps.result(job) for job in jobs] == [[1]] * len(WRITES) + [[1], [1], [0]]


def test_a_resume_that_would_lack_what_a_step_has_done_to_an_argument_is_refused(steps):
    steps.serve()
    changes = ("rows", "nested", "agent", "field", "pages", "seen")
    jobs = steps.enqueue_all([[op("hand", change=it, script=[receive("go")])] for it in changes])
    for job in jobs:
        steps.wait_until_suspended(job)
        steps.signal(job, "go")
        check_refused(steps, job, "write", "this resume", "outside")


def test_a_step_may_change_an_argument_that_no_later_code_reads(steps):
    steps.serve()
    resumed = steps.enqueue(op("hand", change="harmless", script=[sleep("nap", 300)]))
    uninterrupted = steps.enqueue(op("hand", change="rows", script=[run("next")]))
    assert (steps.result(resumed), steps.result(uninterrupted)) == ([1], [2])


def test_a_time_that_has_passed_means_now(steps):
    steps.serve()
    at_ms = int(time.time() * 1000) + 700
    job = steps.enqueue(op("sleep_until", name="due", at_ms=at_ms), sleep("past", -5), sleep("again", 50))
    steps.result(job)
    assert time.time() * 1000 >= at_ms
    assert steps.site.status(job)["attempts"] == 1


def test_a_refusal_ends_the_job_even_if_it_is_caught(steps):
    steps.serve()
    follow_up = op("follow_up", task="child", script=[])
    cases = [
        ([run("a"), run("a")], "twice"),
        ([run("a"), op("save", name="a", value=1)], "twice"),
        ([run("progress")], "reserved"),
        ([op("save", name="$a", value=1)], "reserved"),
        ([run("a", op("try", script=[sleep("b", 1)]))], "inside"),
        ([run("a", follow_up)], "inside"),
        ([follow_up, op("save", name="a", value=1)], "while follow-ups are pending"),
        ([op("try", script=[run("a", op("fail", kind="local"))]), run("b")], "cannot be restored"),
        ([run("é" * 101)], "limit"),
        ([run("a", size=MIB - 1)], "limit"),
        ([op("progress", size=MIB - 1)], "limit"),
        ([fan_out("all", [[]] * 1001)], "more than 1000 jobs"),
    ]
    for wrap in (list, lambda script: [op("try", script=script), op("try", script=[run("after")])]):
        for job, (_, phrase) in zip(steps.enqueue_all([wrap(it) for it, _ in cases]), cases, strict=True):
            check_refused(steps, job, phrase)
            assert not {"b", "after"}.intersection(steps.steps_run(job))
    assert not steps.site.messages("child")


@pytest.mark.parametrize("later", [[[text(1)]], [[text(2)], [text(1)]]], ids=["fewer", "reordered"])
def test_a_map_refuses_other_inputs(steps, later):
    steps.serve()
    first = op("try", script=[fan_out("all", [[text(1)], [text(2)]]), op("fail")])
    job = steps.enqueue(op("try", script=[op("fail", unless="gate")], catch=[first, pause()]), fan_out("all", later))
    until(lambda: "pause" in steps.saved(job))
    steps.wait_until_suspended(job)
    steps.open()
    steps.change(job, "reschedule?delay_ms=0")
    check_refused(steps, job, "all", "other inputs")


def test_a_wait_that_no_retry_can_change_ends_the_job(steps):
    steps.serve()
    canceled = steps.enqueue(task="child", delay_ms=HOUR_MS)
    steps.change(canceled, "cancel")
    for child in (canceled, steps.enqueue(text(MIB - 3), task="child")):
        check_refused(steps, steps.enqueue(op("wait", name="end", ids=[child])), "end", "can never succeed")


@pytest.mark.parametrize(("option", "key"), [("ordered", "key"), ("unique", "unique_key")])
def test_a_descendant_cannot_have_the_key_that_an_ancestor_holds(steps, option, key):
    steps.tasks["parent"] = {option: True}
    steps.serve()
    job = steps.enqueue(start("one", start("two", task="parent", **{key: "key"})), key="key")
    check_refused(steps, steps.result(job)[0], "two", "ancestor")
    check_refused(steps, steps.enqueue(start("one", task="parent", **{key: "own"}), key="own"), "one", "ancestor")


def test_children_inherit_the_key_unless_it_would_hold_them_up(steps):
    steps.tasks["ordered"] = {"ordered": True}
    steps.serve()
    steps.result(steps.enqueue(start("a"), start("b", key="own"), key="tenant"))
    assert sorted(it["key"] for it in steps.site.messages("child")) == ["own", "tenant"]
    check_refused(steps, steps.enqueue(start("c", task="ordered"), key="tenant"), "ordered", "needs a key")


def test_a_stopping_worker_lets_a_job_go_on_for_most_of_the_grace_period(steps):
    worker = steps.serve(grace_s=4)
    short = steps.enqueue(hold(), run("a"), op("save", name="cursor", value=1), run("b"))
    long = steps.enqueue(hold(), *(run(str(it), op("work", ms=100)) for it in range(60)))
    for job in (short, long):
        steps.wait_until_held(job)
    worker.process.terminate()
    until(lambda: "stopping" in worker.log())
    time.sleep(0.3)
    steps.open()

    assert worker.process.wait(20) == 0
    assert steps.site.status(short)["state_name"] == "done"
    assert 0 < len(steps.saved(long)) < 60
    steps.serve()
    steps.result(long)
    assert (steps.site.status(long)["attempts"], steps.steps_run(long)) == (1, [str(it) for it in range(60)])


def test_progress_does_not_go_back_at_a_resume(steps, proxy):
    steps.serve()
    pages = [it for page in range(3) for it in (op("progress", value=page), op("work", ms=100), run(str(page)))]
    job = steps.enqueue(*pages, sleep("nap", 1200), op("progress", value="awake"), hold())
    steps.wait_until_suspended(job)
    sent = []
    proxy.inspect = sent.append

    until(lambda: steps.saved(job)["progress"] == "awake")
    assert b"".join(sent).count(b'"progress":') == 1


def test_a_rejection_in_a_step_outlasts_an_outage_that_delays_the_last_save(steps):
    steps.serve(lease_s=5)
    job = steps.enqueue(run("card", hold(), op("progress", value="declined"), size=MIB - 1))
    steps.wait_until_held(job)
    steps.site.node.kill()
    steps.open()
    time.sleep(9)
    steps.site.node.start()
    until(steps.site.node.is_ready)

    check_refused(steps, job, "card", "limit")
    assert steps.steps_run(job) == ["card"]
