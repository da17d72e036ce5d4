"""Acks a job in one commit with the jobs or messages that it has produced."""

import functools
import json
import threading
from collections.abc import Callable

from ..._dispatcher.commit import Commit
from ..._dispatcher.protocol import ACK, COMMITTED, RELEASE, Settlement, Write
from ..._operations import Operation, transaction
from ..._retry import Request, encode_json
from ...client import Client
from ...errors import MortarMQError, NotFoundError
from ...message import Publish, encode_batch
from .._follow_ups import FollowUps
from .broker_waits import BrokerWait
from .execution import Execution
from .step_requests import perform


class Committer:
    """Its methods outlast any outage, until `closed` is set. They raise a refusal, unless the lease has ended."""

    def __init__(self, client: Client, closed: threading.Event) -> None:
        self._client = client
        self._closed = closed

    def publish(self, execution: Execution, output: Publish) -> Settlement:
        if not (messages := encode_batch(output.messages)):
            return ACK

        request = self._request(execution, output.topic, messages)
        return self._commit(execution, lambda: request, self._client._send)

    def follow_up(self, execution: Execution, ack: Settlement) -> Settlement:
        """Also stores the result of `ack`."""
        follow_ups = execution.follow_ups
        if follow_ups.task and follow_ups.task.is_remote:
            execution.report_return()
            perform(execution, follow_ups.encode_deferred, self._client, outlasts_function=True)

        # The dispatcher may send its copy of the commit at any time, so the arguments must be in the store by then.
        if blobs := follow_ups.blobs():
            execution.report_return()
            perform(execution, lambda: follow_ups.prepare_topic(blobs), self._client, outlasts_function=True)

        build = functools.partial(self._follow_up_request, execution, follow_ups, ack)
        return self._commit(execution, build, lambda request: self._client._run(self._store(follow_ups, request)))

    def _follow_up_request(self, execution: Execution, follow_ups: FollowUps, ack: Settlement) -> Request:
        assert follow_ups.task is not None
        request = self._request(execution, follow_ups.task.name, follow_ups.messages())
        if ack.result is not None:
            request.body["result"] = json.loads(ack.result)
        if ack.reason is not None:
            request.body["result_error"] = ack.reason
        return request

    def _store(self, follow_ups: FollowUps, request: Request) -> Operation[None]:
        assert follow_ups.task is not None
        yield from follow_ups.prepare_topic()

        try:
            yield request
        except NotFoundError:
            # The topic has been deleted since this process saw it.
            follow_ups.task.forget_topic()
            yield from follow_ups.prepare_topic()
            yield request

    def _request(self, execution: Execution, target: str, messages: list[dict[str, object]]) -> Request:
        job = execution.message
        request = transaction(job.topic, job.group, [job.receipt_handle], target, messages)
        request.is_abandoned = self._closed.is_set
        request.outlasts_proxy = True
        return request

    def _commit(
        self, execution: Execution, build: Callable[[], Request], send: Callable[[Request], object]
    ) -> Settlement:
        """Builds the request for each repeat, because a delay counts from its commit."""

        @functools.cache
        def unstored() -> list[Write]:
            request = build()
            return [(request.path, dict(request.query), encode_json(request.body).encode())]

        execution.report_return()
        with BrokerWait(execution, unstored):
            return self._repeat(execution, lambda: send(build()))

    def _repeat(self, execution: Execution, send: Callable[[], object]) -> Settlement:
        commit = Commit(execution.log)
        while not self._closed.is_set():
            try:
                send()
                return COMMITTED
            except MortarMQError as error:
                if settlement := commit.settlement_after(error):
                    return settlement
            self._closed.wait(min(self._client._nodes.timeout / 20, 1))
        return RELEASE
