"""What a user's tests rely on: the test broker, `raise_errors`, `adrain` and `enqueued`."""

import asyncio
import os
import socket
import subprocess
import sys
import threading
import time
from contextlib import closing
from unittest import mock

import pytest

from mortarmq import Client, ConflictError, HandlerTimeoutError
from mortarmq.tasks import App, Postpone, Reject, Retry
from mortarmq.testing import Broker


@pytest.fixture
def elsewhere():
    """An address that refuses connections."""
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{closed.getsockname()[1]}"


def test_no_app_reaches_another_broker():
    with Broker(redirect_apps=False) as real, closing(App(Client(real.url, token="", timeout=6))) as app:
        remind = app.task(lambda user: None, name="remind")
        precious = remind.options(delay=3600).enqueue("a customer")

        with Broker() as broker:
            remind.enqueue("a test user")
            assert (remind.enqueued(), app.drain(skip_delays=True)) == ([{"user": "a test user"}], 1)
            assert (app.client._nodes.urls, app.client._nodes.timeout) == ([broker.url], 6)

        assert precious.status()["state_name"] == "delayed"
        assert "MORTARMQ_TEST_BROKERS" not in os.environ


FORGETFUL = """
import os, sys, threading, unittest
from unittest import mock

import pytest
from mortarmq import Client
from mortarmq.tasks import App

app = App(Client(os.environ["REAL_URL"]))
remind = app.task(lambda: 1, name="remind")


class Forgetful(unittest.TestCase):
    def test_requests_fail(self):
        assert remind() == 1
        with mock.patch.dict(os.environ, clear=True):
            for call in (remind.enqueue, remind.enqueued, app.drain, app.job("any").status):
                with pytest.raises(RuntimeError, match="`mortarmq_broker`.*MORTARMQ_TEST_REAL_BROKER=1"):
                    call()

    def test_opt_out(self):
        with mock.patch.dict(os.environ, MORTARMQ_TEST_REAL_BROKER="1"):
            remind.enqueue()


if __name__ == "__main__":
    run = unittest.main(exit=False)
    assert run.result.wasSuccessful()
    remind.enqueue()
"""


@pytest.mark.parametrize(("runner", "jobs"), [(["-m", "pytest", "-p", "mortarmq.pytest_plugin"], 1), ([], 2)])
def test_forgotten_fixture_reaches_no_broker(tmp_path, runner, jobs):
    (tmp_path / "test_forgetful.py").write_text(FORGETFUL)
    variables = {name: it for name, it in os.environ.items() if not name.startswith(("PYTEST_", "MORTARMQ_TEST_"))}
    with Broker(redirect_apps=False) as real, Client(real.url) as client:
        command = [sys.executable, *runner, "test_forgetful.py"]
        subprocess.run(command, check=True, cwd=tmp_path, env=variables | {"REAL_URL": real.url})
        assert client.get_group("remind")["depth"] == jobs


def test_cleared_environment_frees_no_app(mortarmq_broker, elsewhere):
    with mock.patch.dict(os.environ, clear=True):
        assert App(Client(f"http://{elsewhere}")).client._nodes.urls == [mortarmq_broker.url]


def test_child_process_uses_the_test_broker_without_its_credentials(mortarmq_client, elsewhere):
    program = f"""
from mortarmq import Client
from mortarmq.tasks import App

app = App(Client("https://{elsewhere}", token="secret"))
app.task(lambda: None, name="remind").enqueue()
assert "Authorization" not in app.client._nodes.headers
"""
    subprocess.run([sys.executable, "-c", program], check=True)
    assert [topic["name"] for topic in mortarmq_client.list_topics()] == ["remind"]


def test_app_keeps_the_test_broker_that_it_points_at(mortarmq_broker, elsewhere):
    with Broker() as newest:
        assert App(Client(mortarmq_broker.url)).client._nodes.urls == [mortarmq_broker.url]
        assert App(Client([mortarmq_broker.url, f"http://{elsewhere}"])).client._nodes.urls == [newest.url]


def test_knowledge_of_a_topic_does_not_outlive_its_broker(elsewhere):
    with closing(App(Client(f"http://{elsewhere}"))) as app:
        mail = app.task(lambda: None, name="mail")
        with Broker():
            mail.enqueue()
        with Broker():
            app.client.create_topic("mail", preset="simple")
            with pytest.raises(ConflictError, match="has the preset simple"):
                mail.enqueue()


@pytest.mark.parametrize("error", [AssertionError(), Reject(), SystemExit()], ids=repr)
def test_raise_errors_stops_at_the_first_failure(app, error):
    errors = [Postpone(0), Retry(delay=60), error]

    @app.task
    def fail() -> None:
        raise errors.pop(0)

    job = fail.enqueue()
    with pytest.raises(type(error)) as raised:
        app.drain(skip_delays=True)
    assert raised.value is error
    assert (job.status()["attempts"], type(error).__name__ in job.status()["last_error"]) == (2, True)


@pytest.mark.parametrize("skip_delays", [False, True])
def test_drain_ends_although_a_job_has_imported_a_task(app, skip_delays):
    @app.task
    def work() -> None:
        app.task(lambda: None, name="lazy")

    work.enqueue()
    assert app.drain(skip_delays=skip_delays) == 1


def test_raise_errors_leaves_later_jobs_alone(app):
    invert = app.task(lambda number: 1 / number, name="invert", ordered=True, max_attempts=1)
    _, later = (invert.options(key="k").enqueue(number) for number in (0, 1))
    with pytest.raises(ZeroDivisionError):
        app.drain()
    assert (later.status()["state_name"], later.status()["attempts"]) == ("pending", 0)


def test_raise_errors_covers_the_last_retry_and_on_dead(app):
    @app.task(max_attempts=1)
    def busy() -> None:
        raise Retry(delay=1)

    busy.on_dead(lambda job: 1 / 0)
    busy.enqueue()
    for error in (Retry, ZeroDivisionError):
        with pytest.raises(error):
            app.drain()


def test_raise_errors_covers_a_timeout(app):
    job = app.task(lambda: time.sleep(0.3), name="slow", timeout=0.05).enqueue()
    with pytest.raises(HandlerTimeoutError):
        app.drain()
    assert job.status()["last_error"].startswith("HandlerTimeoutError")


def test_adrain_uses_the_callers_event_loop(app):
    seen = []
    blocking = app.task(lambda: seen.append(threading.current_thread() is threading.main_thread()), name="blocking")

    @app.task
    async def query(divisor: int) -> float:
        seen.append(asyncio.get_running_loop())
        await blocking.aenqueue()
        return 1 / divisor

    async def main():
        await query.aenqueue(1)
        assert await query.aenqueued() == [{"divisor": 1}]
        assert (await app.adrain(), seen) == (2, [asyncio.get_running_loop(), False])

        await query.aenqueue(0)
        with pytest.raises(ZeroDivisionError):
            await app.adrain()
        await app.aclose()

    asyncio.run(main())


def test_canceled_adrain_releases_its_job_and_runs_the_stop_hooks(app):
    started, stops = asyncio.Event(), []
    app.on_stop(lambda: stops.append(1))

    @app.task
    async def hang() -> None:
        started.set()
        await asyncio.sleep(30)

    async def main():
        drain = asyncio.create_task(app.adrain())
        await started.wait()
        drain.cancel()
        with pytest.raises(asyncio.CancelledError):
            await drain

    job = hang.enqueue()
    asyncio.run(main())
    assert (job.status()["state_name"], job.status()["attempts"], stops) == ("pending", 0, [1])


def test_enqueued_lists_the_waiting_jobs_in_order(app):
    invert = app.task(lambda number: 1 / number, name="invert", backoff=3600)
    assert invert.enqueued() == []
    invert.enqueue(-1)
    invert.enqueue(0)
    app.drain(raise_errors=False)

    for number in range(1, 50):
        invert.options(delay=3600 if number % 3 else None).enqueue(number)
    assert invert.enqueued() == [{"number": number} for number in range(50)]

    app.client.publish("invert", {"wrong": 1})
    with pytest.raises(ValueError, match="cannot read the arguments"):
        invert.enqueued()


@pytest.mark.parametrize(
    ("error", "skip_delays", "runs"),
    [
        (Postpone(3, pause_task=True), True, 3),
        (Postpone(3), True, 21),
        (Postpone(0), False, 21),
        (KeyError("card"), False, 21),
    ],
)
def test_drain_names_a_job_that_never_ends(app, monkeypatch, error, skip_delays, runs):
    monkeypatch.setattr("mortarmq.tasks._drain._REPEATS_MAX", 20)
    call = mock.Mock(side_effect=[error] * 30 + [None])
    job = app.task(lambda: call(), name="sync", max_attempts=0, backoff=0).enqueue()

    with pytest.raises(RuntimeError, match=f"sync: the job {job.id} has run {runs} times"):
        app.drain(skip_delays=skip_delays, raise_errors=False)
    assert call.call_count == runs


def test_drain_names_a_job_that_on_dead_always_retries(app, monkeypatch):
    monkeypatch.setattr("mortarmq.tasks._drain._REPEATS_MAX", 5)
    call = mock.Mock(side_effect=[Reject()] * 30 + [None])
    job = app.task(lambda: call(), name="sync").enqueue()
    app.on_dead(lambda dead: dead.retry())

    with pytest.raises(RuntimeError, match=f"sync: the job {job.id} has run 6 times"):
        app.drain(raise_errors=False)


def test_drain_names_a_job_that_enqueues_itself_with_a_delay(app, monkeypatch):
    monkeypatch.setattr("mortarmq.tasks._drain._SKIPS_MAX", 3)
    poll = app.task(lambda: poll.options(delay=60).follow_up(), name="poll")
    poll.enqueue()

    with pytest.raises(RuntimeError, match=r"poll: the job \S+ is still delayed after 3 skips"):
        app.drain(skip_delays=True)
