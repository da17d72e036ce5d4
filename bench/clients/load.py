"""One Python load of `job_queues.py`, which describes the arguments, or of `task_layer.py`."""

import itertools
import os
import sys
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import dramatiq
from dramatiq.brokers.redis import RedisBroker

from mortarmq import Client, Worker
from mortarmq.tasks import App, TaskWorker

queue, port, action = sys.argv[1:4]
concurrency, jobs = map(int, sys.argv[4:])
JOB = {"text": "x" * 245}
counts = itertools.count(1)


def count(_: object) -> None:
    if (done := next(counts)) in (jobs // 5, jobs):
        print(done, flush=True)
    if done == jobs:
        os._exit(0)


def open_mortarmq() -> tuple[Callable[[], object], Callable[[], object]]:
    client = Client(f"http://127.0.0.1:{port}")
    client.create_topic("jobs")
    worker = Worker(client, "jobs", lambda message: count(message.json()), concurrency=concurrency)
    return lambda: client.publish("jobs", JOB), worker.run


def open_tasks() -> tuple[Callable[[], object], Callable[[], object]]:
    app = App(Client(f"http://127.0.0.1:{port}"))

    @app.task
    def measure(text: str) -> int:
        count(text)
        return len(text)

    return lambda: measure.enqueue(JOB["text"]), TaskWorker(app, concurrency=concurrency).run


def open_dramatiq() -> tuple[Callable[[], object], Callable[[], object]]:
    broker = RedisBroker(host="127.0.0.1", port=int(port))  # type: ignore[no-untyped-call]
    actor = dramatiq.actor(broker=broker)(count)
    return lambda: actor.send(JOB), dramatiq.Worker(broker, worker_threads=concurrency).start


def keep_enqueuing() -> None:
    while True:
        count(enqueue())


enqueue, work = {"MortarMQ": open_mortarmq, "MortarMQ tasks": open_tasks, "Dramatiq": open_dramatiq}[queue]()
if action == "enqueue":
    for _ in range(concurrency):
        threading.Thread(target=keep_enqueuing).start()
else:
    with ThreadPoolExecutor(8) as threads:
        list(threads.map(lambda _: enqueue(), range(jobs)))
    work()
threading.Event().wait()
