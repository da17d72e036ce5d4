"""Divides the pending changes of a job into requests. There is no I/O here."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Literal, NamedTuple

from ..._retry import encode_json

_CHANGES_MAX = 500
"""Each may have a drop or a signal, and a request takes 1,000 of all these."""
_BYTES_MAX = (1 << 20) - 1024
"""Proxies usually allow 1 MiB. A larger change has a request of its own."""


class Change(NamedTuple):
    name: str
    text: bytes
    kind: Literal["values", "pages", "output"] = "values"
    """The text of `output` is a whole part, which has no name."""
    drop: str | None = None
    """The prefix of the values that are dropped in the same commit."""
    advances: bool = False
    """Whether it is the value of a function that has just succeeded, so that the job's attempts start again."""
    use: tuple[str, str] | None = None
    """The signal that it has received, and the name by which the same commit marks that as used."""
    items: int = 0
    """The values or marks in a part of output."""


def split(changes: Iterable[Change]) -> Iterator[list[Change]]:
    """Yields the changes of each request. Any output must come first."""
    batch: list[Change] = []
    size = 0
    for change in changes:
        change_size = len(encode_json([change.name, change.drop, change.use]).encode()) + len(change.text)
        is_full = len(batch) == _CHANGES_MAX or size + change_size > _BYTES_MAX
        # The broker drops first, and would take the output for that of the loop's next round.
        if batch and (is_full or (change.drop and batch[0].kind == "output")):
            yield batch
            batch, size = [], 0
        batch.append(change)
        size += change_size
    if batch:
        yield batch


def bodies_of(changes: Iterable[Change], number: int, first: int) -> Iterator[bytes]:
    """`number` and `first` are those of the first request."""
    for index, batch in enumerate(split(changes)):
        yield body_of(batch, number + index, first)
        first += sum(it.items for it in batch)


def body_of(changes: Sequence[Change], number: int, first: int) -> bytes:
    """`first` is the number of the items of output that precede these changes."""

    def join(kind: str) -> bytes:
        return b",".join(encode_json(it.name).encode() + b":" + it.text for it in changes if it.kind == kind)

    members = [b'"values":{%b}' % join("values"), b'"number":%d' % number]
    if any(it.advances for it in changes):
        members.append(b'"advanced":true')
    if pages := join("pages"):
        members.append(b'"pages":{%b}' % pages)
    if drops := [it.drop for it in changes if it.drop]:
        members.append(b'"drop":%b' % encode_json(drops).encode())
    if signals := dict(it.use for it in changes if it.use):
        members.append(b'"used_signals":%b' % encode_json(signals).encode())
    if parts := [it.text for it in changes if it.kind == "output"]:
        members.append(b'"output":{"first":%d,"parts":[%b]}' % (first, b",".join(parts)))
    return b"{%b}" % b",".join(members)
