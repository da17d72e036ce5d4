"""Runs the start and stop hooks of an app."""

import asyncio
import inspect
from collections.abc import Callable
from contextvars import Context

from ...message import log
from .._failure import summarize
from .._registry import Registry
from ..middleware import name_of
from .event_loop import EventLoop


class Hooks:
    """A blocking hook runs on the calling thread.

    Args:
        context: All hooks run in this very context, so that later hooks and jobs see the variables that they set.
        event_loop: Returns the loop of the `async` jobs. It is called only for a hook that needs it.
    """

    def __init__(self, registry: Registry, context: Context, event_loop: Callable[[], EventLoop]) -> None:
        self._registry = registry
        self._context = context
        self._event_loop = event_loop
        self._has_started = False

    def start(self) -> None:
        """Raises the error of the first hook that fails."""
        for hook in self._registry.start_hooks:
            self._call(hook)
        self._has_started = True

    def stop(self, *, is_loop_blocked: bool) -> None:
        """Does nothing unless `start` has succeeded."""
        if not self._has_started:
            return

        for hook in reversed(self._registry.stop_hooks):
            if is_loop_blocked and inspect.iscoroutinefunction(hook):
                log.error("the on_stop hook %s cannot run, because a job blocks the event loop", name_of(hook))
                continue
            try:
                self._call(hook)
            except (Exception, asyncio.CancelledError) as error:
                log.exception("the on_stop hook %s failed: %s", name_of(hook), summarize(error))

    def _call(self, hook: Callable[[], object]) -> None:
        if inspect.isawaitable(result := self._context.run(hook)):
            self._event_loop().wait_for(result, self._context)
