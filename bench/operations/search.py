"""Measures complete searches among a million jobs, a busy task beside them, and a list's first page among many tasks.

docs/internals/benchmarking.md describes the method.
"""

import json
import statistics
import sys
import threading
import time
from contextlib import closing
from http.client import HTTPConnection
from typing import Any

from delivery import new_node

JOBS = int(sys.argv[1]) if sys.argv[1:] else 1_000_000
BATCH = 1000
ROUNDS = 5
RATE_SECONDS = 3
SEARCHES = ["tag=customer:4242", "key=4242", "text=108638", "search=108638", "state=canceled", "error=timeout"]


class Api:
    """One connection."""

    def __init__(self, address: str) -> None:
        self.connection = HTTPConnection(address)

    def close(self) -> None:
        self.connection.close()

    def send(self, route: str, body: object = None) -> Any:
        headers = {"Content-Type": "application/json", "X-Narad-Client": "bench"}
        self.connection.request("POST" if body else "GET", route, json.dumps(body) if body else None, headers)
        response = self.connection.getresponse()
        text = response.read()
        assert response.status < 300, text
        return json.loads(text or "null")

    def create(self, task: str) -> None:
        self.send("/v1/topics", {"name": task, "preset": "jobs"})

    def run(self, task: str, messages: list[dict[str, Any]]) -> None:
        """Enqueues jobs and finishes them."""
        self.send(f"/v1/topics/{task}/produce/batch", {"messages": messages})
        left = len(messages)
        while left:
            jobs = self.send(f"/v1/topics/{task}/consume?max=100&wait=5s")["messages"]
            self.send(f"/v1/topics/{task}/ack", {"receipt_handles": [job["receipt_handle"] for job in jobs]})
            left -= len(jobs)

    def search_seconds(self, query: str) -> float:
        began, token, searched = time.monotonic(), "", 0
        while not searched or token:
            page = self.send(f"/v1/jobs?task=orders&{query}&page_token={token}")
            token, searched = page["next_page_token"], searched + page["searched"]
        assert searched == JOBS, searched
        return time.monotonic() - began

    def rate(self) -> float:
        began, jobs = time.monotonic(), 0
        while time.monotonic() < began + RATE_SECONDS:
            self.run("busy", [{"payload": 1}] * 20)
            jobs += 20
        return jobs / (time.monotonic() - began)


def order(number: int) -> dict[str, Any]:
    customer = number % 50_000
    payload = {"order": number, "customer": customer, "note": "Please leave the parcel with the neighbor. " * 4}
    headers = {"mortarmq-tags": json.dumps([f"customer:{customer}"])}
    return {"payload": payload, "key": str(customer), "headers": headers}


def rate_beside_search(api: Api, address: str) -> float:
    has_ended = threading.Event()

    def search() -> None:
        with closing(Api(address)) as own:
            while not has_ended.is_set():
                own.search_seconds("search=108638")

    searcher = threading.Thread(target=search)
    searcher.start()
    try:
        return api.rate()
    finally:
        has_ended.set()
        searcher.join()


def measure_searches() -> None:
    with new_node() as node, closing(Api(node.address("http"))) as api:
        api.create("orders")
        api.create("busy")
        for first in range(0, JOBS, BATCH):
            api.run("orders", [order(number) for number in range(first, first + BATCH)])

        for query in SEARCHES:
            seconds = statistics.median(api.search_seconds(query) for _ in range(3))
            print(f"{query:20} {seconds:5.2f} s among {JOBS:,} done jobs  (target: under 5 s)", flush=True)

        ratios = [rate_beside_search(api, node.address("http")) / api.rate() for _ in range(ROUNDS)]
        print(f"busy task beside searches  ratio {statistics.median(ratios):.2f}  (target: at least 0.7)", flush=True)


def first_page_ms(tasks: int) -> float:
    """Every task has the same number of pending jobs, which are 1,000 in all."""
    with new_node() as node, closing(Api(node.address("http"))) as api:
        for number in range(tasks):
            api.create(f"task-{number}")
            api.send(f"/v1/topics/task-{number}/produce/batch", {"messages": [{"payload": 1}] * (1000 // tasks)})

        times = []
        for _ in range(4 * ROUNDS):
            began = time.monotonic()
            assert len(api.send("/v1/jobs")["jobs"]) == 100
            times.append(1000 * (time.monotonic() - began))
        return statistics.median(times)


def main() -> None:
    few_ms, many_ms = first_page_ms(10), first_page_ms(1000)
    print(f"first page of a list  {many_ms:.0f} ms with 1,000 tasks, {few_ms:.0f} ms with ten", flush=True)
    measure_searches()


if __name__ == "__main__":
    main()
