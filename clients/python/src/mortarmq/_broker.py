"""Finds and runs the broker's binary, for the test broker and for `worker --dev`."""

import importlib.metadata
import os
import re
import shutil
import subprocess
import tempfile
import time
from collections.abc import Sequence
from typing import IO

_START_TIMEOUT = 60
_OUTPUT_MAX = 64 * 1024
_inputs: set[IO[bytes]] = set()
"""The writing ends of the brokers' standard inputs."""


def find_binary(given: str | os.PathLike[str] | None = None) -> str:
    """Returns the absolute path of `given`, or else of `MORTARMQ_BINARY`, the installed package or the `PATH`."""
    name = os.fspath(given or os.environ.get("MORTARMQ_BINARY") or _packaged_binary() or "mortarmq")
    if found := shutil.which(name):
        return os.path.abspath(found)
    raise FileNotFoundError(
        f"cannot find the broker {name!r}: install it as MortarMQ's docs/install.md describes, "
        "or set MORTARMQ_BINARY to its path"
    )


def _packaged_binary() -> str | None:
    """The scripts of a virtual environment are on the `PATH` only while it is active."""
    try:
        files = importlib.metadata.files("mortarmq-server") or []
    except importlib.metadata.PackageNotFoundError:
        return None
    return next((shutil.which(str(file.locate())) for file in files if file.name == "mortarmq"), None)


class StartError(RuntimeError):
    def __init__(self, output: str) -> None:
        super().__init__(f"the broker did not start:\n{output}")


class BrokerProcess:
    """One run of `mortarmq serve`. It stops when this process ends.

    Creating one waits until the broker is ready, or raises `StartError`.
    """

    def __init__(self, binary: str, flags: Sequence[str], *, has_own_group: bool = False) -> None:
        # The variables of the developer's own node would override the configuration.
        variables = {name: value for name, value in os.environ.items() if not name.startswith(("MORTARMQ_", "NARAD_"))}
        self._log = tempfile.TemporaryFile()  # noqa: SIM115
        try:
            self._process = subprocess.Popen(
                [binary, "serve", "--stop-on-eof", *flags],
                env=variables,
                stdin=subprocess.PIPE,
                stdout=self._log,
                stderr=self._log,
                bufsize=0,
                start_new_session=has_own_group,
            )
        except OSError:
            self._log.close()
            raise

        assert self._process.stdin is not None
        self._input = self._process.stdin
        _inputs.add(self._input)
        try:
            self.url = self._url_once_ready()
        except BaseException:
            self.kill()
            raise

    @property
    def is_running(self) -> bool:
        return self._process.poll() is None

    def output(self) -> str:
        """The end of what the broker has printed."""
        start = max(os.fstat(self._log.fileno()).st_size - _OUTPUT_MAX, 0)
        return os.pread(self._log.fileno(), _OUTPUT_MAX, start).decode(errors="replace")

    def stop(self) -> None:
        """Ends the broker's input, and waits until it has exited."""
        _inputs.discard(self._input)
        self._input.close()
        self._process.wait()
        self._log.close()

    def kill(self) -> None:
        self._process.kill()
        self.stop()

    def _url_once_ready(self) -> str:
        deadline = time.monotonic() + _START_TIMEOUT
        while not (ready := re.search(r"^http +(\S+).*^ready$", self.output(), re.MULTILINE | re.DOTALL)):
            if not self.is_running or time.monotonic() > deadline:
                raise StartError(self.output())
            time.sleep(0.01)
        return ready[1]


def _close_inputs() -> None:
    """A forked child that kept them open would keep its parent's brokers alive."""
    while _inputs:
        _inputs.pop().close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_close_inputs)
