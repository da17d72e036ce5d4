"""A task as its decorator declares it. There is no I/O here."""

import functools
import inspect
import re
from collections.abc import Callable, Mapping
from typing import Any, TypedDict
from zoneinfo import ZoneInfo

from .._durations import Duration, milliseconds, seconds
from ._codec import Codec


class TaskOptions(TypedDict, total=False):
    """`App.task` describes them."""

    name: str
    timeout: Duration
    max_attempts: int
    backoff: Duration
    max_backoff: Duration
    rate_limit: int
    rate_interval: Duration
    max_leases: int
    lease: Duration
    ordered: bool
    max_priority: int
    cron: str
    time_zone: str | ZoneInfo
    cron_arguments: Mapping[str, object]


_COUNTS = ("max_attempts", "rate_limit", "max_leases", "max_priority")
_DURATIONS = {
    "backoff": "retry_backoff_base_ms",
    "max_backoff": "retry_backoff_max_ms",
    "rate_interval": "rate_interval_ms",
    "lease": "lease_ms",
}
_PREREQUISITES = {"rate_interval": "rate_limit", "time_zone": "cron", "cron_arguments": "cron"}
_TOPIC_NAME = re.compile(r"[A-Za-z0-9._@:~-]{1,200}")


class Definition:
    def __init__(self, function: Callable[..., Any], options: TaskOptions) -> None:
        self.function = function
        self.name: str = options.get("name", getattr(function, "__name__", ""))
        self.options = options
        self.is_async = inspect.iscoroutinefunction(function)
        self.timeout = seconds("timeout", options["timeout"]) if "timeout" in options else None
        self.settings = _topic_settings(options)
        """The settings of its topic that the options name."""
        self.topic_max_priority: int | None = None
        """`None` until this process has seen the topic. Only saves requests, since a topic can be deleted."""
        self.has_warned_of_key = False

        if not _TOPIC_NAME.fullmatch(self.name):
            raise ValueError(f"{self.name!r} cannot name a topic: pass a `name` of ASCII letters, digits and `._-`")
        if self.timeout is not None and not self.timeout > 0:
            raise ValueError(f"{self.name}: timeout must be above 0")
        self._check_options()
        self._check_function()

    @functools.cached_property
    def codec(self) -> Codec:
        """Is built at first use, because an annotation may name a class that its module defines later."""
        return Codec(self.name, self.function)

    def check_annotations(self) -> None:
        """Raises now if an annotation cannot be converted, which would fail every job."""
        _ = self.codec

    def _check_options(self) -> None:
        if unknown := self.options.keys() - TaskOptions.__annotations__.keys():
            known = ", ".join(TaskOptions.__annotations__)
            raise TypeError(f"{self.name}: unknown option {min(unknown)!r}; the options of a task are {known}")

        for option, prerequisite in _PREREQUISITES.items():
            if option in self.options and prerequisite not in self.options:
                raise TypeError(f"{self.name}: {option} has no effect without {prerequisite}")

    def _check_function(self) -> None:
        if inspect.isgeneratorfunction(self.function) or inspect.isasyncgenfunction(self.function):
            raise TypeError(f"{self.name}: a task cannot be a generator")

        signature = inspect.signature(self.function)
        for parameter in signature.parameters.values():
            if parameter.kind in (parameter.POSITIONAL_ONLY, parameter.VAR_POSITIONAL):
                raise TypeError(f"{self.name}: a job stores arguments by name, so {parameter} cannot be positional")

        if "cron" in self.options:
            try:
                signature.bind(**self.options.get("cron_arguments", {}))
            except TypeError as error:
                raise TypeError(f"{self.name}: cron needs matching cron_arguments: {error}") from None


def _topic_settings(options: Mapping[str, Any]) -> dict[str, Any]:
    settings = {name: options[name] for name in _COUNTS if name in options}
    settings |= {key: milliseconds(name, options[name]) for name, key in _DURATIONS.items() if name in options}
    if "ordered" in options:
        settings["order"] = "key" if options["ordered"] else "none"
    return settings
