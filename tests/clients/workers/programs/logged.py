"""Gives the app a logger that records its lines. logged.mjs mirrors it."""

import logging
import os
import signal

from app import app, declare, record

__all__ = ["app"]


class Recorder(logging.Handler):
    def emit(self, line):
        fields = {"job": getattr(line, "job_id", None), "has_error": bool(line.exc_info)}
        record("log", is_error=line.levelno >= logging.ERROR, message=line.getMessage(), **fields)

        # This stands for another job that crashes the process at the worst moment.
        if "is dead" in line.getMessage() and os.path.exists("crash-at-death"):
            os.remove("crash-at-death")
            signal.raise_signal(signal.SIGKILL)


if os.path.exists("exit-at-import"):
    os.remove("exit-at-import")
    os._exit(3)

logging.root.addHandler(Recorder())
declare("once", max_attempts=1)


@app.task
def oversized(does: str) -> str:
    return "x" * (1 << 20)
