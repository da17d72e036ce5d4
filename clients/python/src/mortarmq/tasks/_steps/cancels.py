"""A step that asyncio has canceled, as after a lost race or a timeout, must not succeed in a later run."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NoReturn

from ...errors import Reject
from .open_step import OpenStep

_CANCEL_MARGIN_MS = 10_000


@contextmanager
def saving_cancel(step: OpenStep) -> Iterator[None]:
    try:
        yield
    except asyncio.CancelledError:
        save_cancel(step, {"$step": "canceled", "ms": step.steps.order.elapsed_ms})
        raise


def save_cancel(step: OpenStep, record: dict[str, Any]) -> None:
    """Keeps the record until the function goes past the step."""

    def put() -> None:
        # The cancellation may have come after the step's function had succeeded.
        step.steps.end_function(step, has_failed=True)
        step.steps.put(step.record_name, record)

    step.steps.order.give_up_result(step)
    step.steps.save_later(step.name, put, None, is_canceled=True)


async def wait_for_cancel(step: OpenStep, after_ms: int) -> NoReturn:
    """The function has canceled this step and gone on, and will do so again."""
    order = step.steps.order
    order.stop_replaying(step)
    deadline_ms = max(after_ms, order.elapsed_ms) + _CANCEL_MARGIN_MS
    while order.elapsed_ms < deadline_ms:
        step.check_wanted()
        await step.doze()
    raise Reject(f"an earlier run has canceled the step {step.name!r}, and this one does not; retry from that step")
