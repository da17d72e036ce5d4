"""The app of the tests of steps, which steps.mjs mirrors. Each job interprets the script in its arguments.

The variable TASKS has the options of each task as JSON, with an `on_dead` script if it has a handler. With ASYNC, the
tasks are `async`. Both kinds share the coroutines below, which never suspend in a blocking task.
With STORE, the app has a store in that directory, for the values above INLINE_BYTES.
"""

import asyncio
import contextvars
import dataclasses
import functools
import hashlib
import inspect
import io
import itertools
import json
import logging
import os
import signal
import sqlite3
import threading
import time
from collections import UserDict
from concurrent.futures import FIRST_COMPLETED, ThreadPoolExecutor, wait
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import mortarmq.tasks
from app import TICK, record
from mortarmq.tasks import App, current_job, step

IS_ASYNC = bool(os.environ.get("ASYNC"))


def store_options():
    if not (directory := os.environ.get("STORE")):
        return {}

    class Store(mortarmq.tasks.DirectoryStore):
        """It is down while the file `outage` exists."""

        def put(self, path, data):
            self.check()
            super().put(path, data)

        def get(self, path):
            self.check()
            return super().get(path)

        def check(self):
            if os.path.exists("outage"):
                record("outage")
                raise ConnectionError("the store is down")

    return {"store": Store(directory), "inline_bytes": int(os.environ["INLINE_BYTES"])}


app = App(**store_options())
tasks = {}
tokens = itertools.count()
module_cache = []
own_emit = contextvars.ContextVar("own_emit")


@dataclasses.dataclass(slots=True)
class Compact:
    count: int = 0


@dataclasses.dataclass
class Stats:
    count: int = 0


class Agent:
    def __init__(self):
        self.history, self.cost, self._calls = [], 0, 0

    def update(self):
        self.cost += 1

    execute = update


class Api:
    def __init__(self):
        self.token, self.retries = None, 0

    def request(self):
        self.token = self.token or "secret"


def enter(rows):
    rows.append(1)
    return rows


def take(pages):
    return next(pages)


class CodedError(Exception):
    def __init__(self, code):
        super().__init__("planned failure")
        self.code = code


async def call(owner, name, /, *args, **kwargs):
    """Calls a function of `owner`, or its form for asyncio."""
    if IS_ASYNC:
        name = "await_" if name == "wait" else f"a{name}"
    result = getattr(owner, name)(*args, **kwargs)
    return await result if IS_ASYNC else result


def complete(coroutine):
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return stop.value


async def pause(seconds):
    if IS_ASYNC:
        await asyncio.sleep(seconds)
    else:
        time.sleep(seconds)


def describe(value):
    if not isinstance(value, Exception):
        return value
    job = getattr(value, "job", {})
    return {
        "error": type(value).__name__,
        "text": str(value),
        "state": job.get("state_name"),
        "cause": job.get("cause"),
    }


def enqueuer(task, key=None, unique_key=None, delay_ms=None):
    return tasks[task].options(key=key, unique_key=unique_key, delay=delay_ms and delay_ms / 1000)


def with_emit(function):
    """The function of a step, which passes its `step.emit` on to the operations."""

    async def run(emit):
        with own_emit.set(emit):
            return await function()

    return (lambda: run(step.emit)) if IS_ASYNC else lambda: complete(run(step.emit))


class Interpreter:
    def __init__(self):
        self.job = current_job().id
        # A round that changed a dict would be refused.
        self.handles = UserDict()

    async def perform(self, script):
        return [await self.perform_one(op) for op in script]

    async def perform_one(self, op):
        arguments = dict(op)
        output = getattr(self, f"do_{arguments.pop('do')}")(**arguments)
        return await output if inspect.iscoroutine(output) else output

    async def do_run(self, name, script=(), size=None, **given):
        """A `size` stands for a text of that length, here and below."""

        async def function():
            record("step", job=self.job, name=name)
            await self.perform(script)
            return "x" * size if size else given.get("value", f"{os.getpid()}.{next(tokens)}")

        value = await call(step, "run", name, with_emit(function))
        record("saved", job=self.job, name=name, value=size or value)
        return value

    def do_sleep(self, name, ms):
        return call(step, "sleep", name, ms / 1000)

    def do_sleep_until(self, name, at_ms):
        return call(step, "sleep_until", name, datetime.fromtimestamp(at_ms / 1000, UTC))

    async def do_start(self, name, script, **options):
        self.handles[name] = await call(step, "start", name, enqueuer(**options), script)
        return self.handles[name].id

    def do_start_large(self, name, size):
        return call(step, "start", name, tasks["child"], ["x" * size])

    async def do_map(self, name, scripts, **options):
        self.handles[name] = await call(step, "map", name, enqueuer(**options), scripts)
        return [job.id for job in self.handles[name]]

    async def do_wait(self, name, of=None, ids=(), timeout_ms=None, return_exceptions=False):
        jobs = self.handles[of] if of else [app.job(it) for it in ids]
        timeout = timeout_ms and timeout_ms / 1000
        results = await call(step, "wait", name, jobs, timeout=timeout, return_exceptions=return_exceptions)
        return [describe(it) for it in results] if isinstance(jobs, list) else describe(results)

    def do_wait_for_signal(self, name, signal, timeout_ms=None, is_number=False):
        timeout = timeout_ms and timeout_ms / 1000
        return call(step, "wait_for_signal", name, signal, int if is_number else Any, timeout=timeout)

    async def do_signal(self, id, name, value=None, size=None):
        """With a `size`, the output has the length of the value that has won."""
        sent = await call(app.job(id), "signal", name, "x" * size if size else value)
        return {"accepted": sent.accepted, "value": len(sent.value) if size else sent.value}

    async def do_emit(self, values=(), size=None, times=1, ms=0):
        for value in (["x" * size] if size else values) * times:
            own_emit.get()(value)
            if ms:
                await pause(ms / 1000)

    def do_emit_and_change(self):
        value = ["emitted"]
        own_emit.get()(value)
        value.append("changed")

    def do_emit_opaque(self):
        own_emit.get()(threading.Lock())

    def do_emit_later(self, gate):
        """Emits once the gate is open, and then opens `emitted`."""

        def emit_late(emit):
            while not os.path.exists(gate):
                time.sleep(TICK)
            emit("late")
            self.do_open("emitted")

        threading.Thread(target=emit_late, args=[own_emit.get()], daemon=True).start()

    def do_speak(self, name, words, ms):
        """A step that returns the text which it has emitted. Each call has other words."""

        async def function():
            token = f"{os.getpid()}.{next(tokens)}"
            record("step", job=self.job, name=name)
            await self.do_emit(text := [f"{token}/{index} " for index in range(words)], ms=ms)
            return "".join(text)

        return call(step, "run", name, with_emit(function))

    async def do_events(self, id, after=None):
        job = app.job(id)
        events = [it async for it in job.aevents(after=after)] if IS_ASYNC else job.events(after=after)
        return [[it.id, it.type, it.step, it.value, it.state] for it in events]

    async def do_length(self, of):
        """The length of another operation's output as JSON, for an output that no result could hold."""
        return len(json.dumps(await self.perform_one(of), separators=(",", ":")))

    async def do_enqueue(self, task, script, size=0, **options):
        padded = [*script, {"do": "ignore", "text": "x" * size}] if size else script
        return (await call(enqueuer(task, **options), "enqueue", padded)).id

    def do_ignore(self, text):
        return len(text)

    async def do_erase(self, key):
        await call(app.store, "erase", key=key)

    def do_loop(self, name, rounds, script):
        async def function(state):
            record("round", job=self.job, state=state)
            await self.perform(script)
            return step.done(rounds) if state + 1 == rounds else state + 1

        return call(step, "loop", name, function if IS_ASYNC else lambda state: complete(function(state)), 0)

    def do_collect(self, change, script=(), size=0, in_step=False):
        """A loop whose first round makes a `change` outside its state, and then performs the script."""
        results, seen, by_id, groups = [0] * size, set(), dict.fromkeys(range(size), 0), {"all": []}
        total, cache, logger, agent = 0, module_cache, logging.getLogger("collect"), Agent()
        counts, rows, stats = dict.fromkeys(range(size), 0), [{"n": 0} for _ in range(size)], Stats()
        output = io.StringIO()
        pages = iter([1, 2]) if change == "pages" else None
        file = Path(os.devnull).open("r" if change == "file" else "a")  # noqa: SIM115
        checksum = hashlib.sha256() if change == "digest" else None
        cursor = sqlite3.connect(":memory:", check_same_thread=False).cursor()
        if change == "cursor":
            cursor.execute("VALUES (1), (2)")

        def make_change(given, compact=Compact(), digest=checksum):  # noqa: B008
            nonlocal total
            own = []
            match change:
                case "results":
                    results.append(1)
                case "total":
                    total += 1
                case "seen":
                    seen.add(1)
                case "by_id":
                    by_id[size] = 1
                case "groups":
                    groups["all"].append(1)
                case "agent" if size:
                    agent.cost += 1
                case "agent":
                    agent.history.append(1)
                case "output":
                    output.write("row")
                case "counts":
                    counts[size - 1] += 1
                case "rows":
                    rows[-1]["n"] += 1
                case "stats":
                    stats.count += 1
                case "pages":
                    next(pages)
                case "file":
                    file.readline()
                case "cursor":
                    cursor.fetchone()
                case "compact":
                    compact.count += 1
                case "digest":
                    digest.update(b"row")
                case "harmless":
                    file.write("row")
                    cursor.execute("VALUES (1)")
                    agent._calls += 1
                    own.append(len(results))
                    given.append(1)
                    cache.append(1)
                    logger.setLevel(len(cache))

        async def function(given, state):
            if state == 0:
                await call(step, "run", "change", make_change, given) if in_step else make_change(given)
                await self.perform(script)
            return step.done("collected") if state == 1 else state + 1

        blocking = functools.partial(lambda given, state: complete(function(given, state)), module_cache)
        return call(step, "loop", "rounds", functools.partial(function, module_cache) if IS_ASYNC else blocking, 0)

    async def do_write(self, change, script, fails=False):
        """A step that makes a `change` to a variable of the run, which the function returns after the script."""
        results, by_id, stats, total, cache = [], {"since": time.time(), "rows": {}}, Stats(), 0, module_cache
        stored = {"payments": [1] if os.path.exists(self.job) else []}
        params, agent, rows, lookups = {}, Agent(), [{"n": 0}], {}
        pages = iter([1, 2]) if change == "pages" else None

        def send(params):
            params["token"] = "secret"

        def write():
            nonlocal total
            match change:
                case "results" | "returned":
                    results.append(1)
                case "by_id":
                    by_id["rows"][1] = 1
                case "stats":
                    stats.count += 1
                case "total":
                    total += 1
                case "rows":
                    for row in rows:
                        row["n"] = 1
                case "pages":
                    next(pages)
                case "stored":
                    stored["payments"] = [1]
                    Path(self.job).touch()
                case "harmless":
                    cache.append(1)
                    send(params)
                    agent.update()
                    lookups["price"] = 1
            if fails:
                raise CodedError(402)
            return results if change == "returned" else None

        action = (lambda: None) if change == "nothing" else write
        with suppress(CodedError):
            results = await call(step, "run", "write", lambda: action()) or results
        await self.perform(script)
        record("wrote", job=self.job, history=agent.history)
        changes = [len(results), len(by_id["rows"]), stats.count, total, rows[0]["n"], len(stored["payments"])]
        return sum(changes) + (next(pages) - 1 if pages else 0)

    async def do_hand(self, change, script):
        """As `do_write`, but the change is in a function that gets the variable, or in its method."""
        rows, nested, agent, seen, once, client = [], {"rows": []}, Agent(), [], [], Api()
        pages = iter([1, 2])
        match change:
            case "rows":
                await call(step, "run", "write", enter, rows)
            case "nested":
                await call(step, "run", "write", lambda: enter(nested["rows"]))
            case "agent":
                await call(step, "run", "write", agent.execute)
            case "field":
                self.charged = 0
                await call(step, "run", "write", lambda: setattr(self, "charged", 1))
            case "pages":
                await call(step, "run", "write", take, pages)
            case "seen":
                for name in ("write", "again"):
                    await call(step, "run", name, enter, seen)
            case "harmless":
                await call(step, "run", "write", enter, once)
                rows = await call(step, "run", "replace", enter, rows)
                for row in ([], []):
                    await call(step, "run", f"row-{next(pages)}", enter, row)
                await call(step, "run", "request", client.request)
                await call(step, "run", "count", len, rows)
        await self.perform(script)
        if change == "field":
            return self.charged
        return len(rows) + len(nested["rows"]) + agent.cost + client.retries + next(pages, 0)

    async def do_tail(self, script=(), fails_at=None, saves_first=False):
        """A loop whose step follows the save of its page's cursor. With `saves_first`, that cursor is still its own."""

        def notify(number):
            if number == fails_at and current_job().attempt == 1:
                raise CodedError(number)
            if number >= 0:
                record("step", job=self.job, name=f"notify {number}")

        for page in range(await call(step, "load", "page") or 0, 3):
            await call(step, "run", f"fetch-{page}", notify, -1)
            await call(step, "save", "page", page if saves_first else page + 1)
            await call(step, "run", f"notify-{page}", notify, page)
        await self.perform(script)

    async def do_pages(self, name, passes=False, fails=False, in_object=False, in_list=False, starts=False):
        """A loop with a cursor, in which each page has a run of its own. `name` may have `{page}`."""
        page, user = await call(step, "load", "page") or 0, "ada"
        await call(step, "run", "login", lambda: user)

        def fetch(number):
            if fails:
                raise CodedError(number)
            record("step", job=self.job, name=f"page {number}")

        while page < 3:
            arguments = (fetch, page) if passes else (lambda: fetch(page),)  # noqa: B023
            if in_object or in_list:
                arguments = (len, {"page": page} if in_object else [page])
            with suppress(CodedError):
                if starts:
                    await call(step, "start", name, tasks["child"], [{"do": "save", "name": "page", "value": page}])
                else:
                    await call(step, "run", name.format(page=page), *arguments)
            page += 1
            await call(step, "save", "page", page)
            await call(step, "sleep", f"nap-{page}", 0.03)
        return page

    async def do_checkpoint(self):
        """A step that moves the cursor on which it depends."""
        offset = await call(step, "load", "offset") or 0

        async def copy():
            await call(step, "save", "offset", offset + 1)
            return offset

        return await call(step, "run", "copy", copy if IS_ASYNC else lambda: complete(copy()))

    async def do_once(self, name, script):
        """A cursor lets later runs skip the script."""
        if not await call(step, "load", name):
            await self.perform(script)
            await call(step, "save", name, True)

    def do_load_in_round(self, name):
        async def function(_):
            return step.done(await call(step, "load", name))

        return call(step, "loop", "rounds", function if IS_ASYNC else lambda state: complete(function(state)), 0)

    def do_save(self, name, value):
        return call(step, "save", name, value)

    def do_load(self, name):
        return call(step, "load", name)

    def do_progress(self, value=None, size=None):
        step.progress("x" * size if size else value)

    async def do_together(self, script):
        if IS_ASYNC:
            return await asyncio.gather(*map(self.perform_one, script))

        with ThreadPoolExecutor(len(script)) as threads:
            calls = [threads.submit(contextvars.copy_context().run, complete, self.perform_one(op)) for op in script]
        # As in `gather`, an error comes before a suspension, which first waits for the other steps.
        for error in (it.exception() for it in calls):
            if isinstance(error, Exception):
                raise error
        return [it.result() for it in calls]

    async def do_settle(self, script):
        if not IS_ASYNC:
            return await self.do_together(script)

        outputs = await asyncio.gather(*map(self.perform_one, script), return_exceptions=True)
        if errors := [it for it in outputs if isinstance(it, BaseException)]:
            raise errors[0]
        return outputs

    async def do_race(self, script, keep=False):
        """If several have ended, the first in the script wins."""
        if IS_ASYNC:
            calls = [asyncio.create_task(self.perform_one(op)) for op in script]
            ended, _ = await asyncio.wait(calls, return_when=FIRST_COMPLETED)
        else:
            threads = ThreadPoolExecutor(len(script))
            calls = [threads.submit(contextvars.copy_context().run, complete, self.perform_one(op)) for op in script]
            ended, _ = wait(calls, return_when=FIRST_COMPLETED)

        for loser in [] if keep else calls:
            loser.cancel()
        return next(it for it in calls if it in ended).result()

    async def do_in_time(self, script, timer_ms):
        """Whether the operations have ended before a timer. It waits for them in any case."""
        if IS_ASYNC:
            task = asyncio.create_task(self.perform(script))
            ended, _ = await asyncio.wait([task], timeout=timer_ms / 1000)
            await task
        else:
            with ThreadPoolExecutor() as threads:
                future = threads.submit(contextvars.copy_context().run, complete, self.perform(script))
                ended, _ = wait([future], timer_ms / 1000)
        return bool(ended)

    async def do_each(self, script, then):
        """Starts all operations, and once they have ended, reads each result and performs its operation of `then`."""
        if IS_ASYNC:
            calls = [asyncio.create_task(self.perform_one(op)) for op in script]
            await asyncio.wait(calls)
        else:
            with ThreadPoolExecutor() as pool:
                calls = [pool.submit(contextvars.copy_context().run, complete, self.perform_one(op)) for op in script]

        for ended, op in zip(calls, then, strict=True):
            ended.result()
            await self.perform_one(op)

    def do_timed_sleep(self, name, ms, timer_ms):
        return asyncio.wait_for(step.asleep(name, ms / 1000), timer_ms / 1000)

    def do_seq(self, script):
        return self.perform(script)

    async def do_try(self, script, catch=(), rethrow=False):
        try:
            return await self.perform(script)
        except Exception as error:
            record("caught", job=self.job, code=getattr(error, "code", None), **describe(error))
            await self.perform(catch)
            if rethrow:
                raise
            return describe(error)

    def do_version(self, scripts):
        return self.perform(scripts[os.environ["VERSION"]])

    async def do_hold(self, gate):
        record("hold", job=self.job, gate=gate)
        while not os.path.exists(gate):
            await pause(TICK)
            current_job().check_lease()

    async def do_block(self, gate):
        record("hold", job=self.job, gate=gate)
        while not os.path.exists(gate):
            await pause(TICK)

    def do_open(self, gate):
        Path(gate).touch()

    def do_work(self, ms):
        return pause(ms / 1000)

    def do_fail(self, unless="", kind=None, message="planned failure"):
        class LocalError(Exception):
            pass

        if not os.path.exists(unless):
            errors = {"coded": CodedError(402), "local": LocalError("planned failure")}
            raise errors.get(kind, RuntimeError(message))

    def do_fail_once(self, mark):
        if not os.path.exists(mark):
            Path(mark).touch()
            raise RuntimeError("planned failure")

    def do_crash(self):
        signal.raise_signal(signal.SIGKILL)

    def do_text(self, size):
        return "x" * size

    def do_follow_up(self, task, script):
        tasks[task].follow_up(script)

    def do_result(self, id):
        return call(app.job(id), "result")

    async def do_report(self, id):
        return (await call(app.job(id), "progress"))._asdict()

    async def do_cancel(self, id, **options):
        return (await call(app.job(id), "cancel", **options)).get("children")

    async def do_retry(self, id, from_step):
        await call(app.job(id), "retry", from_step=from_step)

    async def do_enqueue_many(self, task, scripts):
        return [job.id for job in await call(tasks[task], "enqueue_many", scripts)]


@app.middleware
def observe(job):
    failed = True
    try:
        yield
        failed = False
    finally:
        record("middleware", job=job.id, failed=failed, is_last=job.is_last_attempt)


async def perform_job(script, emit):
    own_emit.set(emit)
    job = current_job()
    record("enter", job=job.id, attempt=job.attempt)
    outputs = await Interpreter().perform(script)
    record("leave", job=job.id)
    return outputs


async def interpret(script: list[Any]) -> list[Any]:
    return await perform_job(script, step.emit)


def interpret_blocking(script: list[Any]) -> list[Any]:
    return complete(perform_job(script, step.emit))


def handler_of(script):
    async def handle(job):
        record("on_dead", job=job.id, outputs=await Interpreter().perform(script))

    return handle if IS_ASYNC else lambda job: complete(handle(job))


DEFAULTS = {"lease": int(os.environ["LEASE_S"]), "backoff": 0.05, "max_backoff": 0.1, "max_attempts": 3}
for name, options in json.loads(os.environ["TASKS"]).items():
    on_dead = options.pop("on_dead", None)
    tasks[name] = app.task(interpret if IS_ASYNC else interpret_blocking, name=name, **DEFAULTS | options)
    if on_dead is not None:
        tasks[name].on_dead(handler_of(on_dead))
