"""The options of a task that decide how its jobs are stored. A worker declares them, so that a remote can read them."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from .. import views
from .._durations import milliseconds


@dataclass(frozen=True, slots=True)
class Terms:
    """Another thread can replace those of a remote at any time, so the code for one job reads them once."""

    is_unique: bool = False
    debounce: float | None = None
    is_ordered: bool = False
    is_fair: bool = True
    max_priority: int = 0
    is_declared: bool = True
    """False for a remote whose task no worker has declared yet."""

    @staticmethod
    def of_topic(topic: views.Topic) -> Terms:
        declared, settings = topic.get("terms", {}), topic["settings"]
        return Terms(
            is_unique=declared.get("unique", False),
            debounce=declared["debounce_ms"] / 1000 if "debounce_ms" in declared else None,
            is_ordered=settings["order"] == "key",
            is_fair=settings["fair"],
            max_priority=topic.get("max_priority", 0),
            is_declared="terms" in topic,
        )

    def to_declare(self, defaults: Mapping[str, str]) -> views.Terms:
        """Leaves out those that are settings of the topic."""
        declared: views.Terms = {}
        if self.is_unique:
            declared["unique"] = True
        if defaults:
            declared["defaults"] = dict(defaults)
        if self.debounce:
            declared["debounce_ms"] = milliseconds("debounce", self.debounce)
        return declared

    def check(self, task: str, options: Mapping[str, Any]) -> None:
        """Raises for an option of a job that the task cannot honor."""
        exceeds_priority = options.get("priority", 0) > self.max_priority
        if not self.is_declared and ("unique_key" in options or exceeds_priority):
            option = "priority" if exceeds_priority else "unique_key"
            problem = f"no worker has declared the task yet, so it is unknown whether it takes this {option}"
            raise TypeError(f"{task}: {problem}; start its worker once, or omit {option}")

        # Both options set the key of the message, but only `unique_key` lets one job supersede another.
        if "unique_key" in options and not self.is_unique:
            raise TypeError(f"{task}: unique_key has no effect without unique or debounce; pass `key`")
        if "key" in options and self.is_unique:
            remedy = "omit it, or write `options(unique_key=...)` to supersede jobs whatever their arguments"
            raise TypeError(f"{task}: a unique or debounced task takes no key; {remedy}")

        # The broker would lower a higher priority without saying so.
        if not 0 <= options.get("priority", 0) <= self.max_priority:
            raise ValueError(
                f"{task}: priority must be from 0 to the task's max_priority, which is {self.max_priority}"
            )
        if self.debounce and ("delay" in options or "run_at" in options):
            raise TypeError(f"{task}: its debounce delays each job, so omit delay and run_at")

    def missing_key(self, task: str, key: str | None) -> str | None:
        """The error of a job that would run beside the others although its task is ordered."""
        if key or self.is_unique or not self.is_ordered:
            return None
        remedy = 'write `options(key=...)`, or `options(key="all")` to run all jobs one at a time'
        return f"{task}: a job of an ordered task needs a key; {remedy}"

    def headers(self, task: str, key: str | None) -> dict[str, str]:
        """The headers of a job with this key. They say whether it can be superseded, whatever is deployed later."""
        return {"mortarmq-unique" if self.is_unique else "mortarmq-distinct": task} if key else {}
