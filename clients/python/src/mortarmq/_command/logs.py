"""The logging of the command. The supervisor has no handler of the app, so a child emits its records."""

import logging
from collections.abc import Callable
from typing import Any

from ..message import log

_FORMAT = "%(asctime)s %(levelname)s %(message)s"


def configure_child_logging() -> bool:
    """Keeps the handlers and the level that the app has set for the logger, and returns whether it has a handler."""
    if not (has_handlers := log.hasHandlers()):
        logging.basicConfig(level=logging.INFO, format=_FORMAT)
    if log.level == logging.NOTSET:
        log.setLevel(logging.INFO)
    # `logging.config.dictConfig` disables existing loggers by default.
    log.disabled = False
    return has_handlers


class ForwardingHandler(logging.StreamHandler):  # type: ignore[type-arg]
    """Writes a record to stderr if `forward` finds no child for it."""

    def __init__(self, forward: Callable[[dict[str, Any]], bool]) -> None:
        super().__init__()
        self.setFormatter(logging.Formatter(_FORMAT))
        self._forward = forward

    def emit(self, record: logging.LogRecord) -> None:
        fields = {name: it for name, it in vars(record).items() if type(it) in (str, int, float)}
        if not self._forward(fields | {"msg": record.getMessage(), "args": ()}):
            super().emit(record)
