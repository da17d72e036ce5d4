"""Signals, output and the limits of values: a table of jobs, and then the cases that need more than a job."""

import json
import re
import time
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple
from unittest.mock import ANY

import pytest

from harness import until
from harness.nodes import request

from .scripts import (
    HOUR_MS,
    JSON,
    MIB,
    attempt,
    emit,
    hold,
    length,
    loop,
    op,
    receive,
    run,
    seq,
    shown,
    sleep,
    start,
    text,
    wait,
)

LARGEST = MIB - len('""')
"""The length of the longest text that is a value."""
ONE_MIB = r"\b1 ?MiB|1,?048,?576"
NEEDS_STORE = rf"({ONE_MIB}).*\bstore\b"
TIMED_OUT = {"error": "TimeoutError", "text": ANY, "state": None, "cause": None}
RESET = object()


class Case(NamedTuple):
    script: list[dict]
    result: list | None = None
    refusal: str = ""
    """A pattern of the error of which the job must die at once."""
    early: tuple[tuple[str, object], ...] = ()
    """Signals that come before the job's first run."""
    late: tuple[tuple[str, object], ...] = ()
    """Signals that each come when the job has been suspended once more."""
    output: dict[str | None, list] | None = None
    """The events of each step: a value, or `RESET`."""


def once(mark: str) -> dict:
    return op("fail_once", mark=mark)


SIGNALS = {
    "before the first run": Case([receive("a")], [{"é": [1.5]}], early=(("a", {"é": [1.5]}),)),
    "while the job waits": Case([receive("a")], [1], late=(("a", 1),)),
    "within the timeout": Case([receive("a", timeout_ms=HOUR_MS)], [1], late=(("a", 1),)),
    "null is a value": Case([receive("a"), sleep("nap", 1)], [None, None], late=(("a", None),)),
    "the first wins": Case([receive("a")], [1], early=(("a", 1), ("a", 2))),
    "in another order": Case([receive("a"), receive("b")], [1, 2], late=(("b", 2), ("a", 1))),
    "one signal for two waits": Case([receive("a"), receive("a", "again")], [1, 1], early=(("a", 1),)),
    "any name": Case([receive("a/../b? é#%2F+")], [1], late=(("a/../b? é#%2F+", 1),)),
    "the longest name": Case([receive("é" * 100, "wait")], [1], late=(("é" * 100, 1),)),
    "a value like a step's record": Case(
        [receive("a"), sleep("nap", 1)], [{"$step": "sleep"}, None], early=(("a", {"$step": "sleep"}),)
    ),
    "a timeout": Case([attempt(receive("a", timeout_ms=50))], [TIMED_OUT]),
    "a timeout of 0": Case(
        [attempt(receive("a", timeout_ms=0)), receive("b", timeout_ms=0)], [TIMED_OUT, 1], early=(("b", 1),)
    ),
    "all runs agree on a timeout": Case(
        [attempt(receive("a", timeout_ms=0)), receive("a", "again"), sleep("nap", 1)],
        [TIMED_OUT, 1, None],
        late=(("a", 1),),
    ),
    "the right type": Case([receive("a", is_number=True)], [7], early=(("a", 7),)),
    "the wrong type": Case([attempt(receive("a", is_number=True))], refusal="signal", early=(("a", "seven"),)),
    "used by an earlier round": Case([loop("turns", 2, receive("a"))], refusal="its own name", early=(("a", 1),)),
    "two at once": Case([op("together", script=[receive("a"), receive("b")])], refusal="one signal whose value"),
    "inside a step": Case([run("outer", receive("a"))], refusal="inside"),
    "a step's name twice": Case([run("a"), receive("b", "a")], refusal="twice"),
    "an empty name": Case([receive("", "wait")], refusal="name"),
    "a name that is too long": Case([receive("é" * 100 + "x", "wait")], refusal="200"),
    "a name with a line break": Case([receive("a\nb", "wait")], refusal="name"),
    "a name that is a path": Case([receive("..", "wait")], refusal="name"),
}

SAVE = op("save", name="cursor", value=1)

OUTPUT = {
    "without steps": Case([emit("a", None, {"é": [1.5]})], [None], output={None: ["a", None, {"é": [1.5]}]}),
    "not repeated by a resume": Case(
        [run("a", emit(1, 2)), sleep("nap", 20), run("b", emit(3))], [ANY] * 3, output={"a": [1, 2], "b": [3]}
    ),
    "in several saves": Case([run("a", emit(*range(30), ms=5))], [ANY], output={"a": [*range(30)]}),
    "a burst": Case([emit(1, 2, times=6000)], [None], output={None: [1, 2] * 6000}),
    "concurrent steps": Case(
        [op("together", script=[run("a", emit(1, 2, 3, ms=20)), run("b", emit(4, 5, 6, ms=20))])],
        [ANY],
        output={"a": [1, 2, 3], "b": [4, 5, 6]},
    ),
    "a retried step": Case(
        [run("a", emit(1)), run("b", emit(2), once("step"), emit(3))],
        [ANY] * 2,
        output={"a": [1], "b": [2, RESET, 2, 3]},
    ),
    "a retried job": Case([emit(1), once("job"), emit(2)], [None] * 3, output={None: [1, RESET, 1, 2]}),
    "a caught error": Case(
        [attempt(run("a", emit(1), op("fail"))), run("b", emit(2)), sleep("nap", 1)],
        [ANY] * 3,
        output={"a": [1, RESET], "b": [2]},
    ),
    "rounds": Case(
        [loop("turns", 3, run("a", emit(1)), sleep("nap", 1))],
        [3],
        output={"$turns/a": [1], "$turns/a#2": [1], "$turns/a#3": [1]},
    ),
    "a retried round": Case(
        [loop("turns", 2, run("a", emit(1), once("round")))],
        [2],
        output={"$turns/a": [1, RESET, 1], "$turns/a#2": [1]},
    ),
    "encoded at the call": Case([emit(1), op("emit_and_change")], [None] * 2, output={None: [1, ["emitted"]]}),
    "after its step": Case(
        [run("a", op("emit_later", gate="late")), run("b", op("open", gate="late"), hold("emitted"))],
        [ANY] * 2,
        output={},
    ),
    "before a cursor in its step": Case([run("a", emit(1), attempt(SAVE))], refusal="one step per page"),
    "after a cursor in its step": Case([run("a", SAVE, attempt(emit(1)))], refusal="one step per page", output={}),
    "beside a cursor in another step": Case([run("a", SAVE), run("b", emit(1)), SAVE], [ANY] * 3, output={"b": [1]}),
    "beside progress": Case([emit(1), op("progress", value=2), emit(3)], [None] * 3, output={None: [1, 3]}),
    "after a step": Case([run("a"), attempt(emit(1))], refusal="emit", output={}),
    "before a step": Case([emit(1), attempt(run("a"))], refusal="emit"),
    "before a cursor": Case([emit(1), op("save", name="a", value=1)], refusal="emit"),
    "in a round": Case([loop("turns", 1, emit(1))], refusal="emit", output={}),
    "without a JSON form": Case([run("a", op("emit_opaque"))], refusal="JSON|serializ", output={}),
}

LIMITS = {
    "the largest step": Case([length(run("a", size=LARGEST)), sleep("nap", 20)], [MIB, None]),
    "a step beyond": Case([attempt(run("a", size=LARGEST + 1))], refusal=NEEDS_STORE),
    "ten times a step": Case([attempt(run("a", size=10 * MIB))], refusal=ONE_MIB),
    "the largest signal": Case([length(receive("a")), sleep("nap", 20)], [MIB, None], late=(("a", "x" * LARGEST),)),
    "the largest emit": Case([op("emit", size=LARGEST, times=2)], [None], output={None: ["x" * LARGEST] * 2}),
    "an emit beyond": Case([op("emit", size=LARGEST + 1)], refusal=ONE_MIB, output={}),
    "ten times an emit": Case([op("emit", size=10 * MIB)], refusal=ONE_MIB, output={}),
    "the largest result of a child": Case(
        [start("one", text(LARGEST - len("[]"))), length(wait("one")), sleep("nap", 20)], [ANY, MIB, None]
    ),
    "a child's result beyond": Case([start("one", text(LARGEST - 1)), wait("one")], refusal="can never succeed"),
}

LONG_LIMITS = {
    "the most values": Case(
        [*(length(run(str(it), size=LARGEST - 100)) for it in range(64)), sleep("nap", 20)], [MIB - 100] * 64 + [None]
    ),
    "ten times the values": Case([length(run(str(it), size=LARGEST)) for it in range(640)], refusal="64 MiB|67,?108"),
}


def table(subject: str, cases: dict[str, Case], *marks):
    return [pytest.param(case, id=f"{subject}: {name}", marks=marks) for name, case in cases.items()]


@pytest.mark.parametrize(
    "case",
    table("signal", SIGNALS)
    + table("output", OUTPUT)
    + table("limit", LIMITS)
    + table("limit", LONG_LIMITS, pytest.mark.long),
)
def test_job(served, case):
    job = served.enqueue(*case.script, delay_ms=HOUR_MS)
    for name, value in case.early:
        served.signal(job, name, value)
    served.change(job, "reschedule?delay_ms=0")
    for runs, (name, value) in enumerate(case.late, start=1):
        served.wait_until_suspended(job, runs)
        assert served.signal(job, name, value) == {"accepted": True, "value": value}

    if case.refusal:
        assert re.search(case.refusal, error := served.refusal(job)), error
    else:
        assert served.result(job) == case.result

    if case.output is not None:
        found = {}
        for event in served.site.events(job):
            if event["type"] in ("output", "reset", "truncated"):
                found.setdefault(event["step"], []).append(RESET if event["type"] == "reset" else event["value"])
        assert found == case.output


def send(job: str, name: str, **value: object) -> dict:
    return op("signal", id=job, name=name, **value)


def error_of(served, operation: dict) -> str:
    (error,) = served.perform(attempt(operation))
    return f"{error['error']}: {error['text']}"


def test_every_sender_learns_the_first_value(served):
    job = served.enqueue(receive("a/b"), delay_ms=HOUR_MS)
    sent = served.perform(*(send(job, "a/b", value=value) for value in ([1], [1], [2], None)), send(job, "b"))
    assert [(it["accepted"], it["value"]) for it in sent] == [(True, [1])] * 2 + [(False, [1])] * 2 + [(True, None)]
    assert served.site.status(job)["state_name"] == "delayed"

    served.change(job, "reschedule?delay_ms=0")
    assert served.result(job) == [[1]]
    assert served.perform(send(job, "a/b", value=[1])) == [{"accepted": True, "value": [1]}]


def test_one_of_many_concurrent_senders_wins(served):
    job = served.enqueue(receive("a"), receive("end"))
    with ThreadPoolExecutor(16) as threads:
        sent = list(threads.map(lambda value: served.signal(job, "a", value), range(16)))
    served.signal(job, "end")

    winner, _ = served.result(job)
    assert sent == [{"accepted": value == winner, "value": winner} for value in range(16)]


def test_a_job_that_has_ended_takes_no_signal(served):
    done, canceled = served.enqueue(), served.enqueue(receive("a"))
    served.result(done)
    served.wait_until_suspended(canceled)
    served.change(canceled, "cancel")

    for job in (done, canceled):
        assert error_of(served, send(job, "a")).startswith("JobConflictError")


def test_a_retry_uses_the_signal_that_a_dead_job_got(served):
    job = served.enqueue(run("first"), receive("a", timeout_ms=20))
    assert "TimeoutError" in served.death(job)["last_error"]

    assert served.signal(job, "a", 1)["accepted"]
    assert served.site.status(job)["state_name"] == "dead"
    served.change(job, "retry")
    assert (served.result(job)[1], served.steps_run(job)) == (1, ["first"])


def test_a_retry_from_a_step_keeps_signals_and_resets_later_output(served):
    script = [run("a", emit(1)), run("b", emit(2)), receive("go"), run("c", emit(3)), op("fail", unless="repaired")]
    job = served.enqueue(*script)
    served.signal(job, "go", 4)
    served.death(job)

    served.open("repaired")
    served.perform(op("retry", id=job, from_step="b"))
    assert (served.result(job)[2], served.steps_run(job)) == (4, ["a", "b", "c", "b", "c"])
    events = served.site.events(job)
    assert shown(events) == {"a": [1], "b": [2], "c": [3]}
    assert [it["state_name"] for it in events if it["type"] == "end"] == ["done"]


def test_a_signal_shortens_no_sleep(served):
    job = served.enqueue(sleep("nap", HOUR_MS), receive("a"))
    due_at_ms = served.wait_until_suspended(job)["due_at_ms"]
    served.signal(job, "a")

    assert served.site.status(job)["due_at_ms"] == pytest.approx(due_at_ms, abs=1000)
    assert len(served.site.leases(job)) == 1


def test_a_signal_between_the_look_and_the_suspension_wakes_the_job(served):
    """The running step keeps the job from being suspended."""
    job = served.enqueue(op("together", script=[run("slow", hold("looked")), seq(hold("started"), receive("a"))]))
    served.wait_until_held(job, times=2)
    served.open("started")
    time.sleep(0.3)
    served.signal(job, "a", 1)
    served.open("looked")

    assert served.result(job) == [[ANY, [None, 1]]]


def test_a_job_has_100_unused_signals(served):
    job = served.enqueue(receive("0"), receive("end"), delay_ms=HOUR_MS)
    for number in range(100):
        served.signal(job, str(number))
    assert re.match(r"InvalidRequestError: .*\b100\b", error_of(served, send(job, "end")))
    assert served.signal(job, "0")["accepted"]

    served.change(job, "reschedule?delay_ms=0")
    served.wait_until_suspended(job)
    served.signal(job, "end")
    served.result(job)


@pytest.mark.parametrize("size", [LARGEST + 1, 10 * MIB], ids=["beyond", "ten times"])
def test_a_value_that_is_too_large_names_the_limit(served, size):
    job = served.enqueue(delay_ms=HOUR_MS)
    assert re.search(NEEDS_STORE, error_of(served, send(job, "a", size=size)))
    assert served.perform(send(job, "a", size=LARGEST)) == [{"accepted": True, "value": LARGEST}]

    assert re.search(NEEDS_STORE, error_of(served, op("enqueue", task="child", script=[], size=size - envelope())))
    status = served.site.wait_for_end(served.enqueue(text(size - len("[]"))))
    assert (status["state_name"], bool(re.search(NEEDS_STORE, status["result_error"]))) == ("done", True)


def envelope() -> int:
    """The bytes that the operation `enqueue` puts around its text, without the quotes."""
    return len(json.dumps({"script": [op("ignore", text="")]}, separators=(",", ":"))) - len('""')


def test_the_largest_arguments(served):
    (job,) = served.perform(op("enqueue", task="parent", script=[], size=LARGEST - envelope()))
    assert served.result(job) == [LARGEST - envelope()]


def test_the_broker_refuses_a_signal_that_is_too_large(served):
    target = f"/v1/jobs/{served.enqueue(delay_ms=HOUR_MS)}/signals/a"
    response = request(served.site.node.ports["http"], "POST", target, json.dumps("x" * (LARGEST + 1)).encode(), JSON)
    assert (response.status, bool(re.search(ONE_MIB, response.json()["error"]))) == (413, True)


def test_a_reader_follows_a_job_and_resumes_after_any_id(served):
    first = run("a", emit(1, 2), hold("read"), op("progress", value="half"))
    job = served.enqueue(first, receive("go"), run("b", emit(3)))
    reader = served.enqueue(op("events", id=job), task="child")
    until(lambda: shown(served.site.events(job)) == {"a": [1, 2]})
    served.open("read")
    served.wait_until_suspended(job)
    served.signal(job, "go")

    (events,) = served.result(reader)
    assert [it[1:] for it in events if it[1] != "state"] == [
        ["output", "a", 1, None],
        ["output", "a", 2, None],
        ["progress", None, "half", None],
        ["output", "b", 3, None],
        ["end", None, None, "done"],
    ]
    assert [it[4] for it in events if it[1] == "state"][:2] == ["running", "delayed"]
    resumed = served.perform(*(op("events", id=job, after=it[0]) for it in events))
    assert resumed == [events[index + 1 :] for index in range(len(events))]
    assert error_of(served, op("events", id=job, after="nonsense")).startswith("InvalidRequestError")


def test_a_cancel_ends_the_output_and_stops_the_job_before_a_renewal(served):
    job = served.enqueue(run("a", emit("word", times=100_000, ms=10)))
    until(lambda: shown(served.site.events(job)))
    served.change(job, "cancel?running=true")
    events = served.site.events(job)

    # The first renewal comes after ten seconds.
    until(lambda: served.lines("middleware", job), timeout_s=8)
    assert served.site.events(job) == events
    assert (events[-1]["type"], events[-1]["state_name"]) == ("end", "canceled")


@pytest.mark.long
@pytest.mark.parametrize(("values", "is_truncated"), [(16, False), (17, True), (160, True)])
def test_output_beyond_16_mib_is_truncated(served, values, is_truncated):
    """Each value is saved in a list, whose brackets count."""
    job = served.enqueue(run("a", op("emit", size=LARGEST - len("[]"), times=values, ms=100)), run("b"))
    served.result(job)

    kinds = [it["type"] for it in served.site.events(job) if it["type"] not in ("state", "end")]
    assert kinds == ["output"] * 16 + ["truncated"] * is_truncated
