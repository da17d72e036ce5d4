"""Notices changes to the Python files under the working directory.

It compares their metadata, as Django's reloader does. A recursive watch of the operating system cannot leave out a
directory such as a virtual environment, and misses changes in some mounts of containers.
"""

import os
import time
from contextlib import suppress
from importlib.util import cache_from_source

_SKIPPED = {"node_modules", "site-packages", "__pycache__"}
_MARKERS = {"pyvenv.cfg", "conda-meta", "CACHEDIR.TAG"}
"""A directory with one of these entries is an environment or a cache."""
_INTERVAL_MIN = 0.25
_PAUSE_FACTOR = 20
"""In a large tree, this keeps the scans to a twentieth of one core."""


class Sources:
    def __init__(self) -> None:
        self._versions = _scan()
        self._due_at = 0.0
        self._stale: set[str] = set()

    def poll(self) -> list[str]:
        """Returns the files that were changed, added or removed since the last scan, if the next one is due."""
        if (started_at := time.monotonic()) < self._due_at:
            return []

        previous, self._versions = self._versions, _scan()
        self._due_at = started_at + max(_INTERVAL_MIN, _PAUSE_FACTOR * (time.monotonic() - started_at))
        changed = {os.path.normpath(path) for path, _ in previous.items() ^ self._versions.items()}
        self._stale |= changed
        return sorted(changed)

    def remove_stale_bytecode(self) -> None:
        """Python would use the cached bytecode of a file that has kept its size and changed within one second."""
        while self._stale:
            with suppress(OSError):
                os.remove(cache_from_source(os.path.abspath(self._stale.pop())))


def _scan() -> dict[str, tuple[int, int]]:
    versions = {}
    for directory, directories, files in os.walk("."):
        if directory != "." and not _MARKERS.isdisjoint([*directories, *files]):
            directories.clear()
            continue

        directories[:] = [name for name in directories if not name.startswith(".") and name not in _SKIPPED]
        for name in files:
            if name.endswith(".py") and not name.startswith("."):
                with suppress(OSError):
                    status = os.stat(path := os.path.join(directory, name))
                    versions[path] = status.st_mtime_ns, status.st_size
    return versions
