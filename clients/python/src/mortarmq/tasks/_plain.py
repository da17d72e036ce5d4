"""Checks values against the annotations that describe plain JSON, without pydantic."""

import functools
import math
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from types import NoneType, UnionType
from typing import Any, Literal, TypeAliasType, get_args, get_origin

type Convert = Callable[[Any], Any]
"""Returns a copy that shares no container with its argument, or raises `ValueError`."""

_ALWAYS_VALID = frozenset({NoneType, bool, int, str})
"""The types of which JSON holds every value. `float` is missing because of `nan` and `inf`."""


def without_alias(annotation: Any) -> Any:
    """The type that the name from a `type` statement stands for. Any other annotation stays as it is."""
    alias = get_origin(annotation) or annotation
    if not isinstance(alias, TypeAliasType):
        return annotation

    value, bound = alias.__value__, dict(zip(alias.__type_params__, get_args(annotation), strict=False))
    if bound and value in alias.__type_params__:
        value = bound.get(value, value)
    elif bound and (parameters := getattr(value, "__parameters__", ())):
        if len(get_args(annotation)) != len(alias.__type_params__):
            # The arguments do not pair with the parameters, as with defaults or `*Ts`. That is left to pydantic.
            return annotation
        value = value[*(bound.get(it, it) for it in parameters)]
    return without_alias(value)


def plain_converter(annotation: Any, aliases: tuple[tuple[object, Convert], ...] = ()) -> Convert | None:
    """`None` unless the annotation consists only of JSON types. Their values need the same check in both directions.

    Args:
        aliases: The aliases that enclose this annotation, with their converters. A recursive alias refers to one.
    """
    if (meaning := without_alias(annotation)) is not annotation:
        return _alias_converter(annotation, meaning, aliases)

    origin, arguments = get_origin(annotation) or annotation, get_args(annotation)
    if origin is Any or origin is object:
        return _any
    if origin is None or origin is NoneType:
        return functools.partial(_literal, (None,))
    if origin is float:
        return _float
    if origin in (bool, int, str):
        return functools.partial(_scalar, origin)
    if origin is Literal:
        is_plain = all(type(it) in (NoneType, bool, int, str) for it in arguments)
        return functools.partial(_literal, arguments) if is_plain else None

    if origin is UnionType:
        # `float` comes last, because it can change a large `int`.
        arguments = tuple(sorted(arguments, key=lambda it: without_alias(it) is float))
        members = [convert for it in arguments if (convert := plain_converter(it, aliases))]
        return functools.partial(_union, annotation, members) if len(members) == len(arguments) else None
    if origin in (list, Sequence):
        (value, *_) = arguments or (Any,)
        item = plain_converter(value, aliases)
        return item and functools.partial(_list, item, _kept_types(value))
    if origin in (dict, Mapping):
        key, value = arguments or (str, Any)
        item = plain_converter(value, aliases) if without_alias(key) in (str, Any) else None
        return item and functools.partial(_dict, item, _kept_types(value))
    return None


def _kept_types(annotation: Any) -> frozenset[type]:
    """The types whose values the annotation's converter returns as they are, so that a container can skip the call."""
    meaning = without_alias(annotation)
    if meaning is Any or meaning is object:
        return _ALWAYS_VALID

    members = get_args(meaning) if isinstance(meaning, UnionType) else (meaning,)
    kept = frozenset(it for it in _ALWAYS_VALID if it in members)
    # A `float` behind an alias may come first, and change a large `int`.
    return kept - {int} if any(without_alias(it) is not it for it in members) else kept


def _alias_converter(alias: object, meaning: object, aliases: tuple[tuple[object, Convert], ...]) -> Convert | None:
    for enclosing, convert in aliases:
        if enclosing == alias:
            return convert

    def recurse(value: object) -> object:
        assert converter is not None, "an alias that is not plain JSON has converted a value"
        return converter(value)

    converter = plain_converter(meaning, (*aliases, (alias, recurse)))
    return converter


def _any(value: object) -> object:
    if isinstance(value, float):
        return _float(value)
    if isinstance(value, dict):
        return _dict(_any, _ALWAYS_VALID, value)
    if isinstance(value, (list, tuple)):
        return _list(_any, _ALWAYS_VALID, value)
    if value is None or isinstance(value, (str, int)):
        return value
    if isinstance(value, Mapping):
        return _dict(_any, _ALWAYS_VALID, value)
    remedy = "so it needs an annotation, or a conversion where only JSON is allowed"
    raise ValueError(f"{type(value).__name__} is not a JSON type, {remedy}")


def _scalar(kind: type, value: object) -> object:
    if not isinstance(value, kind) or (kind is int and isinstance(value, bool)):
        raise _mismatch(kind.__name__, value)
    return value


def _float(value: object) -> float:
    """Leaves an `int` as it is, as Python's type checkers do."""
    if type(value) is float and math.isfinite(value):
        return value
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise _mismatch("float", value)
    if not math.isfinite(value):
        raise ValueError(f"JSON cannot represent {value}")
    # JavaScript writes a float below 1e21 as its shortest digits and then zeros, which as an `int` is another number.
    if isinstance(value, int) and value != float(value) and value == Decimal(repr(float(value))):
        return float(value)
    return value


def _literal(allowed: tuple[object, ...], value: object) -> object:
    if not any(type(value) is type(it) and value == it for it in allowed):
        raise _mismatch(" or ".join(map(repr, allowed)), value)
    return value


def _union(annotation: object, members: list[Convert], value: object) -> object:
    # Each member that is tried in vain costs an exception.
    if type(value) is float and _float in members:
        return _float(value)
    for convert in members:
        with suppress(ValueError):
            return convert(value)
    raise _mismatch(str(annotation), value)


def _list(convert: Convert, kept: frozenset[type], value: object) -> list[object]:
    # The check for an abstract class takes longer than a short list.
    if type(value) is not list and (not isinstance(value, Sequence) or isinstance(value, str | bytes | bytearray)):
        raise _mismatch("list", value)
    return [item if type(item) in kept else convert(item) for item in value]


def _dict(convert: Convert, kept: frozenset[type], value: object) -> dict[str, object]:
    if type(value) is dict:
        copy = value.copy()
    elif isinstance(value, Mapping):
        copy = dict(value.items())
    else:
        raise _mismatch("dict", value)

    for key, item in copy.items():
        if not isinstance(key, str):
            raise ValueError("JSON has only str keys, so other keys need an annotation")
        if type(item) not in kept:
            copy[key] = convert(item)
    return copy


def _mismatch(expected: str, value: object) -> ValueError:
    """Names only the type, because the text may be logged and stored."""
    return ValueError(f"expected {expected}, not this {type(value).__name__}")
