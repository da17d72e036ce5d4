"""A clock that moves only while every thread waits. The threads are greenlets, so they take turns in a fixed order."""

import math
from types import SimpleNamespace

from greenlet import GreenletExit, getcurrent, greenlet

TURNS_MAX = 10_000
"""More turns at one instant are a busy loop."""


class Clock:
    def __init__(self):
        self.now = 1000.0
        self.on_advance = []
        self._scheduler = getcurrent()
        self._waiters = {}
        self._is_closed = False

    def start(self, target, args=()):
        self._waiters[greenlet(lambda: target(*args), self._scheduler)] = (lambda: True, self.now)

    def wait(self, condition, timeout=None):
        if self._is_closed:
            raise GreenletExit
        if not condition():
            self._waiters[getcurrent()] = (condition, math.inf if timeout is None else self.now + timeout)
            self._scheduler.switch()
        return condition()

    def sleep(self, seconds):
        self.wait(lambda: False, seconds)

    def run(self, until, stride=0):
        """With a stride, the timers are late by up to that much."""
        while True:
            self._take_turns()
            if self.now >= until:
                return
            due = min((deadline for _, deadline in self._waiters.values()), default=until)
            self.now = min(max(due, self.now + stride), until)
            for listener in self.on_advance:
                listener()

    def close(self):
        self._is_closed = True
        while self._waiters:
            self._waiters.popitem()[0].throw()

    def thread(self, *, target, args=(), **_):
        """Replaces `threading.Thread`."""
        return SimpleNamespace(start=lambda: self.start(target, args))

    def _take_turns(self):
        for _ in range(TURNS_MAX):
            ready = (it for it, (condition, deadline) in self._waiters.items() if self.now >= deadline or condition())
            if (thread := next(ready, None)) is None:
                return
            del self._waiters[thread]
            thread.switch()
        raise AssertionError("the worker is in a busy loop")


class Event:
    """Replaces `threading.Event`, and the lock on which a monitor's waiter sleeps."""

    def __init__(self, clock):
        self._clock = clock
        self._is_set = False

    def is_set(self):
        return self._is_set

    def set(self):
        self._is_set = True

    def clear(self):
        self._is_set = False

    def wait(self, timeout=None):
        return self._clock.wait(self.is_set, timeout)

    def collect(self):
        pass

    open = set
