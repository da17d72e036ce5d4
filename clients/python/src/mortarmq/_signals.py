"""The signals that stop a worker. A process that is forked meanwhile must still be able to die of them."""

import os
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)
_child_resets: list[Callable[[], None]] = []
_forking_thread = threading.local()


@contextmanager
def stop_on_signals(stop: Callable[[], None]) -> Iterator[None]:
    """The first SIGINT or SIGTERM calls `stop`. A second one has its usual effect."""
    numbers = STOP_SIGNALS if threading.current_thread() is threading.main_thread() else ()
    previous = {number: signal.getsignal(number) for number in numbers}

    def restore() -> None:
        for number, handler in previous.items():
            signal.signal(number, signal.SIG_DFL if handler is None else handler)

    def on_signal(*_: object) -> None:
        restore()
        stop()

    with reset_in_children(restore):
        for number in numbers:
            signal.signal(number, on_signal)
        try:
            yield
        finally:
            restore()


@contextmanager
def reset_in_children(reset: Callable[[], None]) -> Iterator[None]:
    """Calls `reset` in each process that is forked during the block, before a stop signal can reach it."""
    _child_resets.append(reset)
    try:
        yield
    finally:
        # A child has emptied the list.
        with suppress(ValueError):
            _child_resets.remove(reset)


def remove_event_loop_handlers() -> None:
    """In a child, these handlers would pass its signals on to the parent's event loop."""
    signal.set_wakeup_fd(-1)

    for number in STOP_SIGNALS:
        handler = signal.getsignal(number)
        function = getattr(handler, "func", handler)
        module = getattr(function, "__module__", None) or ""
        if module.partition(".")[0] in ("asyncio", "uvloop"):
            signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)


def _block_signals() -> None:
    # Python discards a signal that a child catches before its fork hooks run.
    if _child_resets:
        _forking_thread.mask = signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)


def _unblock_signals() -> None:
    if (mask := vars(_forking_thread).pop("mask", None)) is not None:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _reset_child() -> None:
    try:
        while _child_resets:
            _child_resets.pop()()
    finally:
        _unblock_signals()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_block_signals, after_in_parent=_unblock_signals, after_in_child=_reset_child)
