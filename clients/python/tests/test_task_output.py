"""`step.emit` and `Job.events`. tests/clients/workers has the shared cases."""

import asyncio
import functools
import itertools
import json
import sqlite3
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from datetime import date

import httpx
import pytest
from opentelemetry.trace import NoOpTracer

from harness import until
from mortarmq import Client, InvalidRequestError, NotFoundError, sqlite
from mortarmq._coroutines import complete
from mortarmq.tasks import App, JobEvent, Reject, current_job, step
from mortarmq.tasks._status import read_saved
from mortarmq.tasks._steps import output
from mortarmq.tasks._steps.saved import SavedValues


def stream(job):
    """The output and its marks, as pairs of a step and a value or type."""
    events = [it for it in job.events() if it.type in ("output", "reset", "truncated")]
    return [(it.step, it.value if it.type == "output" else it.type) for it in events]


def say(*words, emit=None):
    """As the function of a step it reads its own emit, and any other caller passes one on."""
    for word in words:
        (emit or step.emit)(word)


@pytest.fixture
def proxied(relay, request):
    """An app whose requests pass `relay.intercept`. Its broker is shared, so the app has the test's name."""
    relay.intercept = lambda route, forward: forward()
    with closing(App(Client(relay.url), name=request.node.originalname[:60])) as app:
        yield app


def test_a_reader_follows_a_running_job_and_resumes(app, serve, style):
    may_end = threading.Event()

    @app.task
    def job() -> None:
        say("a", {"on": date(2030, 1, 1)}, emit=step.emit)
        may_end.wait(20)
        step.emit("c")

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
        step.emit(f"try {current_job().attempt}")
        if current_job().attempt == 1:
            raise ValueError

    def give_up():
        step.emit("in vain")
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
    has_emitted = asyncio.Event()

    async def count(name, limit):
        for index in range(limit):
            step.emit(f"{name}{index}")
            if name == "c":
                has_emitted.set()
            await asyncio.sleep(0.01)

    @app.task
    async def job() -> None:
        endless = asyncio.create_task(step.arun("c", count, "c", 10**6))
        await asyncio.gather(step.arun("a", count, "a", 9), step.arun("b", count, "b", 9))
        await has_emitted.wait()
        endless.cancel()
        await step.arun("last", asyncio.sleep, 0)

    handle = job.enqueue()
    app.drain()
    by_step = {name: [value for it, value in stream(handle) if it == name] for name in "abc"}
    assert [by_step[it] for it in "ab"] == [[f"{it}{index}" for index in range(9)] for it in "ab"]
    assert (by_step["c"][0], by_step["c"][-1], by_step["c"].count("reset")) == ("c0", "reset", 1)


def test_the_reset_of_a_round_precedes_its_drop(app):
    def fail(number):
        step.emit(number)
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
        for call in [other, functools.partial(step.emit, 1)][::order]:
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
        step.run("second", lambda: emits[0]("late") or step.emit("own"))
        emits.append(step.emit)

    handle = job.enqueue()
    app.drain()
    emits[1]("later")
    assert stream(handle) == [("second", "own")]


@contextmanager
def managed():
    yield


def decorated(function):
    return functools.wraps(function)(lambda *args: function(*args))


class Speaker:
    def say(self, word):
        step.emit(word)

    async def asay(self, word):
        await asyncio.sleep(0)
        step.emit(word)

    __call__ = managed()(say)


def in_pool(word):
    with ThreadPoolExecutor() as pool:
        pool.submit(step.emit, word).result()


def test_the_function_of_a_step_or_task_reads_emit_in_any_form(app, tmp_path):
    forms = {
        "method": [Speaker().say],
        "async": [Speaker().asay],
        "object": [Speaker()],
        "partial": [functools.partial(Speaker.say, Speaker())],
        "managed": [managed()(managed()(say))],
        "traced": [NoOpTracer().start_as_current_span("say")(Speaker().asay)],
        "wrapper": [functools.wraps(say)(lambda word: say(word, emit=step.emit))],
        "cached": [functools.lru_cache(0)(say)],
        "lambda": [lambda word: say(word, emit=step.emit)],
        "decorated": [lambda word: decorated(lambda emit: emit(word))(step.emit)],
        "thread": [asyncio.to_thread, say],
        "pool": [in_pool],
    }

    @app.task
    async def job() -> None:
        await asyncio.gather(*(step.arun(name, *call, name) for name, call in forms.items()))

    @app.task
    @functools.lru_cache(0)
    def plain(word: str) -> None:
        step.emit(word)

    @app.task
    @sqlite.idempotent(lambda: sqlite3.connect(tmp_path / "db"), scope="test", key=lambda word: word)
    def once(word: str, db) -> None:
        step.emit(word)

    asyncio.run(job())
    plain("direct")
    handles = [job.enqueue(), plain.enqueue("word"), once.enqueue("word")]
    app.drain()
    assert [sorted(stream(it)) for it in handles] == [[(it, it) for it in sorted(forms)], *[[(None, "word")]] * 2]


@pytest.mark.parametrize(
    "function",
    [
        lambda: say("word"),
        managed()(lambda: say("word")),
        decorated(lambda: step.emit("word")),
        lambda: asyncio.run(Speaker().asay("word")),
        lambda: asyncio.run(asyncio.to_thread(say, "word")),
    ],
    ids=["helper", "helper of a managed function", "decorated", "task", "thread"],
)
def test_no_other_code_can_read_emit(app, caplog, function):
    handle = app.task(lambda: step.run("a", function), name="job").enqueue()
    with pytest.raises(Reject, match="pass it on"):
        app.drain()
    assert (stream(handle), "pass it on" in caplog.records[0].message) == ([], True)


def test_a_helper_that_reads_emit_is_refused_before_it_passes_it_on(app):
    batch = []

    def generate():
        batch.append(step.emit)

    app.task(lambda: step.run("a", lambda: generate()), name="job").enqueue()
    with pytest.raises(Reject, match="pass it on"):
        app.drain()
    assert batch == []


def test_a_tool_can_read_every_name_of_the_module():
    assert "emit" in {name: getattr(step, name) for name in step.__all__}


def test_a_step_that_uses_the_emit_of_its_job_is_not_saved(app):
    @app.task
    def job() -> None:
        emit = step.emit
        with ThreadPoolExecutor() as pool:
            step.run("a", lambda: bool(pool.submit(emit, "word").exception()))

    handle = job.enqueue()
    with pytest.raises(Reject, match="read `step.emit` in that function"):
        app.drain()
    assert (stream(handle), app.client._run(read_saved(handle.id, "default"))["values"]) == ([], {})


class Model:
    """A client whose first request starts the one task that calls all callbacks."""

    def __init__(self):
        self.requests, self.reader = asyncio.Queue(), None

    async def read(self):
        while True:
            text, on_text, done = await self.requests.get()
            done.set_result(on_text(text))

    async def reply(self, text, on_text) -> None:
        self.reader = self.reader or asyncio.create_task(self.read())
        self.requests.put_nowait((text, on_text, done := asyncio.Future()))
        await done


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


class Handler:
    def __init__(self, user):
        self.user = user

    def on_text(self):
        step.emit(self.user)


@pytest.mark.parametrize(
    ("way", "name"),
    [*itertools.product(["lambda", "method", "own function", "passed on"], ["a", None]), ("own function later", "a")],
)
def test_the_leader_of_a_batch_gets_no_output_of_another_job(app, serve, way, name):
    batch, refusals = {}, []

    async def submit(user, callback):
        batch[user] = callback
        await asyncio.to_thread(until, lambda: len(batch) == 2)
        if user == "alice":
            try:
                refusals.append(batch["bob"]())
            except Reject as refusal:
                refusals.append(str(refusal))
        await asyncio.to_thread(until, lambda: refusals)

    async def reply(user: str, is_callback: bool = False) -> None:
        if is_callback:
            step.emit(user)
            return
        emit = step.emit
        callbacks = {
            "lambda": lambda: step.emit(user),
            "method": Handler(user).on_text,
            "passed on": lambda: emit(user),
        }
        await submit(user, callbacks.get(way, lambda: complete(reply(user, True))))

    def reply_later(user, is_callback=False):
        return step.emit(user) if is_callback else submit(user, lambda: reply_later(user, True))

    async def with_step(user: str) -> None:
        await step.arun(name, reply_later if way == "own function later" else reply, user)

    jobs = app.task(with_step if name else reply, name="chat").enqueue_many(["alice", "bob"])
    serve()
    if way == "passed on":
        assert (refusals, [stream(it) for it in jobs]) == ([None], [[], [(name, "bob")]])
    else:
        assert ([stream(it) for it in jobs], "on_token=step.emit" in str(refusals)) == ([[], []], True)


@pytest.mark.parametrize("way", ["step", "task", "coroutine", "managed"])
def test_a_batching_decorator_gives_its_leader_no_output_of_another_job(app, way):
    waiting = ["bob"]

    def batched(function):
        @functools.wraps(function)
        def lead(user):
            waiting.append(user)
            return function(waiting.pop(0))

        return lead

    def answer(user: str) -> None:
        step.emit(user)

    async def aanswer(user: str) -> None:
        step.emit(user)

    async def chat(user: str) -> None:
        await step.arun("a", functions[way], user)

    functions = {"step": batched(answer), "coroutine": batched(aanswer), "managed": managed()(batched(answer))}
    handle = app.task(batched(answer) if way == "task" else chat, name="chat").enqueue("alice")
    with pytest.raises(Reject, match="pass it on"):
        app.drain()
    assert stream(handle) == []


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


@pytest.mark.parametrize("statement", ["from", "lazy from"])
def test_an_imported_emit_is_refused(app, statement):
    @app.task
    def job() -> None:
        exec(f"{statement} mortarmq.tasks.step import emit\ndef speak(): emit(1)", module := {})
        step.run("a", module["speak"])

    job.enqueue()
    with pytest.raises(Reject, match="pass it on"):
        app.drain()


def test_a_round_passes_on_its_emit_or_that_of_its_job(app):
    @app.task
    def job() -> None:
        emit = step.emit

        def play(number):
            step.run("turn", step.emit if number else emit, number)
            step.sleep("nap", 1)
            return step.done() if number else 1

        step.loop("game", play, 0)

    handle = job.enqueue()
    app.drain(skip_delays=True)
    assert stream(handle) == [("$game/turn", 0), ("$game/turn#2", 1)]


def test_a_job_has_16_mib_of_output(app):
    handle = app.task(lambda: say(*["x" * (2**20 - 2)] * 100, emit=step.emit), name="job").enqueue()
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
                say("word", emit=step.emit)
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
            step.emit(index)
            time.sleep(0.001)
            until(lambda: times)

    handle = job.enqueue()
    started_at = time.monotonic()
    proxied.drain()
    assert [value for _, value in stream(handle)] == list(range(300))
    assert 2 <= len(times) <= (times[-1] - started_at) / 0.05 + 2


@pytest.mark.parametrize("is_stored", [False, True])
def test_the_last_output_outlasts_an_outage(proxied, relay, is_stored):
    failures, nodes = [], proxied.client._nodes
    timeout = nodes.timeout

    def intercept(route, forward):
        if len(failures) == 25:
            nodes.timeout = timeout
        if route != "ack" or len(failures) == 25:
            return forward()
        failures.append(is_stored and forward())
        return httpx.Response(502)

    @proxied.task
    def job() -> None:
        # The outage outlasts this timeout, which no other request must have.
        nodes.timeout = 1
        step.emit("a")
        until(lambda: failures)
        step.emit("b")

    relay.intercept = intercept
    handle = job.enqueue()
    proxied.drain()
    assert stream(handle) == [(None, "a"), (None, "b")]


def test_output_that_a_proxy_refuses_fails_the_attempt(proxied, relay):
    relay.intercept = lambda route, forward: httpx.Response(413) if route == "ack" else forward()
    handle = proxied.task(lambda: step.emit("a"), name="job").enqueue()
    with pytest.raises(InvalidRequestError, match="too large"):
        proxied.drain()
    assert handle.status()["state_name"] == "retrying"


def test_a_job_that_reads_events_frees_its_slot(app, serve):
    child = app.task(lambda: say("a", "b", emit=step.emit), name="child")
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
        say(*["x" * 1_000_000] * 9, "sent", emit=step.emit)
        next(it for it in handle.events() if it.value == "sent")
        step.progress(1)
        next(it for it in handle.events() if it.type == "progress")
        step.emit("last")

    handle = job.enqueue()
    app.drain(skip_delays=True, raise_errors=False)
    assert stream(handle)[9:] == [(None, "sent"), (None, "last")]


def test_a_retry_without_steps_sends_no_output_beyond_the_limit(app, monkeypatch):
    sizes, save = [], SavedValues._save
    monkeypatch.setattr(SavedValues, "_save", lambda self, body: (sizes.append(len(body)), save(self, body)))

    @app.task
    def job() -> None:
        if current_job().attempt == 1:
            say(*["x" * 1_000_000] * 15, emit=step.emit)
            raise ValueError
        step.emit("sent")
        next(it for it in handle.events() if it.value == "sent")
        say(*["x" * 1_000_000] * 10, emit=step.emit)

    handle = job.enqueue()
    app.drain(skip_delays=True, raise_errors=False)
    assert (sum(sizes) // 1_000_000, stream(handle)[-1]) == (17, (None, "truncated"))
