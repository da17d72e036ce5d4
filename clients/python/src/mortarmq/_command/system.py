"""The calls that differ between operating systems. Linux has them all."""

import os
import signal
import subprocess
import sys
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

_PR_SET_PDEATHSIG = 1


def end_with_parent(parent: int) -> None:
    """Has the kernel kill this process when its parent ends, even if the watchdog was killed too."""
    if sys.platform == "linux":
        with suppress(ImportError, OSError, AttributeError):
            import ctypes

            ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL))

    if os.getppid() != parent:
        os._exit(1)


def reap_orphans(children: Collection[int]) -> None:
    """The first process of a container inherits every orphan. The statuses of its own children are left to `Popen`."""
    if sys.platform == "linux" and os.getpid() == 1:
        with suppress(ChildProcessError):
            while (ended := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)) is not None:
                if ended.si_pid in children:
                    return
                os.waitpid(ended.si_pid, 0)


def resident_bytes(pid: int) -> int:
    """Returns 0 for a process that has ended."""
    with suppress(OSError, ValueError):
        if sys.platform == "linux":
            return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
        return int(subprocess.run(["ps", "-o", "rss=", "-p", str(pid)], capture_output=True).stdout) * 1024
    return 0
