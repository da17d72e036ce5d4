"""The jobs that an attempt has enqueued with `follow_up`, which wait for the commit of its ack."""

import json
import threading
import time
from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from .._database import outbox
from .._durations import milliseconds
from .._operations import Operation
from .._retry import encode_json
from .._tags import tag_headers
from ..client import Client
from ..message import Outgoing, encode_batch
from ._definition import Definition
from ._storage import Blobs
from ._topic import prepare_for_jobs

_COUNT_MAX = 1000
"""The broker's limit on the messages of a transaction."""


class _FollowUp(NamedTuple):
    message: dict[str, Any]
    run_at: datetime | None
    blobs: Blobs


class FollowUps:
    """Any thread of the job may add one. `client` is that of the job's worker."""

    def __init__(self, client: Client) -> None:
        self.task: Definition | None = None
        """The task of all of them, or `None` while there is none."""
        self._client = client
        self._jobs: list[_FollowUp] = []
        self._lock = threading.Lock()

    @property
    def count(self) -> int:
        return len(self._jobs)

    def add(self, client: Client, task: Definition, payload: Mapping[str, object], options: Mapping[str, Any]) -> None:
        # The commit goes to this job's cluster, where no worker of the other app may ever look.
        if set(client._nodes.urls).isdisjoint(self._client._nodes.urls):
            raise ValueError(f"{task.name}: its app has other nodes than this job's, so use `enqueue`")

        # The function may change the arguments after this call.
        copy = json.loads(encode_json(payload).encode())
        blobs: Blobs = {}
        value = task.storage.pack(copy, options.get("key"), blobs)
        (message,) = encode_batch([Outgoing(value, **publish_options(options))])
        if outbox.add_span_context:
            message = outbox.add_span_context(message)

        with self._lock:
            if self.task and self.task is not task:
                problem = f"this job already has a follow-up of {self.task.name}, and one commit has one target task"
                raise ValueError(f"{task.name}: {problem}; use `enqueue`, or follow up with a task that does both")
            if len(self._jobs) >= _COUNT_MAX:
                raise ValueError(f"{task.name}: a job can have at most {_COUNT_MAX} follow-ups; split its work")
            self.task = task
            self._jobs.append(_FollowUp(message, options.get("run_at"), blobs))

    def truncate(self, count: int) -> None:
        """Keeps only the first `count`."""
        with self._lock:
            del self._jobs[count:]
            self.task = self.task if self._jobs else None

    def messages(self) -> list[dict[str, object]]:
        """Call it just before the commit, from which a delay counts."""
        return [message | {"delay_ms": _delay_ms(run_at)} if run_at else message for message, run_at, _ in self._jobs]

    def blobs(self) -> Blobs:
        return {path: data for job in self._jobs for path, data in job.blobs.items()}

    def prepare_topic(self, blobs: Blobs | None = None) -> Operation[None]:
        assert self.task is not None
        priority = max(job.message.get("priority", 0) for job in self._jobs)
        return prepare_for_jobs(self.task, priority, blobs)


def publish_options(given: Mapping[str, Any]) -> dict[str, Any]:
    """The options of a job, with a delay from now in place of `run_at`, and a header in place of `tags`."""
    options = dict(given)
    options.pop("database", None)
    options.pop("immediate", None)
    if run_at := options.pop("run_at", None):
        options["delay"] = _delay(run_at)
    if tags := options.pop("tags", None):
        options["headers"] = {**options.get("headers", {}), **tag_headers(tags)}
    return options


def _delay_ms(run_at: datetime) -> int:
    return milliseconds("run_at", _delay(run_at))


def _delay(run_at: datetime) -> timedelta:
    return timedelta(seconds=max(run_at.timestamp() - time.time(), 0))
