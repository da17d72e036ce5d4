"""Acks a job in one commit with the jobs or messages that it has produced."""

import json
import threading
from collections.abc import Callable

from ..._consumer import TRANSIENT
from ..._operations import Operation, transaction
from ..._retry import Request
from ...client import Client
from ...errors import NotFoundError, OutcomeUnknownError, StaleLeaseError
from ...message import Publish, encode_batch
from .._follow_ups import FollowUps
from .._worker.protocol import ACK, COMMITTED, RELEASE, Settlement
from .execution import Execution


class Committer:
    """Its methods outlast any outage, until `closed` is set. They raise a refusal, unless the lease has ended."""

    def __init__(self, client: Client, closed: threading.Event) -> None:
        self._client = client
        self._closed = closed

    def publish(self, execution: Execution, output: Publish) -> Settlement:
        if not (messages := encode_batch(output.messages)):
            return ACK

        request = self._request(execution, output.topic, messages)
        return self._commit(execution, lambda: self._client._send(request))

    def follow_up(self, execution: Execution, ack: Settlement) -> Settlement:
        """Also stores the result of `ack`."""
        return self._commit(execution, lambda: self._client._run(self._store(execution, execution.follow_ups, ack)))

    def _store(self, execution: Execution, follow_ups: FollowUps, ack: Settlement) -> Operation[None]:
        assert follow_ups.task is not None
        yield from follow_ups.prepare_topic()

        request = self._request(execution, follow_ups.task.name, follow_ups.messages())
        if ack.result is not None:
            request.body["result"] = json.loads(ack.result)
        if ack.reason is not None:
            request.body["result_error"] = ack.reason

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

    def _commit(self, execution: Execution, send: Callable[[], object]) -> Settlement:
        execution.report_return()
        may_be_committed = False
        while not self._closed.is_set():
            try:
                send()
                return COMMITTED
            except StaleLeaseError as error:
                if not error.acked:
                    execution.log.warning("lost its lease before its transaction")
                    return RELEASE
                if error.committed is False or not may_be_committed:
                    execution.log.warning("was already acked, so its output is dropped")
                return COMMITTED
            except TRANSIENT as error:
                may_be_committed |= isinstance(error, OutcomeUnknownError)
                execution.log.warning("cannot commit a transaction, and will keep trying: %s", error.args[0])
                self._closed.wait(min(self._client._nodes.timeout / 20, 1))
        return RELEASE
