"""Waiting for results: shared connections, outages, and waits inside jobs."""

import asyncio
import json
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import until
from mortarmq import Client, InvalidRequestError, NotFoundError, UnreachableError, _http
from mortarmq.tasks import App, JobFailedError

DONE = {"id": "a", "topic": "t", "state_name": "done", "result": 42}


def statuses(*results):
    return 200, {}, json.dumps({"results": results})


@pytest.fixture
def stubbed(stub):
    app = App(Client(stub.url))
    yield app
    app.close()


@pytest.fixture
def connections(monkeypatch):
    """The blocking connections that have been opened, by the name of their thread."""
    names = []
    connect = _http._SocketConnection.__init__

    def record(*arguments):
        names.append(threading.current_thread().name)
        connect(*arguments)

    monkeypatch.setattr(_http._SocketConnection, "__init__", record)
    return names


def test_async_waits_share_four_connections(app, connections):
    task = app.task(lambda: None, name="task")
    task.enqueue()
    batches = [[it.id for it in app.client.publish_batch("task", [{}] * 200)] for _ in range(25)]

    async def main():
        waits = asyncio.gather(*(app.job(it).aresult(50) for ids in batches for it in ids), return_exceptions=True)
        await asyncio.sleep(0.5)
        for ids in batches:
            await asyncio.to_thread(app.client.cancel_batch, ids)
        return await waits

    errors = asyncio.run(main())
    assert [error.job["id"] for error in errors] == [it for ids in batches for it in ids]
    assert 1 <= connections.count("mortarmq") <= 4


def test_async_wait_can_be_canceled_beside_another(app):
    job = app.task(lambda: 42, name="task").enqueue()

    async def main():
        canceled, kept = (asyncio.create_task(job.aresult(30)) for _ in range(2))
        await asyncio.sleep(0.1)
        canceled.cancel()
        await asyncio.to_thread(app.drain)
        return await kept, canceled.cancelled()

    assert asyncio.run(main()) == (42, True)


@pytest.mark.parametrize("invalid", ["0:1", "a" * 2**25], ids=["malformed", "huge"])
def test_invalid_id_fails_only_its_own_wait(app, invalid):
    job = app.task(lambda: 42, name="task").enqueue()
    with ThreadPoolExecutor() as threads:
        waiter = threads.submit(job.result, 30)
        with pytest.raises(InvalidRequestError):
            app.job(invalid).result(30)
        app.drain()
        assert waiter.result() == 42


def test_wait_outlasts_an_outage_until_its_deadline():
    with socket.socket() as down:
        down.bind(("127.0.0.1", 0))
        app = App(Client(f"http://127.0.0.1:{down.getsockname()[1]}", timeout=0.1))
        started_at = time.monotonic()
        with pytest.raises(TimeoutError, match="state of the job a is unknown") as raised:
            app.job("a").result(1)
    assert time.monotonic() - started_at >= 1
    assert isinstance(raised.value, UnreachableError)


def test_wait_outlasts_a_proxy_and_a_shard_that_is_down(stub, stubbed):
    stub.responses = [
        statuses({"id": "a", "status": 202}),
        *[(status, {}, "a page of the proxy") for status in (404, 404, 401, 200, 200)],
        statuses({"id": "a", "status": 503, "error": "no leader", "code": "UNAVAILABLE"}),
        statuses({"id": "a", "status": 200, "job": DONE}),
    ]
    assert stubbed.job("a").result(30) == 42


def test_missing_route_fails_the_wait(stub, stubbed):
    stub.responses = [(404, {}, "404 page not found")]
    with pytest.raises(NotFoundError, match="not older than this client"):
        stubbed.job("a").result(30)


def test_forked_process_has_its_own_lanes(mortarmq_broker):
    program = """
import os, threading, time
from mortarmq.tasks import App

app = App()
task = app.task(lambda: 42, name="task")
job = task.enqueue()
threading.Thread(target=job.result).start()
time.sleep(0.2)
if os.fork() == 0:
    app.drain()
    os._exit(job.result(30))
print(os.waitstatus_to_exitcode(os.wait()[1]))
"""
    assert subprocess.check_output([sys.executable, "-W", "ignore", "-c", program], text=True) == "42\n"


@pytest.fixture
def family(app):
    """Parents that wait for their children, and the most jobs whose code has run at once."""
    running, peaks = [], [0]

    def work():
        running.append(None)
        peaks.append(len(running))
        time.sleep(0.01)
        running.pop()

    @app.task
    def child(number: int) -> int:
        work()
        return number

    @app.task
    def blocking() -> int:
        total = sum(child.enqueue(number).result() for number in range(4))
        work()
        return total

    @app.task
    async def awaiting() -> int:
        jobs = await asyncio.to_thread(lambda: [child.enqueue(number) for number in range(4)])
        total = sum(await asyncio.gather(*(job.aresult() for job in jobs)))
        work()
        return total

    return [task.enqueue() for task in (blocking, awaiting) * 2], peaks


def test_async_and_blocking_parents_give_up_their_slots(serve, family):
    jobs, peaks = family
    serve(concurrency=1)
    assert ([job.result(30) for job in jobs], max(peaks)) == ([6] * 4, 1)


def test_drain_gets_through_waiting_parents(app, family):
    jobs, peaks = family
    assert app.drain() == 20
    assert ([job.result(0) for job in jobs], max(peaks)) == ([6] * 4, 1)


def test_timeout_ends_a_wait_inside_a_job(app, serve):
    never = app.task(lambda: None, name="never").options(delay=3600).enqueue()
    parent = app.task(lambda: never.result(), name="parent", timeout=0.3, max_attempts=1)
    other = app.task(lambda: "ran", name="other")

    serve(concurrency=1)
    with pytest.raises(JobFailedError, match="exceeded its timeout"):
        parent.enqueue().result(30)
    assert other.enqueue().result(30) == "ran"


def test_worker_stops_asking_for_a_task_with_many_waiting_jobs(app, serve, caplog, monkeypatch):
    monkeypatch.setattr("mortarmq._dispatcher.dispatcher._WAITING_MAX", 2)
    child = app.task(lambda: 42, name="child").options(delay=3600).enqueue()
    parent = app.task(lambda: child.result(), name="parent")
    jobs = [parent.enqueue() for _ in range(4)]

    serve(concurrency=1)
    until(lambda: "2 jobs wait for results" in caplog.text)
    time.sleep(0.3)
    assert app.client.get_group("parent")["in_flight"] == 2

    child.run_now()
    assert [job.result(30) for job in jobs] == [42] * 4
    assert caplog.text.count("wait for results") == 1
