"""Converts the types that are not plain JSON. Needs the extra `mortarmq[pydantic]`."""

import dataclasses
import inspect
import json
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from datetime import datetime
from enum import Enum
from typing import Any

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

_UNSET = "mortarmq_unset"
"""In the JSON of a model, lists the fields that were not set. Leaving them out would run their factories again."""


class Adapter:
    """Raises `ValueError` for a type that has no JSON form, and for a value that does not match the type."""

    def __init__(self, annotation: Any) -> None:
        try:
            self._adapter: TypeAdapter[Any] = TypeAdapter(annotation)
        except PydanticUserError as error:
            raise ValueError(error.message) from error

    def encode(self, value: object) -> object:
        valid = _validate(self._adapter.validate_python, value)
        text = self._adapter.dump_json(valid, by_alias=True, round_trip=True, warnings="error")

        encoded = json.loads(text)
        for model, members in _models(valid, encoded):
            if unset := type(model).model_fields.keys() - model.model_fields_set:
                members[_UNSET] = sorted(unset)

        # Pydantic does not validate the fields of an instance again, and it writes some values in a lossy form.
        _check_unchanged(valid, self.decode(encoded))
        return encoded

    def decode(self, value: object) -> object:
        # A strict type accepts its JSON form only from JSON text.
        text = json.dumps(value)
        if _UNSET not in text:
            return _validate(self._adapter.validate_json, text)

        decoded = _validate(self._adapter.validate_json, json.dumps(json.loads(text, object_hook=_without_unset)))
        for model, members in _models(decoded, value):
            model.model_fields_set.difference_update(members.get(_UNSET, ()))
        return decoded


def _without_unset(members: dict[str, object]) -> dict[str, object]:
    return {name: it for name, it in members.items() if name != _UNSET}


def _models(value: Any, encoded: Any) -> Iterator[tuple[BaseModel, dict[str, Any]]]:
    """The models in a value, each with its JSON object. It misses those that a serializer has moved."""
    pairs: list[tuple[object, object]] = []
    if isinstance(value, RootModel):
        pairs = [(value.root, encoded)]
    elif isinstance(value, Mapping) and isinstance(encoded, dict):
        # A key can have another form in JSON. It then has the same position.
        by_position = zip(value.items(), encoded.values(), strict=False)
        pairs = [(part, encoded.get(key, fallback)) for (key, part), fallback in by_position]
    elif isinstance(value, list | tuple | deque) and isinstance(encoded, list):
        pairs = list(zip(value, encoded, strict=False))
    elif isinstance(encoded, dict) and (parts := _parts(value)) is not None:
        if isinstance(value, BaseModel):
            yield value, encoded
        fields = getattr(type(value), "model_fields", None) or getattr(value, "__pydantic_fields__", {})
        aliases = {name: it.serialization_alias for name, it in fields.items()}
        pairs = [(part, encoded.get(aliases.get(name) or name)) for name, part in parts.items()]

    for part, encoded_part in pairs:
        if isinstance(encoded_part, dict | list):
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
            _check_unchanged(part, decoded_parts[key])
        if isinstance(sent, BaseModel) and sent.model_fields_set != decoded.model_fields_set:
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
    if isinstance(value, BaseModel):
        fields = {name: getattr(value, name) for name in type(value).model_fields}
        return fields | (value.model_extra or {}) | (value.__pydantic_private__ or {})
    if dataclasses.is_dataclass(type(value)):
        return {it.name: getattr(value, it.name, None) for it in dataclasses.fields(value) if it.compare}
    if isinstance(value, list | tuple | deque):
        return dict(enumerate(value))
    return value if isinstance(value, Mapping) else None


def _is_equal(sent: Any, decoded: Any) -> bool:
    """Of values without a usable `==`, such as arrays, only the types are compared."""
    if isinstance(sent, Enum) and isinstance(decoded, Enum):
        return sent is decoded
    # A time that a change of the clocks repeats equals none of another zone, and JSON keeps only the offset.
    if isinstance(sent, datetime) and isinstance(decoded, datetime) and sent.isoformat() == decoded.isoformat():
        return True

    if inspect.getattr_static(type(sent), "__eq__") is not object.__eq__:
        with suppress(TypeError, ValueError):
            return bool(sent == decoded)
    return type(sent) is type(decoded)
