"""Reads a function's signature and annotations, also if they name something that is not defined at run time.

The default format evaluates deferred annotations, and raises `NameError` for such a name.
"""

import inspect
from annotationlib import Format, get_annotations
from collections.abc import Callable
from typing import Any


def signature_of(function: Callable[..., Any], *, follow_wrapped: bool = True) -> inspect.Signature:
    return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)


def annotations_of(function: Callable[..., Any]) -> dict[str, Any]:
    return get_annotations(function, format=Format.FORWARDREF)
