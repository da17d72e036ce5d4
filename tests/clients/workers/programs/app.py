"""The app of the worker tests, which app.mjs mirrors. A job does what its arguments say, and records its progress.

Each behavior is a coroutine, so that blocking and `async` tasks share it. In a blocking task it never suspends.
The other apps in this directory build on this one.
"""

import asyncio
import ctypes
import dataclasses
import itertools
import json
import os
import signal
import sys
import threading
import time
from contextlib import suppress

from mortarmq.tasks import App, JobFailedError, Reject, current_job

TICK = 0.05
LEAK_BYTES = 200 << 20
RECORDS = os.open("records", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
# Unlike those of CDLL, the calls of PyDLL keep the GIL.
LIBC = ctypes.PyDLL(None)

app = App()
numbers = itertools.count()
leaked = []


def record(event, **fields):
    line = {"event": event, "time": time.monotonic(), "pid": os.getpid(), "worker": int(os.environ["WORKER"])}
    os.write(RECORDS, (json.dumps(line | fields) + "\n").encode())


class Run:
    def __init__(self, is_async, ms, variant, other):
        self.name = f"{os.getpid()}.{next(numbers)}"
        self.is_async = is_async
        self.seconds = ms / 1000
        self.variant = variant
        self.other = other

    async def perform(self, does):
        job = current_job()
        record("start", run=self.name, job=job.id, attempt=job.attempt)
        try:
            await getattr(self, f"do_{does}")()
            record("return", run=self.name)
            return self.name
        finally:
            record("end", run=self.name)

    async def tick(self):
        if self.is_async:
            await asyncio.sleep(TICK)
        else:
            time.sleep(TICK)
        record("tick", run=self.name)
        # The other variant must be interrupted.
        if self.choose(True, False):
            current_job().check_lease()

    def choose(self, *variants):
        return variants[self.variant % len(variants)]

    async def do_work(self):
        end = time.monotonic() + self.seconds
        while time.monotonic() < end:
            await self.tick()

    async def do_hold(self):
        while not os.path.exists("gate"):
            await self.tick()

    async def do_wait(self):
        record("wait", run=self.name)
        with suppress(JobFailedError):
            if self.is_async:
                await app.job(self.other).aresult()
            else:
                app.job(self.other).result()
        record("resume", run=self.name)
        await self.do_work()

    async def do_block(self):
        LIBC.usleep(int(self.seconds * 1e6))

    async def do_leak(self):
        leaked.append(b"x" * LEAK_BYTES)
        await self.do_work()

    async def do_trap(self):
        timer = threading.Timer(TICK + self.seconds, os._exit, (3,))
        timer.daemon = True
        timer.start()

    async def do_raise(self):
        await self.do_work()
        error = self.choose(*odd_errors())
        if self.is_async and isinstance(error, SystemExit):
            await asyncio.gather(exit_in_subtask())
        raise error

    async def do_reject(self):
        raise Reject("no retry can help")

    async def do_exit(self):
        await self.do_work()
        os._exit(self.choose(3, 0, 1))

    async def do_crash(self):
        await self.do_work()
        signal.raise_signal(self.choose(signal.SIGKILL, signal.SIGSEGV, signal.SIGABRT))

    async def do_overrun(self):
        while True:
            await self.tick()

    async def do_hang(self):
        while True:
            with suppress(BaseException):
                await self.do_overrun()

    async def do_freeze(self):
        # The second variant blocks only its thread, or the event loop.
        sleep = self.choose(LIBC.sleep, time.sleep)
        while True:
            sleep(3600)


@dataclasses.dataclass(frozen=True)
class FrozenError(Exception):
    code: int


class UnprintableError(Exception):
    def __str__(self):
        raise SystemExit("from __str__")

    __repr__ = __str__


def odd_errors():
    cyclic = ValueError("its own cause")
    cyclic.__cause__ = cyclic
    return [
        FrozenError(1),
        SystemExit(2),
        UnprintableError(),
        KeyboardInterrupt(),
        asyncio.CancelledError(),
        GeneratorExit(),
        BaseExceptionGroup("several", [SystemExit(0), FrozenError(2)]),
        ValueError("\ud800\0" + "é" * 10_000),
        cyclic,
        MemoryError(),
    ]


async def exit_in_subtask():
    sys.exit(2)


def declare(name, *, app=app, is_async=False, **options):
    async def awaiting(does: str, ms: int = 0, variant: int = 0, other: str = "") -> str:
        return await Run(True, ms, variant, other).perform(does)

    def blocking(does: str, ms: int = 0, variant: int = 0, other: str = "") -> str:
        try:
            Run(False, ms, variant, other).perform(does).send(None)
        except StopIteration as stop:
            return stop.value

    common = {"lease": int(os.environ["LEASE_S"]), "backoff": 0.05, "max_backoff": 0.1}
    return app.task(name=name, **common, **options)(awaiting if is_async else blocking)


declare("plain", max_attempts=3)
declare("plain_async", max_attempts=3, is_async=True)
declare("timed", max_attempts=2, timeout=1)
declare("timed_async", max_attempts=2, timeout=1, is_async=True)
declare("limited", max_attempts=2, timeout=1, max_leases=1)
if os.environ.get("BRIEF_TASKS"):
    # With fewer attempts, the broker leases no job ahead.
    declare("brief", max_attempts=10)
    declare("brief_async", max_attempts=10, is_async=True)
for number in range(int(os.environ.get("IDLE_TASKS", 0))):
    declare(f"idle{number}")

record("import")
while os.environ.get("HOLD_IMPORT") and not os.path.exists("gate"):
    time.sleep(TICK)
