"""A child of the supervisor, behind a real channel."""

import json
import signal
from contextlib import suppress

from mortarmq._command.channel import Channel, Hello

from .runner import Runner

PID_BASE = 2**23
"""Is above any real pid, so that a call that the simulation fails to replace signals no process."""
START_TIME = 0.1
KILL_TIME = 0.1
"""Shows a settlement that does not wait for the end of the process."""


class Process:
    """Stands in for `subprocess.Popen`."""

    def __init__(self, clock, broker, number, record, connection):
        connection.setblocking(False)
        self.pid = PID_BASE + number
        self.status = None
        self.resident_bytes = 1
        self.runner = Runner(clock, broker, number, record, self._report)
        self._clock = clock
        self._record = record
        self._channel = Channel(connection)
        self._is_serving = False
        self._is_killed = False
        record("spawn", number)

    def poll(self):
        return self.status

    def run(self, settings, outcome):
        """`outcome` is that of the app's import."""
        self._clock.sleep(START_TIME)
        if outcome == "fail":
            self.end(1)
        if outcome != "succeed":
            return

        self._is_serving = True
        self._report(Hello(json.dumps(settings)))
        while not self.runner.has_exited and self._clock.wait(self._has_commands):
            self.runner.read_inbox()
        self.end(0)

    def beat(self):
        if self._is_serving:
            self.runner.beat()

    def kill(self):
        if self.status is None and not self._is_killed:
            self._is_killed = self.runner.is_blocked = True
            self._record("kill", self.pid - PID_BASE)
            self._clock.start(lambda: (self._clock.sleep(KILL_TIME), self.end(-signal.SIGKILL)))

    def end(self, status):
        self.status = status if self.status is None else self.status
        self.runner.jobs.clear()
        self._channel.close()

    def close(self):
        self._channel.close()

    def _has_commands(self):
        if not self._channel.is_open:
            return False
        self.runner.inbox += self._channel.receive()
        return self.runner.inbox and not self.runner.is_blocked

    def _report(self, message):
        with suppress(OSError):
            self._channel.send(message)
