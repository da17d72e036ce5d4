"""Derives the key of a `unique` or debounced job. The TypeScript client derives the same key from equal JSON."""

import decimal
import hashlib
import json
from collections.abc import Mapping
from typing import Any

_EXACT = decimal.Context(prec=decimal.MAX_PREC)


def derive_key(task: str, payload: object) -> str:
    return "sha256:" + hashlib.sha256(canonical([task, payload]).encode(errors="surrogatepass")).hexdigest()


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
    """Sorts the lists that were sets, whose order differs between processes."""
    if isinstance(encoded, list) and isinstance(value, set | frozenset):
        return sorted(encoded, key=repr)
    if isinstance(encoded, list) and isinstance(value, list | tuple) and len(value) == len(encoded):
        return list(map(with_sorted_sets, value, encoded, strict=True))
    if isinstance(encoded, dict):
        members = value if isinstance(value, Mapping) else getattr(value, "__dict__", {})
        return {name: with_sorted_sets(members.get(name), it) for name, it in encoded.items()}
    return encoded
