"""`python -m mortarmq worker`."""

import os
import signal
import socket
import subprocess
import sys
import tomllib
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest

from harness import until
from mortarmq import Client
from mortarmq.tasks import App, JobFailedError
from mortarmq.testing import Broker

PROGRAM = """
import asyncio, atexit, ctypes, logging, multiprocessing, os, pathlib, socket, ssl, subprocess, sys, time
from concurrent.futures import ThreadPoolExecutor
from mortarmq import Client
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

other = App()

@other.task(max_attempts=1)
def refuse(text: str) -> None:
    raise ValueError(text)

@other.task(max_attempts=1)
def children() -> list[int | None]:
    processes = [multiprocessing.get_context(it).Process(target=time.sleep, args=(600,)) for it in ("fork", "spawn")]
    program = subprocess.Popen(["sleep", "600"])
    program.terminate()
    for process in processes:
        process.start()
        process.terminate()
        process.join()
    return [program.wait(), *(process.exitcode for process in processes)]

@other.task(max_attempts=1, timeout=1)
def convert() -> None:
    subprocess.run(["sh", "-c", "touch running-$$; exec sleep 600"])

@other.task(max_attempts=1)
def crash() -> None:
    pathlib.Path(f"running-{subprocess.Popen(['sleep', '600']).pid}").touch()
    ctypes.string_at(0)

@other.task
def measure(text: str) -> int:
    return len(text)

@other.task
def repeat(count: int) -> str:
    return "x" * count

@other.task(max_attempts=1, timeout=0.2)
def spin() -> None:
    pathlib.Path(f"running-{os.getpid()}").touch()
    while True:
        time.sleep(0.01)

@other.task
def wait_on_thread(job: str) -> None:
    with ThreadPoolExecutor() as threads:
        threads.submit(other.job(job).result).result()

def with_port():
    other.listener = socket.create_server(("127.0.0.1", int(os.environ["PORT"])))
    return other

def with_tracing():
    from mortarmq.otel import OpenTelemetry
    from opentelemetry.sdk.trace import TracerProvider, export

    provider = TracerProvider()
    exporter = export.ConsoleSpanExporter(out=sys.stderr, formatter=lambda span: f"span {span.name}\\n")
    provider.add_span_processor(export.SimpleSpanProcessor(exporter))
    traced = App(Client(tracing=OpenTelemetry(provider)))
    traced.task(wait.__wrapped__)
    return traced

def with_broken_logging():
    logging.basicConfig()
    logging.getLogger("mortarmq").addFilter(lambda record: 1 / ("started" not in record.msg))
    return other

def with_logging():
    logging.basicConfig(filename="app.log", format="app: %(message)s")
    atexit.register(logging.warning, "cleaned up")
    return other

def with_context():
    secure = App(Client(tls_ca=ssl.create_default_context(cafile=os.environ["CA"])))
    secure.task(measure.__wrapped__)
    return secure

def with_hooks():
    def note(text):
        with open("events", "a") as file:
            print(text, file=file)

    async def close():
        await asyncio.sleep(0.2)
        note(f"stop {os.getpid()}")

    other.on_start(lambda: note(f"start {os.getpid()}"))
    other.on_stop(close)
    other.on_dead(lambda job: note(f"dead {job.task} {job.id} {job.error.partition(':')[0]}"))
    return other

def with_slow_hook():
    app.on_stop(lambda: time.sleep(1.5) or pathlib.Path("stopped").touch())
    return app

def with_logging_in_a_hook():
    import logging.config

    handlers = {"file": {"class": "logging.FileHandler", "filename": "events"}}
    config = {"version": 1, "handlers": handlers, "root": {"handlers": ["file"]}}
    other.on_start(lambda: logging.config.dictConfig(config))
    return other

def with_failing_hook():
    other.on_start(lambda: {}["database"])
    return other

def with_error_tracker():
    # As Sentry does, it sees records without being a handler.
    def track(record):
        if record.levelno >= logging.ERROR:
            with open("events", "a") as file:
                print(record.task, record.job_id, record.attempt, file=file)
        return True

    logging.getLogger("mortarmq").addFilter(track)
    return other

stuck = App()

@stuck.task
async def sleep() -> None:
    pathlib.Path(f"running-{os.getpid()}").touch()
    await asyncio.to_thread(time.sleep, 600)
"""

WINDOWS = """
import os, signal, time, types
del os.fork, os.register_at_fork, os.killpg, signal.SIGKILL, signal.SIGHUP, signal.pthread_sigmask, time.clock_gettime
import mortarmq._command
mortarmq._command.os = types.SimpleNamespace(name="nt")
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


def is_running(pid):
    with suppress(OSError):
        return ") Z " not in Path(f"/proc/{pid}/stat").read_text()


def read_until(process, text):
    output = ""
    while text not in output:
        assert (line := process.stderr.readline()), output
        output += line
    return output


def test_logs_and_sigterm(app, launch, tmp_path):
    worker = launch("shop:app", "--concurrency", "1")
    failed = enqueue(app, "fail")
    until(lambda: failed.status()["state_name"] == "dead")
    running = enqueue(app, "wait", file="done")
    until(lambda: running_pids(tmp_path))
    waiting = enqueue(app, "wait", file="done")

    worker.terminate()
    log = read_until(worker, "is stopping; running jobs: 1")
    (tmp_path / "done").touch()
    assert worker.wait() == 0

    assert {running.result(0)} == running_pids(tmp_path) - {worker.pid}
    assert (waiting.status()["state_name"], waiting.status()["attempts"]) == ("pending", 0)
    for text in (
        "wait: created its topic",
        "concurrency 1, for wait, fail",
        f"{failed.id} is dead",
        "KeyError: 'user'",
    ):
        assert text in log


@pytest.mark.parametrize("processes", ["1", "2"])
def test_thread_of_a_job_does_not_outlast_the_grace_period(app, launch, tmp_path, processes):
    worker = launch("shop:stuck", "--grace", "0.1", "--processes", processes)
    job = enqueue(app, "sleep")
    until(lambda: running_pids(tmp_path))

    worker.terminate()
    assert worker.wait(10) == 0
    assert (job.status()["state_name"], job.status()["attempts"]) == ("pending", 0)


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


def test_jobs_can_start_and_stop_processes(app, launch):
    launch("shop:other")
    assert enqueue(app, "children").result(50) == [-signal.SIGTERM] * 3


def test_timeout_also_kills_the_programs_of_a_job(app, launch, tmp_path):
    launch("shop:other")
    with pytest.raises(JobFailedError, match="exceeded its timeout"):
        enqueue(app, "convert").result(30)

    (program,) = running_pids(tmp_path)
    until(lambda: not is_running(program))


def test_segmentation_fault_names_its_job_and_ends_its_programs(app, launch, tmp_path):
    worker = launch("shop:other")
    job = enqueue(app, "crash")
    with pytest.raises(JobFailedError, match="WorkerLostError: the job's process was killed by SIGSEGV"):
        job.result(30)
    read_until(worker, f"the job {job.id} is dead")
    assert enqueue(app, "measure", text="x" * 900_000).result(30) == 900_000
    jobs = [enqueue(app, "repeat", count=2**20 - 2) for _ in range(10)]
    assert [len(job.result(30)) for job in jobs] == [2**20 - 2] * 10
    until(lambda: not any(map(is_running, running_pids(tmp_path))))


def test_process_is_replaced_after_it_has_interrupted_a_thread(app, launch, tmp_path):
    launch("shop:other")
    with pytest.raises(JobFailedError, match="exceeded its timeout"):
        enqueue(app, "spin").result(30)
    until(lambda: not any(map(is_running, running_pids(tmp_path))))
    assert enqueue(app, "measure", text="abc").result(30) == 3


def test_app_that_binds_a_port_can_isolate_a_suspect(app, launch, monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as free:
        monkeypatch.setenv("PORT", str(free.getsockname()[1]))
    launch("shop:with_port")
    assert enqueue(app, "measure", text="a").result(30) == 1

    with pytest.raises(JobFailedError, match="SIGSEGV"):
        enqueue(app, "crash").result(40)
    assert enqueue(app, "measure", text="ab").result(30) == 2


def test_wait_on_a_thread_without_the_context_is_reported(app, launch):
    worker = launch("shop:other")
    read_until(worker, "started")
    enqueue(app, "wait_on_thread", job=app.client.publish("measure", {"text": ""}, delay=3600).id)
    read_until(worker, "copy_context")


def test_last_settlement_has_its_span(app, launch, tmp_path):
    worker = launch("shop:with_tracing")
    enqueue(app, "wait", file="done")
    until(lambda: running_pids(tmp_path))
    worker.terminate()
    read_until(worker, "is stopping")

    (tmp_path / "done").touch()
    assert worker.stderr.read() == "span process wait\nspan ack wait\n"


def events(directory):
    file = directory / "events"
    return file.read_text().splitlines() if file.exists() else []


def test_each_process_runs_the_hooks(app, launch, tmp_path):
    worker = launch("shop:with_hooks", "--task", "measure", "--max-jobs", "1")
    assert read_until(worker, "started").endswith("for measure\n")
    assert enqueue(app, "measure", text="a").result(30) == 1
    until(lambda: len(events(tmp_path)) == 3)
    assert enqueue(app, "measure", text="ab").result(30) == 2
    worker.terminate()
    assert worker.wait() == 0

    for pid in [line.split()[1] for line in events(tmp_path) if "start" in line][:2]:
        assert [line for line in events(tmp_path) if line.endswith(f" {pid}")] == [f"start {pid}", f"stop {pid}"]


def test_stop_hook_has_a_grace_period_of_its_own(app, launch, tmp_path):
    worker = launch("shop:with_slow_hook", "--grace", "4")
    enqueue(app, "wait", file="go")
    until(lambda: running_pids(tmp_path))
    worker.terminate()
    read_until(worker, "has outlasted the grace period")
    assert (worker.wait(), (tmp_path / "stopped").exists()) == (0, True)


def test_start_hook_can_configure_logging(app, launch, tmp_path):
    launch("shop:with_logging_in_a_hook")
    job = enqueue(app, "crash")
    until(lambda: any(f"the job {job.id} is dead" in line for line in events(tmp_path)))
    lines = events(tmp_path)
    created = sum(line.endswith(": created its topic") for line in lines)
    assert created > 0
    assert "started" in lines[created]


def test_failing_start_hook_fails_the_command(launch):
    worker = launch("shop:with_failing_hook")
    output = worker.stderr.read()
    assert (worker.wait(), "KeyError: 'database'" in output, "started" in output) == (1, True, False)


def test_on_dead_follows_a_crash_and_a_timeout(app, launch, tmp_path):
    read_until(launch("shop:with_hooks"), "started")
    crashed, timed_out = enqueue(app, "crash"), enqueue(app, "convert")
    expected = {f"dead crash {crashed.id} WorkerLostError", f"dead convert {timed_out.id} HandlerTimeoutError"}
    until(lambda: expected <= set(events(tmp_path)))


@pytest.mark.parametrize("task", ["crash", "convert"])
def test_death_with_its_process_is_one_error_in_the_app(app, launch, tmp_path, task):
    worker = launch("shop:with_error_tracker")
    job = enqueue(app, task)
    until(lambda: events(tmp_path))
    worker.terminate()

    assert worker.stderr.read().count(" ERROR ") == 1
    assert events(tmp_path) == [f"{task} {job.id} 1"]


def test_error_text_forges_no_line_of_the_log(app, launch):
    worker = launch("shop:other")
    with pytest.raises(JobFailedError):
        enqueue(app, "refuse", text="\x1b[2K\nforged\rforged\u2028forged\u202e").result(30)
    worker.terminate()

    log = worker.stderr.read()
    assert ("is dead" in log, "Traceback" in log, "\x1b" in log, "\u202e" in log) == (True, True, False, False)
    assert not [line for line in log.splitlines() if line.startswith("forged")]


def test_failing_log_filter_ends_no_process(app, launch):
    worker = launch("shop:with_broken_logging")
    read_until(worker, "ZeroDivisionError")
    assert enqueue(app, "measure", text="a").result(30) == 1
    worker.terminate()
    assert "ended with status" not in worker.stderr.read()


def test_supervisor_logs_through_the_app_and_lets_it_clean_up(launch, tmp_path):
    worker = launch("shop:with_logging")
    log = tmp_path / "app.log"
    until(lambda: log.exists() and f"app: worker {worker.pid} started" in log.read_text())

    worker.terminate()
    assert (worker.stderr.read(), worker.wait()) == ("", 0)
    assert log.read_text().endswith("is stopping; running jobs: 0\napp: cleaned up\n")


@pytest.mark.parametrize("target", ["shop:with_context", "shop:other"], ids=["context", "file"])
def test_supervisor_uses_the_tls_settings_of_the_app(launch, tmp_path, monkeypatch, target):
    subprocess.run([os.environ["MORTARMQ_BINARY"], "init"], cwd=tmp_path, check=True, capture_output=True)
    config = tomllib.loads((tmp_path / "mortarmq.toml").read_text())
    ca = str(tmp_path / "mortarmq-ca.pem")
    with Broker(**{name: str(tmp_path / config[name]) for name in ("tls_cert", "tls_key")}) as broker:
        url = f"https://127.0.0.1:{broker.url.rpartition(':')[2]}"
        monkeypatch.setenv("MORTARMQ_URL", url)
        monkeypatch.setenv("CA" if target == "shop:with_context" else "MORTARMQ_TLS_CA", ca)
        worker = launch(target, "--task", "measure")

        with closing(App(Client(url, tls_ca=ca))) as app:
            assert enqueue(app, "measure", text="abc").result(30) == 3
        worker.terminate()
        assert worker.wait() == 0


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ("shop.py", "expected a module and a name"),
        ("missing:app --processes 2", "No module named 'missing'"),
        ("shop:wait", "is not a mortarmq.tasks.App"),
        ("shop --task wiat", "no task named wiat; it has wait, fail"),
        ("shop --concurrency 0", "at least 1"),
        ("shop --max-memory 512", "a size with a unit"),
    ],
)
def test_mistakes_are_named(launch, arguments, text):
    process = launch(*arguments.split())
    output = process.stderr.read()
    assert (process.wait(), text in output, "Traceback" in output) == (2, True, False), output


@pytest.mark.parametrize("end", ["stop", "kill"])
def test_several_processes_on_windows(app, launch, tmp_path, monkeypatch, end):
    """Every process lacks the calls that only Unix has."""
    (tmp_path / "sitecustomize.py").write_text(WINDOWS)
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join([str(tmp_path), *sys.path]))
    worker = launch("shop:app", "--processes", "2")
    read_until(worker, "started")
    jobs = [enqueue(app, "wait", file="done") for _ in range(2)]
    until(lambda: len(running_pids(tmp_path)) == 2)

    worker.send_signal(signal.SIGINT) if end == "stop" else worker.kill()
    for _ in jobs:
        read_until(worker, "is stopping; running jobs: 1")
    (tmp_path / "done").touch()
    assert {job.result(30) for job in jobs} == running_pids(tmp_path)
    assert worker.wait() == (0 if end == "stop" else -signal.SIGKILL)
    until(lambda: not any(map(is_running, running_pids(tmp_path))))

    assert launch("shop:missing", "--processes", "2").wait() == 2
