"""Derives the key of a `unique` or debounced job. The TypeScript client derives the same key from equal JSON."""

import decimal
import hashlib
import json
import re
from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Any

_EXACT = decimal.Context(prec=decimal.MAX_PREC)
_WHOLE_MILLISECONDS = re.compile(r"(?<=:\d\d)(?:\.(\d{3})000)?Z$")


class _Time(str):
    """The JSON of a `datetime`. A job's key has it as JavaScript writes a `Date`, and the payload as pydantic does."""


def derive_key(task: str, payload: object) -> str:
    return "sha256:" + _sha256([task, payload])


def key_of_job(task: str, payload: Mapping[str, object], defaults: Mapping[str, str]) -> str:
    """An argument that has its default counts as its digest. Left out, it would match any later default too."""
    return derive_key(task, _with_times_as_dates({**defaults, **without_defaults(payload, defaults)}))


def digest_of(value: object) -> str:
    """A declaration has this in place of a default, which may be large or secret."""
    return _sha256(_with_times_as_dates(value))[:32]


def without_defaults(arguments: Mapping[str, object], defaults: Mapping[str, str]) -> dict[str, object]:
    """Leaves out the arguments that have the digests of their defaults. They must have been encoded as stable."""
    return {name: it for name, it in arguments.items() if name not in defaults or digest_of(it) != defaults[name]}


def canonical(value: object) -> str:
    """JSON without spaces, with names in the order of UTF-16 and numbers as JavaScript's `toExponential` has them."""
    if isinstance(value, dict):
        names = sorted(value, key=lambda name: name.encode("utf-16-be", "surrogatepass"))
        return "{" + ",".join(f"{canonical(name)}:{canonical(value[name])}" for name in names) + "}"
    if isinstance(value, list):
        return "[" + ",".join(map(canonical, value)) + "]"
    if isinstance(value, int | float) and not isinstance(value, bool):
        # `or` turns -0.0 into 0.
        return format(decimal.Decimal(json.dumps(value or 0)).normalize(_EXACT), "e")
    return json.dumps(value, ensure_ascii=False)


def with_sorted_sets(value: object, encoded: Any) -> object:
    """Sorts the lists that were sets, whose order differs between processes. It also marks the times."""
    if isinstance(encoded, str) and isinstance(value, datetime):
        return _Time(encoded)
    if isinstance(encoded, list) and isinstance(value, set | frozenset):
        return sorted(encoded, key=repr)
    if isinstance(encoded, list) and isinstance(value, list | tuple) and len(value) == len(encoded):
        return list(map(with_sorted_sets, value, encoded, strict=True))
    if isinstance(encoded, dict):
        members = value if isinstance(value, Mapping) else _attributes(value, encoded)
        return {name: with_sorted_sets(members.get(name), it) for name, it in encoded.items()}
    return encoded


def _attributes(value: object, names: Iterable[str]) -> dict[str, object]:
    """By their names in JSON. A model may have aliases, and a dataclass no `__dict__`."""
    fields = getattr(type(value), "__pydantic_fields__", {})
    own_names = {field.serialization_alias: name for name, field in fields.items()}
    return {name: getattr(value, own_names.get(name, name), None) for name in names}


def _with_times_as_dates(value: object) -> object:
    if isinstance(value, _Time):
        return _WHOLE_MILLISECONDS.sub(lambda match: f".{match[1] or '000'}Z", value)
    if isinstance(value, dict):
        return {name: _with_times_as_dates(it) for name, it in value.items()}
    return list(map(_with_times_as_dates, value)) if isinstance(value, list) else value


def _sha256(value: object) -> str:
    return hashlib.sha256(canonical(value).encode(errors="surrogatepass")).hexdigest()
