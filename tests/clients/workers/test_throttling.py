"""Jobs meet an API's rate limit, and pause their task."""

import math
import threading
import time
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from harness import until
from harness.nodes import Cluster, running

from .sites import Site

JOBS = 200
WORKERS = 2
CONCURRENCY = 4
CALLS_BEFORE_LIMIT = 40


class Api(ThreadingHTTPServer):
    """Accepts some calls, answers 429 for `limit_s` seconds, and then accepts all."""

    request_queue_size = 128

    def __init__(self, limit_s):
        super().__init__(("127.0.0.1", 0), _Call)
        self.limit_s = limit_s
        self.limit_end = None
        self.accepted = []
        self.refused = []
        """The worker of each call that got 429."""
        self._lock = threading.Lock()

    def admit(self, worker, job):
        """Returns the seconds for which the caller must wait, or 0."""
        with self._lock:
            now = time.monotonic()
            if self.limit_end is None and len(self.accepted) == CALLS_BEFORE_LIMIT:
                self.limit_end = now + self.limit_s

            if self.limit_end is not None and now < self.limit_end:
                self.refused.append(worker)
                return math.ceil(self.limit_end - now)
            self.accepted.append(job)
            return 0


class _Call(BaseHTTPRequestHandler):
    def do_GET(self):
        wait_s = self.server.admit(*self.path.split("/")[1:])
        self.send_response(429 if wait_s else 204)
        self.send_header("Retry-After", str(wait_s))
        self.end_headers()

    def log_message(self, *_):
        pass


@contextmanager
def throttled_jobs(site, limit_s):
    """The block runs once the broker has the pause. Then all jobs must finish, without more calls during the limit."""
    with Api(limit_s) as api:
        threading.Thread(target=api.serve_forever, args=(0.05,), daemon=True).start()
        try:
            options = {"program": "throttled", "API_PORT": str(api.server_port)}
            workers = [site.launch(f"--concurrency={CONCURRENCY}", **options) for _ in range(WORKERS)]
            assert all(worker.wait_until_started() for worker in workers)
            jobs = site.enqueue_many(JOBS, "call", "work")

            until(lambda: site.group("call").get("paused"))
            yield api, options
            until(lambda: site.group("call")["depth"] == 0, timeout_s=90)
        finally:
            api.shutdown()

    # A slot that gets 429 must start no further job, so each can have had only the call that it was running.
    assert {int(it) for it in api.refused} <= {worker.number for worker in workers}
    assert all(api.refused.count(it) <= CONCURRENCY for it in api.refused), api.refused
    assert sorted(api.accepted) == sorted(jobs)
    assert {(status["state_name"], status["attempts"]) for status in map(site.status, jobs)} == {("done", 1)}


def test_throttled_task_backs_off_as_a_whole(site):
    with throttled_jobs(site, limit_s=5) as (_, options):
        # This worker has seen no 429, so only the broker can hold it back.
        site.start(**options)


@pytest.mark.long
def test_pause_holds_across_a_failover(language, tmp_path):
    cluster = Cluster(tmp_path)
    urls = ",".join(node.url for node in cluster.nodes)

    with (
        running(*cluster.nodes),
        closing(Site(language, tmp_path / "site", cluster.leader(), urls)) as site,
        throttled_jobs(site, limit_s=20) as (api, options),
    ):
        until(lambda: site.group("call")["in_flight"] == 0)
        cluster.fail_over()
        site.node = cluster.leader()

        site.start(**options)
        assert time.monotonic() < api.limit_end, "the failover took longer than the limit, so this run shows nothing"
        assert site.group("call").get("paused")
