"""Finds and kills the programs of a worker's process, which leads a session. One that starts its own is a daemon."""

import os
import signal
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

_ROUNDS_MAX = 200
"""A killed process runs no more code, so there is no need to wait long for one that is stuck in the kernel."""
_ROUND_PAUSE = 0.01


def end_session(leader: int) -> None:
    """Kills a process with its programs, and waits for their end. Without `/proc`, it finds only its process group."""
    with suppress(OSError):
        os.killpg(leader, signal.SIGKILL)
    end_programs(leader, lambda _: True)


def end_programs(leader: int, selects: Callable[[int], bool | None]) -> bool:
    """Kills the selected programs with their descendants, and waits for their end. Returns whether there were any.

    `selects` returns `None` for a process about which it must be asked again.
    """
    has_killed = False
    for _ in range(_ROUNDS_MAX):
        parents = _parents_in_session(leader)
        answers = {pid: selects(pid) for pid in parents}
        selected = [pid for pid, answer in answers.items() if answer]
        # The loop also visits what it adds.
        for ancestor in selected:
            selected += [pid for pid, parent in parents.items() if parent == ancestor and pid not in selected]

        killed = [pid for pid in selected if _kill(pid)]
        if not killed and None not in answers.values():
            break
        has_killed |= bool(killed)
        time.sleep(_ROUND_PAUSE)
    return has_killed


def has_variable(pid: int, entry: str) -> bool | None:
    """Whether a process has started with `NAME=VALUE`. That is unknown while it loads a program or exits."""
    directory = Path(f"/proc/{pid}")
    try:
        # Only an environment that is empty after the command line has appeared is really empty.
        if not (environment := (directory / "environ").read_bytes()):
            if not (directory / "cmdline").read_bytes():
                return None
            environment = (directory / "environ").read_bytes()
    except OSError:
        return False
    return entry.encode() in environment.split(b"\0")


def _parents_in_session(leader: int) -> dict[int, int]:
    """The parent of each live process of a session, except its leader."""
    parents = {}
    with suppress(OSError):
        # The `/proc` of another pid namespace has other numbers.
        names = os.listdir("/proc") if os.readlink("/proc/self") == str(os.getpid()) else []
        for pid in map(int, filter(str.isdecimal, names)):
            with suppress(OSError, ValueError):
                if pid != leader and os.getsid(pid) == leader:
                    state, parent, *_ = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
                    if state != b"Z":
                        parents[pid] = int(parent)
    return parents


def _kill(pid: int) -> bool:
    try:
        os.kill(pid, signal.SIGKILL)
    except OSError:
        return False
    return True
