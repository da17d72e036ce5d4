"""Runs one attempt of a Django task, and sends `task_finished` once the broker has stored its outcome."""

import functools
import inspect
import logging
import os
import socket
import time
from contextlib import suppress
from contextvars import Context, copy_context
from typing import Any, cast

from asgiref.sync import async_to_sync
from django.db import connections

from .. import views
from .._dispatcher.protocol import GROUP, Settlement
from ..client import Client
from ..errors import MortarMQError, Reject
from ..message import log
from ..tasks._runner.execution import Execution, current_execution, logged_error
from ..tasks._steps.emit import OwnCall
from . import _results
from ._framework import FAILED, READY, RUNNING, base, signals


def run(sender: type, client: Client, result: base.TaskResult[..., Any]) -> object:
    """A receiver that fails must not make the task run again."""
    execution = current_execution.get()
    assert execution is not None
    _close_old_connections()
    _start(execution, client, result)
    # A timeout, middleware, a cancel or the size of the value can still change how the attempt ends.
    finish = execution.on_stored = functools.partial(_finish, sender, execution, result, copy_context())
    signals.task_started.send_robust(sender, task_result=result)

    context = [base.TaskContext(task_result=result)] if result.task.takes_context else []
    try:
        # `Task.call` would hide the function's own call from `step.emit`.
        with OwnCall(call := functools.partial(result.task.func, *context, *result.args, **result.kwargs)):
            value = async_to_sync(_await)(call) if inspect.iscoroutinefunction(call) else call()
    except BaseException as error:
        execution.on_stored = functools.partial(finish, error=error)
        is_death = isinstance(error, Reject) or execution.fields.get("last_attempt")
        if is_death and _framework_logs_failures():
            logged_error.set(error)
        raise
    finally:
        _close_old_connections()

    # The worker reports a value that is not JSON, and does not run the task again.
    with suppress(TypeError, ValueError, RecursionError):
        value = _results.to_json(value)
    # The settlement may have only a reference to it.
    execution.on_stored = functools.partial(finish, value=value)
    return value


def announce(sender: type, result: base.TaskResult[..., Any], error: BaseException) -> None:
    """Sends `task_finished`. Django logs the error if the result has failed."""
    _close_old_connections()
    try:
        if result.status == FAILED:
            # Django logs the exception that is being handled.
            try:
                raise error
            except BaseException:
                signals.task_finished.send_robust(sender, task_result=result)
        else:
            signals.task_finished.send_robust(sender, task_result=result)
    finally:
        _close_old_connections()


async def _await(call: functools.partial[Any]) -> object:
    with OwnCall(call):
        return await call()


def _start(execution: Execution, client: Client, result: base.TaskResult[..., Any]) -> None:
    job = execution.message
    now = _results.to_datetime(time.time())
    worker_ids = ["unknown"] * (job.attempt - 1) + [f"{socket.gethostname()}:{os.getpid()}"]
    _results.update(result, status=RUNNING, started_at=now, last_attempted_at=now, worker_ids=worker_ids)

    if job.attempt > 1 and job.id:
        with suppress(MortarMQError):
            if text := client.job(job.id, group=GROUP)["last_error"]:
                _results.set_error(result, text)


def _finish(
    sender: type,
    execution: Execution,
    result: base.TaskResult[..., Any],
    context: Context,
    settlement: Settlement,
    error: BaseException | None = None,
    value: object = None,
) -> None:
    if execution.suspension and settlement.action in ("postpone", "release"):
        return

    _apply(settlement, execution, result, value)
    summary = str(settlement.reason).partition("\n")[0]
    context.run(announce, sender, result, RuntimeError(summary) if error is None else error)


def _apply(settlement: Settlement, execution: Execution, result: base.TaskResult[..., Any], value: object) -> None:
    job, now = execution.message, _results.to_datetime(time.time())
    # A step that has succeeded makes this attempt the first.
    worker_ids = result.worker_ids[-job.attempt :]
    _results.update(result, worker_ids=worker_ids)
    if settlement.action == "postpone":
        _results.update(result, status=READY, worker_ids=worker_ids[:-1])
    elif settlement.action in ("nack", "dead"):
        _results.set_error(result, settlement.reason or "")
        is_dead = settlement.action == "dead" or execution.fields.get("last_attempt")
        _results.update(result, status=FAILED if is_dead else READY, finished_at=now if is_dead else None)
    else:
        acked = {"id": job.id, "topic": job.topic, "state_name": "done", "result_error": settlement.reason}
        _results.set_end(result, cast(views.Job, acked | {"result": value if settlement.result else None}))
        _results.update(result, finished_at=now)


def _framework_logs_failures() -> bool:
    """Whether the traceback that Django logs on `task_finished` goes everywhere that the worker's would."""
    logger = logging.getLogger(signals.__package__)
    return logger.isEnabledFor(logging.ERROR) and _handlers(log) <= _handlers(logger)


def _handlers(logger: logging.Logger) -> set[logging.Handler]:
    inherited = _handlers(logger.parent) if logger.propagate and logger.parent else set()
    return {*logger.handlers, *inherited}


def _close_old_connections() -> None:
    """As Django does around a request. Under `drain`, a connection may be inside the transaction of a test."""
    for connection in connections.all(initialized_only=True):
        if not connection.in_atomic_block:
            connection.close_if_unusable_or_obsolete()
