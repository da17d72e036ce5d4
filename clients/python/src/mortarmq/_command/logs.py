"""The logging of the command. The supervisor has no handler of the app, so a child emits its records."""

import functools
import logging
from collections import deque
from collections.abc import Callable
from typing import Any

from ..message import log
from ..tasks._failure import escape_controls

_FORMAT = "%(asctime)s %(levelname)s %(message)s"
_BACKLOG_MAX = 1000


def configure_child_logging() -> bool:
    """Keeps the handlers and the level that the app has set for the logger, and returns whether it has a handler.

    Call it again after code of the app that may have configured logging.
    """
    logging.root.removeHandler(_default_handler())
    if not (has_handlers := log.hasHandlers()):
        logging.basicConfig(level=logging.INFO, handlers=[_default_handler()])
    if log.level == logging.NOTSET:
        log.setLevel(logging.INFO)
    # `logging.config.dictConfig` disables existing loggers by default.
    log.disabled = False
    return has_handlers


@functools.cache
def _default_handler() -> logging.Handler:
    """Is created after the import of the app, which may replace `sys.stderr`."""
    handler = logging.StreamHandler()
    handler.setFormatter(_Formatter(_FORMAT))
    return handler


class _Formatter(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        """Indents every line after the first, so that the text of an error cannot pass for a record."""
        return "\n  ".join(map(escape_controls, super().format(record).splitlines()))


class ForwardingHandler(logging.StreamHandler):  # type: ignore[type-arg]
    """Has a child emit the records. After a crash there is none for a moment, so it keeps them until there is.

    If the app has no handler, a record goes to stderr instead. An error about a job still goes to a child, because an
    error tracker in the app may see records without a handler.

    Args:
        forward: Sends a record to a child, and returns false if there is no suitable one.
    """

    def __init__(self, forward: Callable[[logging.LogRecord], bool]) -> None:
        super().__init__()
        self.setFormatter(_Formatter(_FORMAT))
        self.app_has_handlers = False
        self._forward = forward
        self._backlog: deque[logging.LogRecord] = deque()

    def emit(self, record: logging.LogRecord) -> None:
        is_for_child = self.app_has_handlers or (record.levelno >= logging.ERROR and hasattr(record, "job_id"))
        if not is_for_child:
            super().emit(record)
            return

        self._backlog.append(record)
        self.forward_backlog()
        if len(self._backlog) > _BACKLOG_MAX:
            super().emit(self._backlog.popleft())

    def forward_backlog(self) -> None:
        assert self.lock is not None
        with self.lock:
            while self._backlog and self._forward(self._backlog[0]):
                self._backlog.popleft()

    def take_back(self, records: deque[logging.LogRecord]) -> None:
        """Keeps the records that a child has not emitted before its end."""
        assert self.lock is not None
        with self.lock:
            self._backlog.extendleft(reversed(records))

    def write_backlog(self) -> None:
        """Comes when no child will serve again."""
        assert self.lock is not None
        with self.lock:
            while self._backlog:
                super().emit(self._backlog.popleft())


def fields_of(record: logging.LogRecord) -> dict[str, Any]:
    fields = {name: it for name, it in vars(record).items() if type(it) in (str, int, float)}
    return fields | {"msg": record.getMessage(), "args": ()}
