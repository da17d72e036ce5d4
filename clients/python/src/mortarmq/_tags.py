"""The tags of a job, which a header holds as a JSON list."""

import json
from collections.abc import Mapping, Sequence

type Tags = list[str] | tuple[str, ...]
"""A `Sequence[str]` would let a type checker accept one `str`."""

TAGS_HEADER = "mortarmq-tags"
# The broker's limits.
_COUNT_MAX = 10
_BYTES_MAX = 128


def check_tags(tags: object) -> list[str]:
    """Returns the tags without repeats."""
    if not isinstance(tags, list | tuple):
        raise TypeError(f"tags must be a list of strings, not {type(tags).__name__}")
    for tag in tags:
        if not isinstance(tag, str):
            raise TypeError(f"a tag must be a string, not {type(tag).__name__}")
        try:
            size = len(tag.encode())
        except UnicodeEncodeError:
            raise ValueError("a tag must be valid Unicode") from None
        if not 1 <= size <= _BYTES_MAX:
            raise ValueError(f"a tag must have 1 to {_BYTES_MAX} bytes, not {size}")

    if len(distinct := list(dict.fromkeys(tags))) > _COUNT_MAX:
        raise ValueError(f"a job can have up to {_COUNT_MAX} tags, not {len(distinct)}")
    return distinct


def inherit_tags(task: str, inherited: Sequence[str], own: Sequence[str]) -> list[str]:
    try:
        return check_tags([*inherited, *own])
    except ValueError as error:
        raise ValueError(f"{task}: {error}, of which it inherits {len(inherited)}") from None


def tag_headers(tags: Sequence[str]) -> dict[str, str]:
    return {TAGS_HEADER: json.dumps(tags, ensure_ascii=False, separators=(",", ":"))} if tags else {}


def read_tags(headers: Mapping[str, str]) -> list[str]:
    """Any producer can write the header, so a malformed one must not fail the job."""
    if TAGS_HEADER not in headers:
        return []
    try:
        return check_tags(json.loads(headers[TAGS_HEADER]))
    except TypeError, ValueError, RecursionError:
        return []
