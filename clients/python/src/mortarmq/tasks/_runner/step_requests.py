"""The requests of a job's steps. They outlast trouble at the broker, until the job must stop."""

import time
from collections.abc import Callable
from typing import Any, TypeVar

from ..._consumer import TRANSIENT
from ..._operations import Operation
from ..._retry import Request
from ...client import Client
from .execution import Execution

T = TypeVar("T")


def perform(execution: Execution, operation: Callable[[], Operation[T]], client: Client) -> T:
    """Repeats the operation until it succeeds or the attempt is over, so that an outage costs no attempt."""

    def send(request: Request) -> Any:
        request.is_abandoned = lambda: execution.was_stopped or not execution.is_running()
        request.outlasts_proxy = True
        return client._send(request)

    while True:
        try:
            return client._run(operation(), send)
        except TRANSIENT as error:
            execution.message.check_lease()
            if not execution.is_running():
                raise
            execution.log.warning("cannot complete a step, and will keep trying: %s", error.args[0])
            time.sleep(min(client._nodes.timeout / 20, 1))
