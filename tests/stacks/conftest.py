"""The fixtures of the stacks. `installs.py` installs their software."""

import os
import subprocess
from contextlib import ExitStack

import pytest

from clients.conftest import node, outbox, postgres

__all__ = ["node", "outbox", "postgres"]


@pytest.fixture
def start(node, tmp_path):
    """Starts a server or a worker that uses `node`, in `tmp_path`. A test that fails prints the end of its output."""
    logs = []

    def start(*command, cwd=tmp_path, **variables):
        logs.append(tmp_path / f"process{len(logs)}.log")
        environment = os.environ | {"MORTARMQ_URL": node.url} | variables
        with logs[-1].open("wb") as log:
            process = subprocess.Popen(command, cwd=cwd, env=environment, stdout=log, stderr=log)
        stack.enter_context(process)
        stack.callback(process.terminate)
        process.log = logs[-1]
        return process

    with ExitStack() as stack:
        yield start

    for log in logs:
        print(log.read_text()[-4000:])
