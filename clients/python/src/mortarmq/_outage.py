"""Logs when a worker loses the broker, which the retries of its requests would otherwise hide."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager

from .message import log


class OutageLog:
    """Logs one line when no node takes a connection or only a proxy responds, and one when a node responds again."""

    def __init__(self, node_count: int) -> None:
        self.is_down = False
        """Whether it has logged the start of an outage, but not its end."""
        self._node_count = node_count
        self._workers = 0
        self._problems: dict[str, str] = {}
        """By URL, since the last response."""
        self._lock = threading.Lock()

    @contextmanager
    def enabled(self) -> Iterator[None]:
        """It is silent outside this block, because other callers get an error."""
        with self._lock:
            self._workers += 1
        try:
            yield
        finally:
            with self._lock:
                self._workers -= 1
                if not self._workers:
                    self._problems.clear()
                    self.is_down = False

    def record_failure(self, url: str, problem: str) -> None:
        if not self._workers:
            return

        with self._lock:
            self._problems[url] = problem
            if self.is_down or len(self._problems) < self._node_count:
                return
            self.is_down = True
            problems = "; ".join(self._problems.values())
        log.warning("the broker is unreachable, and the worker is still trying: %s", problems)

    def record_response(self, url: str) -> None:
        if not self._problems:
            return

        with self._lock:
            self._problems.clear()
            was_down, self.is_down = self.is_down, False
        if was_down:
            log.info("the broker is reachable at %s", url)
