"""A task as its decorator declares it. There is no I/O here."""

import functools
import inspect
import math
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, TypedDict
from zoneinfo import ZoneInfo

from .. import views
from .._durations import Duration, milliseconds, seconds
from .._handlers.checks import DECLARE_TASK
from .._signatures import signature_of
from ..message import TOPIC_NAME
from ._codec import Codec
from ._key import derive_key, key_of_job, without_defaults
from ._storage import Blobs, Storage
from ._terms import Terms
from .middleware import provided_parameters

if TYPE_CHECKING:
    from ..django._project import Project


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
    fair: bool
    max_leases_per_key: int
    key_interval: Duration
    unique: bool
    debounce: Duration
    lease: Duration
    ordered: bool
    max_priority: int
    cron: str
    time_zone: str | ZoneInfo
    cron_arguments: Mapping[str, object]


_COUNTS = ("max_attempts", "rate_limit", "max_leases", "max_leases_per_key", "max_priority")
_DURATIONS = {
    "backoff": "retry_backoff_base_ms",
    "max_backoff": "retry_backoff_max_ms",
    "rate_interval": "rate_interval_ms",
    "key_interval": "key_interval_ms",
    "lease": "lease_ms",
}
_PREREQUISITES = {"rate_interval": "rate_limit", "time_zone": "cron", "cron_arguments": "cron"}
_IMPLICATIONS = (
    ("max_leases_per_key", "fair"),
    ("key_interval", "fair"),
    ("unique", "fair"),
    ("debounce", "fair"),
    ("debounce", "unique"),
)


class Definition:
    is_remote = False

    def __init__(
        self, function: Callable[..., Any], options: TaskOptions, app_name: str | None, storage: Storage
    ) -> None:
        self.function = function
        self.storage = storage
        own_name = options.get("name", getattr(function, "__name__", ""))
        self.name: str = f"{app_name}.{own_name}" if app_name and own_name else own_name
        self.options = options
        self.is_async = inspect.iscoroutinefunction(function)
        self.timeout = seconds("timeout", options["timeout"]) if "timeout" in options else None
        debounce = seconds("debounce", options["debounce"]) if "debounce" in options else None
        self.terms = Terms(
            is_unique=bool(options.get("unique")) or debounce is not None,
            debounce=debounce,
            is_ordered=bool(options.get("ordered")),
            is_fair=options.get("fair") is not False,
            max_priority=options.get("max_priority", 0),
        )
        self.settings = _topic_settings(options)
        """The settings of its topic that the options name."""
        if storage.store is not None:
            self.settings["inline_bytes"] = storage.inline_bytes
        self.topic_max_priority: int | None = None
        """`None` until this process has seen the topic. Only saves requests, since a topic can be deleted."""
        self.topic_has_schema = False
        self.project: Project | None = None
        """The app's `Registry.project`."""
        self.has_warned_of_key = False
        self.dead_handlers: list[Callable[..., object]] = []
        self.announce_end: Callable[[str, int], None] | None = None
        """Is set by a framework that announces outcomes, and whose function sets `Execution.on_stored`.

        It gets the job id and the number of an attempt that may have ended its job without a call of `on_stored`.
        """

        if not TOPIC_NAME.fullmatch(self.name):
            raise ValueError(f"{self.name!r} cannot name a topic: pass a `name` of ASCII letters, digits and `._-`")
        if self.timeout is not None and not self.timeout > 0:
            raise ValueError(f"{self.name}: timeout must be above 0")
        self._check_options()
        self._check_key_options()
        if declare_task := getattr(function, DECLARE_TASK, None):
            declare_task(self)
        self._check_function()
        self.provided = provided_parameters(function)

    @functools.cached_property
    def codec(self) -> Codec:
        """Is built at first use, because an annotation may name a class that its module defines later."""
        return Codec(self.name, self.function, self.provided.keys(), is_stable=self.terms.is_unique)

    @property
    def key_defaults(self) -> Mapping[str, str]:
        """The digests of the defaults, which a derived key has in place of omitted arguments."""
        return self.codec.default_digests

    @property
    def holds_key(self) -> bool:
        """Whether a job keeps the others with its key waiting until it ends."""
        return self.terms.is_unique or self.terms.is_ordered

    @property
    def has_seen_topic(self) -> bool:
        return self.topic_max_priority is not None

    def note_topic(self, topic: views.Topic) -> None:
        self.topic_has_schema = bool(topic.get("schema_version"))
        self.topic_max_priority = topic.get("max_priority", 0)

    def forget_topic(self) -> None:
        """Makes the next enqueue read the topic again."""
        self.topic_max_priority = None

    def check_annotations(self) -> None:
        """Raises now if an annotation cannot be converted, which would fail every job."""
        _ = self.codec

    def check_direct_call(self, args: tuple[object, ...], kwargs: Mapping[str, object]) -> None:
        """A direct call runs no middleware, so the function would get the placeholder from `provide`."""
        if not self.provided:
            return

        passed = signature_of(self.function).bind_partial(*args, **kwargs).arguments
        if missing := self.provided.keys() - passed.keys():
            raise TypeError(f"{self.name}: a direct call runs no middleware, so it must pass {min(missing)}")

    def derived_key(self, payload: Mapping[str, object]) -> str:
        """The key of a unique job that is given none."""
        return key_of_job(self.name, payload, self.key_defaults)

    def pack(self, payload: object, key: str | None, blobs: Blobs) -> object:
        """As `Storage.pack`, for the arguments of a job."""
        return self.storage.pack(payload, key, blobs)

    def digest(self, arguments: Mapping[str, object]) -> str:
        """Identifies the arguments of a call, in any process and under any name of the task."""
        own = {name: it for name, it in arguments.items() if name not in self.provided}
        payload = self.codec.encode_arguments((), own, is_stable=True)
        return derive_key("", without_defaults(payload, self.codec.default_digests))

    def _check_options(self) -> None:
        if unknown := self.options.keys() - TaskOptions.__annotations__.keys():
            known = ", ".join(TaskOptions.__annotations__)
            raise TypeError(f"{self.name}: unknown option {min(unknown)!r}; the options of a task are {known}")

        for option, prerequisite in _PREREQUISITES.items():
            if option in self.options and prerequisite not in self.options:
                raise TypeError(f"{self.name}: {option} has no effect without {prerequisite}")

    def _check_key_options(self) -> None:
        options: Mapping[str, Any] = self.options
        for option in ("fair", "unique"):
            if not isinstance(options.get(option, False), bool):
                raise TypeError(f"{self.name}: {option} must be True or False")
        if isinstance(options.get("debounce"), bool):
            raise TypeError(f"{self.name}: debounce must be a number of seconds or a timedelta")
        if self.terms.debounce is not None and not 0 < self.terms.debounce < math.inf:
            raise ValueError(f"{self.name}: debounce must be above 0, and finite")

        for option, implied in _IMPLICATIONS:
            if options.get(option) and options.get(implied) is False:
                raise TypeError(f"{self.name}: {option} cannot be combined with {implied}=False")
        if self.terms.is_unique and options.get("max_leases_per_key"):
            raise TypeError(f"{self.name}: max_leases_per_key has no effect, since unique and debounce imply 1")
        for option in ("ordered", "max_leases_per_key", "key_interval"):
            if options.get(option) and options.get("max_priority"):
                problem = "since it would apply to each priority separately; remove one"
                raise TypeError(f"{self.name}: {option} cannot be combined with max_priority, {problem}")
        if self.terms.debounce and "cron" in options:
            raise TypeError(f"{self.name}: a schedule cannot delay its jobs, so use unique with cron, not debounce")

    def _check_function(self) -> None:
        if inspect.isgeneratorfunction(self.function) or inspect.isasyncgenfunction(self.function):
            raise TypeError(f"{self.name}: a task cannot be a generator")

        signature = signature_of(self.function)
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
    if "fair" in options:
        settings["fair"] = options["fair"]
    if options.get("unique") or "debounce" in options:
        # Only a fair group looks ahead for a job's successor.
        settings["fair"] = True
    if options.get("fair") is False:
        # A limit per key that an earlier version has set would keep the group fair.
        settings |= {"max_leases_per_key": 0, "key_interval_ms": 0}
    return settings
