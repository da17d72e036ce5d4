"""A task whose function is in another program. Its topic, and not its stub, says how its jobs are stored."""

import dataclasses
import functools
import math
import time
from collections import deque
from collections.abc import Callable, Collection, Mapping
from datetime import datetime
from typing import Any, NoReturn, override

from .. import views
from .._dispatcher.protocol import VALUE_BYTES_MAX
from .._retry import encode_json
from ..errors import InvalidRequestError
from ._codec import Codec
from ._definition import Definition, TaskOptions
from ._storage import Blobs, Storage, wrap
from ._terms import Terms

TERMS_AGE_MAX = 10.0
"""Workers declare their tasks as often."""


class Remote(Definition):
    is_remote = True

    def __init__(self, stub: Callable[..., Any], options: TaskOptions, app_name: str | None, storage: Storage) -> None:
        super().__init__(stub, options, app_name, storage)
        # The first worker declares the rest. It can add priorities only to a topic with one partition.
        self.settings = {"partitions": 1}
        # The app's default limit would send values to a store that the workers may lack.
        if storage.has_own_limit:
            self.settings["inline_bytes"] = storage.inline_bytes
        self.read_at = -math.inf
        """When this process has last read the topic, or has failed to read it again."""
        self._defaults: Mapping[str, str] = {}
        self._inline_bytes = VALUE_BYTES_MAX
        self._may_be_foreign = not app_name and "." in self.name

    @functools.cached_property
    @override
    def codec(self) -> Codec:
        # The arguments are encoded before it is known whether the task is unique.
        return _RemoteCodec(self.name, self.function, self.provided.keys(), is_stable=True, sends_defaults=True)

    @property
    @override
    def key_defaults(self) -> Mapping[str, str]:
        return self._defaults

    @property
    def has_old_terms(self) -> bool:
        return self.has_seen_topic and time.monotonic() >= self.read_at + TERMS_AGE_MAX

    @override
    def note_topic(self, topic: views.Topic) -> None:
        self._defaults = topic.get("terms", {}).get("defaults", {})
        self._inline_bytes = topic["settings"].get("inline_bytes", VALUE_BYTES_MAX)
        self.terms = Terms.of_topic(topic)
        self.read_at = time.monotonic()
        # This comes last, because other threads take it to mean that the terms are known.
        super().note_topic(topic)

    @override
    def pack(self, payload: object, key: str | None, blobs: Blobs) -> object:
        limit = min(self._inline_bytes, self.settings.get("inline_bytes", VALUE_BYTES_MAX))
        if len(data := encode_json(payload).encode()) <= limit:
            return wrap(payload)
        if self.storage.store is not None and not self._may_be_foreign:
            return self.storage.refer_to(data, key, blobs)

        problem = f"the arguments have {len(data)} bytes of JSON, and above {limit} they need the store of the workers"
        error = InvalidRequestError(f"{self.name}: {problem}")
        error.code, error.remedy = "TOO_LARGE", "Give this app the `name` and the `store` of theirs."
        raise error

    @override
    def check_direct_call(self, args: tuple[object, ...], kwargs: Mapping[str, object]) -> NoReturn:
        raise TypeError(f"{self.name}: a remote task has no function here; enqueue it, or start it from a running job")


class _RemoteCodec(Codec):
    @override
    def encode_arguments(
        self, args: tuple[object, ...], kwargs: Mapping[str, object], *, is_stable: bool = False
    ) -> dict[str, object]:
        payload = super().encode_arguments(args, kwargs, is_stable=is_stable)
        # The given values would not show a `datetime` that an annotation makes of a string or a date.
        for name, value in self.decode_arguments(payload).items():
            if _has_naive_time(value):
                problem = f"the argument {name} has a naive datetime, which a worker may read in its own zone"
                raise TypeError(f"{self._name}: {problem}; add a time zone, as with `tzinfo=UTC`")
        return payload


def _has_naive_time(value: Any) -> bool:
    if value is None or isinstance(value, str | bytes | int | float):
        return False
    if isinstance(value, datetime):
        return value.utcoffset() is None

    parts: Collection[object]
    if dataclasses.is_dataclass(value):
        parts = [getattr(value, it.name, None) for it in dataclasses.fields(value)]
    elif (fields := getattr(type(value), "__pydantic_fields__", None)) is not None:
        parts = [value.model_extra, *(getattr(value, name) for name, it in fields.items() if not it.exclude)]
    elif isinstance(value, Mapping):
        parts = value.items()
    else:
        parts = value if isinstance(value, list | tuple | set | frozenset | deque) else ()
    return any(map(_has_naive_time, parts))
