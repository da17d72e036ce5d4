"""The app of the search of steps, which generated.mjs mirrors. Each job interprets a generated program.

A job interrupts itself once, at the point that its case names. Or it waits there, until the test has done so.
An operation's key is its name and the round of each enclosing loop. Records and results have keys, not names of steps.
"""

import asyncio
import contextvars
import itertools
import os
import sqlite3
from collections import UserDict, UserList
from concurrent import futures
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from typing import Any

from steps import IS_ASYNC, call, complete, pause

from app import record
from mortarmq import ConflictError
from mortarmq.tasks import App, JobFailedError, Reject, current_job, provide, step

SLEEP_S = 0.04
RACER_S = {"fast": 0, "slow": 0.12}
OPTIONS = {"lease": int(os.environ["LEASE_S"]), "backoff": 0.05, "max_backoff": 0.1, "max_attempts": 4}

app = App()
turns = itertools.count()


class Declined(Exception):
    def __init__(self, key):
        super().__init__(f"{key} was declined")
        self.key = key


EXPECTED = (Declined, JobFailedError, TimeoutError)
"""The errors that a program catches. They exclude that of an interruption."""


def describe(error):
    if isinstance(error, Declined):
        return {"declined": error.key, "message": str(error)}
    return {"wait": "overdue"} if isinstance(error, TimeoutError) else {"child": error.job["state_name"]}


def transaction(job):
    """Its database is in memory, so that held jobs do not lock each other out. The records stand for its content."""
    with closing(sqlite3.connect(":memory:", check_same_thread=False)) as db:
        db.execute("CREATE TABLE rows (key)")
        with db:
            db.execute("BEGIN")
            yield db
        for (key,) in db.execute("SELECT key FROM rows"):
            record("commit", tag=job.arguments["case"]["tag"], key=key)


def task_transaction(job):
    if job.arguments["case"]["program"].get("in_transaction"):
        yield from transaction(job)
    else:
        yield None


STEP_DB = provide(transaction)
TASK_DB = provide(task_transaction)


def spawn(coroutines, *, waits):
    """Starts branches, as asyncio tasks or on a pool of threads. If it `waits`, the pool ends as under `with`."""
    if IS_ASYNC:
        return list(map(asyncio.ensure_future, coroutines))

    pool = futures.ThreadPoolExecutor(len(coroutines))
    branches = [pool.submit(contextvars.copy_context().run, complete, it) for it in coroutines]
    pool.shutdown(wait=waits)
    return branches


def as_function(function):
    return function if IS_ASYNC else lambda *arguments: complete(function(*arguments))


@dataclass(frozen=True)
class Scope:
    rounds: str = ""
    suffix: str = ""
    """The part of `rounds` that the names of steps need."""
    past: UserList[str] = field(default_factory=UserList)
    """The keys of the steps whose error or cancellation this branch has seen. A round may not change a `list`."""

    def round(self, number, *, renames=True):
        return replace(self, rounds=f"{self.rounds}.{number}", suffix=self.suffix + (f".{number}" if renames else ""))

    def branch(self):
        return replace(self, past=self.past.copy())


class Interpreter:
    """Each `do_` method is an operation. It gets its JSON, its key, and the name for its step."""

    def __init__(self, case, db):
        self.tag, self.gate, self.kind, self.point = (case[it] for it in ("tag", "gate", "kind", "point"))
        self.db = db
        self.turn = f"{os.getpid()}.{next(turns)}"
        """Names this run of the function."""
        # A round that changed a dict would be refused.
        self.children = UserDict()

    def record(self, event, **fields):
        record(event, tag=self.tag, turn=self.turn, **fields)

    def is_first(self, mark=""):
        """Whether no run of this job has got here before."""
        try:
            os.close(os.open(f"marks/{self.tag}{mark}", os.O_CREAT | os.O_EXCL))
        except FileExistsError:
            return False
        return True

    async def reach(self, point):
        if point != self.point:
            return

        if is_first := self.is_first():
            self.record("reached")
        if self.kind == "suspension":
            await call(step, "sleep", f"{self.tag}suspension", SLEEP_S)
        elif is_first and self.kind == "failure":
            raise RuntimeError("planned failure")
        elif is_first and self.kind != "refused save":
            while not os.path.exists(self.gate):
                await pause(0.3)

    async def perform(self, body, scope):
        outputs = []
        for op in body:
            key = op["name"] + scope.rounds
            await self.reach(f"before {key}")
            outputs.append(await getattr(self, f"do_{op['do']}")(op, key, self.tag + op["name"] + scope.suffix, scope))
            await self.reach(f"after {key}")
        return outputs

    async def run(self, key, name, scope, work, *, writes=False, emits=False, **fields):
        """A step that records its call. `work` gets the transaction, and returns the value."""

        async def function(emit, db=self.db):
            self.record("call", key=key, past=[*scope.past], **fields)
            try:
                if emits:
                    emit([key, self.turn, "begins"])
                await self.reach(f"inside {key}")
                value = await work(db)
                if emits:
                    emit([key, self.turn, "ends"])
                return value
            except BaseException:
                self.record("raised", key=key)
                raise

        async def providing(db=STEP_DB):
            return await function(step.emit, db)

        def providing_blocking(db=STEP_DB):
            return complete(function(step.emit, db))

        if writes and not self.db:
            value = await call(step, "run", name, providing if IS_ASYNC else providing_blocking)
        else:
            plain = (lambda: function(step.emit)) if IS_ASYNC else lambda: complete(function(step.emit))
            value = await call(step, "run", name, plain)
        self.record("returned", key=key)
        return value

    async def do_run(self, op, key, name, scope):
        """If it `writes`, it does so in the task's transaction, or else in one that is provided to the step."""

        async def work(db):
            if op.get("writes"):
                db.execute("INSERT INTO rows VALUES (?)", (key,))
            if op.get("fails"):
                raise Declined(key)
            return key

        return await self.run(key, name, scope, work, writes=op.get("writes"), emits=op.get("emits"))

    async def do_sleep(self, op, key, name, scope):
        await call(step, "sleep", name, SLEEP_S)

    async def do_sleep_until(self, op, key, name, scope):
        """Each run computes another date, and only the first counts."""
        await call(step, "sleep_until", name, datetime.now(UTC) + timedelta(seconds=SLEEP_S))

    async def do_follow_up(self, op, key, name, scope):
        leaf.follow_up({"tag": self.tag, "key": key})

    async def do_try(self, op, key, name, scope):
        try:
            return await self.perform(op["body"], scope)
        except EXPECTED as error:
            output = self.catch(error, scope)
            outputs = await self.perform(op["handler"], scope)
            if op.get("rethrows"):
                raise
            return [output, outputs]

    def catch(self, error, scope):
        if isinstance(error, Declined):
            scope.past.append(error.key)
        return describe(error)

    async def do_repeat(self, op, key, name, scope):
        return [await self.perform(op["body"], scope.round(number)) for number in range(op["times"])]

    async def do_cursor(self, op, key, name, scope):
        """If it `reuses` names, it makes the mistake of omitting the index."""
        outputs = await call(step, "load", name, [])
        while len(outputs) < op["times"]:
            outputs.append(await self.perform(op["body"], scope.round(len(outputs), renames=not op.get("reuses"))))
            await call(step, "save", name, outputs)
        return outputs

    async def do_loop(self, op, key, name, scope):
        async def one_round(earlier):
            outputs = [*earlier, await self.perform(op["body"], scope.round(len(earlier), renames=False))]
            return step.done(outputs) if len(outputs) == op["times"] else outputs

        return await call(step, "loop", name, as_function(one_round), [])

    async def do_together(self, op, key, name, scope):
        """If it `settles`, the error of a branch is its output."""
        branches = spawn([self.perform(body, scope.branch()) for body in op["branches"]], waits=True)
        if IS_ASYNC:
            outputs = await asyncio.gather(*branches, return_exceptions=bool(op.get("settles")))
        else:
            outputs = [it.exception() or it.result() for it in branches]

        errors = [it for it in outputs if isinstance(it, BaseException)]
        # As in `gather`, an error comes before a suspension, which first waits for the other steps.
        for error in sorted(errors, key=lambda it: not isinstance(it, Exception)):
            if not (op.get("settles") and isinstance(error, EXPECTED)):
                raise error
        return [self.catch(it, scope) if isinstance(it, EXPECTED) else it for it in outputs]

    async def do_race(self, op, key, name, scope):
        """Either racer may win, and a step follows for the winner. Only asyncio can cancel the loser."""

        async def race(racer):
            if racer == "sleep":
                await call(step, "sleep", f"{name}.{racer}", SLEEP_S)
            else:
                seconds, emits = RACER_S[racer], op.get("emits")
                await self.run(f"{key}.{racer}", f"{name}.{racer}", own, lambda db: pause(seconds), emits=emits)

        async def work(db):
            return winner

        own = scope.branch()
        racers = dict(zip(op["racers"], spawn(list(map(race, op["racers"])), waits=False), strict=True))
        if IS_ASYNC:
            done, _ = await asyncio.wait(racers.values(), return_when=asyncio.FIRST_COMPLETED)
        else:
            done, _ = futures.wait(racers.values(), return_when=futures.FIRST_COMPLETED)

        winner = next(racer for racer, branch in racers.items() if branch in done)
        if IS_ASYNC and op.get("cancels"):
            for branch in racers.values():
                branch.cancel()
        racers[winner].result()
        return winner == await self.run(f"{key}.then", f"{name}.{winner}.then", scope, work, winner=winner)

    def inputs_of(self, op, key):
        """If it `fails`, its first child dies."""
        keys = [f"{key}/{index}" for index in range(op.get("count", 1))]
        return [{"tag": self.tag, "key": it, "fails": it == keys[0] and "fails" in op} for it in keys]

    async def do_start(self, op, key, name, scope):
        """If it `signals`, its child sends the parent a signal, whose name and value are the key."""
        inputs = self.inputs_of(op, key)
        if op.get("signals"):
            inputs[0] |= {"parent": current_job().id, "signal": key}
        task = leaf.options(delay=3600) if op.get("is_overdue") else leaf
        self.children[key] = (op, inputs, [await call(step, "start", name, task, *inputs)])

    async def do_map(self, op, key, name, scope):
        """If it `drifts`, its inputs come in another order once it has returned, as from a query outside a step."""
        inputs = self.inputs_of(op, key)
        if op.get("drifts") and os.path.exists(f"marks/{self.tag}{key}"):
            inputs.reverse()
        self.children[key] = (op, inputs, await call(step, "map", name, leaf, inputs))
        self.is_first(key)

    async def do_wait(self, op, key, name, scope):
        start, inputs, jobs = self.children[op["of"] + scope.rounds]
        timeout = SLEEP_S if start.get("is_overdue") else None
        results = await call(step, "wait", name, jobs, timeout=timeout, return_exceptions=bool(op.get("settles")))
        outputs = [describe(it) if isinstance(it, Exception) else it for it in results]
        return [[given["key"], output] for given, output in zip(inputs, outputs, strict=True)]

    async def do_cancel(self, op, key, name, scope):
        async def work(db):
            with suppress(ConflictError):
                await call(job, "cancel")
            return key

        _, _, (job,) = self.children[op["of"] + scope.rounds]
        return await self.run(key, name, scope, work)

    async def do_send(self, op, key, name, scope):
        async def work(db):
            await call(app.job(current_job().id), "signal", key, key)
            return key

        return await self.run(key, name, scope, work)

    async def do_receive(self, op, key, name, scope):
        timeout = SLEEP_S if op.get("is_overdue") else None
        return await call(step, "wait_for_signal", name, op["of"] + scope.rounds, timeout=timeout)


async def interpret(case: dict[str, Any], db: Any = TASK_DB) -> dict[str, Any]:
    interpreter = Interpreter(case, db)
    interpreter.record("enter", job=current_job().id)
    # With the tag, the proxy can also refuse the ack.
    return {"tag": case["tag"], "outputs": await interpreter.perform(case["program"]["body"], Scope())}


def interpret_blocking(case: dict[str, Any], db: Any = TASK_DB) -> dict[str, Any]:
    return complete(interpret(case, db))


app.task(interpret if IS_ASYNC else interpret_blocking, name="program", **OPTIONS)


@app.task(name="leaf", **OPTIONS)
def leaf(given: dict[str, Any]) -> str:
    record("child", tag=given["tag"], key=given["key"], job=current_job().id)
    if given.get("fails"):
        raise Reject("planned death")
    if signal := given.get("signal"):
        with suppress(ConflictError):
            app.job(given["parent"]).signal(signal, signal)
    return given["key"]
