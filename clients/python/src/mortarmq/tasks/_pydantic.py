"""Converts the types that are not plain JSON. Needs the extra `mortarmq[pydantic]`."""

import json
from collections.abc import Callable
from typing import Any

from pydantic import PydanticUserError, TypeAdapter, ValidationError

_MASKED_SECRET = b'"**********"'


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

        # Pydantic does not validate the fields of an instance again, and it writes some values in a lossy form.
        decoded = _validate(self._adapter.validate_json, text)
        if _MASKED_SECRET in text and decoded != valid:
            raise ValueError("pydantic would mask a secret; pass its id, or its value as a str")
        return json.loads(text)

    def decode(self, value: object) -> object:
        # A strict type accepts its JSON form only from JSON text.
        return _validate(self._adapter.validate_json, json.dumps(value))


def _validate(validate: Callable[[Any], object], value: object) -> object:
    try:
        return validate(value)
    except ValidationError as error:
        problems = (": ".join([*map(str, it["loc"]), it["msg"]]) for it in error.errors())
        raise ValueError("; ".join(problems)) from None
