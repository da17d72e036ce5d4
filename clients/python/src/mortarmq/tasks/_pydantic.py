"""Converts the types that are not plain JSON. Needs the extra `mortarmq[pydantic]`."""

import dataclasses
import functools
import json
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import datetime
from enum import Enum
from types import NoneType
from typing import Any, cast

from pydantic import (
    BaseModel,
    PydanticUserError,
    RootModel,
    Secret,
    SecretBytes,
    SecretStr,
    TypeAdapter,
    ValidationError,
)

from ._columns import DOUBTS, UNSET, Check, check_of

_PRIMITIVE_TYPES = frozenset({NoneType, bool, int, float, str})
_SEQUENCES = (list, tuple, deque)
_is_subclass: Callable[[type, type], bool] = functools.lru_cache(1024)(issubclass)
"""Models and `Mapping` have `ABCMeta`, with which `isinstance` takes longer than encoding a value."""


class Adapter:
    """Raises `ValueError` for a type that has no JSON form, and for a value that does not match the type."""

    def __init__(self, annotation: Any) -> None:
        try:
            self._adapter: TypeAdapter[Any] = TypeAdapter(annotation)
        except PydanticUserError as error:
            raise ValueError(error.message) from error

    def encode(self, value: object) -> object:
        valid = _validate(self._adapter.validate_python, value)
        if check := self._quick_check:
            # If it has doubts, the full comparison below decides, and words the error.
            with suppress(*DOUBTS):
                encoded = self._adapter.dump_python(valid, mode="json", by_alias=True, warnings="error")
                check([valid], [encoded])
                return encoded

        encoded = json.loads(self._adapter.dump_json(valid, by_alias=True, round_trip=True, warnings="error"))
        for model, members in _models(valid, encoded):
            if unset := model.__pydantic_fields__.keys() - model.model_fields_set:
                members[UNSET] = sorted(unset)

        # Pydantic does not validate the fields of an instance again, and it writes some values in a lossy form.
        _check_unchanged(valid, self.decode(encoded))
        return encoded

    def decode(self, value: object) -> object:
        # A strict type accepts its JSON form only from JSON text.
        text = json.dumps(value)
        if UNSET not in text:
            return _validate(self._adapter.validate_json, text)

        decoded = _validate(self._adapter.validate_json, json.dumps(json.loads(text, object_hook=_without_unset)))
        for model, members in _models(decoded, value):
            model.model_fields_set.difference_update(members.get(UNSET, ()))
        return decoded

    @functools.cached_property
    def _quick_check(self) -> Check | None:
        """It is built late, because a model with forward references has no schema before its first use."""
        with suppress(*DOUBTS):
            return check_of(self._adapter.core_schema, {})
        return None


def _without_unset(members: dict[str, object]) -> dict[str, object]:
    return {name: it for name, it in members.items() if name != UNSET}


def _models(value: Any, encoded: Any) -> Iterator[tuple[BaseModel, dict[str, Any]]]:
    """The models in a value, each with its JSON object. It misses those that a serializer has moved."""
    pairs: Iterable[tuple[object, object]] = ()
    if _is_subclass(type(value), RootModel):
        pairs = [(value.root, encoded)]
    elif _is_subclass(type(value), Mapping) and isinstance(encoded, dict):
        # A key can have another form in JSON. It then has the same position.
        by_position = zip(value.items(), encoded.values(), strict=False)
        pairs = [(part, encoded.get(key, fallback)) for (key, part), fallback in by_position]
    elif isinstance(value, _SEQUENCES) and isinstance(encoded, list):
        pairs = zip(value, encoded, strict=False)
    elif isinstance(encoded, dict):
        if _is_subclass(type(value), BaseModel):
            yield value, encoded
        if _PRIMITIVE_TYPES.issuperset(map(type, encoded.values())):
            return
        aliases = {name: it.serialization_alias for name, it in getattr(value, "__pydantic_fields__", {}).items()}
        pairs = [(part, encoded.get(aliases.get(name) or name)) for name, part in (_parts(value) or {}).items()]

    for part, encoded_part in pairs:
        if isinstance(encoded_part, (dict, list)):
            yield from _models(part, encoded_part)


def _validate(validate: Callable[[Any], object], value: object) -> object:
    try:
        return validate(value)
    except ValidationError as error:
        problems = (": ".join([*map(str, it["loc"]), it["msg"]]) for it in error.errors())
        raise ValueError("; ".join(problems)) from None


def _check_unchanged(sent: Any, decoded: Any) -> None:
    """Compares part by part, because `==` of a class may be missing or ignore fields. A tuple may become a list."""
    is_same_type = type(sent) is type(decoded) or (isinstance(sent, tuple) and type(decoded) is list)
    parts, decoded_parts = _parts(sent), _parts(decoded)

    if parts is None or decoded_parts is None:
        if _is_equal(sent, decoded):
            return
    elif (
        is_same_type or (isinstance(sent, Mapping) and type(decoded) is dict)
    ) and parts.keys() == decoded_parts.keys():
        for key, part in parts.items():
            if type(part) not in _PRIMITIVE_TYPES or part != decoded_parts[key]:
                _check_unchanged(part, decoded_parts[key])
        if _is_subclass(type(sent), BaseModel) and sent.model_fields_set != decoded.model_fields_set:
            problem = f"this {type(sent).__name__} would arrive with other fields set, which `exclude_unset` shows"
            raise ValueError(f"{problem}; set every field, or pass the dict from `model_dump`")
        return

    if isinstance(sent, Secret | SecretBytes | SecretStr):
        raise ValueError("pydantic would mask a secret; pass its id, or its value as a str")
    raise ValueError(
        f"this {type(sent).__name__} would arrive as a different {type(decoded).__name__}; "
        "use a type that survives JSON, with an exact annotation"
    )


def _parts(value: Any) -> Mapping[Any, object] | None:
    if _is_subclass(type(value), BaseModel):
        fields = {name: getattr(value, name) for name in value.__pydantic_fields__}
        return fields | (value.__pydantic_extra__ or {}) | (value.__pydantic_private__ or {})
    if dataclasses.is_dataclass(type(value)):
        return {name: getattr(value, name, None) for name in _compared_fields(value.__class__)}
    if isinstance(value, _SEQUENCES):
        return dict(enumerate(value))
    return value if _is_subclass(type(value), Mapping) else None


@functools.lru_cache(1024)
def _compared_fields(dataclass: Any) -> list[str]:
    return [it.name for it in dataclasses.fields(dataclass) if it.compare]


def _is_equal(sent: Any, decoded: Any) -> bool:
    """Of values without a usable `==`, such as arrays, only the types are compared."""
    if isinstance(sent, Enum) and isinstance(decoded, Enum):
        return sent is decoded
    # A time that a change of the clocks repeats equals none of another zone, and JSON keeps only the offset.
    if isinstance(sent, datetime) and isinstance(decoded, datetime) and sent.isoformat() == decoded.isoformat():
        return True

    if cast(object, type(sent).__eq__) is not object.__eq__:
        with suppress(TypeError, ValueError):
            return bool(sent == decoded)
    return type(sent) is type(decoded)
