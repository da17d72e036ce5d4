"""Turns the exception of a handler into a settlement."""

import asyncio
from collections.abc import Callable

from .._dispatcher.protocol import RELEASE, Settlement
from .._durations import milliseconds
from ..errors import Postpone, Reject, Retry
from ..message import Delivery, log
from .checks import SetupError, is_outage

_REASON_MAX = 1024
"""In bytes. The broker keeps no more."""


def settlement_of(message: Delivery, error: BaseException, fail: Callable[[BaseException], None]) -> Settlement:
    """Calls `fail` if the error must also stop the worker."""
    if is_outage(error):
        log.error("%s/%s: cannot use the database, and will keep trying: %s", message.topic, message.group, error)
        return RELEASE
    if isinstance(error, SetupError):
        fail(error)
        return RELEASE

    if isinstance(error, Postpone) and error.pause_task:
        error = TypeError("only a task can use pause_task; in a handler, call `client.pause` with a `duration`")
    if isinstance(error, Postpone) and error.pause_key:
        error = TypeError("only a task can use pause_key; in a handler, postpone each message of the key")
    if isinstance(error, Postpone):
        return Settlement("postpone", delay_ms=milliseconds("delay", error.delay))
    if isinstance(error, Reject):
        return Settlement("dead", _reason(error))
    if isinstance(error, Retry):
        # A delay of 0 would select the group's backoff.
        return Settlement("nack", _reason(error), max(milliseconds("delay", error.delay), 1))

    if not isinstance(error, Exception | asyncio.CancelledError):
        fail(error)
    location = (message.topic, message.partition, message.sequence, message.attempt)
    log.error("the handler failed for %s %d:%d, attempt %d", *location, exc_info=error)
    return Settlement("nack", f"{type(error).__name__}: {_reason(error)}".removesuffix(": "))


def _reason(error: BaseException) -> str:
    try:
        text = str(error)
    except Exception:
        text = "(the exception cannot be printed)"
    return text[:_REASON_MAX].encode(errors="replace")[:_REASON_MAX].decode(errors="ignore")
