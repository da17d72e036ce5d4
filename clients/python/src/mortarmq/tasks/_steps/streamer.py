"""Saves the output of a job in the background, at a rate that leaves the broker room for other work."""

import threading
from collections.abc import Callable

_INTERVAL_MIN = 0.05
_INTERVAL_PER_JOB = 0.005
"""Limits a process to about 200 saves of output a second."""

_streaming: set[Streamer] = set()
"""Those that are saving, or are in the interval after a save."""


class Streamer:
    """Has a thread until `close`, so that a save that hangs holds up no other job.

    Args:
        save: Returns false if another call would fail too.
    """

    def __init__(self, save: Callable[[], bool]) -> None:
        self._woken = threading.Event()
        self._closed = threading.Event()
        threading.Thread(target=self._run, args=(save,), name="mortarmq", daemon=True).start()

    def wake(self) -> None:
        if not self._woken.is_set():
            self._woken.set()

    def close(self) -> None:
        self._closed.set()
        self._woken.set()

    def _run(self, save: Callable[[], bool]) -> None:
        while self._woken.wait():
            self._woken.clear()
            _streaming.add(self)
            try:
                if self._closed.is_set() or not save():
                    return
                self._closed.wait(max(_INTERVAL_MIN, _INTERVAL_PER_JOB * len(_streaming)))
            finally:
                _streaming.discard(self)
