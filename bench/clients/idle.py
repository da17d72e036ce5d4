"""Prints the CPU time that Python and the broker take for callers and workers that only wait."""

import asyncio
import os
import resource
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from job_queues import cpu_seconds

from harness.nodes import Node, running
from mortarmq import Client
from mortarmq.tasks import App, TaskWorker

WAITERS = 1000
IDLE_TASKS = 100
WARM_UP_S = 5
IDLE_S = 30


@contextmanager
def running_app() -> Iterator[tuple[Node, App]]:
    with tempfile.TemporaryDirectory() as directory:
        node = Node(Path(directory))
        with running(node), closing(App(Client(node.url))) as app:
            yield node, app


def print_idle_cpu(name: str, node: Node) -> None:
    assert node.process
    pids = [os.getpid(), node.process.pid]
    time.sleep(WARM_UP_S)

    before = [cpu_seconds(pid) for pid in pids]
    time.sleep(IDLE_S)
    client, broker = ((cpu_seconds(pid) - start) / IDLE_S for pid, start in zip(pids, before, strict=True))
    print(f"{name}: {client:.1%} of a core in Python, and {broker:.1%} in the broker", flush=True)


async def measure_waiting_callers(node: Node, app: App) -> None:
    task = app.task(lambda: None, name="never")
    jobs = await asyncio.gather(*(task.aenqueue() for _ in range(WAITERS)))
    waiters = [asyncio.create_task(job.aresult()) for job in jobs]
    await asyncio.to_thread(print_idle_cpu, f"{WAITERS:,} waiting callers", node)

    assert all(waiter.cancel() for waiter in waiters)
    await asyncio.wait(waiters)
    await app.aclose()


def measure_idle_worker(node: Node, app: App) -> None:
    for number in range(IDLE_TASKS):
        app.task(lambda: None, name=f"idle{number}")
    worker = TaskWorker(app)
    (thread := threading.Thread(target=worker.run)).start()
    print_idle_cpu(f"a worker with {IDLE_TASKS} idle tasks", node)

    assert thread.is_alive()
    worker.stop()
    thread.join()


def main() -> None:
    # Each waiting caller has a connection.
    _, highest = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (highest, highest))

    with running_app() as (node, _):
        print_idle_cpu("no client", node)
    with running_app() as (node, app):
        asyncio.run(measure_waiting_callers(node, app))
    with running_app() as (node, app):
        measure_idle_worker(node, app)


if __name__ == "__main__":
    main()
