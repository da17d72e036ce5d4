"""Tells a failure of a message from a failure of its handler, which must not cost the message an attempt."""

_OUTAGE_NOTE = "The database was unavailable, so the idempotent function did not run."


class InheritedPoolError(RuntimeError):
    """Stops the worker, because every message would fail alike."""


def mark_outage(error: BaseException) -> None:
    """Makes the worker release the message. The error keeps its type, for callers that catch it."""
    error.add_note(_OUTAGE_NOTE)


def is_outage(error: BaseException) -> bool:
    return _OUTAGE_NOTE in getattr(error, "__notes__", ())
