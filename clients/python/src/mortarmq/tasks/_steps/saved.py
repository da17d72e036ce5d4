"""The named values of a job: their limits, and how an attempt reads and saves them under its lease."""

import json
import threading
import time
from collections.abc import Iterator
from typing import Any

from ..._operations import Operation, path
from ..._retry import Request, encode_json
from ...errors import LeaseLostError, MortarMQError, Reject, StaleLeaseError
from .._runner.execution import Execution
from .._runner.step_requests import perform
from .._status import PROGRESS, WAITING_FOR, read_saved
from .._worker.protocol import VALUE_BYTES_MAX

MISSING: Any = object()
"""Stands for a name without a value, since `None` is a value."""

_NAMES_MAX = 10_000
_JOB_BYTES_MAX = 16 << 20
_REQUEST_VALUES_MAX = 1000
_REQUEST_BYTES_MAX = (1 << 20) - 1024
_PROGRESS_INTERVAL = 1.0


class Values:
    """Keeps values in memory as JSON, so that no caller can change one. Any thread may call the methods."""

    def __init__(self) -> None:
        self._texts: dict[str, bytes] = {}
        self._size = 0
        self._pending: dict[str, bytes] = {}
        """The values that the next `flush` saves, in their order."""
        self._lock = threading.Lock()

    def get(self, name: str) -> Any:
        text = self._texts.get(name)
        return MISSING if text is None else json.loads(text)

    def is_known(self, name: str) -> bool:
        """Whether `get` needs no request."""
        return True

    def reach(self, name: str, *, is_replayed: bool) -> None:
        """Notes that the run has got to the step or the cursor with this name."""

    def catch_up(self) -> None:
        """Notes that the run has got further than the earlier ones."""

    def put(self, name: str, value: object) -> None:
        """Does no I/O. It must follow a `get`, because the limits include the values of earlier runs."""
        text = _encode(name, value)
        with self._lock:
            size = self._size + len(text) - len(self._texts.get(name, b""))
            if size > _JOB_BYTES_MAX or len(self._texts) + (name not in self._texts) > _NAMES_MAX:
                limit = f"{_NAMES_MAX} names and {_JOB_BYTES_MAX >> 20} MiB"
                raise Reject(f"saving {name!r} exceeds a job's limit of {limit}; split the work among children")

            self._texts[name], self._size = text, size
            self._pending.pop(name, None)
            self._pending[name] = text

    def flush(self) -> None:
        """Returns when every value that was put is as durable as it can be."""

    def set_progress(self, value: object) -> None:
        _encode(PROGRESS, value)


class SavedValues(Values):
    """The values that the broker keeps for the job of one attempt."""

    def __init__(self, execution: Execution) -> None:
        super().__init__()
        self._execution = execution
        self._client = execution.host.client
        self.replay = ""
        """Differs for each replay of the job, and is empty without one. It is known after a `get`."""
        self._is_read = execution.message.cause == "first"
        self._request_lock = threading.Lock()
        """One request is in flight at most, so the saves of concurrent steps share the next one."""
        self._saves = 0
        self._progress_timer: threading.Timer | None = None
        self._progress_due_at = 0.0
        self._kept_progress: bytes | None = None
        self._unreached: set[str] = set()
        """The saved steps and cursors that the run has yet to get to. Empty once it has got to a new one."""
        self._is_closed = False

    def get(self, name: str) -> Any:
        if not self._is_read:
            with self._request_lock:
                self._read()
        return super().get(name)

    def is_known(self, name: str) -> bool:
        return self._is_read

    def reach(self, name: str, *, is_replayed: bool) -> None:
        with self._lock:
            if is_replayed:
                self._kept_progress = None
            self._unreached.discard(name)
            self._release_progress()

    def catch_up(self) -> None:
        with self._lock:
            self._unreached.clear()
            self._release_progress()

    def flush(self) -> None:
        with self._request_lock:
            with self._lock:
                taken = dict(self._pending)
            for members in _split(taken):
                self._save(members)
            with self._lock:
                self._pending = {name: text for name, text in self._pending.items() if taken.get(name) is not text}

    def set_progress(self, value: object) -> None:
        text = _encode(PROGRESS, value)
        with self._lock:
            self._kept_progress = text
            self._release_progress()
            self._schedule_progress()

    def close(self) -> None:
        """Saves the last progress."""
        if timer := self._progress_timer:
            timer.cancel()
        self._is_closed = True
        self._save_progress()

    def _release_progress(self) -> None:
        """A run that is still skipping saved steps repeats old values, which would move the progress back."""
        if self._kept_progress and (self._is_closed or (self._is_read and not self._unreached)):
            self._pending[PROGRESS], self._kept_progress = self._kept_progress, None
            self._schedule_progress()

    def _schedule_progress(self) -> None:
        if self._progress_timer is None and not self._is_closed:
            self._progress_timer = threading.Timer(self._progress_due_at - time.monotonic(), self._save_progress)
            self._progress_timer.daemon = True
            self._progress_timer.start()

    def _read(self) -> None:
        if self._is_read:
            return

        job_id, group = self._execution.fields["id"], self._execution.message.group
        saved = perform(self._execution, lambda: read_saved(job_id, group), self._client)
        if not saved["complete"]:
            raise Reject("retention has removed a part of the job's history, so steps could repeat; enqueue it again")

        self._texts = {name: encode_json(value).encode(errors="replace") for name, value in saved["values"].items()}
        self._size = sum(map(len, self._texts.values()))
        self._unreached = {it for it in self._texts if it not in (PROGRESS, WAITING_FOR) and not it.startswith("$")}
        self.replay = str(saved.get("replay", ""))
        self._is_read = True

    def _save(self, members: list[bytes]) -> None:
        job = self._execution.message
        # With the number, a request that the network has delayed cannot replace a later value.
        self._saves += 1
        body = b'{"values":{%b},"number":%d}' % (b",".join(members), self._saves)

        def save() -> Operation[None]:
            query = {"receipt_handle": job.receipt_handle, "settle": "save", "group": job.group}
            yield Request("POST", path(job.topic, "ack"), query, body)

        try:
            perform(self._execution, save, self._client)
        except StaleLeaseError:
            self._execution.lose_lease()

    def _save_progress(self) -> None:
        with self._lock:
            self._progress_timer = None
            self._progress_due_at = time.monotonic() + _PROGRESS_INTERVAL
        try:
            if self._kept_progress and not self._is_closed:
                self.get(PROGRESS)
            with self._lock:
                self._release_progress()
            if PROGRESS in self._pending:
                self.flush()
        except (LeaseLostError, Reject):
            # The next step gets the same error.
            pass
        except MortarMQError as error:
            self._execution.log.warning("cannot save its progress: %s", error.args[0])


def _encode(name: str, value: object) -> bytes:
    try:
        text = encode_json(value).encode()
    except (TypeError, ValueError, RecursionError) as error:
        raise Reject(f"the value of {name!r} has no JSON form: {error}") from None
    if len(text) > VALUE_BYTES_MAX:
        raise Reject(f"the value of {name!r} has {len(text)} bytes of JSON, and the limit is {VALUE_BYTES_MAX}")
    return text


def _split(texts: dict[str, bytes]) -> Iterator[list[bytes]]:
    """Yields the members of the JSON object for each request."""
    members: list[bytes] = []
    size = 0
    for name, text in texts.items():
        member = encode_json(name).encode() + b":" + text
        if len(members) == _REQUEST_VALUES_MAX or size + len(member) > _REQUEST_BYTES_MAX:
            yield members
            members, size = [], 0
        members.append(member)
        size += len(member) + 1
    if members:
        yield members
