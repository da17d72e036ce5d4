"""The jobs of one tenant meet an API's rate limit, and pause their task or their key."""

import threading
import time
from collections import Counter
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from harness import until
from harness.nodes import Cluster, running

from .sites import Site

JOBS = 300
OTHER_JOBS = 50
WORKERS = 2
CONCURRENCY = 4
CALLS_BEFORE_LIMIT = 40
CLOCK_ERROR_S = 0.1


class Api(ThreadingHTTPServer):
    """Accepts some calls of the tenant `acme`, then answers it 429 for a time, and then accepts all.

    The limit lasts for `limit_s` seconds, and then until `may_end`, so that no test races against its end.
    """

    request_queue_size = 128

    def __init__(self, limit_s):
        super().__init__(("127.0.0.1", 0), _Call)
        self.limit_s = limit_s
        self.may_end = False
        self.accepted = []
        self.refused = []
        """The worker of each call that got 429, and the number of whole limits that had passed since the first."""
        self._limit_start = None
        self._lock = threading.Lock()

    def admit(self, worker, tenant, job):
        with self._lock:
            if tenant == "acme" and len(self.accepted) >= CALLS_BEFORE_LIMIT:
                self._limit_start = self._limit_start or time.monotonic()
                limits = (time.monotonic() - self._limit_start + CLOCK_ERROR_S) // self.limit_s
                if limits == 0 or not self.may_end:
                    self.refused.append((int(worker), limits))
                    return False
            self.accepted.append(job)
            return True


class _Call(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(204 if self.server.admit(*self.path.split("/")[1:]) else 429)
        self.send_header("Retry-After", str(self.server.limit_s))
        self.end_headers()

    def log_message(self, *_):
        pass


def enqueue(site, tenant, count):
    messages = [{"payload": {"tenant": tenant}, "key": tenant}] * count
    response = site.node.http("POST", "/v1/topics/call/produce/batch", {"messages": messages})
    return [it["id"] for it in response.json()["messages"]]


@contextmanager
def throttled_jobs(site, pause, limit_s):
    """The block runs once the broker has the pause. Then all jobs must finish, without more calls during the limit."""
    with Api(limit_s) as api:
        threading.Thread(target=api.serve_forever, args=(0.05,), daemon=True).start()
        try:
            options = {"program": "throttled", "API_PORT": str(api.server_port), "PAUSE": pause}
            workers = [site.launch(f"--concurrency={CONCURRENCY}", **options) for _ in range(WORKERS)]
            assert all(worker.wait_until_started() for worker in workers)
            jobs = enqueue(site, "acme", JOBS)

            until(lambda: api.refused and site.group("call")["in_flight"] == 0)
            yield
            # This worker has seen no 429, so only the broker can hold it back.
            latecomer = site.start(f"--concurrency={CONCURRENCY}", **options)
            if pause == "key":
                jobs += (others := enqueue(site, "nova", OTHER_JOBS))
                until(lambda: set(others) <= set(api.accepted))
                assert not site.group("call").get("paused")

            api.may_end = True
            until(lambda: site.group("call")["depth"] == 0, timeout_s=90)
        finally:
            api.shutdown()

    # A slot that gets 429 must start no further job, so each can have had only the call that it was running.
    # On a slow machine the limit outlasts a pause, and the slots then find that out once more.
    for worker, calls in Counter(worker for worker, _ in api.refused).items():
        assert calls <= CONCURRENCY * (1 + max(limits for it, limits in api.refused if it == worker)), api.refused
    assert (latecomer.number, 0) not in api.refused
    assert sorted(api.accepted) == sorted(jobs)
    assert {(status["state_name"], status["attempts"]) for status in map(site.status, jobs)} == {("done", 1)}


@pytest.mark.parametrize("pause", ["task", "key"])
def test_throttled_jobs_back_off_together(site, pause):
    with throttled_jobs(site, pause, limit_s=5):
        pass


@pytest.mark.long
@pytest.mark.parametrize("pause", ["task", "key"])
def test_pause_holds_across_a_failover(language, tmp_path, pause):
    cluster = Cluster(tmp_path)
    urls = ",".join(node.url for node in cluster.nodes)

    with (
        running(*cluster.nodes),
        closing(Site(language, tmp_path / "site", cluster.leader(), urls)) as site,
        throttled_jobs(site, pause, limit_s=20),
    ):
        cluster.fail_over()
        site.node = cluster.leader()
