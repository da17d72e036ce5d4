"""The broker of `worker --dev`."""

import hashlib
import http.client
import json
import os
import re
import socket
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

from ..._broker import BrokerProcess, StartError, find_binary
from ..._nodes import DEFAULT_URL

_HOST, _PORT = DEFAULT_URL.removeprefix("http://").split(":")
_CONSOLE = "http://127.0.0.1:7190/"
_DIRECTORY = Path(".mortarmq")
_FLAG_ADVICE = re.compile(r", or choose another with --[\w-]+")
_REMEDY = ", or run `mortarmq serve` with other settings first"
_ZONE = re.compile(r"dev-[0-9a-f]{16}")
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

        if _ZONE.fullmatch(zone := _read_zone()) and zone != _own_zone():
            problem = f"the broker at {DEFAULT_URL} belongs to `--dev` in another directory, whose jobs could run here"
            raise BrokerError(f"{problem}; stop that worker, or run `mortarmq serve` to share a broker")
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
        flags.append(f"--zone={_own_zone()}")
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


def _own_zone() -> str:
    """Names the working directory, as in TypeScript. A single node shows its zone, but has no use for it."""
    return "dev-" + hashlib.sha256(os.fsencode(Path.cwd())).hexdigest()[:16]


def _read_zone() -> str:
    """Is empty if the broker has none or needs credentials, or if another program listens."""
    try:
        with closing(http.client.HTTPConnection(_HOST, int(_PORT), timeout=_CONFLICT_TIMEOUT)) as connection:
            connection.request("GET", "/v1/broker")
            return str(json.load(connection.getresponse())["zone"])
    except OSError, http.client.HTTPException, ValueError, KeyError, TypeError:
        return ""
