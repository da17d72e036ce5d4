"""Signals under `drain`, in direct calls and in asyncio. tests/clients/workers has the shared cases."""

import asyncio
import time
from dataclasses import dataclass
from datetime import UTC, date, datetime

import httpx
import pytest

from mortarmq import InvalidRequestError, JobConflictError, testing
from mortarmq.tasks import App, Reject, SignalResult, step

DAY = 86_400


@dataclass
class Decision:
    approved: bool
    at: datetime


YES = Decision(True, datetime(2030, 1, 1, tzinfo=UTC))


def read(broker, job, route):
    return httpx.get(f"{broker.url}/v1/jobs/{job.id}/{route}", trust_env=False).json()


def approval(app, style="blocking"):
    def publish() -> str:
        try:
            decision = step.wait_for_signal("first", "decision", Decision, timeout=DAY)
        except TimeoutError:
            step.run("remind", int)
            return f"late {step.wait_for_signal('second', 'decision', Decision).at.year}"
        return f"early {decision.at.year}"

    async def apublish() -> str:
        try:
            decision = await step.await_for_signal("first", "decision", Decision, timeout=DAY)
        except TimeoutError:
            await step.arun("remind", asyncio.sleep, 0)
            return f"late {(await step.await_for_signal('second', 'decision', Decision)).at.year}"
        return f"early {decision.at.year}"

    return app.task(publish if style == "blocking" else apublish)


def test_a_signal_before_the_first_run_wins(app, style, mortarmq_broker):
    job = approval(app, style).enqueue()
    sent = {"approved": True, "at": "2030-01-01T00:00:00Z"}
    assert job.signal("decision", YES) == SignalResult(True, sent)
    assert asyncio.run(send_async(app, job, "decision", None)) == SignalResult(False, sent)
    assert (app.drain(), job.result(0)) == (1, "early 2030")

    assert [it["used_by"] for it in read(mortarmq_broker, job, "signals")["signals"]] == ["first"]
    with pytest.raises(JobConflictError, match="takes a signal"):
        job.signal("other")


async def send_async(app, job, *arguments):
    try:
        return await job.asignal(*arguments)
    finally:
        await app.aclose()


def test_drain_leaves_a_wait_until_its_signal(app, style, mortarmq_broker):
    job = approval(app, style).enqueue()
    assert (app.drain(), app.drain(), job.status()["state_name"]) == (1, 0, "delayed")
    record = read(mortarmq_broker, job, "saved")["values"]["first"]
    assert record == {
        "$step": "signal",
        "signal": "decision",
        "until": pytest.approx((time.time() + DAY) * 1000, abs=6e4),
    }

    job.signal("un/related %")
    assert (app.drain(), read(mortarmq_broker, job, "saved")["values"]) == (1, {"first": record})
    job.signal("decision", YES)
    assert (app.drain(), job.result(0)) == (1, "early 2030")


def test_a_timeout_that_the_job_went_past_stays(app, style):
    child = approval(app, style)
    parent = app.task(lambda: step.wait("end", step.start("start", child)), name="parent").enqueue()
    app.drain(skip_delays=True)
    assert app.drain(skip_delays=True) == 0

    next(child.list_jobs("delayed")).signal("decision", YES)
    app.drain()
    assert parent.result(0) == "late 2030"


def test_the_retry_of_a_timeout_uses_a_late_signal(app):
    job = app.task(lambda: step.wait_for_signal("wait", "go", timeout=0), name="job", max_attempts=1).enqueue()
    with pytest.raises(TimeoutError, match="'go' has not arrived"):
        app.drain()

    job.signal("go", {"on": [date(2030, 1, 1)]})
    job.retry()
    app.drain()
    assert job.result(0) == {"on": ["2030-01-01"]}


def test_a_signal_during_the_run_is_not_missed(app, serve):
    @app.task
    def job() -> str:
        try:
            return step.wait_for_signal("wait", "go", str)
        finally:
            handle.signal("go", "x" * (2**20 - 2))

    handle = job.enqueue()
    serve()
    assert len(handle.result(20)) == 2**20 - 2


def test_a_signal_wins_its_race_in_every_run(app):
    winners, is_decided = [], asyncio.Event()

    async def send_and_linger() -> None:
        await asyncio.to_thread(handle.signal, "abort")
        await is_decided.wait()

    @app.task
    async def job() -> None:
        work = asyncio.create_task(step.arun("work", send_and_linger))
        abort = asyncio.create_task(step.await_for_signal("abort", "abort"))
        done, _ = await asyncio.wait([work, abort], return_when=asyncio.FIRST_COMPLETED)
        winners.append(done == {abort})
        is_decided.set()
        await work
        await step.asleep("nap", DAY)

    handle = job.enqueue()
    app.drain(skip_delays=True)
    assert (winners, handle.status()["state_name"]) == ([True, True], "done")


def test_a_signal_that_has_lost_its_race_loses_again(app):
    winners = []

    @app.task
    async def job() -> None:
        abort = asyncio.create_task(step.await_for_signal("abort", "abort"))
        work = asyncio.create_task(step.arun("work", asyncio.sleep, 0.1))
        done, _ = await asyncio.wait([work, abort], return_when=asyncio.FIRST_COMPLETED)
        winners.append(done == {work})
        await step.arun("next", asyncio.sleep, 0)
        await abort

    handle = job.enqueue()
    app.drain()
    handle.signal("abort")
    app.drain()
    assert (winners, handle.status()["state_name"]) == ([True, True], "done")


def test_a_signal_that_has_lost_against_a_timer_loses_again(app):
    were_in_time = []

    @app.task
    async def job() -> None:
        work = asyncio.create_task(step.arun("work", asyncio.sleep, 1))
        abort = asyncio.create_task(step.await_for_signal("abort", "abort"))
        await asyncio.wait([abort], timeout=0.3)
        were_in_time.append(abort.done())
        await work
        await asyncio.sleep(0.01)
        await step.arun("next", asyncio.sleep, 0)
        await abort

    handle = job.enqueue()
    app.drain()
    handle.signal("abort")
    app.drain()
    assert (were_in_time, handle.status()["state_name"]) == ([False, False], "done")


def test_a_conversation_frees_its_signals(app):
    def answer(count: int) -> object:
        return step.done(count) if step.wait_for_signal("next", f"message-{count}") else count + 1

    job = app.task(lambda: step.loop("chat", answer, 0), name="chat").enqueue()
    for index in range(120):
        job.signal(f"message-{index}", index == 119)
        if index % 60 == 59:
            app.drain()
    assert job.result(0) == 119


def test_rounds_cannot_share_a_signal(app):
    task = app.task(lambda: step.loop("chat", lambda _: step.wait_for_signal("next", "message"), 0), name="chat")
    task.enqueue().signal("message")
    with pytest.raises(Reject, match="its own name, such as message-7"):
        app.drain()
    with testing.signals({"message": 1}), pytest.raises(Reject, match="its own name"):
        task()


def test_two_waits_get_the_same_signal(app):
    job = app.task(lambda: [step.wait_for_signal(it, "go") for it in "ab"], name="job").enqueue()
    job.signal("go", 7)
    app.drain()
    assert job.result(0) == [7, 7]


def test_a_deploy_cannot_change_the_signal_of_a_wait(app):
    names = ["new", "old"]
    job = app.task(lambda: step.wait_for_signal("wait", names.pop()), name="job").enqueue()
    app.drain()
    job.signal("new")
    with pytest.raises(Reject, match="saved for the signal 'old', not 'new'"):
        app.drain()


def test_a_value_of_another_type_is_fatal(app):
    job = approval(app).enqueue()
    job.signal("decision", "yes")
    with pytest.raises(Reject, match="does not fit the type"):
        app.drain()
    assert job.status()["state_name"] == "dead"


@pytest.mark.parametrize(
    ("name", "value", "kind", "text"),
    [
        ("..", 1, ValueError, "cannot name a signal"),
        ("a\n", 1, ValueError, "cannot name a signal"),
        ("é" * 101, 1, ValueError, "200 bytes"),
        ("go", object(), TypeError, "not a JSON type"),
        ("go", "x" * 10 * 2**20, InvalidRequestError, "the limit is 1048576"),
    ],
    ids=["dots", "control", "long", "object", "large"],
)
def test_invalid_signals_are_not_sent(app, name, value, kind, text):
    with pytest.raises(kind, match=text):
        app.job("no such job").signal(name, value)


def test_a_direct_call_gets_the_signals_of_its_test(style):
    app = App()
    child = approval(app, style)
    parent = app.task(lambda: step.wait("end", step.start("start", child)), name="parent")
    with testing.signals({"decision": YES}):
        assert parent() == "early 2030"
    with pytest.raises(RuntimeError, match=r"testing.signals\({'decision': value}\)"):
        child() if style == "blocking" else asyncio.run(child())


async def outlast(task) -> None:
    """Polls, because a step can tell which code awaits it."""
    while task and not task.done():  # noqa: ASYNC110
        await asyncio.sleep(0.01)


def test_a_canceled_wait_leaves_its_signal_to_the_next_round(app):
    async def more() -> None:
        await asyncio.to_thread(handle.signal, "stop")
        await asyncio.sleep(1.5)

    async def work(count: int) -> object:
        stop = asyncio.create_task(step.await_for_signal("stop", "stop"))
        page = asyncio.create_task(step.arun("page", outlast, stop if count else None))
        await asyncio.wait([stop, page], return_when=asyncio.FIRST_COMPLETED)
        if stop.done():
            return step.done(count)
        stop.cancel()
        await step.arun("more", more)
        return count + 1

    @app.task
    async def job() -> int:
        return await step.aloop("work", work, 0)

    handle = job.enqueue()
    app.drain()
    assert handle.result(0) == 1


@pytest.mark.parametrize("way", ["race", "race and sleep", "check"])
def test_a_wait_that_nothing_awaits_leaves_its_signal_to_the_next_round(app, way):
    async def more() -> None:
        await asyncio.to_thread(handle.signal, "stop")
        await asyncio.sleep(1.5)

    async def work(count: int) -> object:
        stop = asyncio.create_task(step.await_for_signal("stop", "stop"))
        page = asyncio.create_task(step.arun("page", outlast, stop if count else None))
        await asyncio.wait([page] if way == "check" else [stop, page], return_when=asyncio.FIRST_COMPLETED)
        if stop.done():
            await stop
            return step.done(count)
        await step.arun("more", more)
        if way == "race and sleep":
            await step.asleep("nap", DAY)
        return count + 1

    @app.task
    async def job() -> int:
        return await step.aloop("work", work, 0)

    handle = job.enqueue()
    app.drain(skip_delays=True)
    assert handle.result(0) == 1


@pytest.mark.parametrize(("is_gathered", "rounds"), [(True, 1), (False, 2)])
def test_rounds_cannot_share_a_signal_in_a_task(app, is_gathered, rounds):
    messages = []

    async def answer(count: int) -> object:
        message = asyncio.create_task(step.await_for_signal("next", "message"))
        work = step.arun("work", outlast, message)
        await (asyncio.gather(message, work) if is_gathered else work)
        record(await message)
        return step.done() if count == 3 else count + 1

    @app.task
    async def chat() -> None:
        await step.aloop("chat", answer, 0)

    record = messages.append
    chat.enqueue().signal("message")
    with pytest.raises(Reject, match="its own name"):
        app.drain()
    assert len(messages) == rounds
