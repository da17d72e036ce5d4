"""Celery workers and producers, as processes."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from .clients import celery_broker, environment


def _environment(endpoint: str, queue: str) -> dict[str, str]:
    settings = {"SQS_CELERY_BROKER": celery_broker(endpoint), "SQS_CELERY_QUEUE": queue}
    return environment(endpoint) | settings | {"PYTHONPATH": str(Path(__file__).parents[1])}


@contextmanager
def worker(endpoint: str, queue: str, directory: Path, app: str = "support.tasks") -> Iterator[subprocess.Popen[bytes]]:
    """A worker in one process. It logs to stderr, which pytest shows when a test fails."""
    flags = ["--pool=solo", "--without-gossip", "--without-mingle", "--without-heartbeat"]
    command = [sys.executable, "-m", "celery", "--quiet", "--app", app, "worker", *flags]
    with subprocess.Popen(command, env=_environment(endpoint, queue), cwd=directory) as process:
        try:
            yield process
        finally:
            process.kill()


def produce(endpoint: str, queue: str, statements: str) -> None:
    """Runs Python statements that call the tasks of `support.tasks`."""
    command = [sys.executable, "-c", f"from support.tasks import *\n{statements}"]
    subprocess.run(command, env=_environment(endpoint, queue), check=True, timeout=90)


def lines(file: Path) -> list[str]:
    return file.read_text().splitlines() if file.exists() else []
