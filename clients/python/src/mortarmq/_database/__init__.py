"""The parts that the idempotent handlers of all databases share."""

import inspect
from uuid import UUID

from .._handlers.checks import check_not_postponed, find_mistake
from ..message import Delivery, Publish


def key_text(value: object) -> str:
    # Messages without a key would all count as repeats of the first, and be acked without their effect.
    if isinstance(value, bool) or not isinstance(value, str | int | UUID) or value == "":
        raise TypeError(f"the business key must be a non-empty str, an int or a UUID, not {value!r}")
    return str(value)


def check_finished(message: Delivery, result: object) -> None:
    """Fails if the handler may have returned without doing all of its work, so that its key is not recorded."""
    message.check_lease()
    check_not_postponed(message)
    # After a crash between the two commits, the function would be skipped and its output lost.
    if isinstance(result, Publish):
        raise TypeError("an idempotent function must not return Publish; return it from a handler that calls this one")
    if mistake := find_mistake(result):
        if inspect.iscoroutine(result):
            result.close()
        raise mistake
