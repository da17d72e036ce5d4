"""Identifies the arguments of an idempotent function that is no task of an `App`, and so has no codec."""

import dataclasses
import inspect
from collections.abc import Mapping
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from uuid import UUID

from django.db.models import Model
from django.utils.functional import Promise

from ..message import Delivery
from ..tasks import Job, RunningJob
from ..tasks._codec import encode_by_type
from ..tasks._key import canonical, derive_key, with_sorted_sets


def digest_of(function_name: str, call: inspect.BoundArguments) -> str:
    """Leaves out the arguments that equal their defaults, so that a parameter can be added."""
    compared = {}
    for name, value in call.arguments.items():
        default = call.signature.parameters[name].default
        if value is default or _describes_attempt(value):
            continue
        try:
            compared[name] = _plain(value)
        except (TypeError, ValueError, RecursionError) as error:
            problem = f"idempotent cannot compare the argument {name} with that of a repeat"
            raise TypeError(f"{function_name}: {problem}: {error}") from None
        if type(value) is type(default) and value == default:
            del compared[name]
    return derive_key("", compared)


def _describes_attempt(value: object) -> bool:
    """`TaskContext` is known by its name, because this module must work without a tasks framework."""
    kind = type(value)
    is_context = kind.__name__ == "TaskContext" and kind.__module__.startswith(("django.", "django_tasks."))
    return is_context or isinstance(value, Delivery | RunningJob)


def _plain(value: object) -> object:
    """Converts the types that are usual in Django itself, so that they need no pydantic and can contain models."""
    match value:
        case Enum():
            return _plain(value.value)
        case None | str() | int() | float():
            return value
        case Model(pk=None):
            raise ValueError(f"this {value._meta.label} has no primary key yet; save it first")
        case Model():
            return [value._meta.label, _plain(value.pk)]
        case Job():
            return value.id
        case Decimal():
            # A field adds zeros when it is read from the database.
            return str(value.normalize())
        case date() | time() | timedelta() | UUID() | Promise():
            return str(value)
        case list() | tuple():
            return [_plain(it) for it in value]
        case set() | frozenset():
            return sorted(map(_plain, value), key=canonical)
        case Mapping():
            return {canonical(_plain(key)): _plain(it) for key, it in value.items()}
    if dataclasses.is_dataclass(value):
        return {it.name: _plain(getattr(value, it.name)) for it in dataclasses.fields(value) if it.compare}
    return with_sorted_sets(value, encode_by_type(value))
