"""Finds the jobs of the result ids that 0.5.0 has returned inside transactions.

Such an id is a UUID of version 7, which its message has in a header. The UUID says where to look: it has the time of
the enqueue, the partition, and a checksum of the topic's name.
"""

import bisect
import functools
import itertools
import zlib
from collections.abc import Callable, Iterator
from typing import NamedTuple
from uuid import UUID

from .._operations import path
from .._retry import Request
from ..client import Client
from ..message import Message, decode

HEADER = "django-result-id"
"""Has the id that `enqueue` has returned, if that is not the broker's."""

_PAGE = 500
_DISTANCE_MAX = 50_000
"""In messages, on each side of the time of the enqueue. It limits the cost of an id whose job does not exist."""


class _Entry(NamedTuple):
    message: Message
    job_id: str


type _Read = Callable[[int, int], list[_Entry]]
"""Returns up to a number of entries, from a sequence on. It returns none only at the end of the partition."""


def belongs_to(result_id: str, topic: str) -> bool:
    """Whether it is such an id, for this topic. Every other id has another version."""
    try:
        parsed = UUID(result_id)
    except ValueError:
        return False
    return str(parsed) == result_id and parsed.version == 7 and parsed.clock_seq == _checksum(topic)


@functools.lru_cache(4096)
def find_job_id(client: Client, topic: str, result_id: str) -> str:
    """Raises `LookupError` if the broker has no such job."""
    digits = UUID(result_id).hex
    time_ms, partition = int(digits[:12], 16), int(digits[13:16], 16)

    # If a job has been dead for longer than its retention, only its dead letter is left.
    for route in ("peek", "dlq"):
        read = functools.partial(_read, client, path(topic, route), partition)
        start = _first_sequence_at(read, time_ms // 1000)
        # A job is stored after its enqueue, but the clocks of the two machines may disagree.
        pairs = itertools.zip_longest(_scan(read, start, start + _DISTANCE_MAX), _scan_backward(read, start))
        for entry in filter(None, itertools.chain.from_iterable(pairs)):
            if entry.message.headers.get(HEADER) == result_id:
                return entry.job_id
    raise LookupError(result_id)


def _checksum(topic: str) -> int:
    return zlib.crc32(topic.encode()) & 0xFFF


def _read(client: Client, route: str, partition: int, first: int, count: int) -> list[_Entry]:
    query = {"partition": partition, "from": first, "max": count, "max_payload_bytes": 0}
    page = client._send(Request("GET", route, query))
    if "dead_letters" in page:
        return [_Entry(decode(Message, it["message"]), it["job_id"]) for it in page["dead_letters"]]
    return [_Entry(decode(Message, it), it["id"]) for it in page["messages"]]


def _first_sequence_at(read: _Read, timestamp: int) -> int:
    def is_late_enough(sequence: int) -> bool:
        return all(entry.message.timestamp >= timestamp for entry in read(sequence, 1))

    bound = 1
    while not is_late_enough(bound):
        bound *= 16
    return bisect.bisect_left(range(bound), True, lo=1, key=is_late_enough)


def _scan(read: _Read, first: int, end: int) -> Iterator[_Entry]:
    while first < end and (page := read(first, min(end - first, _PAGE))):
        yield from page
        first = page[-1].message.sequence + 1


def _scan_backward(read: _Read, start: int) -> Iterator[_Entry]:
    for end in range(start, max(start - _DISTANCE_MAX, 1), -_PAGE):
        page = [entry for entry in _scan(read, max(end - _PAGE, 1), end) if entry.message.sequence < end]
        if not page:
            return
        yield from page
