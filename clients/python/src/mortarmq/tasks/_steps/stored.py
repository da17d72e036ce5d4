"""The parts of a run's saved values that are in the app's store. The record around each stays in the broker."""

import json
import threading
from collections import OrderedDict
from collections.abc import Iterable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from functools import cached_property
from typing import Any

from ...errors import InvalidRequestError, Reject
from .._runner.execution import Execution
from .._runner.step_requests import read_own, use_store
from .._storage import THREADS_MAX, Blobs, Storage, is_packed, is_reference

VALUE_FIELDS = ("value", "state", "done")
"""Those in which a step's record has the application's value."""
_PACKED_FIELDS = (*VALUE_FIELDS, "outcomes", "details")
_INLINE_ERROR_FIELDS = ("$step", "type", "tentative", "order", "wrote", "digests")
_PREFETCH_BYTES_MAX = 64 << 20
"""The most that is fetched ahead of the steps, which may never need it."""


class StoredValues:
    """Any thread may call the methods. A direct call has no `execution`, and keeps everything in memory."""

    def __init__(self, storage: Storage, execution: Execution | None = None) -> None:
        self.unwritten: Blobs = {}
        """No reference may reach the broker while this has its value."""
        self._storage = storage
        self._execution = execution
        self._key = execution.message.key if execution else None
        self._write_lock = threading.Lock()
        self._wanted: OrderedDict[str, dict[str, Any]] = OrderedDict()
        """The references that are yet to be fetched ahead, by path."""
        self._fetched: dict[str, tuple[Future[bytes], dict[str, Any]]] = {}
        """Each with its reference."""
        self._fetched_bytes = 0
        self._preloaded: dict[str, bytes] = {}
        self._is_closed = False
        self._fetch_lock = threading.Lock()

    def pack(self, name: str, record: dict[str, Any]) -> dict[str, Any]:
        """Does no I/O, so `write` must precede the record's save."""
        if record["$step"] != "error":
            return record | {it: self.pack_value(name, record[it]) for it in _PACKED_FIELDS if it in record}

        details = {field: it for field, it in record.items() if field not in _INLINE_ERROR_FIELDS}
        if (packed := self.pack_value(name, details)) is details:
            return record
        return {field: it for field, it in record.items() if field not in details} | {"details": packed}

    def pack_value(self, name: str, value: object) -> object:
        try:
            return self._storage.pack(value, self._key, self.unwritten)
        except (TypeError, ValueError, RecursionError) as error:
            raise Reject(f"the value of {name!r} has no JSON form: {error}") from None
        except InvalidRequestError as error:
            raise Reject(f"{name!r} cannot be saved: {error.args[0]}") from None

    def write(self, *, outlasts_function: bool) -> None:
        if not self.unwritten:
            return

        assert self._execution is not None
        with self._write_lock:
            if blobs := self.unwritten.copy():
                use_store(self._execution, lambda: self._storage.put(blobs), outlasts_function=outlasts_function)
            for path in blobs:
                del self.unwritten[path]

    def unpack(self, record: dict[str, Any]) -> dict[str, Any]:
        """Blocks if the record `has_packed` fields."""
        record = record | {it: self.unpack_value(record[it]) for it in _PACKED_FIELDS if it in record}
        details: dict[str, Any] = record.pop("details", {})
        return record | details

    def unpack_value(self, value: object) -> Any:
        return json.loads(self._read(value)) if is_packed(value) else value

    def prefetch(self, values: Iterable[object]) -> None:
        """Takes saved values. A resume replays one step at a time, and would otherwise wait for the store in each."""
        if self._storage.store is None:
            return

        with self._fetch_lock:
            for value in values:
                record = value if isinstance(value, dict) and "$step" in value else {"value": value}
                for it in map(record.get, _PACKED_FIELDS):
                    if is_reference(it) and it["$stored"] not in self._fetched:
                        self._wanted[it["$stored"]] = it
            self._fetch_more()

    def finish_prefetch(self) -> None:
        """Returns when the values that are being fetched are in memory."""
        for path, (_, reference) in self._fetched.copy().items():
            # Only a step that the resume reaches gets the error.
            with suppress(Reject):
                self._preloaded[path] = self._read(reference)

    def close(self) -> None:
        with self._fetch_lock:
            self._is_closed = True
            if "_threads" in vars(self):
                self._threads.shutdown(wait=False, cancel_futures=True)

    @cached_property
    def _threads(self) -> ThreadPoolExecutor:
        return ThreadPoolExecutor(THREADS_MAX, "mortarmq")

    def _read(self, packed: dict[str, Any]) -> bytes:
        path = str(packed["$stored"])
        if data := self.unwritten.get(path) or self._preloaded.get(path) or self._take_fetched(path):
            return data
        return read_own(self._execution, packed) if self._execution else self._storage.read(packed)

    def _fetch_more(self) -> None:
        while self._wanted and self._fetched_bytes < _PREFETCH_BYTES_MAX and not self._is_closed:
            path, reference = self._wanted.popitem(last=False)
            fetch = self._threads.submit(self._storage.read, reference, self._storage.prefix_of(self._key))
            self._fetched[path] = fetch, reference
            self._fetched_bytes += reference["bytes"]

    def _take_fetched(self, path: str) -> bytes | None:
        with self._fetch_lock:
            self._wanted.pop(path, None)
            fetch, reference = self._fetched.pop(path, (None, {"bytes": 0}))
            self._fetched_bytes -= reference["bytes"]
            self._fetch_more()

        # The step's own read repeats a fetch that has failed, and raises its error.
        if fetch and self._execution:
            return use_store(self._execution, lambda: None if fetch.exception() else fetch.result())
        return None


def has_packed(record: dict[str, Any]) -> bool:
    return any(is_packed(record.get(it)) for it in _PACKED_FIELDS)
