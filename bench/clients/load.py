"""One Python load of `job_queues.py`, which describes the arguments."""

import math
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

import dramatiq
from dramatiq.brokers.redis import RedisBroker

from mortarmq import Client
from mortarmq.tasks import App, TaskWorker, step

queue_name, port, action = sys.argv[1:4]
size, seconds = int(sys.argv[4]), float(sys.argv[5])
INPUT = {"to": "x" * 240}
NAMES = [f"job{number}" for number in range(100 if action == "spread" else 1)]
WARM_UP_S = 0.3
BACKLOG_MAX = 12_000 * seconds
KEYS = [f"key{number}" for number in range(100)]
BATCH = 5000 if action == "ordered" else 500
"""A request has the jobs of one key, so with small requests the backlog would be too short."""
done: list[None] = []
"""One item for each job, because threads can append without a lock."""


class Queue(NamedTuple):
    enqueue: Callable[[], Any]
    enqueue_batch: Callable[[], object]
    work: Callable[[int], object]


def handle(_: dict[str, str]) -> None:
    done.append(None)


def run_steps(_: dict[str, str]) -> None:
    for number in range(size):
        step.run(f"step {number}", int, number)
    done.extend([None] * size)


def pass_through(_: object) -> Iterator[None]:
    yield


def open_tasks() -> Queue:
    app = App(Client(f"http://127.0.0.1:{port}"))
    if action == "middleware":
        app.middleware(pass_through)
    is_ordered = action == "ordered"
    tasks = [app.task(name=name, ordered=is_ordered)(run_steps if action == "steps" else handle) for name in NAMES]
    targets = [tasks[0].options(key=key) for key in KEYS] if is_ordered else tasks
    return Queue(
        lambda: tasks[0].enqueue(INPUT),
        lambda: [it.enqueue_many([INPUT] * (BATCH // len(targets))) for it in targets],
        lambda concurrency: TaskWorker(app, concurrency=concurrency).run(),
    )


def open_dramatiq() -> Queue:
    broker = RedisBroker(host="127.0.0.1", port=int(port))  # type: ignore[no-untyped-call]
    actors = [dramatiq.actor(broker=broker, actor_name=name)(handle) for name in NAMES]

    def enqueue_batch() -> None:
        with ThreadPoolExecutor(8) as threads:
            list(threads.map(lambda number: actors[number % len(actors)].send(INPUT), range(BATCH)))

    return Queue(
        lambda: actors[0].send(INPUT),
        enqueue_batch,
        lambda concurrency: dramatiq.Worker(broker, worker_threads=concurrency).start(),
    )


def start(target: Callable[..., object], *arguments: object) -> None:
    threading.Thread(target=target, args=arguments, daemon=True).start()


def mark_window(backlog: float = math.inf) -> None:
    """Ends early if the backlog runs out."""
    while not done:
        time.sleep(0.01)
    for length, share in [(WARM_UP_S, 0.4), (seconds, 0.95)]:
        ends_at = time.monotonic() + length
        while len(done) < backlog * share and time.monotonic() < ends_at:
            time.sleep(0.01)
        print(len(done), flush=True)


def mark_jobs() -> None:
    """Each step of a job is slower than the last if their cost grows, so only whole jobs count."""
    for length in [WARM_UP_S, seconds]:
        ends_at = time.monotonic() + length
        while time.monotonic() < ends_at:
            queue.enqueue().result()
        print(len(done), flush=True)


def keep_enqueuing() -> None:
    while True:
        queue.enqueue()
        done.append(None)


def fill() -> int:
    """The limit on the time keeps the backlog of a slower queue short."""
    ends_at = time.monotonic() + seconds
    stored = 0
    while stored < BACKLOG_MAX and time.monotonic() < ends_at:
        queue.enqueue_batch()
        stored += BATCH
    return stored


queue = {"MortarMQ": open_tasks, "Dramatiq": open_dramatiq}[queue_name]()
if action == "enqueue":
    for _ in range(size):
        start(keep_enqueuing)
    mark_window()
elif action == "steps":
    start(queue.work, 1)
    mark_jobs()
else:
    backlog = fill()
    start(queue.work, size)
    mark_window(backlog)
os._exit(0)
