"""Reads a function's signature and annotations, also if they name something that is not defined at run time.

The default format evaluates deferred annotations, and raises `NameError` for such a name.
"""

import inspect
from annotationlib import Format, get_annotations
from collections.abc import Callable
from types import FunctionType
from typing import Any


def signature_of(function: Callable[..., Any], *, follow_wrapped: bool = True) -> inspect.Signature:
    """May lack the annotations. In every format, reading them would run the lazy imports of the names in them."""
    target = inspect.unwrap(function, stop=_ends_unwrapping) if follow_wrapped else function
    if isinstance(target, FunctionType) and not hasattr(target, "__signature__"):
        function = FunctionType(target.__code__, {}, None, target.__defaults__, target.__closure__)
        function.__kwdefaults__ = target.__kwdefaults__
    return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)


def annotated_signature_of(function: Callable[..., Any]) -> inspect.Signature:
    return inspect.signature(function, annotation_format=Format.FORWARDREF)


def annotations_of(function: Callable[..., Any]) -> dict[str, Any]:
    return get_annotations(function, format=Format.FORWARDREF)


def _ends_unwrapping(function: object) -> bool:
    """As in `inspect.signature`. The function that a bound method wraps has one more parameter."""
    return hasattr(function, "__signature__") or inspect.ismethod(function)
