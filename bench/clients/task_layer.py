"""Prints what tasks cost: their rates beside the plain clients', and in Python a result's latency and idle CPU."""

import asyncio
import resource
import statistics
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

from job_queues import LOADS, ROUNDS, measure

from harness.nodes import Node, running
from mortarmq import Client
from mortarmq.tasks import App, TaskWorker

LATENCY_SAMPLES = 500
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


def print_rates() -> None:
    print("| Client | Load | Tasks, jobs/s | Plain client, jobs/s | Ratio |\n|---|---|--:|--:|--:|")
    for load in LOADS:
        rounds = [(measure(load, "MortarMQ tasks"), measure(load, "MortarMQ")) for _ in range(ROUNDS)]
        tasks, plain = map(statistics.median, zip(*rounds, strict=True))
        name = f"{load.action}, {load.concurrency} at a time"
        print(f"| {load.language} | {name} | {tasks:,.0f} | {plain:,.0f} | {tasks / plain:.2f} |", flush=True)


def print_result_latency() -> None:
    """Acks by hand, to know when the ack is sent and when it is confirmed."""
    after_sending: list[float] = []
    after_confirming: list[float] = []
    with running_app() as (node, app), ThreadPoolExecutor(1) as waiter:
        task = app.task(lambda: 1, name="one")
        for _ in range(LATENCY_SAMPLES):
            result = waiter.submit(task.enqueue().result)
            returned_at = waiter.submit(time.perf_counter)
            handle = node.http("GET", "/v1/topics/one/consume").json()["receipt_handle"]
            time.sleep(0.005)

            sent_at = time.perf_counter()
            node.http("POST", f"/v1/topics/one/ack?receipt_handle={handle}", {"result": 1})
            confirmed_at = time.perf_counter()
            assert result.result() == 1
            after_sending.append(returned_at.result() - sent_at)
            after_confirming.append(returned_at.result() - confirmed_at)

    for name, samples in [("sent", after_sending), ("confirmed", after_confirming)]:
        cuts = statistics.quantiles(samples, n=100)
        print(f"result after the ack is {name}: median {cuts[49] * 1000:.2f} ms, p99 {cuts[98] * 1000:.2f} ms")


def print_idle_cpu(name: str, node: Node) -> None:
    assert node.process
    # The id of the broker's clock is that of `clock_getcpuclockid` on Linux.
    clocks = [time.CLOCK_PROCESS_CPUTIME_ID, ~node.process.pid << 3 | 2]
    time.sleep(WARM_UP_S)

    before = [time.clock_gettime(clock) for clock in clocks]
    time.sleep(IDLE_S)
    client, broker = ((time.clock_gettime(clock) - start) / IDLE_S for clock, start in zip(clocks, before, strict=True))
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

    print_rates()
    print()
    print_result_latency()
    with running_app() as (node, _):
        print_idle_cpu("no client", node)
    with running_app() as (node, app):
        asyncio.run(measure_waiting_callers(node, app))
    with running_app() as (node, app):
        measure_idle_worker(node, app)


if __name__ == "__main__":
    main()
