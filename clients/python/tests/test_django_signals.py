"""`task_finished` reports only what the broker has stored."""

import json
import threading

import pytest
from django.db import transaction

from django_project.fixtures import *  # noqa: F403
from django_project.fixtures import outcome
from harness import until
from mortarmq._dispatcher.dispatcher import Receive
from mortarmq._dispatcher.requests import work_request
from mortarmq._dispatcher.state import Attempt
from mortarmq.tasks import Reject, TaskWorker


@pytest.fixture
def receive(framework):
    """Connects a receiver of `task_finished` until the end of the test."""
    receivers = []

    def connect(function):
        receivers.append(lambda task_result, **_: function(task_result))
        framework.signals.task_finished.connect(receivers[-1])

    yield connect
    for receiver in receivers:
        framework.signals.task_finished.disconnect(receiver)


@pytest.fixture
def finished(receive):
    """Returns the status of each signal so far, and checks that its receiver has found the same stored result."""
    seen = []

    @receive
    def record(result):
        signaled = outcome(result)
        result.refresh()
        seen.append((signaled, outcome(result)))

    def statuses():
        assert [signaled for signaled, _ in seen] == [stored for _, stored in seen]
        return [signaled["status"] for signaled, _ in seen]

    return statuses


@pytest.mark.parametrize(
    ("behavior", "statuses"),
    [
        ("returns", ["SUCCESSFUL"]),
        ("returns too much", ["FAILED"]),
        ("raises", ["READY", "FAILED"]),
        ("postpones", ["READY", "SUCCESSFUL"]),
        ("is canceled", ["FAILED"]),
        ("is canceled, and raises", ["FAILED"]),
        ("is canceled, and stopped", ["FAILED"]),
        ("loses its lease", ["FAILED"]),
    ],
)
def test_receiver_finds_the_stored_result(tasks, configure, finished, behavior, statuses):
    queues = configure(backoff=600, max_backoff=600, lease=1 if "stopped" in behavior else 30)
    tasks.behave.enqueue(behavior)
    queues.drain(skip_delays=True, raise_errors=False)
    assert finished() == statuses


def test_excused_timeout_of_the_last_attempt_is_no_failure(tasks, configure, signals, monkeypatch):
    timeout_nack = Attempt.timeout_nack

    def excuse_the_first(attempt):
        attempt.is_delayed = len(tasks.calls) == 1
        return timeout_nack(attempt)

    monkeypatch.setattr(Attempt, "timeout_nack", excuse_the_first)
    queues = configure(timeout=0.2, max_attempts=1)
    tasks.behave.enqueue("times out")
    queues.drain(skip_delays=True, raise_errors=False)
    assert [seen["status"] for name, seen in signals if name == "task_finished"] == ["FAILED"]
    assert len(tasks.calls) == 2


def test_job_that_middleware_rejects(tasks, configure, finished):
    queues = configure(topic_prefix="guarded.")

    @queues.middleware
    def guard(job):
        if job.arguments["args"] == [1]:
            raise Reject("no")
        yield

    with transaction.atomic():
        tasks.echo.enqueue(1)
    queues.drain(raise_errors=False)
    assert (finished(), tasks.calls) == (["FAILED"], [])


def test_death_that_only_on_dead_reports(tasks, configure, finished):
    queues = configure(topic_prefix="abandoned.", max_attempts=1, lease=1)
    queues.on_dead(lambda job: None)
    queues.drain()
    result = tasks.urgent.enqueue()
    assert queues.client._send(work_request([], Receive(["abandoned.default"], 1, {}, 0, 0.0)))["messages"]

    until(lambda: result.refresh() or result.is_finished)
    queues.drain()
    assert finished() == ["FAILED"]


@pytest.mark.parametrize("behavior", ["crashes", "returns"])
def test_worker_command_announces_the_end(tasks, queues, worker, tmp_path, monkeypatch, behavior):
    monkeypatch.setenv("FINISHED_FILE", str(file := tmp_path / "finished"))
    result = tasks.behave.enqueue(behavior)
    worker()

    until(lambda: file.exists() and file.read_text().endswith("\n"))
    result.refresh()
    assert result.status == ("FAILED" if behavior == "crashes" else "SUCCESSFUL")
    assert json.loads(file.read_text()) == outcome(result)


def test_drain_runs_receivers_on_its_thread_and_the_jobs_that_they_enqueue(tasks, queues, receive):
    threads = []

    @receive
    def continue_counting(result):
        threads.append(threading.current_thread())
        if result.return_value < 10:
            tasks.echo.enqueue(result.return_value + 2)

    tasks.echo.enqueue(0)
    tasks.echo.enqueue(1)
    queues.drain()
    assert (sorted(tasks.calls), threads) == (list(range(12)), [threading.current_thread()] * 12)


def test_worker_takes_no_more_jobs_while_its_receivers_are_busy(tasks, queues, receive):
    entered, gate = [], threading.Event()
    receive(lambda result: entered.append(result.id) or gate.wait(60))
    for number in range(20):
        tasks.echo.enqueue(number)

    worker = TaskWorker(queues, concurrency=2)
    (thread := threading.Thread(target=worker.run)).start()
    try:
        until(lambda: len(tasks.calls) == len(entered) >= 2)
        until(lambda: not list(queues.client.list_jobs("django.mail", "running")))
        assert len(tasks.calls) <= 4
        gate.set()
        until(lambda: len(tasks.calls) == 20)
    finally:
        gate.set()
        worker.stop()
        thread.join()
    assert len(set(entered)) == len(entered) == 20


def test_steps_start_django_tasks_and_a_suspension_is_no_end(tasks, configure, finished):
    queues = configure()
    parent = tasks.divide_all.enqueue([2, 4])
    later = tasks.echo_later.enqueue("later")
    queues.drain(raise_errors=True)
    parent.refresh()
    assert (parent.status, outcome(parent)["errors"], finished()) == ("READY", [], ["SUCCESSFUL"] * 2)

    queues.drain(skip_delays=True, raise_errors=True)
    parent.refresh()
    later.refresh()
    ids, quotients = parent.return_value
    assert (quotients, later.return_value, finished()) == ([1, 2], "later", ["SUCCESSFUL"] * 5)
    assert tasks.calls == ["first", "divide", "divide", "later"]
    child = tasks.divide.get_result(ids[1])
    assert (child.return_value, child.args, child.kwargs, child.task.priority) == (2, [4], {"b": 2}, 5)
    parents = {it.id: it.headers.get("mortarmq-parent") for it in queues.client.peek("django.default")}
    assert [parents[it] for it in (parent.id, *ids)] == [None, parent.id, parent.id]


def test_a_failure_after_a_step_is_no_death_in_the_former_last_attempt(tasks, configure, finished):
    queues = configure(max_attempts=2)
    tasks.fail_once_in_each_step.enqueue()
    queues.drain(skip_delays=True, raise_errors=False)
    assert finished() == ["READY"] * 3 + ["SUCCESSFUL"]


def test_a_step_is_refused_in_a_transaction_of_its_job_but_not_of_its_test(tasks, configure):
    queues = configure()
    tasks.step_in_atomic.enqueue()
    with transaction.atomic(), pytest.raises(Reject, match="'inside' is inside a transaction"):
        queues.drain(raise_errors=True)
    assert tasks.calls == ["outside"]
