"""Replaces the values of jobs by references to an app's store, and reads them back.

A packed value is `{"$stored": PATH, "bytes": N}`, or `{"$stored": null, "value": V}` for one that only looks like that.
"""

import hashlib
import inspect
import json
import re
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Any, TypeGuard

from .._dispatcher.protocol import VALUE_BYTES_MAX
from .._retry import encode_json
from ..errors import InvalidRequestError, Reject, UnavailableError
from ..message import check_str
from ._failure import summarize
from .store import Store

type Blobs = dict[str, bytes]
"""The JSON that must be in the store before its references are sent, by path."""

STORE_REMEDY = "give the app a `store` for larger values"
THREADS_MAX = 16
"""The calls of a store that one job or enqueue makes at once."""
_INLINE_BYTES = 65_536
_STORED_BYTES_MAX = 256 << 20
_SCHEDULES = "_schedules/"
"""Precedes the paths of schedules' arguments. They are put only once, so the expiry of `APP/` must not cover them."""
_PATH = re.compile(rf"(?:{_SCHEDULES})?(?P<owner>[^/]+/(_|[0-9a-f]{{64}})/)[0-9a-f]{{64}}")


class StoreError(UnavailableError):
    """A method of the store has raised, which a worker outlasts like an outage of the broker."""

    remedy = "Check the app's store, and try again."


class NoStoreError(RuntimeError):
    """A value is in a store, and the app has none. A deploy can repair that, so the job is retried."""


class Storage:
    """Every app has one, also without a store. `read`, `put` and `erase` block."""

    def __init__(self, app: str | None, store: Store | None, inline_bytes: int | None) -> None:
        _check_options(store, inline_bytes)
        self.store = store
        self.inline_bytes = _INLINE_BYTES if inline_bytes is None else inline_bytes
        self.has_own_limit = inline_bytes is not None
        self._app_prefix = f"{app or '_'}/"

    def prefix_of(self, key: str | None) -> str:
        digest = hashlib.sha256(key.encode(errors="surrogateescape")).hexdigest() if key else "_"
        return f"{self._app_prefix}{digest}/"

    def is_inline(self, size: int) -> bool:
        return self.store is None or size <= self.inline_bytes

    def pack(self, value: object, key: str | None, blobs: Blobs) -> object:
        """Returns the form in which a JSON value goes to the broker, and adds to `blobs` what it needs."""
        if self.store is not None and value is not None:
            data = encode_json(value).encode()
            if not self.is_inline(len(data)):
                return self.refer_to(data, key, blobs)
        return wrap(value)

    def refer_to(self, data: bytes, key: str | None, blobs: Blobs) -> dict[str, object]:
        if len(data) > _STORED_BYTES_MAX:
            raise InvalidRequestError(f"the value has {len(data)} bytes of JSON, and the limit is {_STORED_BYTES_MAX}")
        path = self.prefix_of(key) + hashlib.sha256(data).hexdigest()
        blobs[path] = data
        return {"$stored": path, "bytes": len(data)}

    def put(self, blobs: Blobs) -> None:
        with self._using_store("write to") as store:
            call_for_each(lambda path: store.put(path, blobs[path]), blobs)

    def read(self, packed: dict[str, Any], prefix: str | None = None) -> bytes:
        """Returns the JSON of a packed value, or raises `Reject` if it never can. The default `prefix` is the app's."""
        if (path := packed["$stored"]) is None and "value" in packed:
            return encode_json(packed["value"]).encode(errors="surrogatepass")

        with self._using_store("read from") as store:
            # A producer could otherwise make a job read the values of another customer.
            prefix = prefix or self._app_prefix
            is_own = isinstance(path, str) and (parts := _PATH.fullmatch(path)) and parts["owner"].startswith(prefix)
            data = store.get(path) if is_own else None
        if not is_own:
            raise Reject(f"the stored value {str(path)[:200]!r} is outside the prefix {prefix}")
        if data is None:
            raise Reject(f"the stored value {path} is missing, as after an erasure or its expiry")
        if len(data) != packed.get("bytes") or not path.endswith(hashlib.sha256(data).hexdigest()):
            raise Reject(f"the stored value {path} is corrupt: it has another size or hash")
        return data

    def unpack(self, value: object) -> Any:
        """As `read`, for any JSON value of the app."""
        return json.loads(self.read(value)) if is_packed(value) else value

    def erase(self, key: str) -> None:
        check_str("key", key)
        if not key:
            raise ValueError("an empty key cannot be erased, because it stands for all jobs without a key")
        with self._using_store("erase from") as store:
            store.erase(self.prefix_of(key))
            store.erase(_SCHEDULES + self.prefix_of(key))

    @contextmanager
    def _using_store(self, action: str) -> Iterator[Store]:
        if self.store is None:
            raise NoStoreError(f"cannot {action} the store, because this app has none; pass `store` to it")
        try:
            yield self.store
        except Exception as error:
            raise StoreError(f"cannot {action} the store: {summarize(error)}") from error


def for_schedule(packed: object, blobs: Blobs) -> object:
    """Moves packed arguments, in their reference and in `blobs`, to a path that does not expire."""
    if not is_reference(packed):
        return packed
    path = _SCHEDULES + packed["$stored"]
    blobs[path] = blobs.pop(packed["$stored"])
    return packed | {"$stored": path}


def wrap(value: object) -> object:
    """The form of a value that stays in the broker."""
    return {"$stored": None, "value": value} if is_packed(value) else value


def is_packed(value: object) -> TypeGuard[dict[str, Any]]:
    return isinstance(value, dict) and "$stored" in value


def is_reference(value: object) -> TypeGuard[dict[str, Any]]:
    return is_packed(value) and isinstance(value["$stored"], str) and isinstance(value.get("bytes"), int)


def packed_in(payload: bytes) -> dict[str, Any] | None:
    """The arguments of a job, if they are packed. It spares nearly all others the parsing."""
    if b'"$stored"' in payload:
        with suppress(ValueError, RecursionError):
            return value if is_packed(value := json.loads(payload)) else None
    return None


def call_for_each[T](function: Callable[[T], object], items: Collection[T]) -> None:
    """Makes the calls concurrently, because a remote store takes long for each."""
    if len(items) == 1:
        function(*items)
    else:
        with ThreadPoolExecutor(THREADS_MAX, "mortarmq") as threads:
            list(threads.map(function, items))


def _check_options(store: object, inline_bytes: object) -> None:
    if store is not None:
        methods = [getattr(store, it, None) for it in ("put", "get", "erase")]
        if isinstance(store, type) or not all(callable(it) and not inspect.iscoroutinefunction(it) for it in methods):
            raise TypeError("store must have the blocking methods put, get and erase, as `DirectoryStore(path)` has")
    if inline_bytes is None:
        return

    if store is None:
        raise TypeError("inline_bytes has no effect without a store")
    if type(inline_bytes) is not int or not 0 <= inline_bytes <= VALUE_BYTES_MAX:
        raise ValueError(f"inline_bytes must be an integer from 0 to {VALUE_BYTES_MAX}, not {inline_bytes!r}")
