"""Reads a function's signature and annotations, also if they name something that is not defined at run time."""

import inspect
import sys
from collections.abc import Callable
from typing import Any

if sys.version_info >= (3, 14):
    from annotationlib import Format

    # The default format evaluates deferred annotations, and raises `NameError` for such a name.
    def signature_of(function: Callable[..., Any], *, follow_wrapped: bool = True) -> inspect.Signature:
        return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)

    def annotations_of(function: Callable[..., Any]) -> dict[str, Any]:
        return inspect.get_annotations(function, format=Format.FORWARDREF)

else:
    signature_of = inspect.signature
    annotations_of = inspect.get_annotations
