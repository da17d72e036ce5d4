"""The programs that a job starts are part of it, and a job's process behaves like an ordinary program."""

import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from harness import until
from harness.nodes import free_port

from .sites import is_alive

# The shell stays between the job and the converter. `timeout` gives the converter a process group of its own.
WAITS = "timeout 600 sh converter.sh {} && true"
LEAVES = "timeout 600 sh converter.sh {} &"
DETACHES = "setsid -w sh -c 'sh converter.sh {} &'"
MAIN = "node_modules/mortarmq/dist/command/main.js"

only_python = pytest.mark.parametrize("language", ["python"])
only_typescript = pytest.mark.parametrize("language", ["typescript"])


def convert(site, task, command, does="return", name="job"):
    """Returns the job, and the pid of its converter once that runs."""
    job = site.enqueue(task, does, name=name, command=command.format(name))
    pids = site.directory / f"{name}.pids"
    return job, int(until(lambda: pids.exists() and pids.read_text().split(), timeout_s=60)[0])


def result_of(site, job):
    status = site.wait_for_end(job)
    assert status["state_name"] == "done", status
    return status["result"]


def outcomes(site, job):
    """A release before the job has started, as on a busy machine, is left out."""
    return [lease.outcome for lease in site.leases(job) if lease.outcome != "released"]


def wait_for_log(worker, text):
    until(lambda: text in worker.log(), timeout_s=60)


@pytest.mark.parametrize("task", ["convert_timed", "convert_timed_async"])
def test_timeout_ends_the_programs_before_the_retry(site, task):
    site.start(program="converters")
    job, _ = convert(site, task, WAITS)
    assert result_of(site, job) == []


def test_job_that_waits_for_its_program_stops_without_its_neighbor(site):
    site.start(program="converters")
    run = site.wait_for_start(site.enqueue("plain", "hold"))
    task = "convert_timed" if site.language == "python" else "convert_timed_async"
    job, _ = convert(site, task, WAITS, "ignore_signal")
    assert result_of(site, job) == []

    site.open_gate()
    assert result_of(site, run.job) == run.name


@pytest.mark.parametrize("task", ["convert", "convert_async"])
def test_failure_ends_only_the_programs_of_its_job(site, task):
    site.start(program="converters")
    neighbor, spared = convert(site, "convert_async", WAITS, name="neighbor")
    job, _ = convert(site, task, LEAVES, "raise")
    assert result_of(site, job) == []

    assert is_alive(spared)
    site.open_gate()
    assert (result_of(site, neighbor), outcomes(site, neighbor)) == ([], ["acked"])


@pytest.mark.parametrize(("does", "command"), [("return", LEAVES), ("reject", DETACHES)])
def test_program_outlives_a_success_and_a_daemon_a_failure(site, does, command):
    site.start(program="converters")
    job, converter = convert(site, "convert_async", command, does)
    site.wait_for_end(job)
    assert is_alive(converter)


def test_pending_work_is_no_result(site):
    site.start(program="converters")
    status = site.wait_for_end(site.enqueue("hurry", "return"))
    assert (status["state_name"], status["last_error"].split(";")[0]) in [
        ("dead", "TypeError: the handler returned a pending future instead of doing its work"),
        ("dead", "TypeError: the handler returned promises"),
    ]


def test_crash_ends_the_programs_before_the_retry(site):
    site.start(program="converters")
    job, _ = convert(site, "convert_async", WAITS)
    os.kill(site.records.lines("convert")[-1]["pid"], signal.SIGKILL)
    assert result_of(site, job) == []


@pytest.mark.parametrize("task", ["convert", "convert_async"])
def test_programs_end_with_a_killed_parent(site, task):
    worker = site.start(program="converters")
    convert(site, task, WAITS)
    os.killpg(worker.process.pid, signal.SIGKILL)
    until(lambda: not worker.pids())


@pytest.mark.parametrize(("does", "expected"), [("return", []), ("reject", ["rejected"])])
def test_stop_that_reaches_a_program_costs_no_attempt(site, does, expected):
    worker = site.start(program="converters")
    job, converter = convert(site, "convert_async", WAITS, does)
    worker.process.terminate()
    wait_for_log(worker, "is stopping")

    for pid in [site.records.lines("convert")[-1]["pid"], converter]:
        os.kill(pid, signal.SIGTERM)
    assert worker.process.wait(60) == 0
    assert outcomes(site, job) == expected


def test_crash_during_a_stop_costs_no_attempt(site):
    worker = site.start()
    run = site.wait_for_start(site.enqueue("plain", "hold"))
    worker.process.terminate()
    wait_for_log(worker, "is stopping")

    os.kill(run.pid, signal.SIGKILL)
    assert worker.process.wait(60) == 0
    assert outcomes(site, run.job) == []


@only_typescript
@pytest.mark.parametrize("reaches_child", [False, True])
def test_listener_gets_the_signal_after_the_last_job(site, reaches_child):
    worker = site.start(program="converters", EXIT_ON_SIGTERM="1")
    run = site.wait_for_start(site.enqueue("plain", "hold"))
    for pid in [worker.process.pid, run.pid][: 1 + reaches_child]:
        os.kill(pid, signal.SIGTERM)
    wait_for_log(worker, "is stopping")

    ticked_at = run.last_seen
    until(lambda: site.records.lines("listener") or run.last_seen > ticked_at + 0.5)
    site.open_gate()
    assert worker.process.wait(60) == 0
    assert outcomes(site, run.job) == ["acked"]
    assert run.pid in [line["pid"] for line in site.records.lines("listener")]


@pytest.mark.long
def test_neighbor_outlasts_the_grace_period_once_a_timed_out_job_has_stopped(site):
    worker = site.start(program="converters", grace_s=15)
    run = site.wait_for_start(site.enqueue("plain", "hold"))
    slow = site.enqueue("slow_to_stop", "hold")
    wait_for_log(worker, "has not stopped")
    (site.directory / "stop").touch()
    site.wait_for_end(slow)

    stopped_at = site.records.runs(run.job)[0].last_seen
    until(lambda: not is_alive(run.pid) or site.records.runs(run.job)[0].last_seen > stopped_at + 16, timeout_s=90)
    site.open_gate()
    assert result_of(site, run.job) == run.name


def test_only_job_of_a_process_runs_on_its_main_thread_and_prints_at_once(site):
    worker = site.start("--concurrency=1", program="converters", PYTHONUNBUFFERED="")
    assert result_of(site, site.enqueue("greet", "return")) is True
    assert "hello from a job" in worker.log()


@only_python
def test_first_process_of_a_container_reaps_orphans(site):
    namespace = ["unshare", "--map-root-user", "--pid", "--fork", "--kill-child", "--mount-proc"]
    if subprocess.run([*namespace, "true"], capture_output=True).returncode:
        pytest.skip("this machine allows no pid namespace")
    worker = site.run([*namespace, sys.executable, "-m", "mortarmq", "worker", "converters"], {"LEASE_S": "30"})
    assert worker.wait_until_started(), worker.log()
    job, _ = convert(site, "convert", LEAVES)
    result_of(site, job)

    orphans = []
    for pid in worker.pids():
        with suppress(OSError):
            orphans += [pid] if Path(f"/proc/{pid}/comm").read_text() == "timeout\n" else []
    site.open_gate()
    (orphan,) = orphans
    until(lambda: not os.path.exists(f"/proc/{orphan}"))


@only_typescript
def test_worker_runs_under_a_launcher(site):
    """The cluster mode of PM2 removes its orders from the environment, and imports the command."""
    launcher = "const { SCRIPT } = process.env; delete process.env.SCRIPT; import(SCRIPT);"
    (site.directory / "launcher.cjs").write_text(launcher)
    worker = site.run(["node", "launcher.cjs", "converters.mjs"], {"SCRIPT": f"./{MAIN}", "LEASE_S": "30"})
    assert worker.wait_until_started(), worker.log()
    assert result_of(site, site.enqueue("greet", "return")) is True


@only_typescript
def test_job_can_be_debugged(site):
    worker = site.run(["node", f"--inspect=127.0.0.1:{free_port()}", MAIN, "converters.mjs"], {"LEASE_S": "30"})
    assert worker.wait_until_started(), worker.log()
    assert f"Debugger listening on {result_of(site, site.enqueue('greet', 'return'))}" in worker.log()


@only_typescript
def test_processes_need_no_common_clock(site):
    """In Bun and Deno, `hrtime` counts from the start of each process. Here, each child is far ahead instead."""
    shift = "const { bigint } = process.hrtime; process.hrtime.bigint = () => bigint() + 10n ** 15n;"
    (site.directory / "clock.cjs").write_text(f"if (process.env.MORTARMQ_WORKER_PARENT) {{ {shift} }}")
    site.start(program="converters", NODE_OPTIONS="--require ./clock.cjs")
    assert result_of(site, site.enqueue("greet", "return")) is True
