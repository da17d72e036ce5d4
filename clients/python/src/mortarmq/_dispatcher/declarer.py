"""Sends a worker's declaration at its start, while it runs, and at its stop. The broker decides what follows."""

import logging
import math
import secrets
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, Literal

from .._retry import TRANSIENT, Request, error_of_item, is_temporary
from ..client import Client
from ..errors import ConflictError, ForbiddenError, InvalidRequestError, MortarMQError
from ..message import log
from .clock import monotonic
from .dispatcher import Dispatcher
from .logs import warn_of_tasks
from .monitor import Monitor
from .protocol import Declaration
from .requests import worker_headers

type _Phase = Literal["start", "run", "stop"]
type _Item = Mapping[str, Any]

_RETRY_INTERVAL = 1.0
_STOP_TIMEOUT = 1.0
"""A worker need not wait longer, because the broker also notices that its declarations have ended."""
_INVALID = (400, 403, 409, 413, 422)
_LEVELS = {"info": logging.INFO, "warning": logging.WARNING, "error": logging.ERROR}
_RETRYING = "cannot declare the settings, and will keep trying"
_LIMITS = (
    "order",
    "max_attempts",
    "max_leases",
    "max_leases_per_key",
    "key_interval_ms",
    "rate_limit",
    "rate_interval_ms",
)
"""The settings without which a job could run too often, too early, or beside another."""


class Declarer:
    """It belongs to the dispatcher's side, so that no job can hold up a declaration."""

    def __init__(self, client: Client, declaration: Declaration, dispatcher: Dispatcher, monitor: Monitor) -> None:
        self._client = client
        self._body: Declaration = declaration | {"worker": secrets.token_hex(16), "slots": dispatcher.slots}
        self._with_on_dead = {task["topic"] for task in declaration["tasks"] if task.get("on_dead")}
        self._with_limits = {task["topic"] for task in declaration["tasks"] if _has_limits(task["settings"])}
        self._forbidden: set[str] = set()
        """The tasks whose limits this worker may not apply. No later response says whether someone else has."""
        self._dispatcher = dispatcher
        self._monitor = monitor
        self._phase: _Phase = "start"
        self._has_connected = False
        self._due_at = math.inf
        self._problems: set[tuple[str, str]] = set()
        """The warnings and errors of the last response, with their topics."""
        self._is_failing = False
        self._is_idle = threading.Event()
        """Is clear from the first declaration until the response to the last."""
        self._is_idle.set()
        self._give_up_at = math.inf

    def start(self) -> None:
        """Makes the first declaration, and then repeats it on a thread until the worker stops.

        Raises:
            RefusedError: The broker refuses the credentials or an option.
        """
        self._is_idle.clear()
        with self._monitor:
            self._dispatcher.undeclared |= self._with_on_dead | self._with_limits
        try:
            self._declare()
        except BaseException:
            self._declare_stop()
            raise
        threading.Thread(target=self._repeat, name="mortarmq", daemon=True).start()

    def repeat_soon(self, topic: str) -> None:
        """Has a deleted topic created again. Call it inside the monitor."""
        self._dispatcher.undeclared |= self._with_on_dead & {topic}
        self._due_at = min(self._due_at, monotonic() + _RETRY_INTERVAL)

    def wait_for_stop(self) -> None:
        """Follows the stop of the dispatcher."""
        self._is_idle.wait(min(self._give_up_at - monotonic(), _STOP_TIMEOUT))

    def _repeat(self) -> None:
        try:
            while self._wait_until_due():
                self._declare()
        except BaseException as error:
            with self._monitor:
                self._dispatcher.stop(monotonic(), error)
        self._declare_stop()

    def _wait_until_due(self) -> bool:
        """Returns false if the worker stops first."""
        dispatcher = self._dispatcher
        with self._monitor:
            while not dispatcher.is_stopping and (left := self._due_at - monotonic()) > 0:
                self._monitor.wait(lambda: dispatcher.is_stopping, min(left, _RETRY_INTERVAL))
            self._due_at = math.inf
            return not dispatcher.is_stopping

    def _declare(self) -> None:
        interval = _RETRY_INTERVAL
        # The response says nothing of a topic that is deleted meanwhile.
        with self._monitor:
            sent = set(self._dispatcher.undeclared)
        if response := self._send():
            errors = response.get("errors", ())
            self._log(response.get("notices", ()), errors)
            for item in errors:
                self._handle_error(item)
            self._note_forbidden(response.get("notices", ()))

            pending = {item["topic"] for item in errors if item["status"] == 404 or is_temporary(item["status"])}
            refused = pending | (self._with_limits & {item["topic"] for item in errors})
            with self._monitor:
                self._dispatcher.undeclared -= sent - refused
                self._dispatcher.undeclared |= self._forbidden
            if not pending:
                self._phase = "run"
                interval = response["interval_ms"] / 1000

        with self._monitor:
            self._due_at = min(self._due_at, monotonic() + interval)

    def _send(self) -> Mapping[str, Any] | None:
        """Returns `None` after a failure that does not stop the worker."""
        request = self._request(self._phase)
        request.is_abandoned = lambda: self._has_connected or self._dispatcher.is_stopping
        try:
            response: Mapping[str, Any] = self._client._send(request)
        except MortarMQError as error:
            if self._phase == "start" and not isinstance(error, TRANSIENT):
                raise
            if not self._is_failing and not self._client._nodes.outage.is_down:
                log.warning("%s: %s", _RETRYING, error.args[0])
            self._is_failing = True
            return None

        self._has_connected = True
        self._is_failing = False
        return response

    def _handle_error(self, item: _Item) -> None:
        if self._is_fatal(item):
            raise _error_of(item)
        if item["status"] == 404:
            with self._monitor:
                self.repeat_soon(item["topic"])

    def _note_forbidden(self, notices: Sequence[_Item]) -> None:
        """Fails the start if no task is left, and that of a drain, which would wait for such a task for ever."""
        found = {it["topic"] for it in notices if it.get("lacks_limit")} - self._forbidden
        self._forbidden |= found
        must_fail = self._body.get("skip_schedules") or len(self._forbidden) == len(self._body["tasks"])
        if found and self._phase == "start" and must_fail:
            error = ForbiddenError(f"cannot apply the limits of the task {min(found)}")
            error.remedy = "Give the worker the grant `create`, or set them on the topic."
            raise error

        for topic in sorted(found):
            log.error(
                "%s: is not served, because its limits are not in force; once they are, restart the worker", topic
            )

    def _is_fatal(self, item: _Item) -> bool:
        return self._phase == "start" and item["status"] in _INVALID

    def _log(self, notices: Sequence[_Item], errors: Sequence[_Item]) -> None:
        """Skips the warnings and errors that the previous response had too."""
        known = self._problems
        self._problems = {(it["topic"], it["text"]) for it in notices if it["level"] != "info"}
        self._problems |= {(it["topic"], it["error"]) for it in errors}

        for notice in notices:
            if (notice["topic"], notice["text"]) not in known:
                log.log(_LEVELS.get(notice["level"], logging.WARNING), "%s: %s", notice["topic"], notice["text"])

        new = [item for item in errors if (item["topic"], item["error"]) not in known]
        warn_of_tasks(_RETRYING, {item["topic"]: item["error"] for item in new if is_temporary(item["status"])})
        for item in new:
            if not is_temporary(item["status"]) and item["status"] != 404 and not self._is_fatal(item):
                log.error("%s: cannot declare the settings: %s", item["topic"], item["error"])

    def _declare_stop(self) -> None:
        self._give_up_at = monotonic() + _STOP_TIMEOUT
        request = self._request("stop")
        request.is_abandoned = lambda: True
        # A node has a third of a request's timeout to respond.
        request.timeout = 3 * _STOP_TIMEOUT
        with suppress(MortarMQError):
            self._log(self._client._send(request).get("notices", ()), ())
        self._is_idle.set()

    def _request(self, phase: _Phase) -> Request:
        request = Request("POST", "/declarations", body=self._body | {"phase": phase}, headers=worker_headers())
        request.outlasts_proxy = request.may_be_too_large = True
        request.expected_field = "interval_ms"
        return request


def _has_limits(settings: Mapping[str, object]) -> bool:
    return any(settings.get(name) not in (None, 0, "none") for name in _LIMITS)


def _error_of(item: _Item) -> MortarMQError:
    error = error_of_item(item)
    error.args = (f"cannot declare the task {item['topic']}: {error.args[0]}",)
    if isinstance(error, InvalidRequestError):
        error.remedy = f"Correct the options of the task {item['topic']}."
    elif isinstance(error, ConflictError):
        error.remedy = "Change the task or its topic."
    return error
