"""Jobs with their arguments: those that a task lists, and the dead ones that it reports."""

import base64
import json
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from .. import views
from .._operations import Operation, blocking
from .._tags import read_tags
from ..errors import ForbiddenError, NotFoundError, Reject
from ..message import decode_headers
from ._codec import Codec
from ._definition import Definition
from ._failure import summarize
from ._registry import Registry
from ._storage import NoStoreError, Storage, packed_in
from .job import Job

type Payload = bytes | str
"""The JSON of a job's arguments, or why that cannot be read."""

UNSEEN_CAUSES = {
    "lease_expired": "its lease expired, as when its worker is killed",
    "consumer_lost": "its consumer was lost",
    "ttl": "its TTL has passed",
    "overflow": "its queue was full",
}
"""By the reason of a dead letter. A worker has logged each other death when it caused it."""


class ListedJob[R](Job[R]):
    """A job with its arguments."""

    def __init__(self, view: views.Job, registry: Registry, codec: Codec | None, payload: Payload) -> None:
        if "id" not in view:
            raise ForbiddenError(f"listing the jobs of {view['topic']} needs the grant `read`")
        super().__init__(view["id"], registry)
        self.view = view
        """The job's status when it was listed, with the `message` that holds its key and its arguments as JSON."""
        self.task = view["topic"]
        """The name of its task."""
        self.tags = read_tags(decode_headers(view.get("message", {})))
        self._payload = payload

        arguments, arguments_error = decode_arguments(codec, payload)
        self.arguments = arguments
        """The arguments by name, as the function gets them, but without defaults. JSON if the task is not imported."""
        self.arguments_error = arguments_error
        """Why `arguments` is `None`."""


class DeadJob(Job[Any]):
    """A job that has failed for good, as an `on_dead` handler gets it. It stays dead unless `retry` is called."""

    def __init__(
        self, task: Definition, dead_letter: Mapping[str, Any], payload: Payload, tags: list[str], registry: Registry
    ) -> None:
        super().__init__(dead_letter["job_id"], registry)
        self.task = task.name
        """The name of its task."""
        self.tags = tags
        self.attempts: int = dead_letter["attempts"]
        self.reason: str = dead_letter["reason"]
        """`nacked`, `rejected`, `lease_expired`, `consumer_lost`, `ttl` or `overflow`."""
        self.error: str = UNSEEN_CAUSES.get(self.reason) or dead_letter.get("error") or f"it was {self.reason}"
        """The first 512 bytes of its last error, of which `status` has all. Without one, it describes `reason`."""

        arguments, arguments_error = decode_arguments(task.codec, payload)
        self.arguments = arguments
        """The arguments by name, as the function gets them, but without defaults."""
        self.arguments_error = arguments_error
        """Why `arguments` is `None`."""


def listed[R](view: views.Job, registry: Registry, codec: Codec | None) -> Operation[ListedJob[R]]:
    if "message" not in view:
        return ListedJob(view, registry, codec, "the message is unavailable")

    payload = yield from unpack_payload(registry.storage, base64.b64decode(view["message"]["value_base64"]))
    return ListedJob(view, registry, codec, payload)


def unpack_payload(storage: Storage, payload: bytes) -> Operation[Payload]:
    if not (packed := packed_in(payload)):
        return payload
    try:
        return (yield from blocking(storage.read, packed))
    except (Reject, NoStoreError) as error:
        return str(error)


def arguments_in_order(jobs: Iterable[ListedJob[object]]) -> list[dict[str, Any]]:
    """The arguments of the jobs, in the order of their enqueue. Raises `ValueError` for any that cannot be decoded."""
    by_id = {}
    for job in jobs:
        if job.arguments is None:
            raise ValueError(f"cannot read the arguments of the job {job.id}: {job.arguments_error}")
        by_id[job.id] = (_enqueue_order(job), job.arguments)
    return [arguments for _, arguments in sorted(by_id.values(), key=lambda pair: pair[0])]


@contextmanager
def allow_missing_topic() -> Iterator[None]:
    """A task has no topic until its first job or worker."""
    try:
        yield
    except NotFoundError as error:
        if error.code != "UNKNOWN_TOPIC":
            raise


def decode_arguments(codec: Codec | None, payload: Payload) -> tuple[dict[str, Any] | None, str | None]:
    """Returns the arguments or the error, because a job from another version of the application must not be hidden."""
    if isinstance(payload, str):
        return None, payload
    try:
        arguments = json.loads(payload)
        if codec:
            return codec.decode_arguments(arguments), None
        return (arguments, None) if isinstance(arguments, dict) else (None, "the payload is not a JSON object")
    except (TypeError, ValueError, RecursionError) as error:
        return None, str(error)
    except Exception as error:
        # A validator of the application can raise anything.
        return None, summarize(error)


def _enqueue_order(job: ListedJob[object]) -> tuple[int, int, Payload]:
    """The jobs of one commit have no order across partitions, so their payloads give them a repeatable one."""
    return job.view["message"]["timestamp_ms"], job.view["message"]["commit_index"], job._payload
