"""An app with a store. tests/clients/workers has the shared cases."""

import asyncio
import hashlib
import threading
import time
from collections import Counter
from contextlib import ExitStack, closing, suppress

import pytest

from harness import until
from mortarmq import ConflictError, InvalidRequestError, JobConflictError, UnavailableError
from mortarmq._dispatcher.state import STOP_TIMEOUT
from mortarmq.tasks import App, DirectoryStore, Reject, ResultUnavailableError, current_job, step

BIG = "x" * (3 << 20)
SECRET = "Ada Lovelace"
TIMEOUT = 4
"""For jobs that an outage outlasts. A stall of the process must not use it up."""


class Flaky(DirectoryStore):
    """Fails every call of the methods in `broken`, and notes whether one has blocked an event loop."""

    def __init__(self, path):
        super().__init__(path)
        self.broken, self.failures, self.has_blocked = set(), 0, False

    def check(self, method):
        self.has_blocked |= asyncio._get_running_loop() is not None
        if method in self.broken:
            self.failures += 1
            raise ConnectionError("the bucket is down")

    def put(self, path, data):
        self.check("put")
        super().put(path, data)

    def get(self, path):
        self.check("get")
        return super().get(path)


@pytest.fixture
def store(tmp_path):
    return Flaky(tmp_path / "store")


@pytest.fixture
def create(mortarmq_broker, store):
    with ExitStack() as stack:
        yield lambda **options: stack.enter_context(closing(App(**{"name": "docs", "store": store} | options)))


@pytest.fixture
def app(create):
    return create(inline_bytes=0)


def sha(data):
    return hashlib.sha256(data).hexdigest()


def test_a_reference_names_its_app_key_and_content(create, tmp_path):
    app = create(inline_bytes=12)
    echo = app.task(lambda text: text, name="echo")
    echo.enqueue("a")
    echo.options(key="42").enqueue("ab")

    path = f"docs/{sha(b'42')}/{sha(data := b'{"text":"ab"}')}"
    assert sorted((it.json() for it in app.client.peek(echo.name)), key=len) == [
        {"text": "a"},
        {"$stored": path, "bytes": 13},
    ]
    assert [(it.name, it.read_bytes()) for it in tmp_path.rglob("*") if it.is_file()] == [(sha(data), data)]


def test_no_value_reaches_the_broker(app, mortarmq_broker):
    seen = []

    def fail(text):
        raise KeyError(text)

    @app.task(max_attempts=1)
    def doomed(text: str) -> None:
        raise ValueError(text)

    @app.task
    def child(index: int, text: str) -> str:
        return f"{text} {index}"

    @app.task
    def parent(text: str) -> list[object]:
        values = [step.run("run", lambda: text)]
        step.save("cursor", step.load("cursor", "") or text)
        try:
            step.run("fail", fail, text)
        except KeyError as error:
            values += error.args
        values += [step.load("cursor"), step.loop("loop", lambda it: step.done(it) if it else text, "")]
        values += [step.wait_for_signal("wait", "go"), step.wait("one", step.start("start", child, 0, text))]
        values += step.wait("many", step.map("map", child, range(40), text))[-1:]
        step.sleep("nap", 1000)
        doomed.follow_up(text)
        return values

    doomed.on_dead(lambda job: seen.append((job.arguments, job.error)))
    app.middleware(lambda job: (yield seen.append(job.arguments["text"])))
    job = parent.options(key="42").enqueue(SECRET)
    assert parent.enqueued() == [{"text": SECRET}]
    assert (job.signal("go", SECRET), job.signal("go", "other")) == ((True, SECRET), (False, SECRET))
    app.drain(skip_delays=True, raise_errors=False)

    assert job.result(0) == job.status()["result"] == [*[SECRET] * 5, f"{SECRET} 0", f"{SECRET} 39"]
    assert (seen[0], seen[-1]) == (SECRET, ({"text": SECRET}, "ValueError"))
    files = [it.read_bytes() for it in mortarmq_broker._directory.rglob("*") if it.is_file()]
    assert [any(text in it for it in files) for text in (b"$stored", SECRET.encode())] == [True, False]


def test_asyncio_passes_large_values_without_blocking(create, store):
    app = create()

    @app.task
    async def double(text: str) -> str:
        return text * 2

    @app.task
    async def parent(text: str) -> str:
        copies = [await step.arun(f"copy {it}", asyncio.sleep, 0, f"{it}{text}") for it in range(25)]
        doubled = await step.await_("wait", await step.amap("map", double, copies[:6]))
        return doubled[1] + await step.await_for_signal("more", "more", str)

    async def main():
        job = await parent.aenqueue(BIG)
        assert await parent.aenqueued() == [{"text": BIG}]
        await app.adrain()
        await job.asignal("more", BIG)
        await app.adrain()
        assert await job.aresult(0) == (await job.astatus())["result"] == f"1{BIG}1{BIG}{BIG}"
        await app.aclose()

    asyncio.run(main())
    assert not store.has_blocked


@pytest.mark.parametrize("options", [{"store": None}, {}, {"inline_bytes": 0}], ids=["no store", "inline", "stored"])
@pytest.mark.parametrize("value", [{"$stored": "docs/_/0", "bytes": 1}, {"$stored": None, "$step": "value"}])
def test_a_value_that_looks_like_a_reference_stays_as_it_is(create, options, value):
    app = create(**options)

    @app.task
    def job(**arguments: object) -> object:
        values = [arguments, step.run("run", lambda: value), step.wait_for_signal("wait", "go")]
        step.progress(value)
        step.sleep("nap", 1000)
        return value if values == [value] * 3 else values

    parent = app.task(lambda: step.wait("wait", handle), name="parent")
    handle = job.enqueue(**value)
    assert (handle.signal("go", value).value, job.enqueued()) == (value, [value])
    waiting = parent.enqueue()
    app.drain(skip_delays=True)
    assert handle.result(0) == waiting.result(0) == value


def test_erasing_a_key_leaves_the_others(app):
    dead = []
    echo = app.task(lambda text: text, name="echo")
    echo.on_dead(dead.append)
    erased, kept = (echo.options(key=it).enqueue(SECRET) for it in ("42", "43"))
    app.drain()
    waiting = echo.options(key="42").enqueue("later")
    asyncio.run(app.store.aerase(key="42"))

    assert kept.result(0) == SECRET
    with pytest.raises(ResultUnavailableError, match="is missing"):
        erased.result(0)
    assert "is missing" in next(echo.list_jobs()).arguments_error
    parent = app.task(lambda: type(step.wait("w", erased, return_exceptions=True)).__name__, name="parent").enqueue()
    app.drain(raise_errors=False)
    assert (parent.result(0), waiting.status()["cause"]) == ("ResultUnavailableError", "rejected")
    assert [(it.arguments, "is missing" in it.arguments_error) for it in dead] == [(None, True)]
    with pytest.raises(ValueError, match="empty key"):
        app.store.erase(key="")


@pytest.mark.parametrize(("key", "text"), [("43", "outside the prefix"), ("42", "is corrupt")])
def test_a_worker_refuses_a_foreign_or_changed_value(app, tmp_path, key, text):
    echo = app.task(lambda text: text, name="echo")
    echo.options(key="42").enqueue("a").cancel()
    (reference,) = (it.json() for it in app.client.peek(echo.name))
    (tmp_path / "store" / reference["$stored"]).write_text('{"text":"b"}')

    app.client.publish(echo.name, reference, key=key)
    with pytest.raises(Reject, match=text):
        app.drain()


def test_a_worker_without_the_store_fails_only_the_attempt(create):
    def job():
        with suppress(Exception):
            step.run("big", lambda: BIG)
        step.sleep("nap", 1000)

    app, without = create(), create(store=None)
    handle = app.task(job).enqueue()
    without.task(job)
    app.drain()
    handle.run_now()
    with pytest.raises(RuntimeError, match="this app has none"):
        without.drain()
    assert handle.status()["state_name"] == "retrying"


def test_an_outage_costs_no_attempt_and_repeats_no_step(create, store, serve):
    app, calls = create(inline_bytes=0), Counter()
    last = app.task(lambda text: calls.update([text]), name="last")

    def outage(method):
        store.failures, store.broken = 0, {method}
        threading.Thread(target=lambda: (until(lambda: store.failures), store.broken.clear())).start()

    @app.task(max_attempts=1)
    def job(text: str) -> str:
        step.run("run", lambda: calls.update(["run"]) or outage("put") or text)
        step.run("break", outage, "get")
        step.sleep("nap", 0.01)
        calls["end"] += 1
        outage("put")
        return text

    @app.task(max_attempts=1)
    def follow() -> None:
        outage("put")
        last.follow_up("last")

    handle = job.enqueue("text")
    serve(app)
    assert handle.result(30) == "text"
    follow.enqueue().result(30)
    until(lambda: "last" in calls)
    assert calls == {"run": 1, "end": 1, "last": 1}

    store.broken = {"put"}
    with pytest.raises(UnavailableError, match="the bucket is down"):
        last.enqueue("refused")
    assert last.enqueued() == []


def test_a_resume_fetches_its_values_concurrently(create, store):
    app = create(inline_bytes=10)
    task = app.task(
        lambda: [step.run(it, lambda it=it: it * 20) for it in "abcd"] + [step.sleep("nap", 99)], name="job"
    )
    handle = task.enqueue()
    app.drain()

    together, get = threading.Barrier(4, timeout=30), store.get

    def get_together(path):
        with suppress(threading.BrokenBarrierError):
            together.wait()
        return get(path)

    store.get = get_together
    app.drain(skip_delays=True)
    store.get = get
    assert (together.broken, handle.result(0)[3]) == (False, "d" * 20)


def test_a_store_does_not_change_the_key_of_a_unique_job(create):
    for app in (create(store=None), create(inline_bytes=0)):
        (task := app.task(lambda text: None, name="once", unique=True)).enqueue("a")
    first, second = app.client.peek(task.name)
    assert (first.key == second.key, first.value == second.value, app.drain()) == (True, False, 1)


def test_a_topic_with_a_schema_refuses_stored_arguments(create):
    app = create()
    echo = app.task(lambda text: None, name="echo")
    app.client.create_topic(echo.name, preset="jobs", schema={"type": "object"})
    echo.enqueue("small")
    with pytest.raises(ConflictError, match="has a schema"):
        echo.enqueue(BIG)


def test_a_direct_call_has_the_limit_of_the_store_and_writes_nothing(store, tmp_path):
    def job():
        step.save("cursor", BIG)
        return step.load("cursor")

    assert App(store=store).task(job)() == BIG
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"inline_bytes": 0}, "without a store"),
        ({"store": DirectoryStore("unused"), "inline_bytes": 2**20 + 1}, "from 0 to 1048576"),
        ({"store": "a/directory"}, "DirectoryStore"),
        ({"store": type("Async", (DirectoryStore,), {"put": asyncio.sleep})("unused")}, "blocking methods"),
    ],
)
def test_invalid_options(options, text):
    with pytest.raises((TypeError, ValueError), match=text):
        App(**options)


@pytest.mark.parametrize("prefix", ["", "/", "../", "a/../../"])
def test_a_directory_store_erases_nothing_outside_its_prefixes(tmp_path, prefix):
    store = DirectoryStore(tmp_path / "outer" / "store")
    store.put("a/b", b"1")
    with pytest.raises(ValueError, match="no path inside"):
        store.erase(prefix)
    store.erase("absent/")
    assert (store.get("a/b"), store.get("a/c")) == (b"1", None)


def test_an_erasure_fails_without_the_directory(tmp_path):
    app = App(store=DirectoryStore(root := tmp_path / "volume" / "store"))
    with pytest.raises(UnavailableError, match="mount its volume, or create it if nothing was ever stored"):
        app.store.erase(key="42")

    root.mkdir(parents=True)
    app.store.erase(key="42")


@pytest.mark.parametrize("name", ["shop", None])
def test_stored_signal_for_a_job_of_another_app_is_refused(app, create, name):
    @app.task
    def approve() -> int:
        return step.wait_for_signal("wait", "go", int)

    job = approve.enqueue()
    with pytest.raises(InvalidRequestError, match="belongs to another app"):
        create(name=name, inline_bytes=0).job(job.id).signal("go", 1)

    assert create(inline_bytes=0).job(job.id).signal("go", 2).accepted
    app.drain()
    assert job.result(0) == 2


@pytest.mark.parametrize("end", ["done", "canceled"])
def test_a_signal_after_the_end_stores_nothing(app, tmp_path, end):
    job = app.task(lambda: None, name="job").options(key="42").enqueue()
    job.signal("early", SECRET)
    app.drain() if end == "done" else job.cancel()
    app.store.erase(key="42")

    assert job.signal("early", SECRET).accepted
    with pytest.raises(JobConflictError):
        job.signal("late", SECRET)
    assert not [it for it in (tmp_path / "store").rglob("*") if it.is_file()]


def test_a_signal_too_many_does_not_go_to_the_store(create, tmp_path):
    job = create().task(lambda: None, name="task").enqueue()
    for number in range(100):
        job.signal(str(number))

    with pytest.raises(InvalidRequestError, match="100 unused signals"):
        job.signal("more", SECRET)
    assert not [it for it in (tmp_path / "store").rglob("*") if it.is_file()]


@pytest.mark.parametrize("first", ["run", "wait"])
def test_a_slow_store_does_not_change_the_winner_of_a_race(create, store, first, monkeypatch):
    monkeypatch.setattr("mortarmq.tasks._steps.saved._PRELOAD_NAMES_MAX", 0)
    app, winners, is_decided = create(inline_bytes=500), [], asyncio.Event()
    large = app.task(lambda: "x" * 1000, name="large")
    child = large.enqueue()
    app.drain()

    @app.task
    async def race() -> None:
        fast = step.arun("fast", large) if first == "run" else step.await_("fast", child)
        racers = [asyncio.create_task(it) for it in (fast, step.arun("slow", is_decided.wait))]
        done, _ = await asyncio.wait(racers, return_when=asyncio.FIRST_COMPLETED)
        winners.append(racers.index(done.pop()))
        is_decided.set()
        await asyncio.gather(*racers)
        await step.asleep("nap", 1000)

    race.enqueue()
    app.drain()
    get = store.get
    store.get = lambda path: time.sleep(3) or get(path)
    app.drain(skip_delays=True)
    assert winners == [0, 0]


@pytest.mark.parametrize("fails_once", [False, True])
def test_a_slow_store_does_not_let_a_timer_beat_a_saved_step(create, store, fails_once):
    app, lengths, failures = create(inline_bytes=500), [], [ConnectionError()] * fails_once

    def get(path, get=store.get):
        if failures:
            raise failures.pop()
        time.sleep(1.5)
        return get(path)

    @app.task
    async def job() -> None:
        # Only the resume has a short timer, because the first run waits for its saves.
        timeout = 1 if lengths else 600
        for name in "ab":
            with suppress(TimeoutError):
                lengths.append(len(await asyncio.wait_for(step.arun(name, asyncio.sleep, 0, "x" * 1000), timeout)))
        await step.asleep("nap", 1000)

    job.enqueue()
    app.drain()
    store.get = get
    app.drain(skip_delays=True)
    assert lengths == [1000] * 4


@pytest.mark.parametrize("method", ["get", "put"])
def test_an_outage_costs_none_of_many_async_jobs_an_attempt(app, store, serve, method, caplog):
    @app.task(timeout=TIMEOUT, max_attempts=1)
    async def echo(index: int) -> int:
        return index

    jobs = [echo.enqueue(it) for it in range(40)]
    store.broken = {method}
    serve(app, concurrency=len(jobs))
    until(lambda: store.failures)
    time.sleep(TIMEOUT + 1.5 + (STOP_TIMEOUT if method == "put" else 0))
    store.broken.clear()
    assert [it.result(30) for it in jobs] == list(range(40))
    assert "has not stopped" not in caplog.text


def test_an_outage_costs_none_of_many_async_dead_handlers_an_attempt(app, store, serve):
    attempts, reads, is_back = {}, Counter(), threading.Event()

    def get(path, get=store.get):
        """Only the handlers, which read the arguments a second time, meet the outage."""
        reads[path] += 1
        if reads[path] > 1 and not is_back.is_set():
            raise ConnectionError("the bucket is down")
        return get(path)

    @app.task(timeout=TIMEOUT)
    async def fail(index: int) -> None:
        raise Reject("no")

    @fail.on_dead
    async def note(job) -> None:
        attempts[job.arguments["index"]] = current_job().attempt

    store.get = get
    jobs = [fail.enqueue(it) for it in range(40)]
    serve(app, concurrency=len(jobs))
    until(lambda: all(it.status()["state_name"] == "dead" for it in jobs))
    time.sleep(TIMEOUT + 1.5)
    is_back.set()
    until(lambda: len(attempts) == 40)
    assert set(attempts.values()) == {1}


def test_the_end_of_a_round_reads_no_result_of_its_children(create, store):
    app, reads = create(inline_bytes=500), []
    store.get = reads.append

    @app.task
    def child() -> str:
        return "x" * 1000

    def start(_: None) -> object:
        step.start("child", child)
        return step.done(1)

    job = app.task(lambda: step.loop("rounds", start, None), name="parent").enqueue()
    app.drain()
    assert (job.result(0), reads) == (1, [])


def test_a_job_outlasts_the_absence_of_the_whole_directory(app, serve, tmp_path, caplog):
    job = app.task(lambda text: text, name="echo", max_attempts=1).enqueue("a")
    (tmp_path / "store").rename(tmp_path / "unmounted")
    serve(app)
    until(lambda: "cannot use its store" in caplog.text or job.status()["state_name"] == "dead")
    (tmp_path / "unmounted").rename(tmp_path / "store")
    assert job.result(20) == "a"
