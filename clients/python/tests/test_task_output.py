"""`step.emit` and `Job.events`. tests/clients/workers has the shared cases."""

import asyncio
import contextvars
import json
import queue
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from datetime import date

import httpx
import pytest

from harness import until
from mortarmq import Client, InvalidRequestError, NotFoundError
from mortarmq.tasks import App, JobEvent, Reject, current_job, step
from mortarmq.tasks._steps import output
from mortarmq.tasks._steps.saved import SavedValues


def stream(job):
    """The output and its marks, as pairs of a step and a value or type."""
    events = [it for it in job.events() if it.type in ("output", "reset", "truncated")]
    return [(it.step, it.value if it.type == "output" else it.type) for it in events]


def say(*words):
    for word in words:
        step.emit(word)


@pytest.fixture
def proxied(relay, request):
    """An app whose requests pass `relay.intercept`. Its broker is shared, so the app has the test's name."""
    relay.intercept = lambda route, forward: forward()
    with closing(App(Client(relay.url, timeout=1), name=request.node.originalname[:60])) as app:
        yield app


def test_a_reader_follows_a_running_job_and_resumes(app, serve, style):
    may_end = threading.Event()

    @app.task
    def job() -> None:
        say("a", {"on": date(2030, 1, 1)})
        may_end.wait(20)
        say("c")

    async def aread(after):
        try:
            return [it async for it in handle.aevents(after)]
        finally:
            await app.aclose()

    handle = job.enqueue()
    serve()
    first = next(it for it in handle.events() if it.type == "output")
    assert (first, handle.status()["state_name"]) == (JobEvent(first.id, "output", None, "a"), "running")

    may_end.set()
    rest = list(handle.events(first.id)) if style == "blocking" else asyncio.run(aread(first.id))
    assert [(it.type, it.value, it.state) for it in rest] == [
        ("output", {"on": "2030-01-01"}, None),
        ("output", "c", None),
        ("end", None, "done"),
    ]


def test_a_step_that_runs_again_is_reset_and_a_saved_one_is_not(app):
    def draft():
        say(f"try {current_job().attempt}")
        if current_job().attempt == 1:
            raise ValueError

    def give_up():
        say("in vain")
        raise KeyError

    @app.task
    def job() -> None:
        step.run("intro", say, "hello")
        with suppress(KeyError):
            step.run("caught", give_up)
        step.run("draft", draft)

    handle = job.enqueue()
    app.drain(skip_delays=True, raise_errors=False)
    assert stream(handle) == [
        ("intro", "hello"),
        ("caught", "in vain"),
        ("caught", "reset"),
        ("draft", "try 1"),
        ("draft", "reset"),
        ("draft", "try 2"),
    ]


def test_concurrent_steps_keep_their_output_and_a_canceled_one_loses_it(app):
    async def count(name, limit):
        for index in range(limit):
            step.emit(f"{name}{index}")
            await asyncio.sleep(0.01)

    @app.task
    async def job() -> None:
        endless = asyncio.create_task(step.arun("c", count, "c", 10**6))
        await asyncio.gather(step.arun("a", count, "a", 9), step.arun("b", count, "b", 9))
        endless.cancel()
        await step.arun("last", asyncio.sleep, 0)

    handle = job.enqueue()
    app.drain()
    by_step = {name: [value for it, value in stream(handle) if it == name] for name in "abc"}
    assert [by_step[it] for it in "ab"] == [[f"{it}{index}" for index in range(9)] for it in "ab"]
    assert (by_step["c"][0], by_step["c"][-1], by_step["c"].count("reset")) == ("c0", "reset", 1)


def test_the_reset_of_a_round_precedes_its_drop(app):
    def fail(number):
        say(number)
        # The first save begins meanwhile, so the reset has to wait for the next.
        time.sleep(0.02)
        raise KeyError

    def play(number):
        with suppress(KeyError):
            step.run("turn", say if number else fail, number)
        return step.done() if number else 1

    handle = app.task(lambda: step.loop("game", play, 0), name="job").enqueue()
    app.drain()
    first, reset, second = stream(handle)
    assert (first, reset, second[1]) == (("$game/turn", 0), ("$game/turn", "reset"), 1)


@pytest.mark.parametrize(
    "other",
    [
        lambda: step.run("a", int),
        lambda: step.load("a"),
        lambda: step.save("a", 1),
        lambda: step.loop("a", step.done, 1),
    ],
    ids=["run", "load", "save", "loop"],
)
@pytest.mark.parametrize("order", [1, -1])
def test_a_job_with_steps_cannot_emit_outside_them(other, order):
    def job():
        for call in [other, lambda: step.emit(1)][::order]:
            with suppress(Reject):
                call()

    with pytest.raises(Reject, match="can emit only inside"):
        App().task(job)()


@pytest.mark.parametrize(
    ("value", "text"), [(object(), "no JSON form"), ("x" * 2**20, "the limit is 1048576")], ids=["object", "large"]
)
def test_a_direct_call_checks_its_output(value, text):
    with pytest.raises(Reject, match=text):
        App().task(lambda: step.emit(value), name="job")()


def test_output_after_its_step_or_job_is_dropped(app):
    emits = []

    @app.task
    def job() -> None:
        step.run("first", emits.append, step.emit)
        step.run("second", lambda: emits[0]("late") or say("own"))
        emits.append(step.emit)

    handle = job.enqueue()
    app.drain()
    emits[1]("later")
    assert stream(handle) == [("second", "own")]


@pytest.mark.parametrize("way", ["thread", "to_thread", "task"])
def test_code_that_one_job_runs_for_another_cannot_emit_by_its_context(app, serve, way):
    callbacks, refusals, shared = queue.Queue(), [], []

    def pump():
        for callback in [callbacks.get(timeout=20), callbacks.get(timeout=20)]:
            try:
                refusals.append(callback())
            except Reject as refusal:
                refusals.append(str(refusal))

    async def apump():
        await asyncio.to_thread(until, lambda: callbacks.qsize() == 2)
        pump()

    async def reply(user):
        callbacks.put(lambda: step.emit(user))
        if way == "task":
            shared.append(shared[0] if shared else asyncio.create_task(apump()))
            await shared[0]
        elif user == "alice" and way == "to_thread":
            await asyncio.to_thread(pump)
        elif user == "alice":
            threading.Thread(target=pump, context=contextvars.copy_context()).start()
        await asyncio.to_thread(until, lambda: len(refusals) == 2)

    @app.task
    async def chat(user: str) -> None:
        await step.arun("reply", reply, user)

    jobs = [chat.enqueue("alice"), chat.enqueue("bob")]
    serve()
    assert [stream(it) for it in jobs] == [[], []]
    assert ["pass that on" in it for it in refusals] == [True, True]


@pytest.mark.parametrize("has_context", [False, True])
def test_a_pool_needs_the_emit_of_its_step(app, has_context):
    def work(is_bound):
        with ThreadPoolExecutor() as pool:
            call = [step.emit if is_bound else say, "word"]
            (pool.submit(contextvars.copy_context().run, *call) if has_context else pool.submit(*call)).result()

    task = app.task(lambda is_bound: step.run("a", work, is_bound), name="job")
    handle = task.enqueue(True)
    app.drain()
    assert stream(handle) == [("a", "word")]

    task.enqueue(False)
    with pytest.raises(Reject, match="pass that on"):
        app.drain()


def test_the_function_of_a_step_can_emit_under_to_thread(app):
    @app.task
    async def job() -> None:
        await asyncio.gather(*(step.arun(it, asyncio.to_thread, say, it) for it in "ab"))

    handle = job.enqueue()
    app.drain()
    assert sorted(stream(handle)) == [("a", "a"), ("b", "b")]


def test_the_emit_of_a_job_cannot_reach_a_step_from_another_thread(app):
    @app.task
    def job() -> None:
        emit = step.emit
        timer = threading.Timer(0.1, emit, ["of the first"])
        step.run("first", timer.start)
        step.run("second", timer.join)

    handle = job.enqueue()
    with pytest.raises(Reject, match="the step's own emit"):
        app.drain()
    assert stream(handle) == []


class Model:
    """A client whose first request starts the one task that calls all callbacks."""

    def __init__(self):
        self.requests, self.reader = asyncio.Queue(), None

    async def read(self):
        while True:
            text, on_text, done = await self.requests.get()
            await asyncio.sleep(0.1)
            try:
                done.set_result(on_text(text))
            except Reject as error:
                done.set_result(str(error))

    async def reply(self, text, on_text) -> str | None:
        self.reader = self.reader or asyncio.create_task(self.read())
        self.requests.put_nowait((text, on_text, done := asyncio.Future()))
        refusal = await done
        await asyncio.sleep(0.3)
        return refusal


@pytest.mark.parametrize("way", ["argument", "read in the step", "no step", "concurrent"])
def test_a_shared_task_emits_for_the_job_that_has_read_emit(app, serve, way):
    model = Model()

    @app.task
    async def chat(user: str) -> None:
        emit = step.emit
        match way:
            case "argument":
                await step.arun("a", model.reply, user, step.emit)
            case "read in the step":
                await step.arun("a", lambda: model.reply(user, step.emit))
            case "no step":
                await model.reply(user, emit)
            case "concurrent":
                await asyncio.gather(*(step.arun(it, model.reply, user, on_text=emit) for it in "ab"))

    names = {"no step": [None], "concurrent": ["a", "b"]}.get(way, ["a"])
    jobs = {user: chat.enqueue(user) for user in ("alice", "bob")}
    serve()
    jobs["alice"].result(20)
    for user, job in (jobs | {"carol": chat.enqueue("carol")}).items():
        assert sorted(stream(job)) == [(name, user) for name in names]


def test_a_shared_task_cannot_emit_by_its_context(app, serve, caplog):
    model = Model()

    @app.task
    async def chat(user: str) -> str | None:
        return await step.arun("reply", model.reply, user, say)

    jobs = [chat.enqueue("alice"), chat.enqueue("bob")]
    serve()
    jobs[0].result(20)
    for job in [*jobs, chat.enqueue("carol")]:
        assert ("pass that on" in job.result(20), stream(job)) == (True, [])
    assert caplog.text.count("pass that on") == 3


def test_a_stopped_job_does_not_raise_in_a_shared_thread(app, serve):
    emits, may_end = [], threading.Event()
    handle = app.task(lambda: emits.append(step.emit) or may_end.wait(20), name="job", lease=600).enqueue()
    serve()
    until(lambda: emits)
    handle.cancel(running=True)
    for _ in range(30):
        emits[0]("word")
        time.sleep(0.01)
    may_end.set()


@pytest.mark.parametrize("name", ["a", None])
def test_whatever_a_step_or_job_awaits_emits_by_its_context(app, name):
    async def speak(word):
        say(word)

    async def nested():
        await asyncio.gather(speak("nested"))

    async def work():
        await asyncio.create_task(speak("await"))
        await asyncio.gather(speak("gather"))
        await asyncio.wait([asyncio.create_task(speak("wait"))])
        await asyncio.shield(nested())
        async with asyncio.TaskGroup() as group:
            group.create_task(speak("group"))
        await asyncio.to_thread(step.emit, "thread")

    @app.task
    async def job() -> None:
        await (step.arun(name, work) if name else work())

    @app.task
    def blocking() -> None:
        step.run(name, asyncio.run, work()) if name else asyncio.run(work())

    handles = [job.enqueue(), blocking.enqueue()]
    app.drain()
    words = ["await", "gather", "wait", "nested", "group", "thread"]
    assert [stream(it) for it in handles] == [[(name, word) for word in words]] * 2


@pytest.mark.parametrize("statement", ["from", "lazy from"])
def test_an_imported_emit_is_refused(app, statement):
    @app.task
    def job() -> None:
        exec(f"{statement} mortarmq.tasks.step import emit\ndef speak(): emit(1)", module := {})
        step.run("a", module["speak"])

    job.enqueue()
    with pytest.raises(Reject, match="pass that on"):
        app.drain()


def test_a_loop_can_capture_emit(app):
    @app.task
    def job() -> None:
        emit = step.emit

        def play(number):
            step.run("turn", lambda: emit(number))
            step.sleep("nap", 1)
            return step.done() if number else 1

        step.loop("game", play, 0)

    handle = job.enqueue()
    app.drain(skip_delays=True)
    assert stream(handle) == [("$game/turn", 0), ("$game/turn#2", 1)]


def test_a_job_has_16_mib_of_output(app):
    handle = app.task(lambda: say(*["x" * (2**20 - 2)] * 100), name="job").enqueue()
    app.drain()
    values = [value for _, value in stream(handle)]
    assert (values[-1], values.count("truncated"), len(values) in (16, 17)) == ("truncated", 1, True)
    assert output.Output._unsent_bytes == 0


def test_output_that_cannot_be_sent_does_not_fill_the_memory(app, monkeypatch):
    monkeypatch.setattr(output, "_UNSENT_BYTES_MAX", 100)

    @app.task
    def job() -> None:
        step.run("flood", say, "kept", "x" * 100, "dropped")
        step.run("next", say, "fine")

    handle = job.enqueue()
    app.drain()
    assert stream(handle) == [("flood", "kept"), ("flood", "truncated"), ("next", "fine")]


def test_a_cancel_stops_a_job_at_its_next_save(app, serve):
    stopped = threading.Event()

    @app.task(lease=600)
    def job() -> None:
        try:
            while True:
                say("word")
                time.sleep(0.01)
        finally:
            stopped.set()

    handle = job.enqueue()
    serve()
    next(it for it in handle.events() if it.type == "output")
    handle.cancel(running=True)
    assert stopped.wait(20)
    assert list(handle.events())[-1].state == "canceled"


def test_saves_are_spaced(proxied, relay):
    times = []
    relay.intercept = lambda route, forward: (route == "ack" and times.append(time.monotonic())) or forward()

    @proxied.task
    def job() -> None:
        for index in range(300):
            say(index)
            time.sleep(0.001)

    handle = job.enqueue()
    proxied.drain()
    assert [value for _, value in stream(handle)] == list(range(300))
    assert 2 <= len(times) <= (times[-1] - times[0]) / 0.05 + 2


@pytest.mark.parametrize("is_stored", [False, True])
def test_the_last_output_outlasts_an_outage(proxied, relay, is_stored):
    failures = []

    def intercept(route, forward):
        if route != "ack" or len(failures) == 25:
            return forward()
        failures.append(is_stored and forward())
        return httpx.Response(502)

    @proxied.task
    def job() -> None:
        say("a")
        until(lambda: failures)
        say("b")

    relay.intercept = intercept
    handle = job.enqueue()
    proxied.drain()
    assert stream(handle) == [(None, "a"), (None, "b")]


def test_output_that_a_proxy_refuses_fails_the_attempt(proxied, relay):
    relay.intercept = lambda route, forward: httpx.Response(413) if route == "ack" else forward()
    handle = proxied.task(lambda: say("a"), name="job").enqueue()
    with pytest.raises(InvalidRequestError, match="too large"):
        proxied.drain()
    assert handle.status()["state_name"] == "retrying"


def test_a_job_that_reads_events_frees_its_slot(app, serve):
    child = app.task(lambda: say("a", "b"), name="child")
    parent = app.task(lambda: [value for _, value in stream(child.enqueue())], name="parent")
    serve(concurrency=1)
    assert parent.enqueue().result(20) == ["a", "b"]


def test_a_reader_outlasts_an_outage_but_not_retention(stub):
    def page(*ids):
        return 200, {}, json.dumps({"events": [{"id": it, "type": "state"} for it in ids], "ended": False})

    gone = json.dumps({"error": "not retained", "code": "GONE", "outcome": "refused"})
    stub.responses = [page("1"), (502, {}, ""), page(), page("2"), (410, {}, gone)]
    seen = []
    with closing(App(Client(stub.url))) as app, pytest.raises(NotFoundError, match="Retention"):
        seen.extend(it.id for it in app.job("a").events())
    assert seen == ["1", "2"]
    assert ["after=1" in path for path, _ in stub.requests] == [False, True, True, True, False]


def test_a_retry_that_reports_progress_counts_its_output_once(app):
    @app.task
    def job() -> None:
        if current_job().attempt == 1:
            raise ValueError
        say(*["x" * 1_000_000] * 9, "sent")
        next(it for it in handle.events() if it.value == "sent")
        step.progress(1)
        next(it for it in handle.events() if it.type == "progress")
        say("last")

    handle = job.enqueue()
    app.drain(skip_delays=True, raise_errors=False)
    assert stream(handle)[9:] == [(None, "sent"), (None, "last")]


def test_a_retry_without_steps_sends_no_output_beyond_the_limit(app, monkeypatch):
    sizes, save = [], SavedValues._save
    monkeypatch.setattr(SavedValues, "_save", lambda self, body: (sizes.append(len(body)), save(self, body)))

    @app.task
    def job() -> None:
        if current_job().attempt == 1:
            say(*["x" * 1_000_000] * 15)
            raise ValueError
        say("sent")
        next(it for it in handle.events() if it.value == "sent")
        say(*["x" * 1_000_000] * 10)

    handle = job.enqueue()
    app.drain(skip_delays=True, raise_errors=False)
    assert (sum(sizes) // 1_000_000, stream(handle)[-1]) == (17, (None, "truncated"))
