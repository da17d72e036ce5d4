"""The command line of the worker."""

import argparse
import math
import re
from dataclasses import dataclass

from ..tasks.worker import CONCURRENCY, GRACE

_UNITS = {"b": 1, "kb": 1e3, "mb": 1e6, "gb": 1e9, "tb": 1e12, "kib": 2**10, "mib": 2**20, "gib": 2**30, "tib": 2**40}


class UsageError(Exception):
    """A mistake in the command line, which needs no stack trace."""


@dataclass(frozen=True, slots=True)
class Arguments:
    app: str
    task: list[str] | None
    concurrency: int
    processes: int
    grace: float
    max_jobs: int | None
    max_memory: int | None
    """In bytes."""
    health_port: int | None
    dev: bool = False
    exit_when_idle: float | None = None
    """In seconds."""
    lease_ahead: bool = True


def parse_arguments() -> Arguments:
    parser = argparse.ArgumentParser("python -m mortarmq")
    summary = "Run the jobs of an app in supervised processes. SIGTERM or SIGINT finishes the running ones and exits."
    worker = parser.add_subparsers(required=True).add_parser("worker", help=summary, description=summary)
    add = worker.add_argument

    add("app", metavar="MODULE:NAME", help="an App, or a function that returns one; NAME defaults to `app`")
    add("--dev", action="store_true", help="start a local broker if none runs, and restart when the source changes")
    add("--task", action="append", metavar="NAME", help="serve only this task; can be repeated")
    add("--concurrency", type=_count, metavar="N", help=f"jobs at once per process ({CONCURRENCY}, or 1 with several)")
    add("--processes", type=_count, default=1, metavar="N", help="processes, for CPU-bound tasks (%(default)s)")
    add("--grace", type=float, default=GRACE, metavar="SECONDS", help="time for jobs to finish at a stop (%(default)s)")
    add("--max-jobs", type=_count, metavar="N", help="replace a process after this many jobs")
    add("--max-memory", type=_size, metavar="SIZE", help="replace a process above this resident memory, as in 512MiB")
    add(
        "--health-port", type=_port, metavar="PORT", help="answer HTTP probes: /readyz, and any other path for liveness"
    )
    add("--exit-when-idle", type=_seconds, metavar="SECONDS", help="exit with status 0 after this long without a job")
    add("--no-lease-ahead", dest="lease_ahead", action="store_false", help="lease even short jobs only for free slots")

    values = vars(parser.parse_args())
    if values["dev"] and values["exit_when_idle"]:
        worker.error("--exit-when-idle cannot be combined with --dev, which waits for changes to the source")
    # Computing threads share one core, so one process must not get the jobs that another could run.
    values["concurrency"] = values["concurrency"] or (CONCURRENCY if values["processes"] == 1 else 1)
    return Arguments(**values)


def _count(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"expected a number of at least 1, not {text!r}")
    return int(text)


def _seconds(text: str) -> float:
    if not re.fullmatch(r"[0-9]+(\.[0-9]+)?", text) or not 0 < float(text) < math.inf:
        raise argparse.ArgumentTypeError(f"expected a number of seconds above 0, not {text!r}")
    return float(text)


def _size(text: str) -> int:
    match = re.fullmatch(r"(\d+(?:\.\d+)?) ?([a-z]+)", text.lower())
    if not match or match[2] not in _UNITS or (size := int(float(match[1]) * _UNITS[match[2]])) < 1:
        raise argparse.ArgumentTypeError(f"expected a size with a unit, such as 512MiB, 2GiB or 500MB, not {text!r}")
    return size


def _port(text: str) -> int:
    if not text.isdecimal() or int(text) > 65_535:
        raise argparse.ArgumentTypeError(f"expected a port from 0 to 65535, not {text!r}")
    return int(text)
