"""The broker of `worker --dev`."""

import re
import socket
import time
from collections.abc import Callable
from pathlib import Path

from ..._broker import BrokerProcess, StartError, find_binary
from ..._nodes import DEFAULT_URL

_HOST, _PORT = DEFAULT_URL.removeprefix("http://").split(":")
_CONSOLE = "http://127.0.0.1:7190/"
_DIRECTORY = Path(".mortarmq")
_FLAG_ADVICE = re.compile(r", or choose another with --[\w-]+")
_REMEDY = ", or run `mortarmq serve` with other settings first"
_CONFLICT_TIMEOUT = 5.0
"""How long a broker that is starting or stopping may hold the ports or the data without listening."""


class BrokerError(Exception):
    pass


class LocalBroker:
    """Uses the broker at the default address, or starts one. The ports decide between workers that try at once."""

    def __init__(self, say: Callable[[str], None]) -> None:
        self.is_up = False
        self._say = say
        self._process: BrokerProcess | None = None
        self._failing_since: float | None = None
        self._has_borrowed = False
        """Whether the last broker was one that this process had not started."""

    def ensure(self) -> bool:
        """Returns whether a broker has just come up. Call it often, because it tries only one start."""
        if self._process:
            if self._process.is_running:
                return False
            self._say("the broker has ended; starting it again")
            self.close()

        if not _is_listening():
            self.is_up = self._try_start()
            if self.is_up and self._has_borrowed:
                self._has_borrowed = False
                self._say(
                    "the previous broker's jobs are here only if it ran in this directory; else they wait in its own"
                )
            return self.is_up
        if self.is_up:
            return False

        self._say(f"{DEFAULT_URL} is in use, so no broker is started; its console is normally at {_CONSOLE}")
        self.is_up = self._has_borrowed = True
        self._failing_since = None
        return True

    def close(self) -> None:
        """Stops the broker if this process has started it."""
        if self._process:
            self._process.stop()
        self._process = None
        self.is_up = False

    def _try_start(self) -> bool:
        data = _DIRECTORY.absolute() / "data"
        flags = [f"--data-dir={data}", "--disk-reserve-bytes=0", f"--listen-http={_HOST}:{_PORT}"]
        try:
            binary = find_binary()
            _DIRECTORY.mkdir(exist_ok=True)
            (_DIRECTORY / ".gitignore").write_text("*\n")
            # A terminal's Ctrl-C must not reach the broker, which the running jobs still need.
            self._process = BrokerProcess(binary, flags, has_own_group=True)
        except OSError as error:
            raise BrokerError(error) from error
        except StartError as error:
            self._failing_since = self._failing_since or time.monotonic()
            if time.monotonic() > self._failing_since + _CONFLICT_TIMEOUT:
                raise BrokerError(_FLAG_ADVICE.sub(_REMEDY, str(error).rstrip())) from error
            return False

        self._failing_since = None
        self._say(f"started a broker with its data in {data.parent}; its console is at {_CONSOLE}")
        return True


def _is_listening() -> bool:
    with socket.socket() as probe:
        probe.settimeout(1)
        return probe.connect_ex((_HOST, int(_PORT))) == 0
