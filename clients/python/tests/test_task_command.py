"""`python -m mortarmq worker`."""

import os
import signal
import subprocess
import sys
from contextlib import ExitStack, suppress

import pytest

from harness import until

PROGRAM = """
import asyncio, os, pathlib, time
from mortarmq.tasks import App

app = App()

@app.task(lease=1, backoff=0)
def wait(file: str) -> int:
    pathlib.Path(f"running-{os.getpid()}").touch()
    while not os.path.exists(file):
        time.sleep(0.01)
    return os.getpid()

@app.task(max_attempts=1)
async def fail() -> None:
    raise KeyError("user")

stuck = App()

@stuck.task
async def sleep() -> None:
    pathlib.Path(f"running-{os.getpid()}").touch()
    await asyncio.to_thread(time.sleep, 600)
"""


@pytest.fixture
def launch(app, tmp_path):
    """Starts the command in a process group of its own."""
    (tmp_path / "shop.py").write_text(PROGRAM)

    def kill_group(process):
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)

    def launch(*arguments):
        command = [sys.executable, "-m", "mortarmq", "worker", *arguments]
        process = subprocess.Popen(command, cwd=tmp_path, stderr=subprocess.PIPE, text=True, start_new_session=True)
        stack.enter_context(process)
        stack.callback(kill_group, process)
        return process

    with ExitStack() as stack:
        yield launch


def enqueue(app, name, **arguments):
    until(lambda: any(topic["name"] == name for topic in app.client.list_topics()))
    return app.job(app.client.publish(name, arguments).id)


def running_pids(directory):
    return {int(file.name.removeprefix("running-")) for file in directory.glob("running-*")}


def read_until(process, text):
    output = ""
    while text not in output:
        assert (line := process.stderr.readline()), output
        output += line
    return output


def test_logs_and_sigterm(app, launch, tmp_path):
    worker = launch("shop:app", "--concurrency", "1")
    failed = enqueue(app, "fail")
    until(lambda: failed.status()["state"] == "dead")
    running = enqueue(app, "wait", file="done")
    until(lambda: running_pids(tmp_path))
    waiting = enqueue(app, "wait", file="done")

    worker.terminate()
    log = read_until(worker, "is stopping; running jobs: 1")
    (tmp_path / "done").touch()
    assert worker.wait() == 0

    assert {running.result(0)} == running_pids(tmp_path) - {worker.pid}
    assert (waiting.status()["state"], waiting.status()["attempts"]) == ("pending", 0)
    for text in ("wait: created its topic", "concurrency 1, for wait, fail", f"{failed.id} failed", "KeyError: 'user'"):
        assert text in log


@pytest.mark.parametrize("processes", ["1", "2"])
def test_thread_of_a_job_does_not_outlast_the_grace_period(app, launch, tmp_path, processes):
    worker = launch("shop:stuck", "--grace", "0.1", "--processes", processes)
    job = enqueue(app, "sleep")
    until(lambda: running_pids(tmp_path))

    worker.terminate()
    assert worker.wait(10) == 0
    assert (job.status()["state"], job.status()["attempts"]) == ("pending", 0)


def test_only_named_tasks(app, launch):
    read_until(launch("shop", "--task", "fail"), "started")
    assert [topic["name"] for topic in app.client.list_topics()] == ["fail"]


def test_processes_are_replaced_and_finish_their_jobs(app, launch, tmp_path):
    parent = launch("shop:app", "--processes", "2")
    jobs = [enqueue(app, "wait", file="done") for _ in range(2)]
    until(lambda: len(running_pids(tmp_path)) == 2)

    os.kill(killed := min(running_pids(tmp_path)), signal.SIGKILL)
    until(lambda: len(running_pids(tmp_path)) == 3)

    # Ctrl-C signals the whole group.
    os.killpg(parent.pid, signal.SIGINT)
    for _ in range(2):
        read_until(parent, "is stopping")
    (tmp_path / "done").touch()
    assert parent.wait() == 0
    assert {job.result(0) for job in jobs} == running_pids(tmp_path) - {killed}


def test_processes_end_with_their_parent(launch):
    parent = launch("shop:app", "--processes", "2")
    for _ in range(2):
        read_until(parent, "started")

    parent.kill()
    # The pipe ends only when every process that has inherited it has ended.
    assert parent.stderr.read() == ""


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ("shop.py", "expected a module and a name"),
        ("missing:app --processes 2", "No module named 'missing'"),
        ("shop:wait", "is not a mortarmq.tasks.App"),
        ("shop --task wiat", "no task named wiat; it has wait, fail"),
        ("shop --concurrency 0", "at least 1"),
    ],
)
def test_mistakes_are_named(launch, arguments, text):
    process = launch(*arguments.split())
    output = process.stderr.read()
    assert (process.wait(), text in output, "Traceback" in output) == (2, True, False), output
