"""The jobs that an attempt has enqueued with `follow_up`, which wait for the commit of its ack."""

import json
import threading
from collections.abc import Mapping
from contextvars import Context, copy_context
from datetime import datetime
from typing import Any, NamedTuple

from .._database import outbox
from .._durations import milliseconds
from .._operations import Operation
from .._retry import encode_json
from ..client import Client
from ..message import Outgoing, encode_batch
from ._definition import Definition
from ._options import delay_until, job_options, publish_options
from ._storage import Blobs
from ._topic import prepare_for_jobs, read_terms

_COUNT_MAX = 1000
"""The broker's limit on the messages of a transaction."""


class _FollowUp(NamedTuple):
    message: dict[str, Any]
    run_at: datetime | None
    blobs: Blobs


class _Deferred(NamedTuple):
    """The follow-up of a remote, whose terms need a request. `follow_up` must not block an event loop for that."""

    payload: Mapping[str, object]
    options: Mapping[str, Any]
    context: Context


class FollowUps:
    """Any thread of the job may add one. `client` is that of the job's worker."""

    def __init__(self, client: Client) -> None:
        self.task: Definition | None = None
        """The task of all of them, or `None` while there is none."""
        self._client = client
        self._jobs: list[_FollowUp] = []
        self._deferred: list[_Deferred] = []
        self._lock = threading.Lock()

    @property
    def count(self) -> int:
        return len(self._jobs) + len(self._deferred)

    def add(self, client: Client, task: Definition, payload: Mapping[str, object], options: Mapping[str, Any]) -> None:
        # The commit goes to this job's cluster, where no worker of the other app may ever look.
        if set(client._nodes.urls).isdisjoint(self._client._nodes.urls):
            raise ValueError(f"{task.name}: its app has other nodes than this job's, so use `enqueue`")

        job = _Deferred(payload, options, copy_context()) if task.is_remote else _encode(task, payload, options)
        with self._lock:
            if self.task and self.task is not task:
                problem = f"this job already has a follow-up of {self.task.name}, and one commit has one target task"
                raise ValueError(f"{task.name}: {problem}; use `enqueue`, or follow up with a task that does both")
            if self.count >= _COUNT_MAX:
                raise ValueError(f"{task.name}: a job can have at most {_COUNT_MAX} follow-ups; split its work")
            self.task = task
            if isinstance(job, _Deferred):
                self._deferred.append(job)
            else:
                self._jobs.append(job)

    def encode_deferred(self) -> Operation[None]:
        """Follows the function, and precedes the methods below. After an error, a repeat continues."""
        assert self.task is not None
        while self._deferred:
            payload, options, context = self._deferred[0]
            yield from read_terms(self.task, options)
            self._jobs.append(context.run(_encode, self.task, payload, options))
            del self._deferred[0]

    def truncate(self, count: int) -> None:
        """Keeps only the first `count`."""
        with self._lock:
            del self._jobs[count:], self._deferred[count:]
            self.task = self.task if self.count else None

    def messages(self) -> list[dict[str, object]]:
        """Call it just before the commit, from which a delay counts."""
        return [message | {"delay_ms": _delay_ms(run_at)} if run_at else message for message, run_at, _ in self._jobs]

    def blobs(self) -> Blobs:
        return {path: data for job in self._jobs for path, data in job.blobs.items()}

    def prepare_topic(self, blobs: Blobs | None = None) -> Operation[None]:
        assert self.task is not None
        priority = max(job.message.get("priority", 0) for job in self._jobs)
        return prepare_for_jobs(self.task, priority, blobs)


def _encode(task: Definition, payload: Mapping[str, object], given: Mapping[str, Any]) -> _FollowUp:
    options = job_options(task, given, payload)
    # The function may change the arguments after this call.
    copy = json.loads(encode_json(payload).encode())
    blobs: Blobs = {}
    (message,) = encode_batch([Outgoing(task.pack(copy, options.get("key"), blobs), **publish_options(options))])
    if outbox.add_span_context:
        message = outbox.add_span_context(message)
    return _FollowUp(message, options.get("run_at"), blobs)


def _delay_ms(run_at: datetime) -> int:
    return milliseconds("run_at", delay_until(run_at))
