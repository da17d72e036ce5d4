"""The requests that a plain worker makes beside those of a task worker."""

import functools
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from .._dispatcher.lanes import POLL_SHARE_OF_LEASE, Lanes
from .._dispatcher.local import TICK
from .._dispatcher.monitor import Monitor
from .._dispatcher.requests import Subscription, record_spans
from .._operations import path
from .._retry import Request
from ..client import Client
from ..errors import MortarMQError, OutcomeUnknownError, UnreachableError
from ..message import log
from .dispatcher import HandlerDispatcher


class HandlerLanes(Lanes):
    """Nothing is declared, so the first poll shows whether the broker is reachable."""

    def __init__(
        self, client: Client, dispatcher: HandlerDispatcher, monitor: Monitor, subscription: Subscription
    ) -> None:
        super().__init__(client, dispatcher, monitor, None, subscription=subscription)
        if client._tracing:
            self.on_settled = functools.partial(record_spans, client, group=subscription.group)
        self.until_empty = False
        (self._topic,) = dispatcher.tasks
        self._lease = (subscription.lease_ms or 1000) / 1000
        """The shortest possible one, until a message shows the group's."""
        self._has_seen_key = False

    def receive(self, wait: float = 0) -> bool:
        try:
            has_received = super().receive(min(wait, TICK if self.until_empty else self._lease * POLL_SHARE_OF_LEASE))
        except (OutcomeUnknownError, UnreachableError) as error:
            if not self._has_connected and error.code is None and not self._dispatcher.is_stopping:
                self.stop(error if isinstance(error, UnreachableError) else UnreachableError(*error.args))
            raise

        is_idle = not has_received and not self._leases.held and self._has_connected
        if self.until_empty and is_idle and not self._dispatcher.is_stopping:
            group = self._read_group()
            if group["depth"] == 0 and "stale" not in group:
                self.stop()
        return has_received

    def _send(self, request: Request) -> Mapping[str, Any]:
        response = super()._send(request)
        if messages := response.get("messages"):
            self._lease = max(messages[0]["lease_ms"] / 1000, 1)
            if not self._has_seen_key and any("key" in message for message in messages):
                self._has_seen_key = True
                with suppress(MortarMQError):
                    self._warn_if_unordered()
        return response

    def _warn_if_unordered(self) -> None:
        # The messages wait for this request, and their leases are not renewed yet.
        settings = self._read_group(timeout=min(self._lease * POLL_SHARE_OF_LEASE, 1))["settings"]

        # In a fair group, keys have a purpose without an order.
        if settings["order"] == "none" and not settings.get("fair"):
            name = f"{self._topic}/{self._subscription.group}"
            problem = "the group has order=none, so messages of one key run in parallel"
            log.warning("%s: %s; see `mortarmq groups set %s order=key`", name, problem, name)

    def _read_group(self, timeout: float | None = None) -> Any:
        request = Request("GET", path(self._topic, "groups", self._subscription.group), headers=self._headers)
        request.timeout = timeout
        request.is_abandoned = lambda: self._dispatcher.is_stopping
        request.outlasts_proxy = True
        request.expected_field = "settings"
        return self._client._send(request)
