"""Jobs of five tasks on three nodes, while leaders and workers are killed and a topic moves between shards."""

import json
import os
import random
import runpy
import signal
import subprocess
import sys
import threading
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from typing import NamedTuple

import pytest

from harness import until
from harness.nodes import Cluster, running
from mortarmq.tasks import Job

JOBS = 20_000
"""Reduce this for a quick run. The number of faults follows."""
KILLS = max(JOBS // 1000, 2)
"""Of the leader, and as many of workers."""
CALLERS, WORKERS = 32, 3
HERE = Path(__file__).parent


class Outcome(NamedTuple):
    number: int
    topic: str
    job: Job
    result: dict[str, int]
    seen_at: float


def start_worker(stack, log):
    command = [sys.executable, "-m", "mortarmq", "worker", "faulty_tasks:app"]
    process = stack.enter_context(subprocess.Popen(command, cwd=HERE, stderr=log))
    stack.callback(process.kill)
    return process


def check(outcome, client, runs):
    """Compares what the caller got with the job's trace, and with the runs that the workers have recorded."""
    status = outcome.job.status()
    assert (status["id"], status["topic"], status["result"]) == (outcome.job.id, outcome.topic, outcome.result)
    assert {outcome.result["number"]} == {run["number"] for run in runs} == {outcome.number}, "an id has two jobs"

    events = client.trace(outcome.topic, status["partition"], status["sequence"])["events"]
    (ack,) = (event for event in events if event["stage"] == "acked")
    assert (ack["delivery_id"], ack["attempt"]) == (outcome.result["delivery_id"], outcome.result["attempt"]), events

    leased = {event["delivery_id"] for event in events[: events.index(ack)] if event["stage"] == "leased"}
    assert events[-1] == ack, events
    assert all(run["delivery_id"] in leased and run["time"] < outcome.seen_at for run in runs), "it ran after its ack"


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_each_result_is_that_of_the_committed_ack(tmp_path, monkeypatch):
    seed = int(os.environ.get("TASKS_SEED") or random.getrandbits(32))
    print(f"TASKS_SEED={seed}")
    rng, cluster = random.Random(seed), Cluster(tmp_path)
    monkeypatch.setenv("MORTARMQ_URL", ",".join(node.url for node in cluster.nodes))
    monkeypatch.setenv("RUNS_FILE", str(tmp_path / "runs"))
    monkeypatch.delenv("MORTARMQ_TOKEN", raising=False)

    module = runpy.run_path(str(HERE / "faulty_tasks.py"))
    app, tasks = module["app"], module["TASKS"]
    outcomes, permits = [], threading.Semaphore(0)

    def call(number):
        permits.acquire()
        task = tasks[number % len(tasks)]
        job = task.options(priority=number % 3 if task.name == "ranked" else None).enqueue(number)
        outcomes.append(Outcome(number, task.name, job, job.result(timeout=120), time.monotonic()))

    with running(*cluster.nodes), closing(app), ExitStack() as stack:
        cluster.add_shard()
        log = stack.enter_context((tmp_path / "workers.log").open("w"))
        workers = [start_worker(stack, log) for _ in range(WORKERS)]
        threads = stack.enter_context(ThreadPoolExecutor(CALLERS))
        stack.callback(permits.release, CALLERS)
        stack.callback(threads.shutdown, wait=False, cancel_futures=True)
        calls = [threads.submit(call, number) for number in range(JOBS)]

        def kill_worker():
            victim = workers.pop(rng.randrange(WORKERS))
            victim.kill()
            assert victim.wait() == -signal.SIGKILL, "the worker had exited by itself"
            workers.append(start_worker(stack, log))

        faults = [cluster.fail_over, kill_worker] * KILLS + [lambda: cluster.move(rng.choice(tasks).name)]
        rng.shuffle(faults)
        # Each fault comes early in its own part of the jobs, so that it meets running ones on any machine.
        part = JOBS // len(faults)
        for index, fault in enumerate(faults):
            permits.release(part)
            until(lambda index=index: len(outcomes) >= index * part + part // 4, timeout_s=150, interval_s=0.01)
            fault()

        permits.release(JOBS)
        for future in calls:
            future.result()
        for worker in workers:
            # The newest worker may still be importing its modules, and handles no signal before it has started.
            until(lambda worker=worker: f"worker {worker.pid} started" in Path(log.name).read_text())
            worker.terminate()
        assert [worker.wait() for worker in workers] == [0] * WORKERS

        runs = defaultdict(list)
        for run in map(json.loads, (tmp_path / "runs").read_text().splitlines()):
            runs[run["id"]].append(run)
        assert runs.keys() == {outcome.job.id for outcome in outcomes}
        assert len(runs) == JOBS
        list(threads.map(lambda outcome: check(outcome, app.client, runs[outcome.job.id]), outcomes))

    repeated = sum(len(runs[it.job.id]) > 1 for it in outcomes if it.topic != "flaky")
    print(f"{KILLS} leaders and {KILLS} workers killed; {repeated} jobs ran again because of that")
