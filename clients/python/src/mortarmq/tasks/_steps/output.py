"""The values that a run has emitted, until the broker has confirmed them. There is no I/O here."""

import threading
from collections import deque
from dataclasses import dataclass, field
from typing import Literal

from ..._dispatcher.protocol import VALUE_BYTES_MAX
from ..._retry import encode_json
from ...errors import Reject
from .._codec import encode_nested
from .saves import Change

_JOB_BYTES_MAX = 16 << 20
"""The broker ignores any further output."""
_UNSENT_BYTES_MAX = 64 << 20
"""For all jobs of the process. `emit` never blocks, so only dropping output can bound its memory."""
_PART_BYTES_MAX = VALUE_BYTES_MAX // 2
"""A larger value has a part of its own."""


@dataclass(slots=True)
class _Part:
    step: str | None
    texts: bytearray = field(default_factory=bytearray)
    """The JSON of its values, each followed by a comma."""
    count: int = 0
    mark: str | None = None

    def as_change(self) -> Change:
        content = b'"mark":"%b"' % self.mark.encode() if self.mark else b'"values":[%b]' % bytes(self.texts[:-1])
        return Change("", b'{"step":%b,%b}' % (encode_json(self.step).encode(), content), "output", items=self.count)


class Output:
    """Any thread may call the methods. A step is named as it is saved, and a job without steps is the step `None`."""

    _lock = threading.Lock()
    """All jobs share it, as they do the count of unsent bytes."""
    _unsent_bytes = 0

    def __init__(self) -> None:
        self.confirmed = 0
        """The values and marks that the broker has under this lease. With that number, it skips those of a repeat."""
        self.earlier_bytes = 0
        """The size of the output of earlier runs, if that is known."""
        self._own_bytes = 0
        self._parts: deque[_Part] = deque()
        self._growing: dict[str | None, _Part] = {}
        """The part to which each step adds. One that may have been sent never changes."""
        self._truncated: set[str | None] = set()

    @property
    def has_unsent(self) -> bool:
        return bool(self._parts)

    def add(self, step: str | None, text: bytes) -> None:
        size = len(text) + 1
        with self._lock:
            if step in self._truncated or self.earlier_bytes + self._own_bytes > _JOB_BYTES_MAX:
                return
            if Output._unsent_bytes + size > _UNSENT_BYTES_MAX:
                self._mark(step, "truncated")
                return

            if (part := self._growing.get(step)) is None or len(part.texts) + size > _PART_BYTES_MAX:
                part = self._growing[step] = _Part(step)
                self._parts.append(part)
            part.texts += text + b","
            part.count += 1
            self._own_bytes += size
            Output._unsent_bytes += size
            if self.earlier_bytes + self._own_bytes > _JOB_BYTES_MAX:
                self._mark(step, "truncated")

    def reset(self, step: str) -> None:
        """Tells readers to discard the step's output so far."""
        with self._lock:
            self._mark(step, "reset")

    def end(self, step: str) -> None:
        """The next round of a loop may use the name again."""
        with self._lock:
            self._truncated.discard(step)

    def unsent(self) -> list[Change]:
        if not self._parts:
            return []
        with self._lock:
            self._growing.clear()
            parts = list(self._parts)
        return [it.as_change() for it in parts]

    def confirm_first(self) -> None:
        """Follows the save of the oldest change of `unsent`."""
        with self._lock:
            part = self._parts.popleft()
            self.confirmed += part.count
            Output._unsent_bytes -= len(part.texts)

    def discard(self) -> None:
        """Frees what could not be saved by the end of the run."""
        with self._lock:
            Output._unsent_bytes -= sum(len(it.texts) for it in self._parts)
            self._parts.clear()

    def _mark(self, step: str | None, mark: Literal["reset", "truncated"]) -> None:
        self._growing.pop(step, None)
        self._parts.append(_Part(step, count=1, mark=mark))
        if mark == "truncated":
            self._truncated.add(step)


def encode_output(value: object) -> bytes:
    try:
        text = encode_json(encode_nested(value)).encode()
    except (ValueError, OverflowError, RecursionError) as error:
        raise Reject(f"an emitted value has no JSON form: {error}") from None
    if len(text) > VALUE_BYTES_MAX:
        raise Reject(f"an emitted value has {len(text)} bytes of JSON, and the limit is {VALUE_BYTES_MAX}")
    return text
