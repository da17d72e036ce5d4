"""The saved form of a step's error, from which a later run builds an error that the same handlers catch."""

import ast
import importlib
import json
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from enum import Enum
from functools import partial, reduce
from types import MemberDescriptorType
from typing import Any, NoReturn

from ..._retry import encode_json
from ...errors import Reject

type Refuse = Callable[[Reject], Reject]
"""Records a refusal, so that it counts even if the function catches it."""

_DEPTH_MAX = 4
"""Ends a cycle of errors, and keeps a long chain of causes within the limit on a value."""
_LITERAL_MAX = 8192
"""The length of an attribute's literal. The output of a program could otherwise exceed the limit on a value."""


class _Unsaved:
    """Stands for an attribute that was not saved, and refuses every use. A missing one would let a default pass."""

    __slots__ = ("_refusal",)

    def __init__(self, refusal: Callable[[], Reject]) -> None:
        self._refusal = refusal

    def _fail(self, *_: object) -> NoReturn:
        raise self._refusal()

    __getattr__ = __bool__ = __str__ = __eq__ = __hash__ = __len__ = __iter__ = __getitem__ = __call__ = _fail
    __class__ = property(_fail)


def encode_error(error: BaseException, depth: int = 0) -> dict[str, Any]:
    """Saves the attributes and arguments that are JSON, literals, errors or enums, and only the names of the others."""
    try:
        message = str(error).encode(errors="replace").decode()
    except Exception:
        message = ""

    saved: dict[str, Any] = {"type": _path_of(type(error)), "message": message, "attributes": {}}
    for name, value in _attributes(error):
        match _encode_value(value, depth + 1):
            case None:
                saved.setdefault("lost", []).append(name)
            case {"json": copy}:
                saved["attributes"][name] = copy
            case form:
                saved.setdefault("objects", {})[name] = form
    if isinstance(error, BaseExceptionGroup):
        saved["errors"] = [encode_error(it, depth) for it in error.exceptions]
    elif (args := [_encode_value(it, depth + 1) for it in error.args]) != [{"json": message}]:
        saved["args"] = args
    return saved


def restore_error(step: str, saved: dict[str, Any], refuse: Refuse = lambda it: it) -> Exception:
    """Calls no `__init__`, whose parameters are unknown."""
    try:
        kind, message = _find_class(saved["type"], Exception), saved["message"]
        members = _hide_defaults(step, kind, saved.get("lost", ()), refuse)
        with suppress(Exception):
            if not members and str(_build(step, kind, saved, lambda it: it)) == message:
                return _build(step, kind, saved, refuse)

        # The class may build its text from attributes that were not saved.
        members |= {"__str__": lambda _: message, "__module__": kind.__module__, "__qualname__": kind.__qualname__}
        return _build(step, type(kind.__name__, (kind,), members), saved, refuse)
    except Exception as problem:
        raise cannot_restore(step, problem) from None


def class_of(error: Exception) -> type:
    """Skips the subclass of the same name that `restore_error` may have made."""
    kind = type(error)
    return kind.__bases__[0] if _path_of(kind.__bases__[0]) == _path_of(kind) else kind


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


def _encode_value(value: object, depth: int) -> dict[str, Any] | None:
    """`None` if a later run cannot restore it."""
    with suppress(TypeError, ValueError, LookupError, RecursionError, SyntaxError, Reject):
        return {"json": _copy(value)} if _is_json(value) else _encode_object(value, depth)
    return None


def _encode_object(value: Any, depth: int) -> dict[str, Any]:
    """Raises unless a later run can restore it."""
    if not issubclass(type(value), Exception | Enum):
        return _encode_literal(value)
    if depth > _DEPTH_MAX:
        raise RecursionError
    form = (
        {"enum": _path_of(type(value)), "value": _copy(value.value)}
        if isinstance(value, Enum)
        else encode_error(value, depth)
    )
    _restore_object("", form, lambda it: it)
    return form


def _encode_literal(value: object) -> dict[str, Any]:
    """JSON has no bytes or sets, and would change tuples and the keys of a dict."""
    is_plain = type(value) in (bytes, tuple, list, set, dict)
    if not is_plain or len(text := repr(value)) > _LITERAL_MAX or ast.literal_eval(text) != value:
        raise ValueError("the value has no short literal")
    return {"literal": text}


def _restore_object(step: str, form: dict[str, Any], refuse: Refuse) -> object:
    if "json" in form:
        return form["json"]
    if "literal" in form:
        return ast.literal_eval(form["literal"])
    return _find_class(form["enum"], Enum)(form["value"]) if "enum" in form else restore_error(step, form, refuse)


def _refuse_attribute(step: str, name: str, refuse: Refuse) -> Reject:
    return refuse(cannot_restore(step, f"its attribute {name} was not saved"))


def _hide_defaults(step: str, kind: type[Exception], lost: Sequence[str], refuse: Refuse) -> dict[str, object]:
    """The members of a subclass in which reading a lost attribute fails, where the class would supply another value."""

    def read(_: Exception, name: str) -> NoReturn:
        raise _refuse_attribute(step, name, refuse)

    # The name may be one that the error has never had.
    def fail(error: Exception, name: str) -> NoReturn:
        raise AttributeError(f"the attribute {name} was not saved", name=name, obj=error)

    hidden = [it for it in lost if not it.startswith("__")]
    members: dict[str, object] = {it: property(partial(read, name=it)) for it in hidden if hasattr(kind, it)}
    return members | ({"__getattr__": fail} if lost and hasattr(kind, "__getattr__") else {})


def _build(step: str, kind: type[Exception], saved: dict[str, Any], refuse: Refuse) -> Exception:
    def unsaved(name: str) -> _Unsaved:
        return _Unsaved(partial(_refuse_attribute, step, name, refuse))

    forms = enumerate(saved.get("args", [{"json": saved["message"]}]))
    args = [_restore_object(step, form, refuse) if form else unsaved(f"args[{index}]") for index, form in forms]
    if "errors" in saved:
        args = [saved["attributes"]["message"], [restore_error(step, it, refuse) for it in saved["errors"]]]

    error = kind.__new__(kind, *args)
    object.__setattr__(error, "args", tuple(args))
    objects = {name: _restore_object(step, form, refuse) for name, form in saved.get("objects", {}).items()}
    lost = [it for it in saved.get("lost", ()) if not hasattr(kind, it)]
    objects |= {name: unsaved(name) for name in lost}
    for name, value in (saved["attributes"] | objects).items():
        # The members of some built-in classes are read-only, and `__new__` has set those.
        with suppress(AttributeError):
            object.__setattr__(error, name, value)
    return error


def _attributes(error: BaseException) -> Iterator[tuple[str, object]]:
    """Includes slots, such as the `errno` of an `OSError`."""
    yield from vars(error).items()
    if error.__cause__ is not None:
        yield "__cause__", error.__cause__
    for kind in type(error).__mro__:
        for name, member in vars(kind).items():
            is_slot = isinstance(member, MemberDescriptorType) and not name.startswith("__")
            if is_slot and (value := getattr(error, name, None)) is not None:
                yield name, value


def _path_of(kind: type) -> str:
    return f"{kind.__module__}:{kind.__qualname__}"


def _find_class[T](path: str, base: type[T]) -> type[T]:
    module, _, name = path.partition(":")
    if "<locals>" in name:
        raise LookupError(f"the class {name} is defined inside a function")

    with suppress(ImportError, AttributeError):
        kind: Any = reduce(getattr, name.split("."), importlib.import_module(module))
        if isinstance(kind, type) and issubclass(kind, base):
            return kind

    # Some libraries, such as botocore, create their classes at run time.
    found = {it for it in _subclasses(base) if (it.__module__, it.__qualname__) == (module, name)}
    found -= {it for it in found if it.__base__ in found}
    if len(found) != 1:
        raise LookupError(f"{len(found)} classes have the name {module}.{name}")
    return found.pop()


def _subclasses[T](kind: type[T]) -> Iterator[type[T]]:
    for subclass in type.__subclasses__(kind):
        yield subclass
        yield from _subclasses(subclass)


def _is_json(value: object) -> bool:
    try:
        return not issubclass(type(value), _Unsaved | Exception | Enum) and _copy(value) == value
    except TypeError, ValueError, RecursionError, Reject:
        return False


def _copy(value: object) -> object:
    return json.loads(encode_json(value).encode())
