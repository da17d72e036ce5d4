"""Runs the start and stop hooks of an app."""

import asyncio
import inspect
import math
from collections.abc import Callable
from concurrent.futures import wait
from contextvars import Context

from ..._context import flask_context
from ..._dispatcher.clock import monotonic
from ...message import log
from .._failure import summarize
from .._registry import Registry
from ..middleware import name_of
from .event_loop import EventLoop

_LIMIT_MIN = 5.0
_CHECK_INTERVAL = 0.25
_SHARED_FLASK_CONTEXT = (
    "an on_start hook has pushed an application context of Flask, and all jobs would share its database session; "
    "give each job its own in an `@app.middleware`, with `with web.app_context(): yield`"
)


class Hooks:
    """A blocking hook runs on the calling thread, where nothing can end it.

    Args:
        context: All hooks run in this very context, so that later hooks and jobs see the variables that they set.
        event_loop: Returns the loop of the `async` jobs. It is called only for a hook that needs it.
    """

    def __init__(self, registry: Registry, context: Context, event_loop: Callable[[], EventLoop]) -> None:
        self.grace = math.inf
        """The time that `async` hooks get once the worker is stopping."""
        self._registry = registry
        self._context = context
        self._event_loop = event_loop
        self._has_started = False
        self._stopping_since = math.inf

    def start(self, is_stopping: Callable[[], bool] = lambda: False) -> bool:
        """Raises the error of the first hook that fails. Returns false if one has outlasted the grace period."""
        # A drain passes on the context of its test, and runs one job at a time.
        inherited = flask_context(self._context)
        for hook in self._registry.start_hooks:
            if not self._call("on_start", hook, is_stopping):
                return False

        if flask_context(self._context) is not inherited:
            raise RuntimeError(_SHARED_FLASK_CONTEXT)
        self._has_started = True
        return True

    def stop(self) -> None:
        """Does nothing unless `start` has succeeded."""
        if not self._has_started:
            return

        self._stopping_since = monotonic()
        for hook in reversed(self._registry.stop_hooks):
            try:
                if not self._call("on_stop", hook, lambda: True):
                    return
            except (Exception, asyncio.CancelledError) as error:
                log.exception("the on_stop hook %s failed: %s", name_of(hook), summarize(error))

    def _call(self, kind: str, hook: Callable[[], object], is_stopping: Callable[[], bool]) -> bool:
        """Returns false if the hook may still be in the context, so that no other can run."""
        if not inspect.isawaitable(result := self._context.run(hook)):
            return True

        if self._has_started and not self._event_loop().is_responsive():
            log.error("the %s hook %s cannot run, because the event loop is blocked", kind, name_of(hook))
            if inspect.iscoroutine(result):
                result.close()
            return True

        call = self._event_loop().submit(result, self._context)
        limit = max(self.grace, _LIMIT_MIN)
        while not wait([call], _CHECK_INTERVAL).done:
            if is_stopping():
                self._stopping_since = min(self._stopping_since, monotonic())
            if monotonic() >= self._stopping_since + limit:
                call.cancel()
                text = "the %s hook %s has not ended after %g s, so the worker stops without it"
                log.error(text, kind, name_of(hook), limit)
                return False

        if (error := call.result()) is not None:
            raise error
        return True
