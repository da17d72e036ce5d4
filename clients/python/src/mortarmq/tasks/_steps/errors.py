"""The saved form of a step's error, from which a later run builds an error that the same handlers catch."""

import importlib
import json
from collections.abc import Iterator
from contextlib import suppress
from functools import reduce
from types import MemberDescriptorType
from typing import Any

from ..._retry import encode_json
from ...errors import Reject


def encode_error(error: BaseException) -> dict[str, Any]:
    """Leaves out the attributes that have no JSON form."""
    kind = type(error)
    try:
        message = str(error).encode(errors="replace").decode()
    except Exception:
        message = ""

    saved: dict[str, Any] = {"type": f"{kind.__module__}:{kind.__qualname__}", "message": message, "attributes": {}}
    for name, value in _attributes(error):
        with suppress(TypeError, ValueError, RecursionError):
            saved["attributes"][name] = _copy(value)
    if isinstance(error, BaseExceptionGroup):
        saved["errors"] = [encode_error(it) for it in error.exceptions]
    elif error.args != (message,):
        with suppress(TypeError, ValueError, RecursionError):
            saved["args"] = _copy(error.args)
    return saved


def restore_error(step: str, saved: dict[str, Any]) -> Exception:
    """Calls no `__init__`, whose parameters are unknown."""
    try:
        kind, message = _find_class(saved["type"]), saved["message"]
        with suppress(Exception):
            if str(error := _build(step, kind, saved)) == message:
                return error

        # The class builds its text from attributes that were not saved.
        members = {"__str__": lambda _: message, "__module__": kind.__module__, "__qualname__": kind.__qualname__}
        return _build(step, type(kind.__name__, (kind,), members), saved)
    except Exception as problem:
        raise cannot_restore(step, problem) from None


def cannot_restore(step: str, problem: object) -> Reject:
    remedy = "catch it inside the step's function, and return a value"
    return Reject(f"the error of the step {step!r} cannot be restored ({problem}); {remedy}")


def explicit_causes(error: BaseException) -> Iterator[BaseException]:
    """The error, its causes and the members of its groups. Its context may be an error that was handled."""
    left, seen = [error], set()
    while left:
        if id(error := left.pop()) not in seen:
            seen.add(id(error))
            yield error
            left += [error.__cause__] if error.__cause__ is not None else []
            left += error.exceptions if isinstance(error, BaseExceptionGroup) else []


def _build(step: str, kind: type[Exception], saved: dict[str, Any]) -> Exception:
    args = saved.get("args", [saved["message"]])
    if "errors" in saved:
        args = [saved["attributes"]["message"], [restore_error(step, it) for it in saved["errors"]]]

    error = kind.__new__(kind, *args)
    object.__setattr__(error, "args", tuple(args))
    for name, value in saved["attributes"].items():
        # The members of some built-in classes are read-only, and `__new__` has set those.
        with suppress(AttributeError):
            object.__setattr__(error, name, value)
    return error


def _attributes(error: BaseException) -> Iterator[tuple[str, object]]:
    """Includes slots, such as the `errno` of an `OSError`."""
    yield from vars(error).items()
    for kind in type(error).__mro__:
        for name, member in vars(kind).items():
            is_slot = isinstance(member, MemberDescriptorType) and not name.startswith("__")
            if is_slot and (value := getattr(error, name, None)) is not None:
                yield name, value


def _find_class(path: str) -> type[Exception]:
    module, _, name = path.partition(":")
    if "<locals>" in name:
        raise LookupError(f"the class {name} is defined inside a function")

    with suppress(ImportError, AttributeError):
        kind: Any = reduce(getattr, name.split("."), importlib.import_module(module))
        if isinstance(kind, type) and issubclass(kind, Exception):
            return kind

    # Some libraries, such as botocore, create their classes at run time.
    found = {it for it in _subclasses(Exception) if (it.__module__, it.__qualname__) == (module, name)}
    found -= {it for it in found if it.__base__ in found}
    if len(found) != 1:
        raise LookupError(f"{len(found)} classes have the name {module}.{name}")
    return found.pop()


def _subclasses(kind: type[Exception]) -> Iterator[type[Exception]]:
    for subclass in type.__subclasses__(kind):
        yield subclass
        yield from _subclasses(subclass)


def _copy(value: object) -> object:
    return json.loads(encode_json(value).encode())
