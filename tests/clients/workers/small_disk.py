"""A tmpfs in a mount namespace of its own, which a test can fill without using the machine's disk."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

_UNSHARE = ["unshare", "--map-root-user", "--mount"]
_SIZE = 160 << 20
_LEFT_FREE = 2 << 20


class SmallDisk:
    """Keeps its files until `close`, so a node can restart on it."""

    def __init__(self, directory: Path) -> None:
        if not os.environ.get("CI") and subprocess.run([*_UNSHARE, "true"]).returncode != 0:
            pytest.skip("user namespaces are not available")

        directory.mkdir(parents=True)
        script = f'mount -t tmpfs -o size={_SIZE} none "$0" && echo mounted && read -r _'
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self._holder = subprocess.Popen([*_UNSHARE, "sh", "-c", script, directory], **pipes)
        assert self._holder.stdout.readline() == b"mounted\n"

        self._filler = Path(f"/proc/{self._holder.pid}/root{directory}/filler")
        self.prefix = ["nsenter", f"--target={self._holder.pid}", "--user", "--mount", "--preserve-credentials"]
        """Runs the command that follows it inside the namespace, with the same pid."""

    def fill(self) -> None:
        total, _, free = shutil.disk_usage(self._filler.parent)
        assert total == _SIZE, "this is not the tmpfs"
        with self._filler.open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, free - _LEFT_FREE)

    def free(self) -> None:
        self._filler.unlink()

    def close(self) -> None:
        self._holder.communicate()
