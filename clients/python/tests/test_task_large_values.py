"""Values of 1 MiB on each path that they take, without a store."""

import asyncio
import socket
from contextlib import closing

import pytest

from mortarmq._command.channel import Channel
from mortarmq._dispatcher.protocol import Finished, Started
from mortarmq.tasks import App, Reject, step

FULL = "x" * (2**20 - 2)
"""With its quotes, it has exactly the limit."""


def test_a_resume_reads_60_mib_of_values(app, monkeypatch):
    # Otherwise only thousands of reads by name would make a run read all values.
    monkeypatch.setattr("mortarmq.tasks._steps.saved._READ_BYTES", 2**30)
    calls = []

    def produce(index: int) -> str:
        calls.append(index)
        return f"{index:02}{FULL[2:]}"

    @app.task
    def job() -> list[str]:
        values = [step.run(f"value {it}", produce, it) for it in range(60)]
        step.sleep("nap", 1000)
        return [it[:2] for it in values if len(it) == len(FULL)]

    handle = job.enqueue()
    app.drain(skip_delays=True)
    assert (handle.result(0), calls) == ([f"{it:02}" for it in range(60)], list(range(60)))


def test_the_record_of_a_step_does_not_count_toward_its_value(app):
    async def produce() -> str:
        await asyncio.sleep(0.01)
        return FULL

    @app.task
    async def job() -> str:
        first, second = await asyncio.gather(step.arun("a", produce), step.arun("b", produce))
        await step.asave("cursor", first)
        state = await step.aloop("loop", lambda state: step.done(state) if state else second, "")
        await step.asleep("nap", 1000)
        return state if state == await step.aload("cursor") else ""

    handle = job.enqueue()
    app.drain(skip_delays=True)
    assert handle.result(0) == FULL


@pytest.mark.parametrize(
    "body",
    [
        lambda value: step.run("big", lambda: value),
        lambda value: step.save("big", value),
        lambda value: step.loop("big", lambda _: step.done(value), None),
    ],
    ids=["run", "save", "loop"],
)
def test_one_byte_more_is_refused(body):
    task = App().task(lambda extra: body(FULL + extra), name="job")
    task("")
    with pytest.raises(Reject, match="'big' has 1048577 bytes of JSON, and the limit is 1048576"):
        task("x")


def test_large_results_pass_through_a_wait_and_a_follow_up(app, serve):
    @app.task
    def child(index: int) -> str:
        return FULL if index % 4 else str(index)

    @app.task
    def parent() -> str:
        results = step.wait("results", step.map("map", child, range(1, 31)))
        step.sleep("nap", 0.05)
        assert results == [child(it) for it in range(1, 31)]
        child.follow_up(0)
        return results[0]

    serve(concurrency=30)
    assert parent.enqueue().result(50) == FULL


def test_the_supervisor_finds_a_start_behind_a_large_result():
    ours, theirs = socket.socketpair()
    ours.setblocking(False)
    with closing(Channel(ours)) as parent, closing(Channel(theirs)) as child:
        child.send(*(sent := [Finished(1, ("ack", None, None, "x" * 100_000)), Started([2])]))
        assert parent.receive() == sent
