"""A real Celery worker, with gossip, mingle, heartbeats and remote control on, as they are by default."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

CELERY = [sys.executable, "-m", "celery", "--app", "tasks"]
PRODUCER = """
from tasks import *

results = [add.delay(number, 1) for number in range(20)]
assert [result.get(90) for result in results] == list(range(1, 21))

# More scheduled tasks than the worker prefetches must not hold up the others.
for _ in range(12):
    clock.apply_async(countdown=600)

sent_at = time.time()
assert clock.apply_async(countdown=2).get(30) >= sent_at + 1.9
assert flaky.delay().get(30) == 2
"""


@pytest.mark.parametrize("queue_type", ["classic", "quorum"])
def test_results_countdown_retry_and_ping(url, name, queue_type):
    variables = {"CELERY_BROKER_URL": url, "CELERY_RESULT_BACKEND": "rpc://", "QUEUE_TYPE": queue_type}
    context = {"env": os.environ | variables, "cwd": Path(__file__).parent / "programs"}
    ping = [*CELERY, "inspect", "ping", "--timeout=30", f"--destination=celery@{name}"]

    with subprocess.Popen([*CELERY, "worker", "--concurrency=1", f"--hostname=celery@{name}"], **context) as worker:
        try:
            subprocess.run([sys.executable, "-c", PRODUCER], check=True, **context)
            assert b"pong" in subprocess.check_output(ping, **context)
        finally:
            worker.terminate()

    assert worker.returncode == 0
