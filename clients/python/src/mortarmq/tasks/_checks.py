"""Refuses a hook or a handler when it is registered, if every call of it would fail or do nothing."""

import inspect
from collections.abc import Callable

from .._handlers.checks import check_callable
from .middleware import provided_parameters


def check_hook(name: str, function: Callable[..., object], *parameters: str) -> None:
    check_callable(name, function, *parameters)
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError(f"{name} cannot be a generator")


def check_dead_handler(handler: Callable[..., object]) -> None:
    check_hook("on_dead", handler, "job")
    provided_parameters(handler)
