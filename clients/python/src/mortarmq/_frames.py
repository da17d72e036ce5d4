"""Reads where the threads of this process are."""

import gc
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType

from ._fork import PerProcess

_lock = PerProcess(threading.Lock)


@contextmanager
def thread_frames() -> Iterator[dict[int, FrameType]]:
    """The innermost frame of each thread at one moment, by its `ident`. Read them only inside the block.

    Python 3.11 can collect garbage while it reads another thread's frame, and then deadlocks in a finalizer.
    """
    with _lock.get():
        was_enabled = gc.isenabled()
        gc.disable()
        try:
            # The frame of a suspended generator has no caller, so this thread gets that of the block.
            yield sys._current_frames() | {threading.get_ident(): sys._getframe(2)}
        finally:
            if was_enabled:
                gc.enable()
