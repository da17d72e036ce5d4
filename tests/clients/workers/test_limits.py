"""The workers of both languages have the same limits. Most would take minutes or a race to observe."""

import importlib
import re

import pytest

from .sites import CLIENTS

# Each has its name in Python, its name in TypeScript, and the factor between their units.
LIMITS = [
    ("_dispatcher.state:BLOCKED_AFTER", "dispatcher/slots:BLOCKED_MS", 1000),
    ("_dispatcher.state:BLOCKED_LEASES_MAX", "command/runner-state:BLOCKED_LEASES_MAX", 1),
    ("_dispatcher.state:STOP_TIMEOUT", "dispatcher/protocol:CANCELLATION_MS", 1000),
    ("_dispatcher.dispatcher:_START_TIMEOUT", "dispatcher/protocol:START_WAIT_MS", 1000),
    ("_dispatcher.dispatcher:_WAITING_MAX", "dispatcher/dispatcher:WAITING_MAX", 1),
    ("_dispatcher.dispatcher:_SUSPECTS_MAX", "dispatcher/jobs:SUSPECTS_MAX", 1),
    ("_dispatcher.lanes:_EARLY_POLLS", "dispatcher/intake:EARLY_POLLS", 1),
    ("_dispatcher.leases:_BATCH_BYTES_MAX", "dispatcher/route:SETTLEMENTS_BYTES_MAX", 1),
    ("_command.child:_HEARTBEAT_INTERVAL", "dispatcher/slots:HEARTBEAT_MS", 1000),
    ("_command.pool:_BLOCKED_MAX", "command/runner-state:BLOCKED_MAX_MS", 1000),
    ("_command.pool:_RETIRED_PER_PROCESS", "command/pool:RETIRED_PER_PROCESS", 1),
    ("_command.restarts:FAILURES_MAX", "command/pool:FAILURES_MAX", 1),
    ("_command.supervisor:_START_TIMEOUT_MIN", "command/supervisor:START_MIN_MS", 1000),
    ("_command.supervisor:_START_FACTOR", "command/supervisor:START_FACTOR", 1),
]


@pytest.mark.parametrize(("python", "typescript", "factor"), LIMITS, ids=[it[0] for it in LIMITS])
def test_limit_is_the_same(python, typescript, factor):
    module, name = python.split(":")
    expected = getattr(importlib.import_module(f"mortarmq.{module}"), name) * factor

    # Most are not exported. Their arithmetic is also valid Python.
    file, name = typescript.split(":")
    (value,) = re.findall(rf"const {name} = (.+);", (CLIENTS / f"typescript/src/{file}.ts").read_text())
    assert eval(value) == expected
