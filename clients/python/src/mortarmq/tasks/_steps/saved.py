"""The named values of a job: their limits, and how an attempt reads and saves them under its lease."""

import json
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, cast

from ..._dispatcher.protocol import NO_STEP, PROGRESS, RECORD_BYTES_MAX, VALUE_BYTES_MAX, WAITING_FOR
from ..._operations import Operation, path, start_children
from ..._retry import TRANSIENT, Request, encode_json
from ...client import Client
from ...errors import LeaseLostError, MortarMQError, Reject, StaleLeaseError
from ...message import Outgoing, encode_batch
from .._runner.execution import Execution
from .._runner.step_requests import perform
from .._status import read_saved
from .._storage import STORE_REMEDY
from .output import Output
from .saves import Change, bodies_of, body_of, split
from .stored import VALUE_FIELDS, StoredValues
from .streamer import Streamer

if TYPE_CHECKING:
    from ..task import Enqueuer


MISSING = sentinel("MISSING")
"""Stands for a name without a value, since `None` is a value."""
UNAWAITED = "$unawaited"
"""The user of a signal whose wait may have lost a race. It frees a slot, and a later round still gets it."""

_NAMES_MAX = 100_000
_JOB_BYTES_MAX = 64 << 20
_ID_BYTES_MAX = 64
_FIRST_READ_BYTES = 2048
"""Every resume reads this much, even if it needs only a cursor."""
_READ_BYTES = 4096
"""The cost that is assumed for a read by name."""
_READ_PAGE_BYTES = 8 << 20
"""A response has at most 20 MiB."""
_PRELOAD_NAMES_MAX = 1000
"""A larger job probably has a cursor, and its resume needs few of its values."""
_EXTRA_BYTES_MAX = 16 << 10
"""A quarter of the room around a value. A record has two such fields, and its order."""
_PROGRESS_INTERVAL = 1.0


class Values:
    """Keeps values in memory as JSON, so that no caller can change one. Any thread may call the methods."""

    def __init__(self, stored: StoredValues) -> None:
        self.stored = stored
        """`get` leaves the references of a record to it."""
        self._texts: dict[str, bytes] = {}
        self._count = 0
        self._size = 0
        """As `_count`, it includes the values that were not read."""
        self._dropped: set[str] = set()
        self._pending: dict[str, Change] = {}
        """The changes that the next `flush` saves, in their order."""
        self.flushes_at_close = False
        """Whether a retry depends on those."""
        self._lock = threading.RLock()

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

    def put(self, name: str, value: object, *, drop: str | None = None, advances: bool = False) -> None:
        """Does no I/O. It must follow a `get`, because the limits include the values of earlier runs."""
        text = _encode_record(name, value)
        with self._lock:
            if drop:
                self._drop(drop)
            self._forget(name)
            self._check_room(name, _size_of(name, text))
            self._keep(name, text)
            self._pending[name] = Change(name, text, drop=drop, advances=advances, use=_use_of(name, value))

    def put_record(self, name: str, record: dict[str, Any], *, drop: str | None = None, advances: bool = False) -> None:
        """As `put`, for the record of a step. It leaves out the tag of a value that needs none."""
        record = self.stored.pack(name, record)
        value = record.get("value")
        is_plain = record.keys() == {"$step", "value"} and not (isinstance(value, dict) and "$step" in value)
        self.put(name, value if is_plain else record, drop=drop, advances=advances)

    def flush(self) -> None:
        """Returns when every value that was put is as durable as it can be."""

    def set_progress(self, value: object) -> None:
        _encode(PROGRESS, value)

    def emit(self, step: str | None, text: bytes) -> None:
        """Adds to the output of a step, or of a job that has none. It does no I/O."""

    def end_output(self, step: str, *, is_void: bool) -> None:
        """Follows the function of a step that has emitted, and tells readers if that text does not count."""

    def _check_room(self, name: str, size: int) -> None:
        if self._size + size > _JOB_BYTES_MAX or self._count >= _NAMES_MAX:
            limit = f"{_NAMES_MAX} names and {_JOB_BYTES_MAX >> 20} MiB"
            raise Reject(f"saving {name!r} exceeds a job's limit of {limit}; use step.loop, or start children")

    def _keep(self, name: str, text: bytes) -> None:
        with self._lock:
            self._texts[name] = text
            self._count += 1
            self._size += _size_of(name, text)

    def _drop(self, prefix: str) -> None:
        self._dropped.add(prefix)
        for name in [it for it in (*self._texts, *self._pending) if it.startswith(prefix)]:
            self._forget(name)

    def _forget(self, name: str) -> None:
        self._pending.pop(name, None)
        if (text := self._texts.pop(name, None)) is not None:
            self._count -= 1
            self._size -= _size_of(name, text)


class SavedValues(Values):
    """The values that the broker keeps for the job of one attempt. A resume reads only as many as it needs."""

    def __init__(self, execution: Execution) -> None:
        super().__init__(StoredValues(execution.host.storage, execution))
        self._execution = execution
        self._client = execution.host.client
        self._has_all = self._has_newest = execution.message.cause == "first"
        self._asked: set[str] = set()
        """The names that were read one by one."""
        self._request_lock = threading.Lock()
        """One read or save is in flight at most, so the saves of concurrent steps share the next one."""
        self._start_lock = threading.Lock()
        """The broker takes a start for a repeat if a later one has overtaken it. A save may overtake it."""
        self._saves = 0
        self._progress_timer: threading.Timer | None = None
        self._progress_due_at = 0.0
        self._kept_progress: bytes | None = None
        self._unreached: set[str] = set()
        """The newest saved steps and cursors that the run has yet to get to. Empty once it has got to a new one."""
        self._output = Output()
        self._streamer: Streamer | None = None
        self._is_closed = False

    def get(self, name: str) -> Any:
        if not self.is_known(name):
            with self._request_lock:
                self._fetch(name)
        return super().get(name)

    def preload(self) -> None:
        """Precedes the function, whose timers could otherwise beat a saved step that waits for the store."""
        # The first step gets this refusal too, and a job without steps does not need its history.
        with suppress(Reject), self._request_lock:
            self._fetch_newest()
            if self._count <= _PRELOAD_NAMES_MAX and self._size <= _READ_PAGE_BYTES:
                if not self._has_all:
                    self._read_all()
                self.stored.finish_prefetch()

    def get_page(self, name: str) -> Any:
        return self.stored.unpack_value(self._read(name=name)["values"][name])

    def is_known(self, name: str) -> bool:
        with self._lock:
            return self._has_all or name in self._texts or name in self._asked or self._is_dropped(name)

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

    def put_page(self, name: str, page: object) -> None:
        """A page counts toward no limit, and only `get_page` reads it."""
        text = encode_json(self.stored.pack_value(name, page)).encode(errors="replace")
        with self._lock:
            self._pending[name] = Change(name, text, "pages")

    def flush(self) -> None:
        # While another save hangs, the dispatcher can then get a copy of this one.
        self.stored.write(outlasts_function=self._output.has_unsent)
        with self._request_lock:
            self._flush()

    def start(
        self, name: str, task: Enqueuer[..., Any], payloads: Sequence[Mapping[str, object]], digest: str | None
    ) -> list[str] | None:
        """Stores children, and saves their ids in the same commit. Returns `None` while their topic is moving."""
        if not payloads:
            self.put(name, _children_record([], digest))
            self.flush()
            return []

        self._check_room(name, len(payloads) * _ID_BYTES_MAX)
        job = self._execution.message

        def send(messages: list[Outgoing]) -> Operation[list[str] | None]:
            request = start_children(job, number, name, digest, task.name, encode_batch(messages))
            try:
                return cast(list[str], (yield request)["ids"])
            except MortarMQError as error:
                if error.subcode != request.final_code:
                    raise
                return None

        with self._start_lock:
            with self._request_lock:
                # A retry from a step hides what was saved after it, so the saves keep their order.
                self._flush()
                number = self._saves = self._saves + 1
            ids = self._write(lambda: task._store_all(payloads, send), task._registry.client)
        if ids:
            self._keep(name, _encode(name, _children_record(ids, digest)))
        return ids

    def unsaved(self) -> list[bytes]:
        """The bodies of the saves that would store the pending changes, unless those are only progress and output.

        There are none while a value has yet to reach the store.
        """
        with self._lock:
            if self._pending.keys() <= {PROGRESS} or self.stored.unwritten:
                return []
            return list(bodies_of(self._changes(), self._saves + 1, self._output.confirmed))

    def emit(self, step: str | None, text: bytes) -> None:
        with self._lock:
            if not self._is_closed:
                self._output.add(step, text)
                self._wake_streamer()

    def end_output(self, step: str, *, is_void: bool) -> None:
        with self._lock:
            self._output.end(step)
            if is_void and not self._is_closed:
                self._output.reset(step)
                self._wake_streamer()

    def set_progress(self, value: object) -> None:
        text = _encode(PROGRESS, value)
        with self._lock:
            self._kept_progress = text
            self._release_progress()
            self._schedule_progress()

    def close(self) -> None:
        """Saves the last output, and the last progress, which includes the jobs of the last wait."""
        if timer := self._progress_timer:
            timer.cancel()
        with self._lock:
            self._is_closed = True
        self.stored.close()
        if not self._streamer:
            return self._save_progress()

        self._streamer.close()
        try:
            self._save_progress()
            self._save_output()
        finally:
            with self._request_lock, self._lock:
                self._output.discard()

    def _is_dropped(self, name: str) -> bool:
        return name.startswith(tuple(self._dropped))

    def _fetch_newest(self) -> None:
        newest = self._read(max_bytes=_FIRST_READ_BYTES)
        with self._lock:
            self._count, self._size = newest["names"], newest["bytes"]
            # The output that this run has saved would count twice.
            self._output.earlier_bytes = 0 if self._output.confirmed else newest.get("output_bytes", 0)
            self._add(newest["values"])
            self._unreached = {it for it in newest["values"] if not NO_STEP.fullmatch(it)}
            if newest["partial"] and not self._unreached:
                self._unreached = {"$unread"}
            self._has_newest, self._has_all = True, not newest["partial"]

    def _fetch(self, name: str) -> None:
        """Asks by name until that has cost as much as reading everything, so it is at worst twice as expensive."""
        if not self._has_newest:
            self._fetch_newest()
        if self.is_known(name):
            return
        if (len(self._asked) + 2) * _READ_BYTES < self._size:
            self._add(self._read(name=name)["values"])
            self._asked.add(name)
        else:
            self._read_all()

    def _read_all(self) -> None:
        """The newest page comes first."""
        page: dict[str, Any] = {"partial": True, "before": None}
        while page["partial"]:
            page = self._read(max_bytes=_READ_PAGE_BYTES, before=page["before"])
            self._add(page["values"])
        self._has_all = True

    def _read(self, **query: object) -> dict[str, Any]:
        job_id, group = self._execution.fields["id"], self._execution.message.group
        saved = perform(self._execution, lambda: read_saved(job_id, group, **query), self._client)
        if not saved["complete"]:
            raise Reject("retention has removed a part of the job's history, so steps could repeat; enqueue it again")
        return saved

    def _add(self, values: Mapping[str, object]) -> None:
        """The changes of this run are newer, also if they are still pending."""
        with self._lock:
            for name, value in values.items():
                if name not in self._texts and not self._is_dropped(name):
                    self._texts[name] = encode_json(value).encode(errors="replace")
        self.stored.prefetch(values.values())

    def _changes(self) -> list[Change]:
        """The output comes first, so that a step's is stored no later than its value."""
        with self._lock:
            return [*self._output.unsent(), *self._pending.values()]

    def _flush(self) -> None:
        taken = self._changes()
        self.stored.write(outlasts_function=self._output.has_unsent)
        for changes in split(taken):
            # With the number, a request that the network has delayed cannot replace a later value.
            self._saves += 1
            self._save(body_of(changes, self._saves, self._output.confirmed))
            if any(it.advances for it in changes):
                self._execution.advance()
            with self._lock:
                for it in changes:
                    if it.kind == "output":
                        self._output.confirm_first()
                    elif self._pending.get(it.name) is it:
                        del self._pending[it.name]

    def _save(self, body: bytes) -> None:
        job = self._execution.message

        def save() -> Operation[None]:
            query = {"receipt_handle": job.receipt_handle, "settle": "save", "group": job.group}
            yield Request("POST", path(job.topic, "ack"), query, body)

        self._write(save, self._client)

    def _write[T](self, operation: Callable[[], Operation[T]], client: Client) -> T:
        try:
            return perform(self._execution, operation, client, outlasts_function=self._output.has_unsent)
        except StaleLeaseError:
            self._execution.lose_lease()

    def _wake_streamer(self) -> None:
        self._streamer = self._streamer or Streamer(self._save_output)
        self._streamer.wake()

    def _save_output(self) -> bool:
        if not self._has_newest and not self._is_closed:
            # A job without steps learns only here how much output its earlier attempts have left room for.
            with suppress(LeaseLostError, MortarMQError, Reject):
                self.get(PROGRESS)
        try:
            if self._output.has_unsent:
                self.flush()
        except LeaseLostError:
            return False
        except MortarMQError as error:
            self._execution.log.warning("cannot save its output: %s", error.args[0])
            # The next save repeats the output, so only the refusal of the last one is final.
            if self._is_closed and not isinstance(error, TRANSIENT):
                self._execution.output_error = error
            return False
        return True

    def _release_progress(self) -> None:
        """A run that is still skipping saved steps repeats old values, which would move the progress back."""
        if self._kept_progress and (self._is_closed or (self._has_newest and not self._unreached)):
            self._pending[PROGRESS], self._kept_progress = Change(PROGRESS, self._kept_progress), None
            self._schedule_progress()

    def _schedule_progress(self) -> None:
        if self._progress_timer is None and not self._is_closed:
            self._progress_timer = threading.Timer(self._progress_due_at - time.monotonic(), self._save_progress)
            self._progress_timer.daemon = True
            self._progress_timer.start()

    def _save_progress(self) -> None:
        with self._lock:
            self._progress_timer = None
            self._progress_due_at = time.monotonic() + _PROGRESS_INTERVAL
        try:
            if self._kept_progress and not self._has_newest and not self._is_closed:
                self.get(PROGRESS)
            with self._lock:
                self._release_progress()
            if PROGRESS in self._pending or (
                self._is_closed and (self.flushes_at_close or WAITING_FOR in self._pending)
            ):
                self.flush()
        except LeaseLostError, Reject:
            # The next step gets the same error.
            pass
        except MortarMQError as error:
            self._execution.log.warning("cannot save its progress: %s", error.args[0])


def with_extra(record: dict[str, Any], **fields: object) -> dict[str, Any]:
    """Adds what only serves a check, unless that would take up the room around the step's value."""
    return record | fields if len(encode_json(fields).encode(errors="replace")) <= _EXTRA_BYTES_MAX else record


def received_signal(saved: object) -> str | None:
    """The name of the signal, if this is the record of a wait that has got it."""
    return saved["signal"] if isinstance(saved, dict) and saved.get("$step") == "signal" and "value" in saved else None


def _use_of(name: str, saved: Any) -> tuple[str, str] | None:
    signal = received_signal(saved)
    return (signal, UNAWAITED if "unawaited" in saved else name) if signal else None


def _children_record(ids: list[str], digest: str | None) -> dict[str, Any]:
    """The value that the broker saves for a start."""
    return {"$step": "children", "ids": ids} | ({"digest": digest} if digest else {})


def _encode_record(name: str, record: object) -> bytes:
    """Only the application's value counts toward its limit, so that an overlap with other steps cannot exceed it."""
    if not (isinstance(record, dict) and "$step" in record):
        return _encode(name, record)

    with suppress(Reject):
        return _encode(name, record)
    for field in record.keys() & VALUE_FIELDS:
        _encode(name, record[field])
    return _encode(name, record, RECORD_BYTES_MAX)


def _encode(name: str, value: object, limit: int = VALUE_BYTES_MAX) -> bytes:
    try:
        text = encode_json(value).encode()
    except (TypeError, ValueError, RecursionError) as error:
        raise Reject(f"the value of {name!r} has no JSON form: {error}") from None
    if len(text) > limit:
        problem = f"the value of {name!r} has {len(text)} bytes of JSON, and the limit is {VALUE_BYTES_MAX}"
        raise Reject(problem if name == PROGRESS else f"{problem}; {STORE_REMEDY}")
    return text


def _size_of(name: str, text: bytes) -> int:
    return len(name.encode()) + len(text)
