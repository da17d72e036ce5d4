"""A Redis server that syncs every write, for the benchmarks that compare with it."""

import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager

from . import until
from .nodes import free_port


def _is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextmanager
def running_redis() -> Iterator[tuple[int, int]]:
    """Runs one on an empty directory for the length of a block, and yields its port on loopback and its pid."""
    port = free_port()
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    command += ["--appendonly", "yes", "--appendfsync", "always", "--auto-aof-rewrite-percentage", "0"]
    with (
        tempfile.TemporaryDirectory() as directory,
        subprocess.Popen(command, cwd=directory, stdout=subprocess.DEVNULL) as redis,
    ):
        try:
            until(lambda: _is_listening(port))
            yield port, redis.pid
        finally:
            redis.kill()
